//! Published ports: every node answers, and the page shows the real client address.

use crate::{
    egress::{BYTES, Site},
    fixture::{MEMBERS, Scene, cluster},
};
use anyhow::ensure;
use shoal_test_support::timing;
use shoal_tests::{
    Cluster, Node, Page, RunningTask, Segment, address, in_network_of, patiently, wait_for,
};
use socket2::{Domain, Socket, Type};
use std::{
    collections::BTreeSet,
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
    time::{Duration, Instant},
};

/// Returns the responses of these nodes at a port, over IPv4 and IPv6.
pub(crate) fn ask_everywhere(cluster: &Cluster, nodes: &[Node], port: u16) {
    let (own4, own6) = address(Segment::Clients, 0);
    for node in nodes {
        for (url, own) in [
            (format!("http://{}:{port}/", node.addr()), own4),
            (format!("http://[{}]:{port}/", node.addr6()), own6),
        ] {
            let what = format!("{url} on {}", node.name());
            let page = wait_for(&what, patiently(), || {
                let response = cluster.client(0).http_get(&url)?;
                ensure!(response.status == 200, "{}", response.status);
                Page::parse(&response.body)
            });
            assert_eq!(page.unwrap().client, own, "{url}");
        }
    }
}

#[test]
fn every_node_answers_and_the_page_sees_the_clients_own_address() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    // With one task, two of the three nodes have no local task.
    scene.service("pub-one", 1, &["-p", "8101:80"], &[]);
    ask_everywhere(&cluster, &cluster.nodes()[..MEMBERS], 8101);
}

#[test]
fn a_port_at_one_address_answers_there_alone_wherever_its_task_runs() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let second = cluster.node(1).addr();
    let label = format!("shoal.publish.addresses=8271-8272=127.0.0.1,8271={second}");
    let on_host = "mode=host,target=80,published=8272";
    let flags = ["-p", "8271:80", "-p", on_host, "--label", &label];
    let task = scene.service("pub-bound", 1, &flags, &[]).remove(0);
    for (index, node) in cluster.nodes()[..MEMBERS].iter().enumerate() {
        wait_for("a page", patiently(), || node.http_get("http://127.0.0.1:8271/")).unwrap();
        assert_eq!(node.http_get("http://127.0.0.1:8272/").is_ok(), index == task.node);
        let is_open = |address, port| {
            cluster
                .client(0)
                .http_get(&format!("http://{}/", SocketAddr::new(address, port)))
                .is_ok()
        };
        let open =
            [is_open(node.addr(), 8271), is_open(node.addr6(), 8271), is_open(node.addr(), 8272)];
        assert_eq!(open, [index == 1, false, false], "{}", node.name());
    }
}

#[test]
fn a_published_port_answers_on_an_address_that_a_node_gets_later() {
    /// An address that no host of the nodes' segment has. Programs such as keepalived move one
    /// between nodes.
    const MOVING: &str = "192.0.2.240";
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.service("pub-moving", 1, &["-p", "8119:80"], &[]);
    let node = cluster.node(1);
    let change = |verb: &str| {
        node.run(&["ip", "address", verb, &format!("{MOVING}/32"), "dev", "eth0"])?.ok()
    };
    change("add").unwrap();
    let answered = wait_for("an answer of the new address", patiently(), || {
        let response = node.http_get(&format!("http://{MOVING}:8119/"))?;
        ensure!(response.status == 200, "{}", response.status);
        Ok(())
    });
    change("delete").unwrap();
    answered.unwrap();
}

#[test]
fn a_node_that_has_lost_its_last_task_answers_for_the_others() {
    /// Other nodes may send connections to an ended task for up to 5 s.
    const REMOVAL_DELAY: Duration = Duration::from_millis(6_500);
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    // The service has its own network, so that the nodes' peers change with its tasks. Other
    // services' part of the tables stays the same.
    scene.network("pub-app", &[]);
    let others = ["pub-beside", "pub-also", "pub-too"];
    for other in others {
        scene.begin(other, 1, &["--network", "pub-app"], &[]);
    }
    scene.service("pub-left", 3, &["--network", "pub-app", "-p", "8105:80"], &[]);
    for other in others {
        scene.tasks(other, 1);
    }
    ask_everywhere(&cluster, &cluster.nodes()[..MEMBERS], 8105);
    let first = cluster.node(0);
    first.docker(&["service", "scale", "-d", "pub-left=2"]).unwrap().ok().unwrap();
    cluster.wait_for_tasks("pub-left", 2, patiently()).unwrap();
    // Each request must succeed at the first try, also after the nodes have removed the ended task.
    let end = Instant::now() + REMOVAL_DELAY;
    while Instant::now() < end {
        for node in &cluster.nodes()[..MEMBERS] {
            let answer = cluster.client(0).http_get(&format!("http://{}:8105/", node.addr()));
            assert_eq!(answer.unwrap().status, 200, "{}", node.name());
        }
        thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn processes_of_a_node_reach_published_ports_at_localhost_and_its_addresses() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    // The single task is local on one node, and remote for the others.
    scene.service("pub-here", 1, &["-p", "8104:80"], &[]);
    for node in &cluster.nodes()[..MEMBERS] {
        let (v4, v6) = (node.addr(), node.addr6());
        for (name, own) in [
            ("127.0.0.1".to_owned(), v4),
            ("[::1]".to_owned(), v6),
            (v4.to_string(), v4),
            (format!("[{v6}]"), v6),
        ] {
            let url = format!("http://{name}:8104/");
            let what = format!("{url} asked by {} itself", node.name());
            let page = wait_for(&what, patiently(), || {
                let response = node.http_get(&url)?;
                ensure!(response.status == 200, "{}", response.status);
                Page::parse(&response.body)
            });
            assert_eq!(page.unwrap().client, own, "{what}");
        }
    }
}

#[test]
fn a_port_is_its_nodes_own_again_when_its_service_is_gone() {
    let cluster = cluster();
    let node = cluster.node(1);
    let urls =
        [format!("http://{}:8102/", node.addr()), format!("http://[{}]:8102/", node.addr6())];
    // While the port is published, this server gets no requests.
    let site = Site::start(node.in_network(|| TcpListener::bind("[::]:8102")).unwrap().unwrap());
    {
        let mut scene = Scene::on(&cluster);
        scene.service("pub-gone", 2, &["-p", "8102:80"], &[]);
        for url in &urls {
            wait_for("a page of the service", patiently(), || {
                Page::parse(&cluster.client(0).http_get(url)?.body)
            })
            .unwrap();
        }
    }
    for url in &urls {
        wait_for("a page of the node's own server", patiently(), || {
            let body = cluster.client(0).http_get(url)?.body;
            ensure!(body.len() == BYTES, "{}", body.get(..80).unwrap_or(&body));
            Ok(())
        })
        .unwrap();
    }
    let (v4, v6) = address(Segment::Clients, 0);
    assert_eq!(site.callers(), BTreeSet::from([v4, v6]));
}

#[test]
fn a_published_udp_port_answers_on_every_node_and_sees_the_client() {
    const PORT: u16 = 8103;
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let task = scene.service("pub-udp", 1, &["-p", "8103:7/udp"], &[]).remove(0);
    let echo = in_network_of(task.pid, || UdpSocket::bind("[::]:7").unwrap()).unwrap();
    echo.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let client = cluster.client(0).in_network(|| UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
    client.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let own = address(Segment::Clients, 0).0;
    for node in &cluster.nodes()[..MEMBERS] {
        let what = format!("an echo through {}", node.name());
        wait_for(&what, patiently(), || {
            client.send_to(b"over-udp", (node.addr(), PORT))?;
            let mut packet = [0; 16];
            let (length, from) = echo.recv_from(&mut packet)?;
            ensure!(from.ip().to_canonical() == own, "the task sees {from}");
            echo.send_to(&packet[..length], from)?;
            let (length, from) = client.recv_from(&mut packet)?;
            ensure!(&packet[..length] == b"over-udp" && from == (node.addr(), PORT).into());
            Ok(())
        })
        .unwrap();
    }
}

/// Answers each datagram at a port of a task until the socket is dropped. The kernel chooses the
/// source address.
fn echo(pid: u32, port: u16) -> UdpSocket {
    let socket = in_network_of(pid, || UdpSocket::bind(("::", port)).unwrap()).unwrap();
    let server = socket.try_clone().unwrap();
    thread::spawn(move || {
        let mut packet = [0; 16];
        while let Ok((length, from)) = server.recv_from(&mut packet) {
            let _ = server.send_to(&packet[..length], from);
        }
    });
    socket
}

#[test]
fn published_udp_ports_of_a_service_on_a_network_answer_from_where_they_were_asked() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("udp-app", &[]);
    let ports = ["-p", "8106:7/udp", "-p", "8107:9/udp"];
    let options = [&["--network", "udp-app"], &ports[..]].concat();
    let task = scene.service("udp-net", 1, &options, &[]).remove(0);
    let _servers = [echo(task.pid, 7), echo(task.pid, 9)];
    for node in &cluster.nodes()[..MEMBERS] {
        for to in [node.addr(), node.addr6()] {
            for port in [8106, 8107] {
                let target = SocketAddr::new(to, port);
                // A connected socket receives only datagrams from its peer.
                let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
                let client =
                    cluster.client(0).in_network(|| UdpSocket::bind(any)).unwrap().unwrap();
                client.connect(target).unwrap();
                client.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
                wait_for(&format!("an answer of {target}"), patiently(), || {
                    client.send(b"over-udp")?;
                    let mut packet = [0; 16];
                    let length = client.recv(&mut packet)?;
                    ensure!(&packet[..length] == b"over-udp");
                    Ok(())
                })
                .unwrap();
            }
        }
    }
}

#[test]
fn one_port_of_a_client_has_connections_by_several_nodes() {
    /// A connection that is idle for 2 s may lose its table entry to another.
    const IDLE_TIME: Duration = Duration::from_millis(2_500);
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let task = scene.service("same-port", 1, &["-p", "8108:7000"], &[]).remove(0);
    let listener = in_network_of(task.pid, || TcpListener::bind("[::]:7000").unwrap()).unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { return };
            thread::spawn(move || {
                let mut word = [0; 4];
                while stream.read_exact(&mut word).is_ok() && stream.write_all(&word).is_ok() {}
            });
        }
    });
    let connect = |to: SocketAddr| -> anyhow::Result<TcpStream> {
        cluster.client(0).in_network(|| {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            socket.set_reuse_address(true)?;
            socket.bind(&SocketAddr::from(([0, 0, 0, 0], 40_123)).into())?;
            socket.connect_timeout(&to.into(), patiently())?;
            let stream = TcpStream::from(socket);
            stream.set_read_timeout(Some(patiently()))?;
            Ok(stream)
        })?
    };
    let say = |stream: &mut TcpStream| {
        let mut word = [0; 4];
        stream.write_all(b"word").and_then(|()| stream.read_exact(&mut word))
    };
    let mut open: Vec<TcpStream> = Vec::new();
    for node in &cluster.nodes()[..MEMBERS] {
        let to = SocketAddr::new(node.addr(), 8108);
        let stream = match open.is_empty() {
            true => wait_for("the first connection", patiently(), || connect(to)).unwrap(),
            false => {
                thread::sleep(IDLE_TIME);
                connect(to).unwrap()
            }
        };
        open.push(stream);
        open.iter_mut().for_each(|stream| say(stream).unwrap());
    }
}

#[test]
fn a_udp_sender_is_with_a_living_task_some_seconds_after_its_own_has_ended() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let before = scene.service("udp-moves", 1, &["-p", "8109:7/udp"], &[]).remove(0);
    let server = echo(before.pid, 7);
    let senders = Senders::start(&cluster, &cluster.nodes()[..MEMBERS], 8109);
    scene.docker(&["service", "update", "-d", "--force", "udp-moves"]);
    let after = senders.send_until_replaced(&cluster, "udp-moves", &before);
    drop(server);
    let _server = echo(after.pid, 7);
    senders.wait_for_answers();
}

#[test]
fn a_udp_sender_leaves_its_task_as_soon_as_that_has_ended() {
    /// An ended task stays in the nodes' tables for at least 3 s.
    const MAX_RECOVERY: Duration = Duration::from_secs(2);
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let first = scene
        .service("udp-ends", 1, &["-p", "8111:7/udp", "--restart-condition", "none"], &[])
        .remove(0);
    let _server = echo(first.pid, 7);
    let senders = Senders::start(&cluster, &cluster.nodes()[..MEMBERS], 8111);
    scene.docker(&["service", "scale", "-d", "udp-ends=2"]);
    let second = scene.tasks("udp-ends", 2).into_iter().find(|task| task.id != first.id).unwrap();
    let server = in_network_of(second.pid, || UdpSocket::bind("[::]:7").unwrap()).unwrap();
    server.set_read_timeout(Some(Duration::from_millis(10))).unwrap();
    cluster.node(first.node).docker(&["kill", &first.container]).unwrap().ok().unwrap();
    let (killed, mut moved) = (Instant::now(), BTreeSet::new());
    while moved.len() < senders.0.len() {
        assert!(killed.elapsed() < timing::limit(MAX_RECOVERY), "only {moved:?} have moved");
        for sender in &senders.0 {
            // An error is about an earlier datagram.
            let _ = sender.send(b"x");
            moved.extend(server.recv_from(&mut [0]).map(|(_, from)| from));
        }
    }
}

#[test]
fn a_udp_sender_is_with_a_living_task_some_seconds_after_its_node_was_lost() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let soon = ["--label=shoal.failover=fast", "--restart-delay=0s"];
    let options =
        [&["-p", "8110:7/udp", "--constraint", "node.hostname!=node1"], &soon[..]].concat();
    let before = scene.service("udp-lost", 1, &options, &[]).remove(0);
    let _server = echo(before.pid, 7);
    let senders = Senders::start(&cluster, &cluster.nodes()[..1], 8110);
    cluster.cut(before.node).unwrap();
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let after = senders.send_until_replaced(&cluster, "udp-lost", &before);
        let _server = echo(after.pid, 7);
        senders.wait_for_answers();
    }));
    cluster.heal(before.node).unwrap();
    outcome.unwrap();
    cluster.wait_until_ready(MEMBERS).unwrap();
}

/// Sockets that send datagrams to a published port, each to another node. They never pause, so that
/// their flows never expire.
struct Senders(Vec<UdpSocket>);

impl Senders {
    /// Returns when all senders have got an answer.
    fn start(cluster: &Cluster, nodes: &[Node], port: u16) -> Senders {
        let senders = nodes.iter().map(|node| {
            let sender = cluster.client(0).in_network(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
            let sender = sender.unwrap();
            sender.connect((node.addr(), port)).unwrap();
            sender.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
            sender
        });
        let senders = Senders(senders.collect());
        for sender in &senders.0 {
            wait_for("an answer", patiently(), || {
                ensure!(Self::is_answered(sender));
                Ok(())
            })
            .unwrap();
        }
        senders
    }

    fn is_answered(sender: &UdpSocket) -> bool {
        sender.send(b"x").is_ok() && sender.recv(&mut [0]).is_ok()
    }

    /// Returns the task that has replaced `before`.
    fn send_until_replaced(
        &self,
        cluster: &Cluster,
        service: &str,
        before: &RunningTask,
    ) -> RunningTask {
        wait_for("another task", patiently(), || {
            for sender in &self.0 {
                let _ = Self::is_answered(sender);
            }
            let now = cluster.running_tasks(service)?;
            let other = now.into_iter().find(|task| task.id != before.id);
            other.ok_or_else(|| anyhow::anyhow!("not yet"))
        })
        .unwrap()
    }

    fn wait_for_answers(&self) {
        /// A lost node's task is replaced after some seconds. The rest is for a busy machine.
        const MAX_RECOVERY: Duration = Duration::from_secs(15);
        let began = Instant::now();
        let mut left: Vec<&UdpSocket> = self.0.iter().collect();
        while !left.is_empty() {
            left.retain(|sender| !Self::is_answered(sender));
            assert!(
                began.elapsed() < timing::limit(MAX_RECOVERY),
                "{} senders still get no answer",
                left.len()
            );
        }
    }
}
