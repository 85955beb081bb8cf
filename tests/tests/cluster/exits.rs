//! Outbound traffic through the node or floating IP that a service's label names.

use crate::{
    edge::start_vpn,
    egress::{BYTES, Site},
    fixture::{Scene, sh, sh_until},
    policies::{meanwhile, reaches, wait_until},
};
use anyhow::ensure;
use shoal_tests::{
    Access, Cluster, EchoServer, LbDrop, Outside, OverlayDrop, RunningTask, Segment, Sites,
    address, echo, in_network_of, patiently, wait_for, web_image,
};
use std::{
    collections::BTreeSet,
    io::{ErrorKind, Read as _},
    net::{IpAddr, TcpListener, TcpStream, UdpSocket},
    time::Duration,
};

const FLOATING: [u8; 4] = [192, 0, 2, 100];
/// Each task connects from its first moment on, by address and by name.
const CALLER: [&str; 3] = [
    "sh",
    "-c",
    "while :; do wget -qO- 198.51.100.191; wget -qO- site1.example; sleep 0.1; done >/dev/null 2>&1",
];

fn start_outside(cluster: &Cluster) -> Outside {
    let outside = Outside::start(cluster).unwrap();
    cluster.nodes().iter().for_each(|node| node.set_resolver(Outside::resolver()).unwrap());
    cluster.load_image(&web_image().unwrap()).unwrap();
    cluster.expect_drops(LbDrop::NoExit);
    outside
}

/// The addresses from which the sites and the resolver have been reached since the last call.
fn clients(outside: &Outside) -> BTreeSet<IpAddr> {
    let visits = outside.take_visits();
    visits.arrivals.into_iter().map(|(client, _)| client).chain(visits.askers).collect()
}

fn connect(task: &RunningTask, port: u16) -> std::io::Result<TcpStream> {
    in_network_of(task.pid, || TcpStream::connect((Outside::site(9), port))).unwrap()
}

#[test]
fn an_outside_server_sees_one_address_while_tasks_move_daemons_restart_and_the_exit_dies() {
    let cluster = Cluster::builder().nodes(3).clients(1).swarm().start().unwrap();
    let outside = start_outside(&cluster);
    cluster.expect_drops(OverlayDrop::SendFailed);
    let manager = cluster.node(0);
    let floating = IpAddr::from(FLOATING);
    sh(manager, "for n in 2 3; do shoal node update --label-add edge node$n; done");
    sh(manager, &format!("shoal address create --node-label edge {floating}"));
    let holder = cluster.holders(floating).unwrap()[0];
    let mut scene = Scene::on(&cluster);
    let via = format!("--label=shoal.egress.via={floating}");
    let quick = ["--stop-signal=KILL", "--update-parallelism=0", "--update-monitor=100ms"];
    let first = scene.service("mail", 3, &[&quick[..], &[&via]].concat(), &CALLER);
    first.iter().for_each(|task| wait_until(task, "site2.example", true));

    sh(manager, "shoal service update --constraint-add node.role==manager --replicas 1 mail");
    let task = scene.tasks("mail", 1).remove(0);
    let _echo = EchoServer::start(cluster.client(0).holder(), 7).unwrap();
    let mut open = wait_for("a connection", patiently(), || Ok(connect(&task, 7)?)).unwrap();
    let keeps_working = |_| assert!(reaches(&task, &Outside::site(2).to_string()));
    meanwhile(keeps_working, || {
        cluster.node(holder).restart_daemon().unwrap();
        manager.restart_daemon().unwrap();
        cluster.wait_until_ready(3).unwrap();
    });
    echo(&mut open, 1).unwrap();

    cluster.kill_host(holder).unwrap();
    open.set_read_timeout(Some(patiently())).unwrap();
    let ended = open.read(&mut [0]).unwrap_err();
    assert_eq!(ended.kind(), ErrorKind::ConnectionAborted, "an idle connection learns of the move");
    wait_until(&task, "site3.example", true);

    sh(manager, "for n in 2 3; do shoal node update --label-rm edge node$n; done");
    sh_until(manager, "shoal status", "no node holds the floating IP");
    wait_for("the refusal", patiently(), || {
        let refused = connect(&task, 7).map(drop).map_err(|error| error.kind());
        ensure!(refused == Err(ErrorKind::ConnectionRefused), "{refused:?}");
        Ok(())
    })
    .unwrap();
    assert!(!reaches(&task, "site4.example"));
    assert!(manager.metrics().unwrap().contains(&format!(
        "shoal_egress_exit_up{{exit=\"{floating}\",service=\"mail\",service_name=\"mail\"}} 0"
    )));
    assert_eq!(clients(&outside), BTreeSet::from([floating]));
}

/// Sends datagrams that need fragments. The first ones teach both ends the path's MTU.
fn exchange_long_datagrams(task: &RunningTask, server: &UdpSocket) {
    let address = server.local_addr().unwrap();
    let any = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let client = in_network_of(task.pid, || UdpSocket::bind(any)).unwrap().unwrap();
    for socket in [&client, server] {
        socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    }
    wait_for("a long datagram and its echo", patiently(), || {
        let mut datagram = [7; 5_000];
        client.send_to(&datagram, address)?;
        let (length, sender) = server.recv_from(&mut datagram)?;
        server.send_to(&datagram[..length], sender)?;
        ensure!(client.recv(&mut datagram)? == datagram.len(), "it is cut short");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_task_behind_nat_uses_the_routes_vpn_and_firewall_of_its_exit_and_a_vps_reaches_its_lan() {
    let sites =
        Sites::start(&[Access::Public, Access::Nat, Access::Beside(1), Access::Public]).unwrap();
    let [vps, home, nas, provider] = [0, 1, 2, 3].map(|index| sites.node(index));
    let outside = start_outside(&sites);
    sites.expect_drops(LbDrop::Internal);
    sites.expect_drops(LbDrop::NotAllowed);
    sites.form(2).unwrap();
    let mut scene = Scene::on(&sites);
    scene.network("app", &["--ipv6"]);
    let at_home =
        ["--network=app", "--constraint=node.role==worker", "--label=shoal.egress.via=node1"];
    scene.begin("mail", 1, &at_home, &[]);
    let lan = "--label=shoal.egress.via=node2 for 192.168.1.0/24";
    let backup =
        scene.service("backup", 1, &["--constraint=node.role==manager", lan], &[]).remove(0);
    let mail = scene.tasks("mail", 1).remove(0);
    let download = |task: &RunningTask, host: &str| {
        let script =
            format!("ping -c 1 {host} >&2 && timeout 20 wget -q -O - http://{host}:8000/ | wc -c");
        wait_for(host, patiently(), || {
            ensure!(sites.exec(task, &script)?.ok()? == BYTES.to_string(), "it is cut short");
            Ok(())
        })
        .unwrap();
    };
    let site = |host: &shoal_tests::Host| {
        Site::start(host.in_network(|| TcpListener::bind("[::]:8000")).unwrap().unwrap())
    };

    let on_lan = site(nas);
    download(&backup, "192.168.1.12");
    assert_eq!(on_lan.callers(), BTreeSet::from(["192.168.1.10".parse().unwrap()]));
    let of_exit = site(home);
    assert!(!reaches(&backup, "192.168.1.10:8000") && of_exit.callers().is_empty());
    assert!(reaches(&backup, "site1.example"), "other destinations are reached directly");

    // The home has no IPv6 of its own.
    wait_until(&mail, "site1.example", true);
    assert!(reaches(&mail, &format!("[{}]", Outside::first_site_v6())));
    assert_eq!(clients(&outside), BTreeSet::from([vps.addr(), vps.addr6()]));
    let (v4, v6) = address(Segment::Clients, 0);
    for server in [v4, v6] {
        let server = sites.client(0).in_network(|| UdpSocket::bind((server, 8000))).unwrap();
        exchange_long_datagrams(&mail, &server.unwrap());
    }

    // The VPN is narrower than the tunnel, and only a rule of the exit leads there.
    let vpn = start_vpn(&sites, 1, vps, provider);
    let behind_vpn = site(provider);
    download(&mail, &vpn.far.to_string());
    assert_eq!(behind_vpn.callers(), BTreeSet::from([vpn.own]));
    let server = provider.in_network(|| UdpSocket::bind((vpn.far, 8000))).unwrap().unwrap();
    exchange_long_datagrams(&mail, &server);

    vps.restart_daemon_with(&["--host-firewall-egress"]).unwrap();
    let chain =
        "chain out { type filter hook output priority 0; tcp dport 81 reject with tcp reset; }";
    sh(vps, &format!("nft 'table inet own {{ {chain}; }}'"));
    wait_until(&mail, "site1.example:81", false);
    assert!(reaches(&mail, "site1.example"));

    // The name server may ask the exit's resolver, and the task itself may not.
    sh(vps, "shoal service update -d mail --label-add shoal.policy.allow-to=site2.example");
    wait_until(&mail, &Outside::FORBIDDEN.to_string(), false);
    assert!(reaches(&mail, "site2.example") && !reaches(&mail, "site3.example"));
    let ask = format!("timeout 2 nslookup direct.example {}", Outside::resolver());
    assert!(sites.exec(&mail, &ask).unwrap().ok().is_err());
    assert!(!outside.take_visits().names.contains("direct.example"));

    let trace = sh(vps, "shoal lb trace backup 192.168.1.12:445");
    assert!(trace.contains("on its way to the exit node2"), "{trace}");
    meanwhile(
        |_| _ = reaches(&backup, "192.168.1.12:9"),
        || sh_until(vps, "shoal flows --service backup --port 9 -n 1", "FORWARDED via node2"),
    );
    let explained = sh(vps, "shoal service explain backup");
    assert!(explained.contains("its traffic to 192.168.1.0/24 leaves from node2"), "{explained}");
}
