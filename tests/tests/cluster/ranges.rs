//! Large ranges of published ports. They have a cluster of their own, as they leave few for others.

use crate::fixture::Scene;
use shoal_tests::{Cluster, WEB_IMAGE, patiently, wait_for, web_image};
use std::net::UdpSocket;

#[test]
fn large_ranges_answer_and_leave_out_the_ports_of_the_cluster() {
    let cluster = Cluster::builder().nodes(2).swarm().start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let (manager, worker) = (cluster.node(0), cluster.node(1));
    let answers = |port: u16| {
        let page = format!("http://{}:{port}/", worker.addr());
        wait_for("a port of the range", patiently(), || cluster.wire().http_get(&page)).unwrap();
    };
    // The targets are 1 and up, so one published port leads to the web server at 80.
    let run =
        ["run", "-d", "-p", "61001-65535:1-4535", "-p", "49152-65535:49152-65535/udp", WEB_IMAGE];
    let started = worker.docker(&run).unwrap();
    assert!(started.stderr.contains("51820/udp is the cluster's data path port"), "{started:?}");
    started.ok().unwrap();
    answers(61_080);
    // The host's own connections get their answers at ports of the range that have no socket.
    let server = cluster.wire().in_network(|| UdpSocket::bind("192.0.2.254:0")).unwrap().unwrap();
    let client = worker.in_network(|| UdpSocket::bind("0.0.0.0:65535")).unwrap().unwrap();
    for socket in [&server, &client] {
        socket.set_read_timeout(Some(patiently())).unwrap();
    }
    client.connect(server.local_addr().unwrap()).unwrap();
    client.send(b"?").unwrap();
    server.send_to(b"!", server.recv_from(&mut [0]).unwrap().1).unwrap();
    client.recv(&mut [0]).unwrap();

    let mut scene = Scene::on(&cluster);
    scene.remove_at_end("phone");
    let create = ["service", "create", "-d", "--name", "phone", "--replicas", "2"];
    let ports = [
        "--no-resolve-image",
        "-p",
        "1-9000:1-9000",
        "-p",
        "10000-20000:10000-20000/udp",
        WEB_IMAGE,
    ];
    let created = manager.docker(&[&create[..], &ports[..]].concat()).unwrap();
    assert!(created.stderr.contains("2377/tcp is the cluster's control port"), "{created:?}");
    created.ok().unwrap();
    let tasks = scene.tasks("phone", 2);
    answers(80);
    scene.wait_for_paths(&tasks[0], &tasks, "ingress");
    cluster.wait_until_ready(2).unwrap();
}
