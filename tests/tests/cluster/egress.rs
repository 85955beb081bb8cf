//! Egress from the cluster: what a container can reach outside, and its source address there.

use crate::fixture::{MEMBERS, Scene, cluster};
use anyhow::ensure;
use shoal_tests::{LbDrop, Page, RunningTask, Segment, address, patiently, wait_for};
use std::{
    collections::BTreeSet,
    io::{ErrorKind, Read, Write},
    net::{IpAddr, TcpListener},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

/// Enough for many full-size packets.
pub(crate) const BYTES: usize = 1_000_000;

/// A web server whose pages all have [`BYTES`]. It records the client addresses.
pub(crate) struct Site {
    stop: Arc<AtomicBool>,
    callers: Arc<Mutex<BTreeSet<IpAddr>>>,
    thread: Option<JoinHandle<()>>,
}

impl Site {
    pub(crate) fn start(listener: TcpListener) -> Site {
        listener.set_nonblocking(true).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let callers: Arc<Mutex<BTreeSet<IpAddr>>> = Arc::default();
        let (ending, seen) = (Arc::clone(&stop), Arc::clone(&callers));
        let thread = thread::spawn(move || {
            while !ending.load(Ordering::SeqCst) {
                match listener.accept() {
                    Ok((mut stream, caller)) => {
                        seen.lock().unwrap().insert(caller.ip().to_canonical());
                        // The client may have closed the connection again.
                        let _ = stream.set_nonblocking(false);
                        let _ = stream.set_read_timeout(Some(Duration::from_secs(2)));
                        let _ = stream.read(&mut [0; 2_048]);
                        let head = format!("HTTP/1.0 200 OK\r\nContent-Length: {BYTES}\r\n\r\n");
                        let _ = stream.write_all(head.as_bytes());
                        let _ = stream.write_all(&vec![b'x'; BYTES]);
                    }
                    Err(e) if e.kind() == ErrorKind::WouldBlock => {
                        thread::sleep(Duration::from_millis(10));
                    }
                    Err(_) => return,
                }
            }
        });
        Site { stop, callers, thread: Some(thread) }
    }

    pub(crate) fn callers(&self) -> BTreeSet<IpAddr> {
        self.callers.lock().unwrap().clone()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        self.thread.take().map(JoinHandle::join);
    }
}

/// Formats an address for a URL.
fn host(address: IpAddr) -> String {
    if address.is_ipv4() { address.to_string() } else { format!("[{address}]") }
}

/// Returns the bytes that a task downloads from a port.
fn download(
    scene: &Scene<'_>,
    task: &RunningTask,
    from: IpAddr,
    port: u16,
) -> anyhow::Result<usize> {
    let script = format!("timeout 10 wget -q -O - http://{}:{port}/ | wc -c", host(from));
    Ok(scene.cluster.exec(task, &script)?.ok()?.trim().parse()?)
}

#[test]
fn a_container_downloads_from_outside_and_pings_as_its_node_over_both_families() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("out-both", &["--ipv6"]);
    let task = scene.probe("out-both-probe", "out-both");
    let listener =
        cluster.client(0).in_network(|| TcpListener::bind("[::]:8000").unwrap()).unwrap();
    let site = Site::start(listener);
    let (v4, v6) = address(Segment::Clients, 0);
    for outside in [v4, v6] {
        wait_for(&format!("a page of {outside}"), patiently(), || {
            let bytes = download(&scene, &task, outside, 8000)?;
            ensure!(bytes == BYTES, "{bytes} bytes");
            Ok(())
        })
        .unwrap();
        cluster.exec(&task, &format!("ping -c 2 -W 2 {outside}")).unwrap().ok().unwrap();
    }
    let node = cluster.node(task.node);
    assert_eq!(site.callers(), BTreeSet::from([node.addr(), node.addr6()]));
}

#[test]
fn an_internal_network_has_no_way_out_and_a_task_on_another_one_too_goes_out_by_that() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::Internal);
    let mut scene = Scene::on(&cluster);
    scene.network("out-closed", &["--internal"]);
    scene.network("out-open", &[]);
    let options = ["--network", "out-closed", "--network", "out-open"];
    scene.begin("out-both-nets", 1, &options, &[]);
    for (port, is_warned) in [("target=80", false), ("mode=host,target=80", true)] {
        let create = [
            "service",
            "create",
            "-d",
            "--no-resolve-image",
            "--replicas=0",
            "--network=out-closed",
            "-p",
            port,
            shoal_tests::WEB_IMAGE,
        ];
        let created = cluster.node(0).docker(&create).unwrap();
        scene.docker(&["service", "rm", created.stdout.trim()]);
        assert_eq!(created.stderr.contains("are not reachable"), is_warned, "{created:?}");
    }
    let closed = scene.probe("out-closed-probe", "out-closed");
    let both = scene.tasks("out-both-nets", 1).remove(0);
    let listener =
        cluster.client(0).in_network(|| TcpListener::bind("[::]:8001").unwrap()).unwrap();
    let site = Site::start(listener);
    let outside = address(Segment::Clients, 0).0;
    wait_for("a page for the task on both", patiently(), || {
        ensure!(download(&scene, &both, outside, 8001)? == BYTES);
        Ok(())
    })
    .unwrap();
    assert_eq!(download(&scene, &closed, outside, 8001).unwrap(), 0);
    let ping = format!("ping -c 1 -W 1 {outside}");
    assert!(cluster.exec(&closed, &ping).unwrap().ok().is_err());
    assert_eq!(site.callers(), BTreeSet::from([cluster.node(both.node).addr()]));
    // Within the network everything works as on other networks.
    wait_for("the neighbour's page", patiently(), || {
        let script = "timeout 2 wget -q -O - http://out-both-nets/";
        Page::parse(&cluster.exec(&closed, script)?.ok()?)
    })
    .unwrap();
}

#[test]
fn tasks_without_a_network_or_with_a_published_port_alone_get_out_too() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let listener =
        cluster.client(0).in_network(|| TcpListener::bind("[::]:8002").unwrap()).unwrap();
    let _site = Site::start(listener);
    let outside = address(Segment::Clients, 0).0;
    scene.begin("out-none", 1, &[], &[]);
    scene.begin("out-port", 1, &["-p", "8104:80"], &[]);
    for name in ["out-none", "out-port"] {
        let task = scene.tasks(name, 1).remove(0);
        wait_for(&format!("a page for {name}"), patiently(), || {
            ensure!(download(&scene, &task, outside, 8002)? == BYTES);
            Ok(())
        })
        .unwrap();
    }
}

#[test]
fn a_container_reaches_services_of_its_host_and_published_ports_of_every_node() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("out-host", &[]);
    scene.begin("out-host-web", 1, &["-p", "8105:80"], &[]);
    let task = scene.probe("out-host-probe", "out-host");
    let own = cluster.node(task.node);
    let listener = own.in_network(|| TcpListener::bind("[::]:8003").unwrap()).unwrap();
    let _site = Site::start(listener);
    wait_for("a page of the host's own", patiently(), || {
        ensure!(download(&scene, &task, own.addr(), 8003)? == BYTES);
        Ok(())
    })
    .unwrap();
    for node in &cluster.nodes()[..MEMBERS] {
        let script = format!("timeout 2 wget -q -O - http://{}:8105/", node.addr());
        let page = wait_for(&format!("a page through {}", node.name()), patiently(), || {
            Page::parse(&cluster.exec(&task, &script)?.ok()?)
        });
        assert_eq!(page.unwrap().client, own.addr(), "through {}", node.name());
    }
}
