//! At the edge the host decides: its firewall, its VPNs, its addresses.

use crate::{
    egress::{BYTES, Site},
    fixture::{Scene, cluster},
};
use anyhow::ensure;
use shoal_test_support::timing;
use shoal_tests::{
    Cluster, Host, LbDrop, Node, OverlayDrop, Page, Repaired, RunningTask, Segment, WEB_IMAGE,
    address, in_network_of, patiently, start_logging, wait_for,
};
use std::{
    collections::BTreeSet,
    fs,
    io::{Read as _, Write as _},
    net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    time::{Duration, Instant},
};

/// How long a packet may take before it counts as dropped.
const DROPPED: Duration = Duration::from_millis(700);

/// Runs a shell script on a host when the test ends.
struct Undo<'a>(&'a Host, &'a str);

impl Drop for Undo<'_> {
    fn drop(&mut self) {
        let _ = self.0.run(&["sh", "-c", self.1]);
    }
}

fn shell(host: &Host, script: &str) -> String {
    host.run(&["sh", "-ec", script]).unwrap().ok().unwrap()
}

/// Starts a service with one task on the second node.
fn on_node_2(scene: &mut Scene<'_>, name: &str, options: &[&str]) -> RunningTask {
    let options = [&["--constraint", "node.hostname==node2"], options].concat();
    scene.service(name, 1, &options, &[]).remove(0)
}

fn connect(client: &Host, to: SocketAddr) -> std::io::Result<TcpStream> {
    client.in_network(|| TcpStream::connect_timeout(&to, DROPPED)).unwrap()
}

/// Waits for the page at an address, and returns the client that the task has seen.
fn seen_as(client: &Host, at: SocketAddr) -> IpAddr {
    let page = || Page::parse(&client.http_get(&format!("http://{at}/"))?.body);
    wait_for(&format!("the page at {at}"), patiently(), page).unwrap().client
}

/// Waits until the status has a text, or has it no more.
fn wait_for_status(node: &Node, text: &str, is_there: bool) {
    wait_for(text, patiently(), || {
        let status = node.shoal(&["status", "--json"])?.stdout;
        ensure!(status.contains("Findings") && status.contains(text) == is_there, "{status}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn the_hosts_firewall_decides_about_new_connections_and_status_and_trace_tell() {
    let cluster = cluster();
    cluster.expect_repair(Repaired::Rule);
    let mut scene = Scene::on(&cluster);
    on_node_2(&mut scene, "edge-guarded", &["-p", "8461:80"]);
    let (client, node) = (cluster.client(0), cluster.node(2));
    let ports = [node.addr(), node.addr6()].map(|address| SocketAddr::new(address, 8461));
    let (v4, v6) = address(Segment::Clients, 0);
    assert_eq!(ports.map(|port| seen_as(client, port)), [v4, v6]);
    let mut open = connect(client, ports[0]).unwrap();
    let _undo = Undo(node, "nft delete table inet own; nft delete table netdev own");
    for (family, hook) in [
        ("netdev", "ingress device eth0 priority 0"),
        ("inet", "prerouting priority raw"),
        ("inet", "input priority 0"),
    ] {
        let chain = format!("chain c {{ type filter hook {hook}; tcp dport 8461 drop; }}");
        shell(node, &format!("nft 'flush ruleset; table {family} own {{ {chain}; }}'"));
        wait_for("Shoal's rules", patiently(), || node.run(&["nft", "list table ip6 shoal"])?.ok())
            .unwrap();
        assert!(ports.iter().all(|port| connect(client, *port).is_err()), "{hook}");
    }
    open.set_read_timeout(Some(patiently())).unwrap();
    open.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    assert_ne!(open.read(&mut [0; 64]).unwrap(), 0, "the open connection goes on");
    seen_as(node, ports[0]);
    let trace = node.shoal(&["lb", "trace", &v4.to_string(), &ports[0].to_string()]).unwrap();
    assert!(trace.stdout.contains("input tcp dport 8461 accept"), "{trace:?}");
    wait_for_status(cluster.node(0), "closes the published port 8461/tcp", true);
    // Operators save the whole ruleset, and load it again.
    shell(
        node,
        "nft insert rule inet own c tcp dport 8461 accept; all=$(nft list ruleset); nft \"flush ruleset; $all\"",
    );
    assert_eq!(ports.map(|port| seen_as(client, port)), [v4, v6]);
    wait_for_status(cluster.node(0), "closes the published port", false);

    let _undo = Undo(node, "nft delete table inet filter; iptables -F INPUT");
    shell(
        node,
        "nft 'table inet filter { chain input { type filter hook input priority 0; tcp dport 8461 drop; }; }'",
    );
    crate::status::advised(node, "port-closed", "node node3")
        .follow("nft insert rule inet filter input * dport * accept", &[]);
    shell(node, "iptables -A INPUT -p tcp --dport 8461 -j DROP");
    crate::status::advised(node, "port-closed", "node node3")
        .follow("iptables -I INPUT -p * --dport * -j ACCEPT", &[]);
}

#[test]
fn a_first_datagram_of_any_length_passes_the_firewall() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::Fragment);
    let mut scene = Scene::on(&cluster);
    let task = on_node_2(&mut scene, "edge-datagrams", &["-p", "8462:80", "-p", "8462:5000/udp"]);
    let server = in_network_of(task.pid, || UdpSocket::bind("[::]:5000")).unwrap().unwrap();
    server.set_read_timeout(Some(patiently())).unwrap();
    let (client, node) = (cluster.client(0), cluster.node(1));
    seen_as(client, (node.addr(), 8462).into());
    // Connection tracking reassembles datagrams before the rules see them.
    let _undo = Undo(node, "nft delete table inet own");
    for rule in ["counter", "ct state invalid drop"] {
        shell(
            node,
            &format!(
                "nft 'table inet own {{ chain c {{ type filter hook input priority 0; {rule}; }}; }}'"
            ),
        );
        for (any, to) in [("0.0.0.0:0", node.addr()), ("[::]:0", node.addr6())] {
            for length in [10, 1_400, 4_000] {
                let socket = client.in_network(|| UdpSocket::bind(any)).unwrap().unwrap();
                socket.send_to(&vec![7; length], (to, 8462)).unwrap();
                let received = server.recv(&mut [0; 5_000]).map_err(|error| error.kind());
                assert_eq!(received, Ok(length), "to {to}, with {rule}");
            }
        }
    }
}

#[test]
fn a_node_of_a_release_keeps_its_ports_open_and_says_so() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    on_node_2(&mut scene, "edge-released", &["-p", "8463:80"]);
    let (client, node) = (cluster.client(0), cluster.node(2));
    let (port, mark) = ((node.addr(), 8463).into(), node.data_root().join("host-firewall"));
    let _undo = Undo(node, "nft delete table inet own");
    shell(
        node,
        "nft 'table inet own { chain c { type filter hook input priority 0; tcp dport 8463 drop; }; }'",
    );
    fs::remove_file(&mark).unwrap();
    node.restart_daemon().unwrap();
    fs::write(&mark, "").unwrap();
    seen_as(client, port);
    wait_for_status(node, "installed with an earlier version", true);
    node.restart_daemon().unwrap();
    wait_for("the port to close", patiently(), || {
        ensure!(connect(client, port).is_err());
        Ok(())
    })
    .unwrap();
    wait_for_status(cluster.node(0), "installed with an earlier version", false);
}

/// The addresses of a VPN's two ends.
pub(crate) struct Vpn {
    pub(crate) own: IpAddr,
    pub(crate) far: IpAddr,
}

/// Connects two hosts by wireguard-go, on interfaces with this number and an MTU of 1280. On `node`, only a
/// routing rule leads there.
pub(crate) fn start_vpn(cluster: &Cluster, index: usize, node: &Node, peer: &Node) -> Vpn {
    let name = format!("vpn{index}");
    let keys = [(); 2].map(|()| shell(node, "wg genkey"));
    let own = format!("100.90.{index}.1");
    let far = format!("100.90.{index}.2");
    let ends = [(node, &own, peer, &far), (peer, &far, node, &own)];
    for (side, (host, address, other, others)) in ends.into_iter().enumerate() {
        let log = cluster.directory().join(format!("{name}-{side}.log"));
        start_logging(host.command("wireguard-go").args(["-f", &name]), &log).unwrap();
        wait_for("wireguard-go", patiently(), || host.run(&["wg", "show", &name])?.ok()).unwrap();
        let private = &keys[side];
        let theirs = &keys[1 - side];
        let at = other.addr();
        let table = if side == 0 { "table 52; ip rule add lookup 52" } else { "" };
        shell(
            host,
            &format!(
                "echo {private} | wg set {name} private-key /dev/stdin listen-port 4170{index} \
                 peer $(echo {theirs} | wg pubkey) allowed-ips {others} endpoint {at}:4170{index}; \
                 ip address add {address} dev {name}; ip link set {name} mtu 1280 up; \
                 ip route add {others} dev {name} {table}"
            ),
        );
    }
    Vpn { own: own.parse().unwrap(), far: far.parse().unwrap() }
}

#[test]
fn a_vpn_of_the_host_carries_published_ports_and_what_its_table_routes() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let task = on_node_2(&mut scene, "edge-vpn", &["-p", "8464:80"]);
    // Another node stands for the VPN's other end, since it has a /run of its own.
    let peer = cluster.node(crate::fixture::SPARE);
    let _peer = Undo(peer, "ip link del vpn1; ip link del vpn2");
    for index in [1, 2] {
        let node = cluster.node(index);
        let _undo = Undo(node, "ip link del vpn1; ip link del vpn2; ip rule del lookup 52");
        let Vpn { own, far } = start_vpn(&cluster, index, node, peer);
        assert_eq!(seen_as(peer, (own, 8464).into()), far);
        if index == task.node {
            let site =
                Site::start(peer.in_network(|| TcpListener::bind((far, 8000))).unwrap().unwrap());
            let script = format!(
                "ping -c 1 {far} >&2 && timeout 20 wget -q -O - http://{far}:8000/ | wc -c"
            );
            assert_eq!(cluster.exec(&task, &script).unwrap().ok().unwrap(), BYTES.to_string());
            assert_eq!(site.callers(), BTreeSet::from([own]));
        }
    }
}

#[test]
fn nothing_goes_past_a_policy_of_ipsec_or_a_rule_for_containers() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let task = on_node_2(&mut scene, "edge-ipsec", &["-p", "8468:80"]);
    let (client, node) = (cluster.client(0), cluster.node(task.node));
    let (port, far) = (SocketAddr::new(node.addr(), 8468), address(Segment::Clients, 0).0);
    seen_as(client, port);
    let server = client.in_network(|| UdpSocket::bind((far, 8468))).unwrap().unwrap();
    server.set_read_timeout(Some(DROPPED)).unwrap();
    let sender = || in_network_of(task.pid, || UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    let arrives = |socket: &UdpSocket| {
        socket.send_to(b"secret", (far, 8468)).is_ok() && server.recv(&mut [0; 8]).is_ok()
    };
    let open = sender();
    assert!(arrives(&open));
    let _undo = Undo(node, "ip xfrm policy flush; ip rule del priority 77");
    let policy = |to: &str, rest: &str| {
        shell(node, &format!("ip xfrm policy add dir out src {} dst {to} {rest}", node.addr()));
    };
    policy(
        &format!("{far}/31"),
        "priority 9 tmpl src 192.0.2.1 dst 192.0.2.2 proto esp mode tunnel",
    );
    wait_for_status(cluster.node(0), "bypass the host's IPsec policy", true);
    assert!(!arrives(&open) && !arrives(&sender()) && connect(client, port).is_err());
    policy(&far.to_string(), "priority 8");
    seen_as(client, port);
    assert!(arrives(&open));
    shell(node, "ip xfrm policy flush");
    wait_for_status(cluster.node(0), "IPsec", false);

    shell(node, &format!("ip rule add priority 77 from 10.0.0.0/8 iif lo to {far} prohibit"));
    assert!(!arrives(&sender()));
    let trace = node.shoal(&["lb", "trace", "edge-ipsec", &format!("{far}:80")]).unwrap();
    assert!(trace.stdout.contains("no route"), "{trace:?}");
}

#[test]
fn published_ports_answer_at_once_at_floating_addresses_and_local_routes() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    on_node_2(&mut scene, "edge-floating", &["-p", "8465:80"]);
    let (client, node) = (cluster.node(0), cluster.node(2));
    seen_as(client, (node.addr(), 8465).into());
    let _routed = Undo(client, "ip route del 203.0.113.0/24");
    shell(client, &format!("ip route add 203.0.113.0/24 via {}", node.addr()));
    let _local = Undo(
        node,
        "ip route del local 203.0.113.128/25 dev eth0; for n in 1 2 3 4 5; do ip address del 203.0.113.$n/32 dev eth0; done",
    );
    let delays = [1, 2, 3, 4, 5].map(|last| {
        shell(node, &format!("ip address add 203.0.113.{last}/32 dev eth0"));
        let (start, to) = (Instant::now(), SocketAddr::from(([203, 0, 113, last], 8465)));
        wait_for("the floating address", patiently(), || Ok(connect(client, to)?)).unwrap();
        start.elapsed()
    });
    timing::at_most(
        *delays.iter().min().unwrap(),
        Duration::from_millis(200),
        "serving a new address",
    );
    shell(node, "ip route add local 203.0.113.128/25 dev eth0");
    assert_eq!(seen_as(client, ([203, 0, 113, 200], 8465).into()), client.addr());
}

#[test]
fn a_task_finds_its_host_at_its_gateway_and_comes_from_dockers_range() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("edge-gateway", &[]);
    let task = on_node_2(&mut scene, "edge-asker", &["--network", "edge-gateway"]);
    let node = cluster.node(task.node);
    let site = Site::start(node.in_network(|| TcpListener::bind("0.0.0.0:8466")).unwrap().unwrap());
    let script = "gateway=$(ip route | awk '/^default/ { print $3 }'); ping -c 1 $gateway >&2 && \
                  timeout 20 wget -q -O - http://$gateway:8466/ | wc -c";
    assert_eq!(cluster.exec(&task, script).unwrap().ok().unwrap(), BYTES.to_string());
    assert_eq!(site.callers(), BTreeSet::from([[172, 17, 83, 104].into()]));
}

#[test]
fn a_port_on_one_ipv6_address_answers_there_alone_for_a_container_without_ipv6() {
    let cluster = cluster();
    let (client, node) = (cluster.client(0), cluster.node(crate::fixture::SPARE));
    let outer = format!("[{}]:8467:80", node.addr6());
    let run =
        |port: &str| node.docker(&["run", "-d", "-p", port, WEB_IMAGE]).unwrap().ok().unwrap();
    let ids = [run(&outer), run("[::1]:8467:80")];
    let task = |from: &Host, at: IpAddr| {
        let page = || Page::parse(&from.http_get(&format!("http://[{at}]:8467/"))?.body);
        wait_for("the page", patiently(), page).map(|page| page.task)
    };
    let tasks = [task(client, node.addr6()), task(node, Ipv6Addr::LOCALHOST.into())];
    let over_ipv4 = connect(client, (node.addr(), 8467).into());
    node.docker(&["rm", "-f", &ids[0], &ids[1]]).unwrap().ok().unwrap();
    assert_eq!(tasks.map(Result::unwrap), ids.map(|id| id[..12].to_owned()));
    assert!(over_ipv4.is_err());
}

#[test]
fn a_kill_switch_is_reported_and_holds_for_containers_on_request() {
    let cluster = cluster();
    cluster.expect_repair(Repaired::Rule);
    cluster.expect_drops(LbDrop::Fragment);
    cluster.expect_drops(OverlayDrop::SendFailed);
    let mut scene = Scene::on(&cluster);
    let task = on_node_2(&mut scene, "edge-killed", &["-p", "8471:80"]);
    let (client, node) = (cluster.client(0), cluster.node(task.node));
    let far: [IpAddr; 2] = address(Segment::Clients, 0).into();
    let server = client.in_network(|| UdpSocket::bind("[::]:8471")).unwrap().unwrap();
    server.set_read_timeout(Some(DROPPED)).unwrap();
    let _listener = client.in_network(|| TcpListener::bind("[::]:8471")).unwrap().unwrap();
    let sender = || in_network_of(task.pid, || UdpSocket::bind("[::]:0")).unwrap().unwrap();
    let arrives = |socket: &UdpSocket, to: IpAddr| {
        socket.send_to(&[7; 3_000], (to, 8471)).is_ok() && server.recv(&mut [0; 8]).is_ok()
    };
    let connect = |to: IpAddr| {
        let connect = || TcpStream::connect_timeout(&(to, 8471).into(), Duration::from_secs(5));
        in_network_of(task.pid, connect).unwrap().map(drop).map_err(|error| error.kind())
    };
    let _undo = Undo(node, "nft delete table inet own; ip link del astray");
    let set_rule = |rule: &str| {
        let spared = format!("ip daddr {}/24 accept; meta l4proto icmpv6 accept", node.addr());
        let chain = format!("chain c {{ type filter hook output priority 0; {spared}; {rule}; }}");
        shell(
            node,
            &format!("nft 'table inet own; delete table inet own; table inet own {{ {chain}; }}'"),
        );
    };
    set_rule("oifname eth0 reject");
    wait_for_status(node, "host-firewall-egress", true);
    assert!(arrives(&sender(), far[0]));

    node.restart_daemon_with(&["--host-firewall-egress"]).unwrap();
    wait_for("the kill switch to hold", patiently(), || {
        ensure!(connect(far[0]).is_err());
        Ok(())
    })
    .unwrap();
    wait_for_status(node, "host-firewall-egress", false);
    shell(node, "all=$(nft list ruleset); nft \"flush ruleset; $all\"");
    for to in far {
        for rule in ["oifname eth0 reject with tcp reset", "oifname eth0 reject"] {
            set_rule(rule);
            assert_eq!(connect(to), Err(std::io::ErrorKind::ConnectionRefused), "{to}, {rule}");
        }
        let open = sender();
        open.send_to(b"first", (to, 8471)).unwrap();
        assert!(!arrives(&open, to), "{to}");
        set_rule("ct state invalid drop");
        assert_eq!((connect(to), arrives(&open, to)), (Ok(()), true), "{to}");
        cluster.exec(&task, &format!("ping -c 1 {to}")).unwrap().ok().unwrap();
        set_rule("oifname eth0 drop");
        assert!(arrives(&open, to), "a flow that was let out keeps the fast path");
    }

    // A flow begins in a VPN, which then goes away.
    let (vpn, open) = (format!("{} dev astray src {}", far[0], node.addr()), sender());
    shell(
        node,
        &format!("ip tuntap add astray mode tun; ip link set astray up; ip route add {vpn}"),
    );
    set_rule("oifname eth0 drop; oifname astray udp dport 8471 counter");
    wait_for("a datagram in the VPN", patiently(), || {
        open.send_to(b"secret", (far[0], 8471))?;
        ensure!(!shell(node, "nft list table inet own").contains("packets 0"));
        Ok(())
    })
    .unwrap();
    shell(node, "ip link del astray");
    assert!(!arrives(&open, far[0]));

    node.stop_daemon().unwrap();
    shell(node, "nft flush ruleset");
    let has_left = arrives(&sender(), far[0]);
    node.start_daemon().unwrap();
    assert!(!has_left, "nothing leaves unasked without Shoal's rule");
    wait_for("the way out", patiently(), || Ok(connect(far[0]).map_err(std::io::Error::from)?))
        .unwrap();
}

#[test]
fn a_host_with_strict_rp_filter_reaches_its_published_ports_also_with_long_datagrams() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::Fragment);
    let mut scene = Scene::on(&cluster);
    let task = on_node_2(&mut scene, "edge-strict", &["-p", "8472:80", "-p", "8472:5000/udp"]);
    let server = in_network_of(task.pid, || UdpSocket::bind("[::]:5000")).unwrap().unwrap();
    server.set_read_timeout(Some(patiently())).unwrap();
    for node in [cluster.node(1), cluster.node(2)] {
        let _undo = Undo(node, "echo 0 >/proc/sys/net/ipv4/conf/all/rp_filter");
        shell(node, "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter");
        for own in [node.addr(), [127, 0, 0, 1].into(), node.addr6()] {
            seen_as(node, (own, 8472).into());
            let socket = node.in_network(|| UdpSocket::bind((own, 0))).unwrap().unwrap();
            socket.set_read_timeout(Some(patiently())).unwrap();
            for length in [10, 1_400, 9_000, 15_000] {
                socket.send_to(&vec![7; length], (own, 8472)).unwrap();
                let received = server.recv_from(&mut vec![0; 65_536]);
                let (received, from) =
                    received.unwrap_or_else(|e| panic!("{length} to {own}: {e}"));
                server.send_to(b"answer", from).unwrap();
                assert_eq!((received, socket.recv(&mut [0; 8]).unwrap()), (length, 6));
            }
        }
    }
}

#[test]
fn a_single_container_keeps_its_port_and_the_service_is_warned() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let (client, node) = (cluster.client(0), cluster.node(0));
    let run =
        ["run", "-d", "--rm", "--stop-timeout=0", "--name=edge-first", "-p", "8473:80", WEB_IMAGE];
    let id = node.docker(&run).unwrap().ok().unwrap();
    scene.service(
        "edge-second",
        1,
        &["--constraint", "node.hostname==node1", "-p", "8473:80"],
        &[],
    );
    let server = |at: IpAddr| {
        let url = format!("http://{}/", SocketAddr::new(at, 8473));
        wait_for("a page", patiently(), || Page::parse(&client.http_get(&url)?.body)).unwrap().task
    };
    let of_service = server(cluster.node(1).addr());
    assert_ne!(of_service, id[..12]);
    assert_eq!([server(node.addr()), server(node.addr6())], [&id[..12]; 2]);
    let updated = node.docker(&["service", "update", "-d", "edge-second"]).unwrap();
    assert!(updated.stderr.contains("had port 8473 first"), "{updated:?}");
    crate::status::advised(node, "port-conflict", "service edge-second")
        .follow("shoal stop *", &[]);
    assert_eq!(server(node.addr()), of_service);
}
