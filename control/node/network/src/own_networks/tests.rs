use super::*;
use crate::networks::{EndpointRequest, NetworkRequest};
use crate::testing::MemoryNetworks;
use serde_json::{Value, json};
use std::net::Ipv4Addr;

async fn open(home: &Path, plane: &Arc<MemoryNetworks>) -> OwnNetworks {
    open_with(home, &AddressSettings::default(), plane).await
}

async fn open_with(
    home: &Path,
    addresses: &AddressSettings,
    plane: &Arc<MemoryNetworks>,
) -> OwnNetworks {
    OwnNetworks::open(home, "alpha", addresses, Arc::clone(plane) as _).await.unwrap()
}

async fn create(networks: &OwnNetworks, request: Value) -> Result<String, NetworkError> {
    let request = serde_json::from_value(request).unwrap();
    networks.create(request).await.map(|(id, _)| id)
}

fn names(networks: &OwnNetworks) -> Vec<String> {
    networks.list().into_iter().map(|network| network.name).collect()
}

#[tokio::test]
async fn networks_survive_a_restart_and_the_bridge_always_exists() {
    let home = tempfile::tempdir().unwrap();
    let plane = Arc::new(MemoryNetworks::default());
    let networks = open(home.path(), &plane).await;
    assert_eq!(names(&networks), [BRIDGE]);
    let id = create(&networks, json!({ "Name": "app" })).await.unwrap();
    let again = create(&networks, json!({ "Name": "app" })).await.unwrap_err().to_string();
    assert_eq!(again, "network with name app already exists");
    drop(networks);

    let plane = Arc::new(MemoryNetworks::default());
    let networks = open(home.path(), &plane).await;
    assert_eq!(names(&networks), [BRIDGE, "app"]);
    assert_eq!(plane.networks().len(), 2);
    assert_eq!(networks.find(&id[..8]).await.unwrap().name, "app");
    assert_eq!(networks.find("x").await.unwrap_err().to_string(), "network x not found");
    networks.remove(&id).await.unwrap();
    assert_eq!((names(&networks).len(), plane.networks().len()), (1, 1));
    assert!(names(&open(home.path(), &plane).await).len() == 1);
}

#[tokio::test]
async fn a_damaged_or_lost_file_costs_no_network_that_is_in_use() {
    let home = tempfile::tempdir().unwrap();
    let (file, plane) = (home.path().join(FILE), Arc::new(MemoryNetworks::default()));
    let networks = open(home.path(), &plane).await;
    for name in ["app", "idle"] {
        create(&networks, json!({ "Name": name })).await.unwrap();
    }
    let network = networks.find("app").await.unwrap();
    let request = NetworkRequest {
        network,
        v4: None,
        v6: None,
        link_local: Vec::new(),
        without_v6: false,
        aliases: Vec::new(),
        links: Vec::new(),
        mac: None,
        ifname: None,
        plugin: Default::default(),
    };
    let request = EndpointRequest {
        clients: Default::default(),
        container: "c1".to_owned(),
        name: "web".to_owned(),
        networks: vec![request],
        mac: None,
        ports: Vec::new(),
        resolvers: Vec::new(),
        netns: None,
    };
    plane.attach(request).await.unwrap();
    drop(networks);
    for damage in [Some("["), Some(""), None] {
        match damage {
            Some(text) => std::fs::write(&file, text).unwrap(),
            None => std::fs::remove_file(&file).unwrap(),
        }
        assert_eq!(names(&open(home.path(), &plane).await), [BRIDGE, "app"], "{damage:?}");
        // It is saved again, since the container may end.
        assert!(std::fs::read_to_string(&file).unwrap().contains("app"));
    }
}

#[tokio::test]
async fn the_default_bridge_gets_other_addresses_when_no_container_runs_on_it() {
    let home = tempfile::tempdir().unwrap();
    let plane = Arc::new(MemoryNetworks::default());
    let bridge = async |address: &str| {
        let bridge = Some(address.parse().unwrap());
        let addresses = AddressSettings { bridge, mtu: Some(1400), ..AddressSettings::default() };
        open_with(home.path(), &addresses, &plane).await.list().remove(0)
    };
    let first = bridge("10.8.0.9/24").await;
    assert_eq!((first.subnet.to_string(), first.mtu), ("10.8.0.0/24".to_owned(), Some(1400)));
    assert_eq!(first.gateway(), Ipv4Addr::new(10, 8, 0, 9));
    let request = EndpointRequest {
        clients: Default::default(),
        container: "c1".to_owned(),
        name: "web".to_owned(),
        networks: vec![NetworkRequest {
            network: first.clone(),
            v4: None,
            v6: None,
            link_local: Vec::new(),
            without_v6: false,
            aliases: Vec::new(),
            links: Vec::new(),
            mac: None,
            ifname: None,
            plugin: Default::default(),
        }],
        mac: None,
        ports: Vec::new(),
        resolvers: Vec::new(),
        netns: None,
    };
    plane.attach(request).await.unwrap();
    let kept = bridge("10.9.0.1/24").await;
    assert_eq!((kept.subnet, kept.gateway()), (first.subnet, first.gateway()));
    plane.detach("c1").await;
    assert_eq!(bridge("10.9.0.1/24").await.subnet.to_string(), "10.9.0.0/24");
}

#[tokio::test]
async fn a_subnet_that_the_data_plane_refuses_is_skipped() {
    let home = tempfile::tempdir().unwrap();
    let plane = Arc::new(MemoryNetworks::default());
    let networks = open(home.path(), &plane).await;
    let subnet_of = async |networks: &OwnNetworks| networks.find("app").await.unwrap().subnet;
    create(&networks, json!({ "Name": "app" })).await.unwrap();
    let first = subnet_of(&networks).await;
    networks.remove("app").await.unwrap();
    plane.refuse(first);
    create(&networks, json!({ "Name": "app" })).await.unwrap();
    let second = subnet_of(&networks).await;
    assert_ne!(first, second);
    let config = json!([{ "Subnet": first.to_string() }]);
    let fixed = json!({ "Name": "x", "IPAM": { "Config": config } });
    let error = create(&networks, fixed).await.unwrap_err();
    assert!(matches!(&error, NetworkError::Forbidden(_)), "{error}");
    assert_eq!(plane.networks().len(), 2, "the earlier table is in place");

    // After a restart the host uses the subnet of an existing network.
    plane.refuse(second);
    let networks = open(home.path(), &plane).await;
    assert_eq!((names(&networks).len(), plane.networks().len()), (2, 1));
    create(&networks, json!({ "Name": "other" })).await.unwrap();
    assert_eq!((names(&networks).len(), plane.networks().len()), (3, 2));
}

#[tokio::test]
async fn a_network_in_use_and_dockers_own_stay() {
    let home = tempfile::tempdir().unwrap();
    let networks = open(home.path(), &Arc::new(MemoryNetworks::default())).await;
    let mut events = networks.events();
    create(&networks, json!({ "Name": "app" })).await.unwrap();
    networks.reserve("c1", "web", &["bridge", "app"]).await.unwrap();
    let error = networks.remove("app").await.unwrap_err().to_string();
    assert!(error.contains("network app has active endpoints (name:\"web\" id:\""), "{error}");
    assert_eq!(networks.release("c1").len(), 2);
    networks.remove("app").await.unwrap();
    for name in ["bridge", "host", "none"] {
        let error = networks.remove(name).await.unwrap_err().to_string();
        assert_eq!(error, format!("{name} is a pre-defined network and cannot be removed"));
    }
    networks.reserve("c1", "web", &["app"]).await.unwrap_err();
    for action in ["create", "destroy"] {
        let event = events.recv().await.unwrap();
        assert_eq!((event.action, event.network.name.as_str()), (action, "app"));
    }
}

#[tokio::test]
async fn a_network_takes_its_settings_from_a_configuration_network() {
    let home = tempfile::tempdir().unwrap();
    let plane = Arc::new(MemoryNetworks::default());
    let networks = open(home.path(), &plane).await;
    let config = json!([{
        "Subnet": "10.1.0.0/24", "Gateway": "10.1.0.254", "IPRange": "10.1.0.64/26",
    }]);
    let lan = json!({
        "Name": "lan", "ConfigOnly": true, "IPAM": { "Config": config },
        "Options": { "parent": "eth0" },
    });
    let id = create(&networks, lan.clone()).await.unwrap();
    let taken = create(&networks, lan).await.unwrap_err().to_string();
    assert_eq!(taken, "network with name lan already exists");
    for reference in ["lan", &id] {
        let error = networks.reserve("c1", "web", &[reference]).await.unwrap_err().to_string();
        assert_eq!(error, "cannot create endpoint on configuration-only network");
    }
    drop(networks);

    let networks = open(home.path(), &plane).await;
    assert_eq!((networks.configurations().len(), names(&networks)), (1, vec![BRIDGE.to_owned()]));
    let from = |name: &str| {
        let from = json!({ "Network": name });
        json!({ "Name": "web", "Driver": "macvlan", "ConfigFrom": from })
    };
    let error = create(&networks, from("other")).await.unwrap_err();
    assert!(matches!(&error, NetworkError::NotFound(_)), "{error}");
    assert_eq!(error.to_string(), "configuration network \"other\" does not exist");
    create(&networks, from("lan")).await.unwrap();
    let web = networks.find("web").await.unwrap();
    assert_eq!(web.subnet.to_string(), "10.1.0.0/24");
    assert_eq!(web.gateway(), Ipv4Addr::new(10, 1, 0, 254));
    assert_eq!((web.parent().as_deref(), web.config_from.as_deref()), (Some("eth0"), Some("lan")));
    let error = networks.remove("lan").await.unwrap_err().to_string();
    assert_eq!(error, "error while removing network: configuration network \"lan\" is in use");
    networks.remove("web").await.unwrap();
    networks.remove(&id).await.unwrap();
    assert!(open(home.path(), &plane).await.configurations().is_empty());
}
