use super::*;
use crate::api_version::ApiVersion;
use serde_json::json;
use shoal_containers::{ExitStatus, Mount, VolumeMount};
use shoal_network::{Endpoint, EndpointNetwork, PortBinding};
use std::{collections::BTreeMap, path::Path, sync::Arc};

const NETWORK: &str = "aaaa";

/// A running container of a task, created so many seconds after 1970.
pub(crate) fn of_task(name: &str, created: i64) -> ContainerView {
    let info = ContainerInfo {
        id: format!("{name}0123"),
        name: name.to_owned(),
        image_id: "sha256:1".to_owned(),
        image: "web:1".to_owned(),
        command: ["sh", "-c", "exec web"].map(str::to_owned).into(),
        created: DateTime::from_timestamp(created, 0).unwrap(),
        state: ContainerState::Running,
        pid: Some(7),
        started_at: DateTime::from_timestamp(created, 0),
        finished_at: None,
        labels: [(TASK_LABEL.to_owned(), "t".to_owned())].into(),
        directory: "/data".into(),
        log_path: "/log".into(),
        mounts: Vec::new(),
        health_check: None,
        health: None,
        paused: false,
        oom_kills: Default::default(),
        restarting: false,
        spec: ContainerSpec::default(),
    };
    ContainerView {
        info,
        image: json!({ "ExposedPorts": { "53/udp": {} }, "Labels": { "from": "image" } }).into(),
        image_is_current: true,
        published: vec![PortBinding { protocol: 6, target: 80, host_ip: None, published: 8080 }],
        endpoint: None,
        link_names: Vec::new(),
        network_names: Arc::default(),
        sizes: None,
    }
}

/// A running container that a client has created, in a network of its own and the default bridge.
fn single() -> ContainerView {
    let mut view = of_task("db", 10);
    let network = |id: &str, last| EndpointNetwork {
        network_id: id.to_owned(),
        v4: [172, 18, 0, last].into(),
        prefix: 16,
        gateway: [172, 18, 0, 1].into(),
        v6: None,
        gateway6: None,
        aliases: vec!["store".to_owned()],
        mac: None,
    };
    view.info.labels = BTreeMap::new();
    view.info.spec.hostname = Some("host".to_owned());
    view.info.spec.request = Some(json!({
        "Config": { "Image": "web:1", "ExposedPorts": { "53/udp": {} } },
        "HostConfig": { "NetworkMode": "app", "AutoRemove": true },
        "NetworkingConfig": { "EndpointsConfig": { "app": { "Aliases": ["store"] } } },
    }));
    view.endpoint = Some(Endpoint {
        netns: "/run/netns/db".into(),
        mac: [2, 0, 0, 0, 0, 255],
        networks: vec![network(NETWORK, 2), network("bbbb", 3)],
        ports: Vec::new(),
    });
    let names = [(NETWORK, "app"), ("bbbb", "bridge")];
    view.network_names = Arc::new(names.map(|(k, v)| (k.to_owned(), v.to_owned())).into());
    view
}

fn inspected(view: &ContainerView, version: ApiVersion) -> Value {
    let execs = vec!["e1".to_owned()];
    let data_root = Path::new("/data");
    container(view, &Details { restarts: 3, execs, data_root, version })
}

#[test]
fn a_mac_address_that_a_user_has_chosen_is_in_the_configuration() {
    let shown = |address: &str| {
        let mut view = single();
        let request = view.info.spec.request.as_mut().unwrap();
        request["NetworkingConfig"]["EndpointsConfig"]["app"]["MacAddress"] = address.into();
        config::config(&view)["MacAddress"].take()
    };
    assert_eq!(shown("02:42:ac:11:00:42"), "02:42:ac:11:00:42");
    assert_eq!(shown("06:42:ac:11:00:42"), Value::Null, "the node has chosen it");
}

#[test]
fn states_have_docker_s_words() {
    let at = |second| DateTime::from_timestamp(second, 0).unwrap();
    let exited = |code| {
        let (signal, oom, error) = (None, false, None);
        ContainerState::Exited(ExitStatus {
            code,
            signal,
            oom,
            oom_kills: 0,
            error,
            finished_at: at(310),
        })
    };
    for (state, paused, restarting, word, text) in [
        (ContainerState::Created, false, false, "created", "Created"),
        (ContainerState::Running, false, false, "running", "Up 5 minutes"),
        (ContainerState::Running, true, false, "paused", "Up 5 minutes (Paused)"),
        (exited(1), false, true, "restarting", "Restarting (1) 5 seconds ago"),
        (exited(0), false, false, "exited", "Exited (0) 5 seconds ago"),
    ] {
        let mut view = of_task("web", 10);
        (view.info.state, view.info.paused, view.info.restarting) = (state, paused, restarting);
        assert_eq!(state_word(&view.info), word);
        assert_eq!(status(&view.info, at(315)), text);
        let state = inspected(&view, ApiVersion(1, 50))["State"].take();
        assert_eq!(state["Running"], ["running", "paused", "restarting"].contains(&word), "{word}");
        assert_eq!(state["Status"], word);
    }
}

#[test]
fn a_single_container_is_shown_with_its_networks_and_ports() {
    let mut view = single();
    view.published =
        vec![PortBinding { protocol: 6, target: 80, host_ip: None, published: 49_153 }];
    let shown = inspected(&view, ApiVersion(1, 50));
    let network = &shown["NetworkSettings"]["Networks"]["app"];
    assert_eq!(network["NetworkID"], NETWORK);
    assert_eq!(network["IPAddress"], "172.18.0.2");
    assert_eq!(network["MacAddress"], "02:00:00:00:00:ff");
    assert_eq!(network["EndpointID"].as_str().unwrap().len(), 64);
    assert_eq!(network["Aliases"], json!(["store"]));
    assert_eq!(network["DNSNames"], json!(["db", "store", "db0123", "host"]));
    let settings = &shown["NetworkSettings"];
    assert_eq!(settings["IPAddress"], "172.18.0.3", "that of the default bridge");
    assert_eq!(settings["SandboxKey"], "/run/netns/db");
    let ports = json!({
        "53/udp": null, "80/tcp": [{ "HostIp": "0.0.0.0", "HostPort": "49153" }],
    });
    assert_eq!(settings["Ports"], ports);
    assert_eq!((&shown["RestartCount"], &shown["ExecIDs"]), (&json!(3), &json!(["e1"])));
    assert_eq!(shown["HostsPath"], "/data/containers/db0123/hosts");
    assert_eq!(shown["HostConfig"]["AutoRemove"], true);
    let old = inspected(&view, ApiVersion(1, 44));
    let aliases = &old["NetworkSettings"]["Networks"]["app"]["Aliases"];
    assert_eq!(aliases, &json!(["store", "db0123", "host"]));
}

#[test]
fn a_container_that_does_not_run_has_its_networks_without_addresses() {
    let mut view = single();
    view.endpoint = None;
    view.info.state = ContainerState::Created;
    let settings = inspected(&view, ApiVersion(1, 50))["NetworkSettings"].take();
    let networks = settings["Networks"].as_object().unwrap();
    assert_eq!(networks.keys().collect::<Vec<_>>(), ["app"]);
    assert_eq!(
        (&networks["app"]["NetworkID"], &networks["app"]["IPAddress"]),
        (&json!(NETWORK), &json!(""))
    );
    assert_eq!(settings["Ports"], json!({}));
    for (mode, names) in [("none", vec!["none"]), ("host", vec!["host"]), ("container:x", vec![])] {
        view.info.spec.request = Some(json!({ "HostConfig": { "NetworkMode": mode } }));
        assert_eq!(view.networks().keys().collect::<Vec<_>>(), names, "{mode}");
    }
}

#[test]
fn a_list_shows_the_image_s_id_when_its_name_means_another_image() {
    let mut view = of_task("web", 10);
    let shown = |view: &ContainerView| summary(view, Utc::now());
    assert_eq!(shown(&view)["Image"], "web:1");
    assert_eq!(shown(&view)["Command"], "sh -c 'exec web'");
    assert_eq!(shown(&view).get("SizeRw"), None);
    (view.image_is_current, view.sizes) = (false, Some((5, 9)));
    assert_eq!(shown(&view)["Image"], "sha256:1");
    assert_eq!(shown(&view)["SizeRootFs"], 9);
}

#[test]
fn links_on_the_default_bridge_are_names_of_containers() {
    let mut view = single();
    let request = |mode: &str| {
        let links = json!(["store", "/cache:/db/fast"]);
        Some(json!({ "Config": {}, "HostConfig": { "NetworkMode": mode, "Links": links } }))
    };
    let shown = |view: &ContainerView| inspected(view, ApiVersion(1, 50))["HostConfig"].take();
    view.info.spec.request = request("default");
    assert_eq!(links(&view.info.spec), [("store", "store"), ("cache", "fast")]);
    assert_eq!(shown(&view)["Links"], json!(["/store:/db/store", "/cache:/db/fast"]));
    view.info.spec.request = request("app");
    assert!(links(&view.info.spec).is_empty());
    assert_eq!(shown(&view)["Links"][0], "store");
    view.link_names = vec!["/web/db".to_owned()];
    assert_eq!(summary(&view, Utc::now())["Names"], json!(["/db", "/web/db"]));
}

#[test]
fn a_list_shows_annotations() {
    let mut view = single();
    let shown = |view: &ContainerView| summary(view, Utc::now())["HostConfig"].take();
    assert_eq!(shown(&view), json!({ "NetworkMode": "app" }));
    let host = json!({ "Annotations": { "a": "b" } });
    view.info.spec.request = Some(json!({ "HostConfig": host }));
    assert_eq!(shown(&view)["Annotations"], json!({ "a": "b" }));
}

#[test]
fn a_task_s_container_has_all_fields_of_its_host_configuration_that_are_known() {
    let mut view = of_task("web", 10);
    view.info.spec.memory = Some(5);
    let config = inspected(&view, ApiVersion(1, 50))["HostConfig"].take();
    assert_eq!((&config["Privileged"], config.get("Binds")), (&json!(false), Some(&Value::Null)));
    assert_eq!((&config["Memory"], &config["MemorySwap"]), (&json!(5), &json!(10)));
    assert_eq!((&config["NetworkMode"], config.get("Dns")), (&json!("none"), None));
}

#[test]
fn mounts_of_a_task_s_container_are_shown_with_their_options() {
    let mut view = of_task("web", 10);
    let volume = VolumeMount {
        name: "db".to_owned(),
        target: "/data".into(),
        no_copy: true,
        driver: "local".to_owned(),
        ..VolumeMount::default()
    };
    let mut memory = Mount::tmpfs("/cache");
    if let Mount::Tmpfs { size, .. } = &mut memory {
        *size = Some(1 << 20);
    }
    view.info.spec.mounts = vec![Mount::Volume(volume), memory, Mount::bind("/srv", "/a", true)];
    let expected = json!([
        { "Type": "volume", "Source": "db", "Target": "/data", "ReadOnly": false,
          "VolumeOptions": { "NoCopy": true } },
        { "Type": "tmpfs", "Source": "", "Target": "/cache", "ReadOnly": false,
          "TmpfsOptions": { "SizeBytes": 1 << 20 } },
        { "Type": "bind", "Source": "/srv", "Target": "/a", "ReadOnly": true },
    ]);
    assert_eq!(inspected(&view, ApiVersion(1, 50))["HostConfig"]["Mounts"], expected);
}

#[test]
fn mounts_of_the_tmpfs_option_are_in_the_host_configuration_alone() {
    let mut view = single();
    let mount = |target: &str| MountPoint {
        kind: "tmpfs",
        destination: target.into(),
        ..MountPoint::default()
    };
    view.info.mounts = ["/run", "/cache"].map(mount).into();
    view.info.spec.request =
        Some(json!({ "Config": {}, "HostConfig": { "Tmpfs": { "/run/": "size=64k" } } }));
    let shown = inspected(&view, ApiVersion(1, 50));
    let targets: Vec<&Value> =
        shown["Mounts"].as_array().unwrap().iter().map(|mount| &mount["Destination"]).collect();
    assert_eq!(targets, ["/cache"]);
    assert_eq!(shown["HostConfig"]["Tmpfs"]["/run/"], "size=64k");
}
