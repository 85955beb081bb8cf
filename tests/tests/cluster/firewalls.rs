//! Debian's real ufw, firewalld and fail2ban, with the files that Shoal's package has for them. Each
//! test has its own cluster.

use crate::{
    bans::expect,
    fixture::{sh, sh_until},
    status::advised,
};
use anyhow::ensure;
use shoal_tests::{
    Cluster, Firewalls, Host, LbDrop, Node, Segment, WEB_IMAGE, address, patiently, wait_for,
    web_image,
};
use std::{
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    time::Duration,
};

/// An address of a node, and a port there.
type Port = (IpAddr, u16);

/// A port of a server of the host.
const HOSTS_PORT: u16 = 5432;

/// Whether a connection from a host is accepted within a second.
pub(crate) fn connects(from: &Host, to: IpAddr, port: u16) -> bool {
    let to = SocketAddr::new(to, port);
    from.in_network(|| TcpStream::connect_timeout(&to, Duration::from_secs(1))).unwrap().is_ok()
}

/// Two nodes without a swarm, and the firewalls of the first.
fn two_nodes(what: &str) -> Option<(Cluster, Firewalls)> {
    let cluster = Cluster::builder().nodes(2).clients(1).start().unwrap();
    let firewalls = Firewalls::install(cluster.node(0), what).unwrap()?;
    cluster.load_image(&web_image().unwrap()).unwrap();
    Some((cluster, firewalls))
}

/// Forms a swarm, and waits until the tunnel carries packets that the second node sends first.
fn form_swarm(cluster: &Cluster) {
    cluster.form_swarm(2).unwrap();
    let create = "service create -d --name web -p 8080:80 --constraint node.role==manager";
    let create: Vec<&str> = create.split(' ').chain([WEB_IMAGE]).collect();
    cluster.node(0).docker(&create).unwrap().ok().unwrap();
    expect(cluster.client(0), true, &[(cluster.node(1).addr(), 8080)]);
}

/// Publishes a port of a single container. Returns it and the port of the service `web`, in both
/// families.
fn publish_beside_web(node: &Node) -> Vec<Port> {
    node.docker(&["run", "-d", "-p", "8081:80", WEB_IMAGE]).unwrap().ok().unwrap();
    [8080, 8081].map(|port| [(node.addr(), port), (node.addr6(), port)]).concat()
}

/// Whether a new container reaches a server of its host.
fn container_reaches(node: &Node) -> bool {
    let server = node.in_network(|| TcpListener::bind(("0.0.0.0", HOSTS_PORT))).unwrap().unwrap();
    server.set_nonblocking(true).unwrap();
    let connect = format!("timeout 2 nc {} {HOSTS_PORT} -e true; true", node.addr());
    node.docker(&["run", "--rm", WEB_IMAGE, "sh", "-c", &connect]).unwrap().ok().unwrap();
    server.accept().is_ok()
}

/// Whether a datagram from a host arrives at the port of the overlay, before any daemon has it.
fn datagram_arrives(from: &Host, node: &Node) -> bool {
    let bind = |host: &Host, port| host.in_network(|| UdpSocket::bind(("0.0.0.0", port)));
    let (client, server) = (bind(from, 0).unwrap().unwrap(), bind(node, 51820).unwrap().unwrap());
    server.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    client.send_to(b"x", (node.addr(), 51820)).unwrap();
    server.recv(&mut [0]).is_ok()
}

#[test]
fn ufw_opens_the_ports_of_the_cluster_the_host_and_published_ports() {
    let Some((cluster, firewalls)) = two_nodes("ufw") else { return };
    let (node, other) = (cluster.node(0), cluster.node(1));
    firewalls.start_ufw().unwrap();
    assert!(!datagram_arrives(other, node));
    firewalls.run(&["ufw", "allow", "Shoal"]).unwrap();
    assert!(datagram_arrives(other, node));
    form_swarm(&cluster);

    assert!(!container_reaches(node));
    firewalls.run(&["ufw", "allow", "in", "on", "shoal-host"]).unwrap();
    assert!(container_reaches(node));

    let ports = publish_beside_web(node);
    expect(cluster.client(0), false, &ports);
    // The daemon does not see the files of the firewalls.
    sh(
        node,
        "mkdir -p etc/ufw; echo ENABLED=yes >etc/ufw/ufw.conf; : >etc/resolv.conf
         mount -t overlay -o lowerdir=$PWD/etc:/etc etc /etc",
    );
    firewalls.run(&["ufw", "allow", "8081/tcp"]).unwrap();
    sh_until(node, "shoal status | grep -c 'ufw allow'", "1");
    let closed = advised(node, "port-closed", "node node1");
    firewalls.run(&["sh", "-c", &closed.command("ufw allow */*", &[])]).unwrap();
    closed.gone();
    expect(cluster.client(0), true, &ports);
}

#[test]
fn firewalld_opens_the_ports_of_the_cluster_the_host_and_after_a_reload_published_ports() {
    let Some((cluster, firewalls)) = two_nodes("firewalld") else { return };
    let (node, other) = (cluster.node(0), cluster.node(1));
    firewalls.start_firewalld().unwrap();
    assert!(!datagram_arrives(other, node));
    firewalls.run(&["firewall-cmd", "--add-service=shoal"]).unwrap();
    assert!(datagram_arrives(other, node));
    form_swarm(&cluster);

    assert!(container_reaches(node));
    let _server = node.in_network(|| TcpListener::bind(("0.0.0.0", HOSTS_PORT))).unwrap().unwrap();
    assert!(!connects(other, node.addr(), HOSTS_PORT), "the zone is for containers alone");

    let ports = publish_beside_web(node);
    expect(cluster.client(0), false, &ports);
    // The remedy reloads the rules.
    firewalls.run(&["firewall-cmd", "--permanent", "--add-service=shoal"]).unwrap();
    firewalls.run(&["firewall-cmd", "--permanent", "--add-port=8081/tcp"]).unwrap();
    let closed = advised(node, "port-closed", "node node1");
    let open =
        closed.command("firewall-cmd --permanent --add-port=* && firewall-cmd --reload", &[]);
    firewalls.run(&["sh", "-c", &open]).unwrap();
    closed.gone();
    expect(cluster.client(0), true, &ports);
}

#[test]
fn fail2ban_on_a_worker_bans_a_client_on_all_nodes_by_the_packages_action() {
    let cluster = Cluster::builder().nodes(2).clients(1).start().unwrap();
    cluster.expect_drops(LbDrop::Banned);
    let Some(firewalls) = Firewalls::install(cluster.node(1), "fail2ban").unwrap() else { return };
    cluster.load_image(&web_image().unwrap()).unwrap();
    form_swarm(&cluster);
    firewalls.start_fail2ban(&["banaction = shoal", "bantime = 10m"]).unwrap();
    let (manager, client) = (cluster.node(0), cluster.client(0));
    let (v4, v6) = address(Segment::Clients, 0);
    let wait_for_ban = |client: IpAddr, end: &str| {
        firewalls.fail_login(&client.to_string()).unwrap();
        wait_for("the ban", patiently(), || {
            let bans =
                manager.shoal(&["ban", "ls", "--format", "{{.Client}} {{.EndsIn}}"])?.ok()?;
            let log = firewalls.log("fail2ban-server");
            ensure!(bans.contains(&format!("{client} {end}")), "{bans}\n{log}");
            Ok(())
        })
        .unwrap();
    };
    wait_for_ban(v4, "9m");
    firewalls.run(&["fail2ban-client", "set", Firewalls::JAIL, "bantime", "-1"]).unwrap();
    // A worker's ban for ever lasts a week.
    wait_for_ban(v6, "167h");
    let ports = [(manager.addr(), 8080), (manager.addr6(), 8080)];
    expect(client, false, &ports);
    firewalls.run(&["fail2ban-client", "unban", "--all"]).unwrap();
    expect(client, true, &ports);
}

#[test]
fn fail2bans_own_action_for_nftables_closes_and_opens_published_ports() {
    let cluster = Cluster::builder().clients(2).swarm().start().unwrap();
    let node = cluster.node(0);
    let Some(firewalls) = Firewalls::install(node, "fail2ban").unwrap() else { return };
    cluster.load_image(&web_image().unwrap()).unwrap();
    sh(node, &format!("shoal service create -d --name web -p 8080:80 {WEB_IMAGE}"));
    let ports = publish_beside_web(node);
    expect(cluster.client(0), true, &ports);
    firewalls.start_fail2ban(&["banaction = nftables", "port = 8080,8081"]).unwrap();
    let (v4, v6) = address(Segment::Clients, 0);
    for client in [v4, v6] {
        firewalls.fail_login(&client.to_string()).unwrap();
    }
    expect(cluster.client(0), false, &ports);
    expect(cluster.client(1), true, &ports);
    firewalls.run(&["fail2ban-client", "unban", "--all"]).unwrap();
    expect(cluster.client(0), true, &ports);
}
