//! Tests with real namespaces and links: each creates a namespace that stands for the host.
use ipnetwork::IpNetwork;
use shoal_links::{
    Attachment, ChildKind, ChildSpec, Heard, Links, LinksError, MacVlanMode, NetNs, NextHop, Reach,
    VETH_PREFIX, VethSpec, child_mac, host_ifname, namespaces,
};
use shoal_test_support::{eventually, patiently, until};
use std::{
    collections::BTreeSet,
    future::Future,
    net::IpAddr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// A directory with the namespace that stands for the host; dropping it removes both.
struct Host {
    dir: PathBuf,
    netns: NetNs,
}

impl Host {
    fn new(test: &str) -> Host {
        let dir = std::env::temp_dir().join(format!("shoal-links-{test}-{}", std::process::id()));
        let netns = NetNs::create(&dir.join("host")).expect("needs CAP_SYS_ADMIN");
        Host { dir, netns }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Runs a future with the thread in the host's namespace.
    fn run<F: Future<Output = ()>>(&self, test: impl FnOnce() -> F + Send) {
        self.netns
            .run_in(|| {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.unwrap().block_on(test());
            })
            .unwrap();
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        for name in namespaces(&self.dir).unwrap_or_default() {
            let _ = NetNs::remove(&self.dir.join(name));
        }
        let _ = Command::new("umount").args(["-l", "--quiet"]).arg(&self.dir).status();
        let _ = std::fs::remove_dir(&self.dir);
    }
}

/// Output of `ip` in a namespace.
fn ip(netns: &NetNs, arguments: &str) -> String {
    netns
        .run_in(|| {
            let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
            assert!(output.status.success(), "ip {arguments}: {output:?}");
            String::from_utf8(output.stdout).unwrap()
        })
        .unwrap()
}

fn read_in(netns: &NetNs, path: &str) -> String {
    netns.run_in(|| std::fs::read_to_string(path)).unwrap().unwrap().trim().to_owned()
}

fn attachment(address: &str, subnet: &str, gateway: &str, default_route: bool) -> Attachment {
    Attachment {
        address: address.parse().unwrap(),
        subnet: subnet.parse().unwrap(),
        gateway: gateway.parse().unwrap(),
        default_route,
        reach: Reach::Gateway,
    }
}

fn two_networks() -> Vec<Attachment> {
    vec![
        attachment("10.0.1.7", "10.0.1.0/24", "10.0.1.1", true),
        attachment("10.0.0.9", "10.0.0.0/24", "10.0.0.1", false),
        attachment("fd00:1::7", "fd00:1::/64", "fd00:1::1", true),
    ]
}

fn spec<'a>(netns: &'a NetNs, name: &'a str, attachments: &'a [Attachment]) -> VethSpec<'a> {
    VethSpec {
        netns,
        host_ifname: name,
        container_ifname: "eth0",
        container_mac: None,
        attachments,
        mtu: 1_370,
    }
}

#[test]
fn a_namespace_exists_until_removed_and_removing_it_twice_is_no_error() {
    let host = Host::new("life");
    let path = host.path("c1");
    let made = NetNs::create(&path).unwrap();
    let opened = NetNs::open(&path).unwrap();
    assert_eq!(made.cookie().unwrap(), opened.cookie().unwrap());
    assert_ne!(made.cookie().unwrap(), host.netns.cookie().unwrap());
    assert_eq!(namespaces(&host.dir).unwrap(), ["c1", "host"]);
    assert!(matches!(NetNs::create(&path), Err(LinksError::NetNs { action: "create", .. })));
    NetNs::remove(&path).unwrap();
    NetNs::remove(&path).unwrap();
    assert!(!path.exists());
    assert!(matches!(NetNs::open(&path), Err(LinksError::NoNetNs { .. })));
    assert_eq!(namespaces(Path::new("/nonexistent")).unwrap(), Vec::<String>::new());
}

#[test]
fn a_file_left_by_a_restart_of_the_host_is_no_namespace() {
    let host = Host::new("left");
    std::fs::write(host.path("c1"), "").unwrap();
    let error = NetNs::open(&host.path("c1")).unwrap_err();
    assert!(error.to_string().contains("restarted"), "{error}");
    NetNs::remove(&host.path("c1")).unwrap();
    assert!(!host.path("c1").exists());
}

#[test]
fn an_attached_container_has_its_addresses_routes_and_neighbours() {
    let host = Host::new("plug");
    let container = NetNs::create(&host.path("c1")).unwrap();
    let name = host_ifname("task-1");
    let attachments = two_networks();
    host.run(|| async {
        let links = Links::new().unwrap();
        let veth = links.attach_veth(&spec(&container, &name, &attachments)).await.unwrap();
        assert_eq!(links.index(&name).await.unwrap(), veth.ifindex);
        assert_eq!(links.find_veth(&name).await.unwrap(), Some(veth));
        assert_eq!(links.find_veth("shv-none").await.unwrap(), None);
        assert_eq!(links.names_with_prefix(VETH_PREFIX).await.unwrap(), [name.as_str()]);
        let mac = veth.host_mac.map(|b| format!("{b:02x}")).join(":");
        let own = veth.container_mac.map(|b| format!("{b:02x}")).join(":");

        // Older kernels note a link's new state only once a second.
        until("eth0 is up", || ip(&container, "link show dev eth0").contains("state UP")).await;
        let link = ip(&container, "link show dev eth0");
        assert!(link.contains("mtu 1370") && link.contains(&own));
        assert!(ip(&container, "link show dev lo").contains("LOOPBACK,UP"));
        assert!(ip(&host.netns, &format!("link show dev {name}")).contains(&mac));

        let addresses = ip(&container, "addr show dev eth0");
        for address in ["inet 10.0.1.7/24", "inet 10.0.0.9/24", "inet6 fd00:1::7/64"] {
            assert!(addresses.contains(address), "{address} in {addresses}");
        }
        assert!(!addresses.contains("tentative"), "{addresses}");

        let routes = ip(&container, "route show");
        for route in [
            "default via 10.0.1.1 dev eth0",
            "10.0.1.1 dev eth0 proto static scope link src 10.0.1.7",
            "10.0.1.0/24 via 10.0.1.1 dev eth0 proto static src 10.0.1.7",
            "10.0.0.1 dev eth0 proto static scope link src 10.0.0.9",
            "10.0.0.0/24 via 10.0.0.1 dev eth0 proto static src 10.0.0.9",
        ] {
            assert!(routes.contains(route), "{route} in {routes}");
        }
        assert!(ip(&container, "route get 10.0.0.77").contains("src 10.0.0.9"));
        assert!(ip(&container, "route get 198.51.100.1").contains("via 10.0.1.1"));
        assert!(ip(&container, "-6 route get fd00:1::42").contains("src fd00:1::7"));
        assert!(ip(&container, "-6 route get 2001:db8::1").contains("via fd00:1::1"));

        for (family, gateway) in [("-4", "10.0.1.1"), ("-4", "10.0.0.1"), ("-6", "fd00:1::1")] {
            let neighbours = ip(&container, &format!("{family} neigh show {gateway}"));
            let wanted = format!("{gateway} dev eth0 lladdr {mac} PERMANENT");
            assert!(neighbours.contains(&wanted), "{wanted} in {neighbours}");
        }

        let change = async |from, to, inside| {
            let change = shoal_links::MtuChange { from, to };
            links.set_veth_mtu(&container, &name, "eth0", change).await.unwrap();
            assert!(ip(&container, "link show dev eth0").contains(&format!("mtu {inside} ")));
            let outside = ip(&host.netns, &format!("link show dev {name}"));
            assert!(outside.contains(&format!("mtu {to} ")));
        };
        change(0, 1_320, 1_320).await;
        change(1_320, 1_420, 1_420).await;
        ip(&container, "link set eth0 mtu 1300");
        change(1_420, 1_320, 1_300).await;
        change(1_320, 1_420, 1_300).await;
        change(1_420, 1_280, 1_280).await;

        for (file, value) in [
            ("ipv4/conf/eth0/rp_filter", "0"),
            ("ipv6/conf/eth0/accept_ra", "0"),
            ("ipv6/conf/eth0/accept_dad", "0"),
            ("ipv4/ip_unprivileged_port_start", "0"),
        ] {
            assert_eq!(read_in(&container, &format!("/proc/sys/net/{file}")), value, "{file}");
        }
        let off = format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6");
        assert_eq!(read_in(&host.netns, &off), "1");

        links.detach_veth(&name).await.unwrap();
        links.detach_veth(&name).await.unwrap();
        assert!(links.names_with_prefix(VETH_PREFIX).await.unwrap().is_empty());
    });
}

#[test]
fn a_renamed_veth_is_removed_and_another_programs_link_with_its_index_is_not() {
    let host = Host::new("renamed");
    let container = NetNs::create(&host.path("c1")).unwrap();
    let name = host_ifname("task-6");
    let networks = two_networks();
    host.run(|| async {
        let links = Links::new().unwrap();
        let index = links.attach_veth(&spec(&container, &name, &networks)).await.unwrap().ifindex;
        ip(&host.netns, &format!("link set {name} down"));
        ip(&host.netns, &format!("link set {name} name renamed"));
        for _ in 0..2 {
            links.remove_renamed_veth(&name, index).await.unwrap();
            assert!(!ip(&container, "link").contains("eth0"));
        }
        ip(&host.netns, &format!("link add foreign index {index} type bridge"));
        links.remove_renamed_veth(&name, index).await.unwrap();
        assert!(ip(&host.netns, "link").contains("foreign"));
    });
}

#[test]
fn only_the_default_routes_by_the_chosen_links_are_removed() {
    let host = Host::new("defaults");
    for command in [
        "link add shv-1 type veth peer name eth0",
        "link set shv-1 up",
        "link set eth0 up",
        "route add default dev eth0 metric 100",
        "route add default dev shv-1",
        "-6 route add default dev shv-1",
        "route add default dev shv-1 table 7",
        "route add 169.254.0.0/16 dev shv-1",
    ] {
        ip(&host.netns, command);
    }
    host.run(|| async {
        let links = Links::new().unwrap();
        assert_eq!(links.host_routes(&["shv-1"]).await.unwrap().default_links.len(), 2);
        links.remove_default_routes(|ifname| ifname == "shv-1").await.unwrap();
        let uplink = links.index("eth0").await.unwrap();
        assert_eq!(links.host_routes(&[]).await.unwrap().default_links, [uplink].into());
    });
    let left = ip(&host.netns, "route show table all dev shv-1");
    assert!(left.contains("default table 7") && left.contains("169.254.0.0/16"), "{left}");
}

#[test]
fn a_container_changes_its_networks_and_keeps_the_address_it_has_in_both() {
    let host = Host::new("change");
    let container = NetNs::create(&host.path("c1")).unwrap();
    let name = host_ifname("task-5");
    let before = two_networks();
    host.run(|| async {
        let links = Links::new().unwrap();
        links.attach_veth(&spec(&container, &name, &before)).await.unwrap();
        let after = vec![
            attachment("10.0.0.9", "10.0.0.0/24", "10.0.0.1", false),
            attachment("10.0.2.3", "10.0.2.0/24", "10.0.2.1", true),
        ];
        links.reattach_veth(&spec(&container, &name, &after), &before).await.unwrap();
        let addresses = ip(&container, "addr show dev eth0");
        for there in ["inet 10.0.0.9/24", "inet 10.0.2.3/24"] {
            assert!(addresses.contains(there), "{there} in {addresses}");
        }
        assert!(!addresses.contains("10.0.1.7") && !addresses.contains("fd00:1"), "{addresses}");
        let routes = ip(&container, "route show") + &ip(&container, "-6 route show");
        assert!(routes.contains("default via 10.0.2.1 dev eth0"), "{routes}");
        assert!(!routes.contains("10.0.1.") && !routes.contains("fd00:1"), "{routes}");
        // Without a network that leads out there is no default route.
        let inside = [after[0].clone()];
        links.reattach_veth(&spec(&container, &name, &inside), &after).await.unwrap();
        let routes = ip(&container, "route show");
        assert!(!routes.contains("default") && routes.contains("10.0.0.0/24"), "{routes}");
        links.reattach_veth(&spec(&container, &name, &[]), &inside).await.unwrap();
        assert!(!ip(&container, "addr show dev eth0").contains("inet 10"));
    });
}

#[test]
fn a_subnet_on_the_link_has_one_route_and_a_containers_own_default_route_stays() {
    let host = Host::new("link");
    let container = NetNs::create(&host.path("c1")).unwrap();
    let name = host_ifname("task-6");
    let on_link = |a| Attachment { reach: Reach::Link, ..a };
    let v4 = on_link(attachment("10.0.1.7", "10.0.1.0/24", "10.0.1.1", true));
    let v6 = on_link(attachment("fd00:2::7", "fd00:2::/64", "fd00:2::1", true));
    let other = on_link(attachment("10.0.2.7", "10.0.2.0/24", "10.0.2.1", true));
    let (alone, both) = ([v4.clone()], [v4.clone(), v6]);
    let moved = [Attachment { default_route: false, ..v4 }, other];
    let is_v6_off = || read_in(&container, "/proc/sys/net/ipv6/conf/eth0/disable_ipv6") == "1";
    host.run(|| async {
        let links = Links::new().unwrap();
        links.attach_veth(&spec(&container, &name, &alone)).await.unwrap();
        let routes = ip(&container, "route show");
        assert!(routes.contains("10.0.1.0/24 dev eth0 proto kernel scope link"), "{routes}");
        assert!(routes.lines().count() == 2 && is_v6_off(), "{routes}");
        ip(&container, "route replace default via 10.0.1.2");
        links.reattach_veth(&spec(&container, &name, &both), &alone).await.unwrap();
        assert!(ip(&container, "-6 route get 2001:db8::1").contains("via fd00:2::1"));
        let refused = links.reattach_veth(&spec(&container, &name, &moved), &both).await;
        assert!(refused.unwrap_err().to_string().contains("failed to set gateway: file exists"));
        links.reattach_veth(&spec(&container, &name, &alone), &moved).await.unwrap();
        let routes = ip(&container, "route show");
        assert!(routes.contains("default via 10.0.1.2") && !routes.contains("10.0.2."), "{routes}");
        assert!(is_v6_off());
        // An earlier version has attached it.
        ip(&container, "address flush dev eth0");
        ip(&container, "address add 10.0.1.7/32 dev eth0");
        links.reattach_veth(&spec(&container, &name, &[]), &alone).await.unwrap();
        assert_eq!(ip(&container, "-o address show dev eth0"), "");
    });
}

#[test]
fn a_contradictory_specification_is_refused_and_leaves_nothing() {
    let host = Host::new("refuse");
    let container = NetNs::create(&host.path("c1")).unwrap();
    let name = host_ifname("task-2");
    host.run(|| async {
        let links = Links::new().unwrap();
        let cases = [
            (vec![attachment("10.9.1.7", "10.0.1.0/24", "10.0.1.1", true)], "in the subnet"),
            (vec![attachment("10.0.1.1", "10.0.1.0/24", "10.0.1.1", true)], "gateway's address"),
            (
                vec![
                    attachment("10.0.1.7", "10.0.1.0/24", "10.0.1.1", true),
                    attachment("10.0.2.7", "10.0.2.0/24", "10.0.2.1", true),
                ],
                "more than one default route",
            ),
        ];
        for (attachments, reason) in &cases {
            let error = links.attach_veth(&spec(&container, &name, attachments)).await.unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
        let error = links.attach_veth(&spec(&container, "a-name-too-long-for-a-link", &[])).await;
        assert!(error.unwrap_err().to_string().contains("not a valid interface name"));
        assert!(links.names_with_prefix(VETH_PREFIX).await.unwrap().is_empty());
    });
}

#[test]
fn a_veth_whose_name_is_taken_is_refused_and_the_first_one_stays() {
    let host = Host::new("taken");
    let (one, two) =
        (NetNs::create(&host.path("c1")).unwrap(), NetNs::create(&host.path("c2")).unwrap());
    let name = host_ifname("task-3");
    let attachments = two_networks();
    host.run(|| async {
        let links = Links::new().unwrap();
        let veth = links.attach_veth(&spec(&one, &name, &attachments)).await.unwrap();
        let error = links.attach_veth(&spec(&two, &name, &attachments)).await.unwrap_err();
        assert!(error.to_string().contains("exists already"), "{error}");
        assert_eq!(links.index(&name).await.unwrap(), veth.ifindex);
        assert!(ip(&one, "addr show dev eth0").contains("10.0.1.7"));
    });
}

#[test]
fn a_veth_ends_with_its_namespace() {
    let host = Host::new("goes");
    let name = host_ifname("task-4");
    host.run(|| async {
        let links = Links::new().unwrap();
        let container = NetNs::create(&host.path("c1")).unwrap();
        links.attach_veth(&spec(&container, &name, &two_networks())).await.unwrap();
        drop(container);
        NetNs::remove(&host.path("c1")).unwrap();
        // The kernel removes a namespace in the background.
        let removed = async {
            while !links.names_with_prefix(VETH_PREFIX).await.unwrap().is_empty() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        patiently("the veth is removed", removed).await;
    });
}

#[test]
fn the_overlay_device_has_exactly_the_given_addresses() {
    let host = Host::new("overlay");
    host.run(|| async {
        let links = Links::new().unwrap();
        // A bridge stands in for the TUN device: any device has MTU and addresses.
        ip(&host.netns, "link add ov0 type bridge");
        let addresses: [IpAddr; 2] = ["10.0.0.2".parse().unwrap(), "fd00::2".parse().unwrap()];
        let index = links.set_up("ov0", 1_380, &addresses).await.unwrap();
        assert_eq!(index, links.index("ov0").await.unwrap());
        let shown = ip(&host.netns, "addr show dev ov0");
        for part in ["mtu 1380", "inet 10.0.0.2/32", "inet6 fd00::2/128", ",UP"] {
            assert!(shown.contains(part), "{part} in {shown}");
        }
        assert!(!shown.contains("fe80"), "{shown}");
        links.set_up("ov0", 1_380, &["10.0.0.3".parse().unwrap()]).await.unwrap();
        let shown = ip(&host.netns, "addr show dev ov0");
        assert!(shown.contains("10.0.0.3/32"), "{shown}");
        assert!(!shown.contains("10.0.0.2/32") && !shown.contains("fd00"), "{shown}");
        // An address that is set again loses its metric.
        for (command, expected) in
            [("addr change 10.0.0.3/32 dev ov0 metric 7", "metric 7"), ("link set ov0 down", ",UP")]
        {
            ip(&host.netns, command);
            links.set_up("ov0", 1_380, &["10.0.0.3".parse().unwrap()]).await.unwrap();
            let shown = ip(&host.netns, "addr show dev ov0");
            assert!(shown.contains(expected), "{expected} in {shown}");
        }
        assert!(matches!(links.set_up("none0", 1_380, &[]).await, Err(LinksError::NoLink(_))));
    });
}

#[test]
fn the_uplink_and_the_address_to_advertise_are_found() {
    let host = Host::new("uplink");
    let outside = NetNs::create(&host.path("outside")).unwrap();
    host.run(|| async {
        let links = Links::new().unwrap();
        let error = links.advertise_address(&[]).await.unwrap_err();
        assert!(error.to_string().starts_with("could not find the system's IP address"), "{error}");
        ip(&host.netns, "addr add 127.0.0.1/8 dev lo");
        assert_eq!(links.likely_address(&[]).await.unwrap(), None);
        let error = links.uplink_for("127.0.0.1".parse().unwrap()).await.unwrap_err();
        assert!(error.to_string().contains("except the loopback device"), "{error}");
        for (command, netns) in [
            ("link set lo up", &host.netns),
            ("link add up0 type veth peer name up1", &host.netns),
            ("addr add 192.0.2.1/24 dev up0", &host.netns),
            ("link set up0 up", &host.netns),
            ("link set up1 up", &host.netns),
            ("link add shoal0 type bridge", &host.netns),
            ("addr add 10.0.0.2/32 dev shoal0", &host.netns),
            ("link set lo up", &outside),
        ] {
            ip(netns, command);
        }
        let likely = links.likely_address(&["shoal0"]).await.unwrap();
        assert_eq!(likely, Some("192.0.2.1".parse().unwrap()));
        let found = links.advertise_address(&["shoal0"]).await.unwrap();
        assert_eq!((found.address, &*found.ifname), ("192.0.2.1".parse().unwrap(), "up0"));
        let all = links.node_addresses(&["shoal0"]).await.unwrap();
        assert_eq!(all.iter().map(|a| a.address.to_string()).collect::<Vec<_>>(), ["192.0.2.1"]);
        let uplink = links.uplink_for("192.0.2.1".parse().unwrap()).await.unwrap();
        assert_eq!(uplink.ifindex, links.index("up0").await.unwrap());
        let error = links.uplink_for("192.0.2.99".parse().unwrap()).await.unwrap_err();
        assert!(error.to_string().contains("192.0.2.99"), "{error}");

        ip(&host.netns, "addr add 198.51.100.9/32 dev lo");
        let uplink = links.uplink_for("198.51.100.9".parse().unwrap()).await.unwrap();
        let found = ["up0", "up1"].contains(&uplink.ifname.as_str());
        assert!(found, "without a default route another interface will do: {uplink:?}");
        ip(&host.netns, "route add default via 192.0.2.254 dev up0");
        let uplink = links.uplink_for("198.51.100.9".parse().unwrap()).await.unwrap();
        assert_eq!(uplink.ifname, "up0", "an address on lo leaves by the default route");
        assert!(uplink.ethernet);

        // With several next hops the first counts.
        for command in [
            "addr add 10.9.0.1/24 dev up1",
            "route replace default nexthop via 192.0.2.254 dev up0 nexthop via 10.9.0.254 dev up1",
            "tuntap add dev tun0 mode tun",
            "addr add 198.18.0.1/30 dev tun0",
        ] {
            ip(&host.netns, command);
        }
        let uplink = links.uplink_for("198.51.100.9".parse().unwrap()).await.unwrap();
        assert_eq!(uplink.ifname, "up0");
        let tunnel = links.uplink_for("198.18.0.1".parse().unwrap()).await.unwrap();
        assert_eq!((tunnel.ifname.as_str(), tunnel.ethernet), ("tun0", false));
    });
}

#[test]
fn a_host_veth_that_was_left_down_is_completed() {
    let host = Host::new("half-made");
    host.run(|| async {
        let (links, macs) = (Links::new().unwrap(), [[2; 6], [6; 6]]);
        let index = links.ensure_host_veth(macs).await.unwrap();
        for end in ["shoal-host", "shoal-gate"] {
            ip(&host.netns, &format!("link set {end} down"));
            assert_eq!(links.ensure_host_veth(macs).await.unwrap(), index);
            assert!(ip(&host.netns, "link show shoal-gate").contains(",UP,LOWER_UP"), "{end}");
            assert!(ip(&host.netns, "-4 route").contains("169.254.83.104"), "{end}");
            ip(&host.netns, &format!("link set {end} address 0e:11:22:33:44:55"));
            assert_eq!(links.ensure_host_veth(macs).await.unwrap(), index);
            let lookups = shoal_links::Lookups::open().unwrap();
            let mac = |end| lookups.link(end).unwrap().unwrap().mac.unwrap();
            assert_eq!(["shoal-host", "shoal-gate"].map(mac), macs);
            let neighbours = ip(&host.netns, "neighbour show nud permanent");
            assert!(neighbours.contains("169.254.83.104"), "{end}");
        }
    });
}

#[test]
fn the_host_has_an_address_and_a_route_on_each_network_of_its_own() {
    let networks = |all: &[&str]| -> BTreeSet<IpNetwork> {
        all.iter().map(|network| network.parse().unwrap()).collect()
    };
    let host = Host::new("gateways");
    host.run(|| async {
        let links = Links::new().unwrap();
        let macs = [[2; 6], [6; 6]];
        links.ensure_host_veth(macs).await.unwrap();
        let all = networks(&["172.17.0.1/16", "172.18.0.1/24", "fd00:18::1/64"]);
        for _ in 0..2 {
            for gateway in &all {
                links.add_gateway(*gateway, macs).await.unwrap();
            }
            for (to, from) in [("172.18.0.9", "172.18.0.1"), ("fd00:18::9", "fd00:18::1")] {
                let route = ip(&host.netns, &format!("route get {to}"));
                assert!(route.contains("dev shoal-host") && route.contains(from), "{route}");
            }
        }
        assert!(!links.routes().await.unwrap().keys().any(|(to, _)| to.is_ipv4()));
        let host_end = links.index("shoal-host").await.unwrap();
        assert!(links.addresses_on(host_end).await.unwrap().is_superset(&all));
        for gateway in networks(&["172.18.0.1/24", "fd00:18::1/64"]) {
            links.remove_gateway(gateway, macs).await.unwrap();
        }
        let left = ["-4 route", "-6 route", "address show dev shoal-host"];
        let left = left.map(|shown| ip(&host.netns, shown)).concat();
        assert!(left.contains("172.17.0.0/16 via 169.254.83.104"), "{left}");
        assert!(!left.contains("172.18") && !left.contains("fd00:18"), "{left}");
        // Containers of the cluster's networks still get answers from the host.
        links.remove_gateway("172.17.0.1/16".parse().unwrap(), macs).await.unwrap();
        let left = ["-4 route", "neighbour show nud permanent"].map(|shown| ip(&host.netns, shown));
        assert!(left.iter().all(|shown| shown.contains("169.254.83.104")), "{left:?}");
        assert!(left.iter().all(|shown| shown.contains("172.17.83.104")), "{left:?}");
        assert!(!left[0].contains("172.17.0.0"), "{left:?}");
    });
}

#[test]
fn a_host_that_has_disabled_ipv6_gets_its_veth_and_its_ipv4_gateways() {
    let host = Host::new("no-ipv6");
    host.run(|| async {
        std::fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1").unwrap();
        let links = Links::new().unwrap();
        let macs = [[2; 6], [6; 6]];
        links.ensure_host_veth(macs).await.unwrap();
        for gateway in ["172.18.0.1/24", "fd00:18::1/64"] {
            links.add_gateway(gateway.parse().unwrap(), macs).await.unwrap();
        }
        assert!(ip(&host.netns, "route get 172.18.0.9").contains("dev shoal-host"));
        links.remove_gateway("172.18.0.1/24".parse().unwrap(), macs).await.unwrap();
        let neighbours = ip(&host.netns, "neighbour show nud permanent");
        assert!(neighbours.contains("169.254.83.104"), "{neighbours}");
        assert!(neighbours.contains("172.17.83.104"), "{neighbours}");
        assert_eq!(ip(&host.netns, "-6 address show").trim(), "");
    });
}

#[test]
fn the_host_veth_takes_packets_of_any_size_also_if_an_earlier_version_made_it() {
    let host = Host::new("large");
    host.run(|| async {
        let links = Links::new().unwrap();
        for _ in 0..2 {
            links.ensure_host_veth([[2; 6], [6; 6]]).await.unwrap();
            for end in ["shoal-host", "shoal-gate"] {
                let shown = ip(&host.netns, &format!("link show {end}"));
                assert!(shown.contains("mtu 65535"), "{shown}");
                ip(&host.netns, &format!("link set {end} mtu 1500"));
            }
        }
    });
}

#[test]
fn a_container_has_an_interface_on_one_of_the_host() {
    let host = Host::new("children");
    // The parent may have the name that the container's interface gets.
    for command in
        ["link add eth0 type veth peer name other", "link set eth0 up", "link set other up"]
    {
        ip(&host.netns, command);
    }
    let container = NetNs::create(&host.path("c1")).unwrap();
    host.run(|| async {
        let links = Links::new().unwrap();
        // The second time the interface exists, and loses the default route.
        for default_route in [true, false] {
            let at = attachment("192.168.1.7", "192.168.1.0/24", "192.168.1.1", default_route);
            let spec = ChildSpec {
                netns: &container,
                ifname: "eth0",
                parent: "eth0",
                kind: ChildKind::MacVlan(MacVlanMode::Bridge),
                mac: child_mac("c1"),
                mtu: None,
                attachments: &[at],
            };
            assert_eq!(links.attach_child(&spec).await.unwrap(), child_mac("c1"));
            let routes = ip(&container, "route");
            assert!(routes.contains("192.168.1.0/24 dev eth0"), "{routes}");
            let leads_out = routes.contains("default via 192.168.1.1 dev eth0");
            assert_eq!(leads_out, default_route, "{routes}");
        }
        links.remove_parent("eth0").await.unwrap();
        links.index("eth0").await.expect("the host had it before");
        let error = links.ensure_parent("up1").await.unwrap_err().to_string();
        assert!(error.contains("example formatting is eth0.10"), "{error}");
    });
}

#[test]
fn the_next_hop_of_a_host_is_itself_or_the_router_on_the_way() {
    let host = Host::new("hops");
    for command in [
        "link add up0 type veth peer name other",
        "link set up0 address 02:00:00:00:00:01 up",
        "link set other up",
        "address add 192.0.2.1/24 dev up0",
        "route add default via 192.0.2.254",
        "neighbour add 192.0.2.2 lladdr 02:00:00:00:00:02 dev up0",
        "neighbour add 192.0.2.254 lladdr 02:00:00:00:00:fe dev up0",
    ] {
        ip(&host.netns, command);
    }
    host.run(|| async {
        let links = Links::new().unwrap();
        let [near, far, unknown] = [[192, 0, 2, 2], [198, 51, 100, 1], [192, 0, 2, 3]];
        let hops = links.next_hops("up0", [near, far, unknown].map(Into::into)).await.unwrap();
        let hop = |last| NextHop { to: [2, 0, 0, 0, 0, last], from: [2, 0, 0, 0, 0, 1] };
        assert_eq!(hops, [(near.into(), hop(2)), (far.into(), hop(0xfe))].into());
    });
}

#[test]
fn local_routes_are_found_again_without_those_of_interfaces() {
    let host = Host::new("local");
    ip(&host.netns, "link set lo up");
    host.run(|| async {
        let address = [10, 0, 0, 7].into();
        for (exists, expected) in [(true, vec![address]), (false, vec![])] {
            Links::set_local_route(&host.netns, address, exists).await.unwrap();
            assert_eq!(Links::local_routes(&host.netns).await.unwrap(), expected);
        }
    });
}

#[test]
fn a_watch_keeps_responses_announcements_and_queries_that_arrive_between_reads() {
    const OTHER: [u8; 6] = [2, 0, 0, 0, 0, 2];
    let host = Host::new("watch");
    let other = NetNs::create(&host.path("other")).unwrap();
    let path = other.path().display();
    ip(&host.netns, &format!("link add up0 type veth peer name up0 netns {path}"));
    for (netns, number) in [(&host.netns, 1), (&other, 2)] {
        ip(netns, &format!("link set up0 address 02:00:00:00:00:0{number} up"));
        ip(netns, &format!("address add 192.0.2.{number}/24 dev up0"));
        ip(netns, &format!("address add 2001:db8::{number}/64 dev up0 nodad"));
    }
    for netns in [&host.netns, &other] {
        eventually("IPv6 is up", || {
            ip(netns, "-6 address show dev up0 -tentative").contains("fe80")
        });
    }
    host.run(|| async {
        for address in ["192.0.2.9", "2001:db8::9"] {
            let address: IpAddr = address.parse().unwrap();
            let near = Links::new().unwrap().lan_of(address, false).await.unwrap().unwrap();
            let far = other.links().unwrap().lan_of(address, false).await.unwrap().unwrap();
            let mut watch = near.watch(address).unwrap();
            assert_eq!(watch.probe().unwrap(), None);
            ip(&host.netns, &format!("address add {address} dev up0 nodad"));

            other.run_in(|| far.announce(address)).unwrap().unwrap();
            eventually("an announcement", || watch.drain().unwrap().contains(&Heard::Claim(OTHER)));
            let asking = other.run_in(|| far.watch(address)).unwrap().unwrap();
            eventually("a query", || {
                asking.look_up().unwrap();
                watch.drain().unwrap().contains(&Heard::Query(OTHER))
            });
            ip(&other, &format!("address add {address} dev up0 nodad"));
            eventually("a response to a lookup", || {
                watch.look_up().unwrap();
                watch.drain().unwrap().contains(&Heard::Claim(OTHER))
            });
            eventually("a response to a probe", || watch.probe().unwrap() == Some(OTHER));
        }
    });
}
