use shoal_network::{IpamChoices, PortBinding};

use super::*;
use chrono::{DateTime, Utc};
use serde_json::{Value, json};

fn request(host: Value, endpoints: Value) -> Request {
    let stored = json!({
        "Config": {}, "HostConfig": host, "NetworkingConfig": { "EndpointsConfig": endpoints },
    });
    serde_json::from_value(stored).unwrap()
}

fn network(name: &str) -> NetworkDefinition {
    NetworkDefinition {
        id: format!("id of {name}"),
        name: name.to_owned(),
        driver: NetworkDriver::Bridge,
        subnet: "172.18.0.0/16".parse().unwrap(),
        subnet6: None,
        range: None,
        ipam: IpamChoices::default(),
        internal: false,
        mtu: None,
        created: DateTime::<Utc>::UNIX_EPOCH,
        labels: BTreeMap::new(),
        options: BTreeMap::new(),
        attachable: false,
        config_from: None,
        plugins: Default::default(),
    }
}

#[test]
fn the_default_route_is_that_of_the_highest_priority_then_of_the_first_name() {
    let endpoints =
        json!({ "b": {}, "c": { "GwPriority": 5 }, "a": {}, "d": { "GwPriority": -1 } });
    let names = |mode: &str| {
        let request = request(json!({ "NetworkMode": mode }), endpoints.clone());
        wanted(&request).iter().map(|(name, _)| (*name).to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(names("a"), ["c", "a", "b", "d"]);
    assert_eq!(names("host"), Vec::<String>::new());
}

#[test]
fn what_an_attachment_cannot_have_is_refused() {
    for (network, settings, reason) in [
        ("bridge", json!({ "Aliases": ["x"] }), "network-scoped aliases are only supported"),
        ("bridge", json!({ "IPAMConfig": { "IPv4Address": "172.17.0.9" } }), "user-specified IP"),
        ("host", json!({ "IPAMConfig": { "IPv4Address": "172.17.0.9" } }), "user-specified IP"),
        ("none", json!({ "IPAMConfig": { "IPv6Address": "fd00::9" } }), "user-specified IP"),
        ("own", json!({ "IPAMConfig": { "IPv4Address": "::1" } }), "invalid IPv4 address: ::1"),
        ("own", json!({ "IPAMConfig": { "LinkLocalIPs": ["10.0.0.9"] } }), "link-local IP address"),
        ("own", json!({ "IPAMConfig": { "LinkLocalIPs": ["fe80::9"] } }), "an IPv6 address in"),
        ("own", json!({ "MacAddress": "02:42:ac" }), "invalid MAC address: 02:42:ac"),
        ("own", json!({ "MacAddress": "01:00:5e:00:00:01" }), "invalid MAC address: 01:00:"),
        (
            "own",
            json!({ "DriverOpts": { "com.docker.network.endpoint.ifname": "w 0" } }),
            "invalid interface name \"w 0\"",
        ),
        (
            "own",
            json!({ "DriverOpts": { "com.docker.network.endpoint.other": "1" } }),
            "DriverOpts (com.docker.network.endpoint.other) is not supported",
        ),
        ("own", json!({ "Links": ["a:b:c"] }), "bad format for links: a:b:c"),
    ] {
        let request = request(json!({ "NetworkMode": network }), json!({ network: settings }));
        let error = check_all(&request).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    // What `inspect` has answered for an earlier container.
    let earlier = json!({ "own": {
        "MacAddress": "06:11:22:33:44:55", "IPAddress": "172.18.0.2", "DriverOpts": null,
        "IPAMConfig": {}, "Aliases": ["web"], "NetworkID": "n", "EndpointID": "e",
    }});
    check_all(&request(json!({ "NetworkMode": "own" }), earlier)).unwrap();
    // Docker's drivers ignore options that they do not know.
    let other = json!({ "own": { "DriverOpts": { "colour": "red" } } });
    let other = request(json!({ "NetworkMode": "own" }), other);
    check_all(&other).unwrap();
    let warnings = ignored_options(wanted(&other)[0].1);
    assert!(warnings.first().unwrap().contains("colour"), "{warnings:?}");
}

#[test]
fn parameters_of_the_interface_come_from_all_attachments() {
    let option = |text: &str| json!({ "DriverOpts": { SYSCTLS: text } });
    let of = |endpoints: Value| sysctls(&request(json!({ "NetworkMode": "a" }), endpoints));
    let both = of(json!({
        "a": option("net.ipv4.conf.IFNAME.forwarding=1, net.ipv6.conf.ifname.accept_ra=2"),
        "b": option("net.ipv4.conf.eth0.log_martians=1"),
    }));
    let expected = [
        ("net.ipv4.conf.eth0.forwarding", "1"),
        ("net.ipv4.conf.eth0.log_martians", "1"),
        ("net.ipv6.conf.eth0.accept_ra", "2"),
    ];
    let expected = BTreeMap::from(expected.map(|(k, v)| (k.to_owned(), v.to_owned())));
    assert_eq!(both.unwrap(), expected);
    for wrong in ["net.ipv4.conf.IFNAME.forwarding", "net.ipv4.ip_forward=1", "kernel.eth0=1"] {
        let error = of(json!({ "a": option(wrong) })).unwrap_err().to_string();
        assert!(error.contains(&format!("{wrong:?} is ")), "{error}");
    }
    let settings = serde_json::from_value(option("net.ipv4.conf.IFNAME.forwarding=1")).unwrap();
    assert!(check_added(&settings).unwrap_err().to_string().contains("existing container"));
}

#[test]
fn a_container_may_have_ipv6_turned_off() {
    let off = |name: &str, value: &str| {
        disable_v6(&BTreeMap::from([(name.to_owned(), value.to_owned())]))
    };
    assert!(off("net.ipv6.conf.all.disable_ipv6", "1"));
    assert!(off("net.ipv6.conf.eth0.disable_ipv6", "1"));
    assert!(!off("net.ipv6.conf.all.disable_ipv6", "0"));
    assert!(!off("net.ipv6.conf.lo.disable_ipv6", "1"));
}

#[test]
fn a_container_has_the_mac_address_that_a_user_has_chosen_for_one_of_its_networks() {
    let mac = |endpoints: Value| {
        let request = request(json!({ "NetworkMode": "a" }), endpoints);
        mac_address(wanted(&request))
    };
    let (chosen, copied) = ("02:42:ac:11:00:02", "06:11:22:33:44:55");
    let expected = Some([2, 0x42, 0xac, 0x11, 0, 2]);
    let both = json!({ "a": { "MacAddress": copied }, "b": { "MacAddress": chosen } });
    assert_eq!(mac(both).unwrap(), expected);
    assert_eq!(mac(json!({ "a": { "MacAddress": "02-42-AC-11-00-02" } })).unwrap(), expected);
    let only = json!({ "a": {}, "b": { "MacAddress": copied } });
    assert_eq!(mac(only).unwrap(), Some([6, 0x11, 0x22, 0x33, 0x44, 0x55]));
    assert_eq!(mac(json!({ "a": { "MacAddress": "" } })).unwrap(), None);
    let two = json!({
        "a": { "MacAddress": chosen }, "b": { "MacAddress": "02:42:ac:11:00:03" },
    });
    let error = mac(two).unwrap_err().to_string();
    assert!(error.contains("for each of a container's networks is not supported"), "{error}");
}

#[test]
fn a_mac_address_for_a_network_on_an_interface_of_the_host_is_for_that_network_alone() {
    let names = Names { known: ["web", "0123456789ab"], own: ["web", "box"] };
    let settings = serde_json::from_value(json!({ "MacAddress": "02:42:ac:11:00:02" })).unwrap();
    let mac = |driver| {
        let network = NetworkDefinition { driver, ..network("own") };
        network_request(network, &settings, names).unwrap().mac
    };
    assert_eq!(mac(NetworkDriver::Macvlan), Some([2, 0x42, 0xac, 0x11, 0, 2]));
    assert_eq!(mac(NetworkDriver::Bridge), None);
}

#[test]
fn a_link_local_address_is_for_networks_of_this_node() {
    let names = Names { known: ["web", "0123456789ab"], own: ["web", "box"] };
    let settings = json!({ "IPAMConfig": { "LinkLocalIPs": ["169.254.8.8"] } });
    let settings = serde_json::from_value(settings).unwrap();
    let asked = network_request(network("own"), &settings, names).unwrap();
    assert_eq!(asked.link_local, [Ipv4Addr::new(169, 254, 8, 8)]);
    let overlay = NetworkDefinition { driver: NetworkDriver::Overlay, ..network("app") };
    let error = network_request(overlay, &settings, names).unwrap_err().to_string();
    assert!(error.contains("driver overlay is not supported"), "{error}");
}

#[test]
fn a_container_is_found_by_its_aliases_and_host_name_but_not_on_the_default_bridge() {
    let names = Names { known: ["web", "0123456789ab"], own: ["web", "box"] };
    let settings = |value| serde_json::from_value(value).unwrap();
    let aliases = settings(json!({ "Aliases": ["www", "web", "box", "www"] }));
    let asked = network_request(network("own"), &aliases, names).unwrap();
    assert_eq!(asked.aliases, ["www", "box"]);
    let renamed = Names { own: ["shop", "0123456789ab"], ..names };
    let asked = network_request(network("own"), &EndpointSettings::default(), renamed).unwrap();
    assert_eq!(asked.aliases, ["shop"]);
    let asked = network_request(network(BRIDGE), &EndpointSettings::default(), names).unwrap();
    assert_eq!(asked.aliases, Vec::<String>::new());
    let outside = settings(json!({ "IPAMConfig": { "IPv4Address": "10.0.0.1" } }));
    let error = network_request(network("own"), &outside, names).unwrap_err().to_string();
    assert_eq!(error, "no configured subnet contains IP address 10.0.0.1");
}

#[test]
fn attachments_are_shown_by_the_names_of_their_networks() {
    let at = |id: &str| EndpointNetwork {
        network_id: id.to_owned(),
        v4: [172, 18, 0, 2].into(),
        prefix: 16,
        gateway: [172, 18, 0, 1].into(),
        v6: None,
        gateway6: None,
        aliases: vec!["www".to_owned(), "0123456789ab".to_owned()],
        mac: None,
    };
    let endpoint = Endpoint {
        netns: "/n".into(),
        mac: [6, 0, 0, 0, 0, 1],
        networks: vec![at("n1")],
        ports: Vec::new(),
    };
    let asked = ("own".to_owned(), vec!["www".to_owned()]);
    let all = attached(&endpoint, &BTreeMap::from([("n1".to_owned(), asked)]));
    assert_eq!((all["own"].id.as_str(), &all["own"].aliases[..]), ("n1", &["www".to_owned()][..]));
    assert_eq!(all["own"].addresses[0].gateway, IpAddr::from([172, 18, 0, 1]));
}

#[test]
fn a_port_in_use_is_reported_in_dockers_words() {
    let in_use = |holder: Option<&str>| {
        let port = PortBinding { protocol: 6, target: 8, host_ip: None, published: 80 };
        let mut in_use = InUse::of(&port);
        in_use.holder = holder.map(str::to_owned);
        anyhow::anyhow!("os error 98").context(in_use).context("cannot publish")
    };
    assert_eq!(
        attach_error("web", "e1", &in_use(None)).to_string(),
        "failed to set up container networking: driver failed programming external connectivity \
         on endpoint web (e1): Bind for 0.0.0.0:80 failed: port is already allocated"
    );
    let held = attach_error("web", "e1", &in_use(Some("service a"))).to_string();
    assert!(held.ends_with("allocated by service a; publish another port"), "{held}");
    let other = attach_error("web", "e1", &anyhow::anyhow!("no free address")).to_string();
    assert_eq!(other, "failed to set up container networking: no free address");
}
