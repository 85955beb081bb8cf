//! TCP connections that wait for Debian's Redis, with the commands of the manual.

use crate::fixture::{own_swarm, sh, sh_until};
use rustix::io::Errno;
use shoal_tests::{Cluster, Outcome, WEB_IMAGE, metric_sum, patiently, program_mounts};
use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{TcpStream, UdpSocket},
    process::{Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

const PAGE: &str = include_str!("../../../docs/network/waiting-connections.md");
const CLIENT: &str = include_str!("../../clients/never_retry.py");
/// Debian's server is a link to this tool. It listens late, as if it had data to load.
const REDIS: &str = r#"sh -c 'ln -s /usr/bin/redis-check-rdb /$0; sleep 1; exec /$0 "$@"'"#;
/// It fits the client's link, but not the tunnel.
const FULL_DATAGRAM: usize = 1_472;
const DOWN_AFTER: Duration = Duration::from_secs(5);

/// The page's block of commands with these words.
fn commands(words: &str) -> &'static str {
    let mut blocks = PAGE.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.find(|block| block.contains(words)).unwrap()
}

/// Starts Redis on the first node. Returns clients of its VIP and of its published port.
fn deploy(cluster: &Cluster) -> [Command; 2] {
    let node = cluster.node(0);
    let create =
        "shoal service create -d --name client --network app --constraint node.hostname==node2";
    sh(node, &format!("shoal network create -d overlay app; {create} {WEB_IMAGE}"));
    let client = cluster.wait_for_tasks("client", 1, patiently()).unwrap().remove(0);
    let image = format!("-d --update-monitor 1s {} {WEB_IMAGE} {REDIS}", program_mounts());
    sh(node, &commands("service create").replace("redis:7", &image));
    cluster.wait_for_tasks("cache", 1, patiently()).unwrap();
    sh_until(cluster.node(1), "shoal lb inspect cache", "serving");
    let mut inside = client.command("/usr/bin/python3").unwrap();
    inside.args(["-c", CLIENT, &cluster.vip("cache", "app").unwrap().to_string()]);
    let mut outside = cluster.client(0).command("/usr/bin/python3");
    outside.args(["-c", CLIENT, &cluster.node(1).addr().to_string()]);
    [inside, outside]
}

#[track_caller]
fn call_once(client: &mut Command) {
    assert_eq!(Outcome::of(client).unwrap().ok().unwrap(), "answered");
}

#[test]
fn no_client_is_refused_while_redis_is_updated_moved_and_killed() {
    let cluster = own_swarm(2);
    let mut clients = deploy(&cluster);
    let callers = clients
        .each_mut()
        .map(|client| client.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn());
    call_once(&mut clients[0]);
    for command in commands("--force").lines() {
        sh(cluster.node(0), command);
        call_once(&mut clients[0]);
    }
    let task = cluster.wait_for_tasks("cache", 1, patiently()).unwrap().remove(0);
    assert_eq!(task.node, 1, "it has moved");
    sh(cluster.node(1), &format!("shoal kill {}", task.container));
    call_once(&mut clients[0]);
    for caller in callers {
        let output = String::from_utf8(caller.unwrap().wait_with_output().unwrap().stdout).unwrap();
        let failed =
            Vec::from_iter(output.lines().filter(|line| !["answered", "cut"].contains(line)));
        assert!(failed.is_empty(), "{failed:?}");
        let [answered, cut] = ["answered", "cut"].map(|word| output.matches(word).count());
        println!("{answered} answered, {cut} cut");
        assert!(answered > 10 * cut, "{answered} answered, {cut} cut");
    }
    let metrics = cluster.node(1).metrics().unwrap();
    assert!(metric_sum(&metrics, "shoal_lb_drops_total", &[("reason", "waiting")]).unwrap() > 0.0);
}

/// The socket is connected to the first task's address, which is freed before the next task starts.
#[test]
fn a_connection_outlasts_the_address_of_a_task_that_has_refused_it() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    let create = "shoal service create -d --network app --name";
    let server = "if [ -e /data/ran ]; then httpd -f -h /www; else touch /data/ran; sleep 999; fi";
    sh(node, &format!("shoal network create -d overlay app; {create} client {WEB_IMAGE}"));
    let flags = "-l shoal.lb.wait=2m --restart-delay 7s --mount src=data,dst=/data";
    sh(node, &format!("{create} web {flags} {WEB_IMAGE} sh -c '{server}'"));
    let [client, first] = ["client", "web"]
        .map(|name| cluster.wait_for_tasks(name, 1, patiently()).unwrap().remove(0));
    sh_until(node, "shoal lb inspect web", "serving");
    std::thread::scope(|scope| {
        let request = scope.spawn(|| cluster.exec(&client, "wget -qO- http://web/").unwrap().ok());
        sh_until(node, &format!("shoal exec {} netstat -tn", client.container), "SYN_SENT");
        sh(node, &format!("shoal kill {}", first.container));
        request.join().unwrap().unwrap();
    });
}

/// These answers are made from packets that the host's firewall has stripped of their addresses.
#[test]
fn an_outside_client_gets_the_answer_to_a_first_packet_that_no_task_takes() {
    let cluster = own_swarm(2);
    let entrance = cluster.node(0);
    for flags in [
        "plain --replicas 0 -p 81:80",
        "patient --replicas 0 -p 82:80 -l shoal.lb.wait=2s",
        "far --constraint node.hostname==node2 -p 83:80/udp",
    ] {
        sh(entrance, &format!("shoal service create -d --name {flags} {WEB_IMAGE}"));
    }
    sh_until(entrance, "shoal lb inspect far", "serving");

    let time_until_refused = |port: u16| {
        let start = Instant::now();
        let connect = || TcpStream::connect_timeout(&(entrance.addr(), port).into(), patiently());
        let error = cluster.client(0).in_network(connect).unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "port {port}");
        start.elapsed()
    };
    assert!(time_until_refused(81) > Duration::from_secs(5));
    assert!(time_until_refused(82) > Duration::from_secs(1));

    let socket = cluster.client(0).in_network(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    socket.connect((entrance.addr(), 83)).unwrap();
    socket.set_read_timeout(Some(patiently())).unwrap();
    socket.send(&[0; FULL_DATAGRAM]).unwrap();
    let error = socket.recv(&mut [0]).unwrap_err();
    assert_eq!(Errno::from_io_error(&error), Some(Errno::MSGSIZE));
}

#[test]
fn connections_wake_redis_and_keep_it_awake() {
    let cluster = own_swarm(2);
    let node = cluster.node(0);
    let [mut inside, _] = deploy(&cluster);
    let wait_until_asleep = || sh_until(node, "echo \"[$(shoal service ps -q cache)]\"", "[]");
    sh(node, &commands("scale.min").replace("30m", &format!("{DOWN_AFTER:?} -d")));
    wait_until_asleep();

    let connect = || TcpStream::connect((cluster.node(1).addr(), 6379));
    let mut open = cluster.client(0).in_network(connect).unwrap().unwrap();
    open.set_read_timeout(Some(patiently())).unwrap();
    sleep(2 * DOWN_AFTER);
    open.write_all(b"AUTH change-me\r\n").unwrap();
    open.read_exact(&mut [0; b"+OK\r\n".len()]).unwrap();
    drop(open);
    wait_until_asleep();
    call_once(&mut inside);
}
