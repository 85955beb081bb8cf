//! What a container sees of its networks: neighbours on a bridge, multicast, and its host.

use super::{Docker, LABEL};
use crate::fixture::{SPARE, Scene, cluster};
use anyhow::ensure;
use shoal_links::NetNs;
use shoal_tests::{LbDrop, Page, patiently, wait_for};
use std::{
    fs,
    net::{Ipv4Addr, UdpSocket},
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

const GROUP: Ipv4Addr = Ipv4Addr::new(239, 37, 0, 1);
const PORT: u16 = 5_437;
/// How long to wait for one datagram.
const SILENCE: Duration = Duration::from_millis(300);

fn pid(docker: &Docker<'_>, container: &str) -> u32 {
    docker.inspect(container, "{{.State.Pid}}").parse().unwrap()
}

/// A member of the group in the network namespace of a process.
fn member(pid: u32) -> UdpSocket {
    let netns = NetNs::open(Path::new(&format!("/proc/{pid}/ns/net"))).unwrap();
    let socket = netns.run_in(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT))).unwrap().unwrap();
    socket.join_multicast_v4(&GROUP, &Ipv4Addr::UNSPECIFIED).unwrap();
    socket.set_broadcast(true).unwrap();
    socket.set_read_timeout(Some(SILENCE)).unwrap();
    socket
}

/// Sends a datagram of this length, and returns whether the receiver gets one.
fn hears(receiver: &UdpSocket, sender: &UdpSocket, to: Ipv4Addr, length: usize) -> bool {
    sender.send_to(&vec![7; length], (to, PORT)).unwrap();
    let mut buffer = vec![0; length + 1];
    while let Ok(got) = receiver.recv(&mut buffer) {
        if got == length {
            return true;
        }
    }
    false
}

/// The host's keepalived in the network namespace of a container, until the value is dropped.
struct Keepalived(Child);

impl Keepalived {
    fn start(dir: &Path, pid: u32, priority: u8, address: &str) -> Keepalived {
        let file = |ending: &str| dir.join(format!("keepalived-{pid}.{ending}"));
        let settings = format!(
            "vrrp_instance web {{\n version 3\n interface eth0\n virtual_router_id 51\n \
             priority {priority}\n advert_int 0.3\n virtual_ipaddress {{\n {address}\n }}\n}}\n"
        );
        fs::write(file("conf"), settings).unwrap();
        // It forks, and all processes of a PID namespace end with the first.
        let mut command = Command::new("unshare");
        command.args(["--pid", "--fork", "--kill-child", "timeout", "120", "nsenter"]);
        command.arg(format!("--net=/proc/{pid}/ns/net"));
        command.args(["/usr/sbin/keepalived", "--dont-fork", "--vrrp", "--no-syslog", "-f"]);
        command.arg(file("conf")).arg("-p").arg(file("pid")).arg("-r").arg(file("vrrp"));
        Keepalived(command.stdin(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Keepalived {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[test]
fn keepalived_moves_an_address_that_neighbours_and_the_host_reach() {
    const FLOATING: &str = "172.29.51.200";
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    docker.ok(&["network", "create", "--label", LABEL, "--subnet", "172.29.51.0/24", "vrrp"]);
    let [first, second, _] = ["vrrp-first", "vrrp-second", "vrrp-client"]
        .map(|name| docker.start(name, &["--network", "vrrp"], &[]));
    let start = |id, priority| {
        Keepalived::start(
            cluster.directory(),
            pid(&docker, id),
            priority,
            &format!("{FLOATING}/24"),
        )
    };
    let (master, _backup) = (start(&first, 200), start(&second, 100));
    let is_at = |id: &str| {
        let of_host = Page::parse(&docker.node.http_get(&format!("http://{FLOATING}/"))?.body)?;
        for page in [of_host, docker.page("vrrp-client", FLOATING)?] {
            ensure!(id.starts_with(&page.task), "{page:?}");
        }
        Ok(())
    };
    wait_for("the master to have the address alone", patiently(), || {
        is_at(&first)?;
        // The backup takes it, too, if it hears no advertisement for a second.
        let addresses = docker.exec("vrrp-second", "sleep 1.5; ip -o address")?;
        ensure!(!addresses.contains(FLOATING), "{addresses}");
        Ok(())
    })
    .unwrap();
    drop(master);
    docker.ok(&["rm", "-f", "vrrp-first"]);
    wait_for("the backup to have the address", patiently(), || is_at(&second)).unwrap();
}

#[test]
fn containers_on_a_bridge_are_neighbours_on_a_link() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::OtherNetwork);
    let docker = Docker::on(cluster.node(SPARE));
    let subnets = ["--ipv6", "--subnet", "172.29.52.0/24", "--subnet", "fd00:52::/64"];
    docker.ok(&[&["network", "create", "--label", LABEL][..], &subnets, &["link"]].concat());
    docker.network("link-other");
    let admin = ["--network", "link", "--cap-add", "NET_ADMIN"];
    let router = [&admin[..], &["--sysctl", "net.ipv4.ip_forward=1"]].concat();
    let first = docker.start("link-router", &router, &[]);
    docker.start("link-client", &admin, &[]);
    docker.start("link-stranger", &["--network", "link-other"], &[]);
    let [at_router, at_client, at_stranger] =
        ["link-router", "link-client", "link-stranger"].map(|name| member(pid(&docker, name)));
    for (length, to) in (10..).zip([GROUP, Ipv4Addr::BROADCAST, [172, 29, 52, 255].into()]) {
        assert!(hears(&at_router, &at_client, to, length), "{to}");
    }
    assert!(!hears(&at_stranger, &at_client, GROUP, 20));
    docker.ok(&["network", "connect", "link", "link-stranger"]);
    assert!(hears(&at_stranger, &at_client, GROUP, 21));
    docker.ok(&["network", "disconnect", "link", "link-stranger"]);
    assert!(!hears(&at_stranger, &at_client, GROUP, 22));

    let ping = |to: &str| {
        let script = format!("ping -c 1 -W 2 {to}");
        wait_for(&script, patiently(), || docker.exec("link-client", &script)).unwrap();
    };
    let link_local = "ip -6 -o address show eth0 | grep -o 'fe80:[0-9a-f:]*'";
    ping(&format!("{}%eth0", docker.exec("link-router", link_local).unwrap()));
    ping("fd00:52::2");
    // The router has one address itself, and passes packets for the host on.
    docker.exec("link-router", "ip address add 198.51.100.38/32 dev lo").unwrap();
    docker.exec("link-client", "ip route replace default via 172.29.52.2").unwrap();
    assert!(first.starts_with(&docker.page("link-client", "198.51.100.38").unwrap().task));
    ping(&docker.node.addr().to_string());

    // The next container has the same addresses and another MAC address.
    drop(at_router);
    docker.ok(&["rm", "-f", "link-router"]);
    docker.start("link-next", &["--network", "link"], &[]);
    let mac = docker.exec("link-next", "cat /sys/class/net/eth0/address").unwrap();
    let neighbours = docker.exec("link-client", "ip neigh").unwrap();
    for address in ["172.29.52.2", "fd00:52::2"] {
        let known = format!("{address} dev eth0 lladdr {mac}");
        assert!(neighbours.contains(&known), "{known} in {neighbours}");
    }
}

#[test]
fn multicast_crosses_the_nodes_of_an_overlay_that_asks_for_it() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::Fragment);
    let mut scene = Scene::on(&cluster);
    scene.network(
        "group",
        &["--internal", "--subnet", "10.137.0.0/24", "--label", "shoal.multicast=true"],
    );
    // This one has the default route.
    scene.network("group-front", &[]);
    let networks = ["--network", "group-front", "--network", "group"];
    let tasks = scene.service("group-members", 4, &networks, &[]);
    let members: Vec<UdpSocket> = tasks.iter().map(|task| member(task.pid)).collect();
    assert!(tasks.iter().any(|task| task.node != tasks[0].node));
    // The longest is sent in fragments of full size.
    let all = [(GROUP, 10), ([10, 137, 0, 255].into(), 12), (GROUP, 9_000)];
    for (to, length) in all {
        for receiver in &members[1..] {
            wait_for(&format!("{length} bytes for {to}"), patiently(), || {
                ensure!(hears(receiver, &members[0], to, length), "nothing arrives");
                Ok(())
            })
            .unwrap();
        }
    }
}

#[test]
fn host_gateway_is_the_default_bridges_gateway_unless_the_daemon_names_addresses() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    let found = || {
        let script = ["awk", "$2 == \"h\" { print $1 }", "/etc/hosts"];
        docker.run(&["--add-host", "h:host-gateway"], &script).ok().unwrap()
    };
    assert_eq!(found(), "172.17.0.1");
    let both = ["--host-gateway-ip", "192.0.2.77", "--host-gateway-ip", "2001:db8::77"];
    docker.node.restart_daemon_with(&both).unwrap();
    let named = found();
    docker.node.restart_daemon_with(&[]).unwrap();
    assert_eq!(named, "192.0.2.77\n2001:db8::77");
}
