//! Tests of the test harness: hosts are separate and connected, and nothing is left behind.

use anyhow::bail;
use rustix::process::{Pid, Signal, kill_process};
use shoal_test_support::timing;
use shoal_tests::{Cluster, Segment, address, patiently, wait_for};
use std::{
    env, fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{IpAddr, TcpListener},
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

/// Serves one page on any address of a host. The body is the client's address.
fn serve_once(listener: TcpListener) -> IpAddr {
    let (mut stream, peer) = listener.accept().unwrap();
    // Reads the whole request. Otherwise closing would reset the connection before the client has
    // read the response.
    assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
    write!(stream, "HTTP/1.0 200 OK\r\n\r\n{}", peer.ip()).unwrap();
    peer.ip()
}

#[test]
fn a_client_reaches_a_node_through_the_router_and_is_seen_with_its_own_address() {
    let cluster = Cluster::builder().nodes(1).clients(1).without_daemons().start().unwrap();
    let node = cluster.node(0);
    let (client4, client6) = address(Segment::Clients, 0);
    let urls = [
        (format!("http://{}:8080/", node.addr()), client4),
        (format!("http://[{}]:8080/", node.addr6()), client6),
    ];
    for (url, expected) in urls {
        let listener = node.in_network(|| TcpListener::bind("[::]:8080").unwrap()).unwrap();
        let server = thread::spawn(|| serve_once(listener));
        let response = cluster.client(0).http_get_patiently(&url).unwrap();
        assert_eq!(response.status, 200);
        assert_eq!(server.join().unwrap().to_canonical(), expected);
    }
}

#[test]
fn a_cut_node_is_reached_by_nobody_until_it_is_healed() {
    let cluster = Cluster::builder().nodes(2).without_daemons().start().unwrap();
    let target = cluster.node(1).addr().to_string();
    let ping = || cluster.node(0).run(&["busybox", "ping", "-c1", "-W1", &target]).unwrap();
    wait_for("the first ping", patiently(), || ping().ok()).unwrap();
    cluster.cut(1).unwrap();
    assert!(!ping().status.success());
    cluster.heal(1).unwrap();
    wait_for("the ping after healing", patiently(), || ping().ok()).unwrap();
}

#[test]
fn the_router_keeps_its_mac_address_when_the_nodes_boot_again() {
    let mut cluster = Cluster::builder().nodes(2).without_daemons().start().unwrap();
    let mac = |cluster: &Cluster| {
        let shown = cluster.wire().run(&["ip", "-brief", "link", "show", "type", "bridge"]);
        shown.unwrap().ok().unwrap().split_whitespace().nth(2).unwrap().to_owned()
    };
    let before = mac(&cluster);
    cluster.boot(&[0, 1]).unwrap();
    assert_eq!(mac(&cluster), before);
}

#[test]
fn a_delayed_node_answers_later_and_loses_nothing() {
    const ONE_WAY_DELAY: Duration = Duration::from_millis(50);
    let cluster = Cluster::builder().nodes(2).without_daemons().start().unwrap();
    let mut serving = 0..;
    let mut fetch = || {
        let port = 8080 + serving.next().unwrap();
        let listen = || TcpListener::bind(("0.0.0.0", port)).unwrap();
        let listener = cluster.node(1).in_network(listen).unwrap();
        let server = thread::spawn(|| serve_once(listener));
        let start = Instant::now();
        let url = format!("http://{}:{port}/", cluster.node(1).addr());
        assert_eq!(cluster.node(0).http_get_patiently(&url).unwrap().status, 200);
        server.join().unwrap();
        start.elapsed()
    };
    // After this request the hosts have resolved each other's Ethernet addresses.
    fetch();
    {
        let _slow = cluster.delay(1, ONE_WAY_DELAY).unwrap();
        // Handshake, then request and response: two round trips.
        let took = fetch();
        assert!(took >= 4 * ONE_WAY_DELAY, "{took:?}");
        timing::at_most(took, 12 * ONE_WAY_DELAY, "a request without lost frames");
    }
    // A delay that was left would hold up every request, and a busy machine only some.
    let fastest = (0..5).map(|_| fetch()).min().unwrap();
    timing::at_most(fastest, ONE_WAY_DELAY, "a request without the delay");
}

#[test]
fn a_node_has_its_own_name_and_bpf_directory_and_the_machine_sees_neither() {
    let cluster = Cluster::builder().nodes(1).without_daemons().start().unwrap();
    let node = cluster.node(0);
    assert_eq!(node.run(&["hostname"]).unwrap().ok().unwrap(), "node1");
    let bpf = cluster.directory().join("node1/bpf");
    let mounts = |text: String| text.contains(bpf.to_str().unwrap());
    assert!(mounts(node.run(&["cat", "/proc/self/mounts"]).unwrap().ok().unwrap()));
    assert!(!mounts(fs::read_to_string("/proc/self/mounts").unwrap()));
    let links = Command::new("ip").args(["-br", "link"]).output().unwrap();
    assert!(!String::from_utf8_lossy(&links.stdout).contains("node1"));
}

#[test]
fn a_node_has_dockers_paths_to_itself_and_loses_what_is_in_memory_when_it_boots() {
    let mut cluster = Cluster::builder().nodes(2).without_daemons().start().unwrap();
    let machine = || ["/run", "/var/lib"].map(|path| fs::read_dir(path).unwrap().count());
    let before = machine();
    let run = |cluster: &Cluster, script: &str| {
        cluster.node(0).run(&["sh", "-ec", script]).unwrap().ok().unwrap()
    };
    assert_eq!(run(&cluster, "ls -d /run/docker* /var/lib/docker 2>/dev/null || true"), "");
    run(&cluster, "mkdir /var/lib/docker && touch /run/here /var/lib/docker/here");
    let other = cluster.node(1).run(&["ls", "/run/here", "/var/lib/docker"]).unwrap();
    assert!(!other.status.success() && other.stdout.is_empty(), "{}", other.stdout);
    let address = "ip -o link show eth0 | sed 's/.*ether \\([^ ]*\\).*/\\1/'";
    let mac = run(&cluster, address);

    cluster.boot(&[0]).unwrap();
    assert_eq!(
        run(&cluster, "ls /run/here /var/lib/docker 2>/dev/null || true"),
        "/var/lib/docker:\nhere"
    );
    assert_eq!(run(&cluster, address), mac);
    let target = cluster.node(1).addr().to_string();
    wait_for("a ping", patiently(), || {
        cluster.node(0).run(&["busybox", "ping", "-c1", "-W1", &target])?.ok()
    })
    .unwrap();
    assert_eq!(machine(), before, "the machine itself has them, too");
}

#[test]
fn a_capture_holds_the_bytes_that_crossed_the_wire() {
    let cluster = Cluster::builder().nodes(2).without_daemons().start().unwrap();
    let capture = cluster.capture().unwrap();
    let url = format!("http://{}:8080/a-page-nobody-else-asks-for", cluster.node(1).addr());
    let listen = || TcpListener::bind("0.0.0.0:8080").unwrap();
    let listener = cluster.node(1).in_network(listen).unwrap();
    let server = thread::spawn(|| serve_once(listener));
    cluster.node(0).http_get_patiently(&url).unwrap();
    server.join().unwrap();
    let recording = capture.finish().unwrap();
    assert!(recording.contains("GET /a-page-nobody-else-asks-for"));
    assert!(!recording.contains("GET /something-else"));
    assert!(!recording.packets("tcp port 8080").unwrap().is_empty());
    assert_eq!(recording.packets("udp port 51820").unwrap(), Vec::<String>::new());
}

#[test]
fn a_capture_holds_a_whole_burst_and_nothing_of_its_own() {
    const BURST: usize = 20_000;
    let cluster = Cluster::builder().nodes(1).without_daemons().start().unwrap();
    let node = cluster.node(0);
    let socket = node.in_network(|| std::net::UdpSocket::bind("127.0.0.1:9")).unwrap().unwrap();
    let capture = cluster.capture_of(node.holder()).unwrap();
    for _ in 0..BURST {
        socket.send_to(b"burst", "127.0.0.1:9").unwrap();
    }
    assert_eq!(capture.finish().unwrap().packets("udp").unwrap().len(), BURST);
}

/// Returns what is left on the machine of a cluster with this directory.
fn remains(directory: &Path) -> Vec<PathBuf> {
    let name = &format!("{}-", directory.file_name().unwrap().display());
    let mut found = Vec::from_iter(directory.exists().then(|| directory.to_owned()));
    let hierarchies = fs::read_dir("/sys/fs/cgroup").unwrap().flatten();
    for hierarchy in hierarchies.filter(|h| h.path().is_dir()) {
        let groups = fs::read_dir(hierarchy.path()).into_iter().flatten().flatten();
        found.extend(
            groups
                .map(|g| g.path())
                .filter(|g| g.file_name().is_some_and(|n| n.to_string_lossy().starts_with(name))),
        );
    }
    found
}

/// Creates a control group in the first hierarchy that needs no further settings.
fn make_cgroup(name: &str) -> PathBuf {
    let v1 = Path::new("/sys/fs/cgroup/pids").join(name);
    let v2 = Path::new("/sys/fs/cgroup").join(name);
    let group = if v1.parent().unwrap().is_dir() { v1 } else { v2 };
    fs::create_dir_all(group.join("inner")).unwrap();
    group.join("inner")
}

#[test]
fn a_panic_leaves_no_process_no_control_group_and_no_directory() {
    let mut seen = None;
    let panic = catch_unwind(AssertUnwindSafe(|| {
        let cluster = Cluster::builder().nodes(1).without_daemons().start().unwrap();
        let node = cluster.node(0);
        let directory = cluster.directory().to_owned();
        // One process has left its parent and its session. Another one is in other namespaces, and
        // only its control group identifies it.
        node.run(&["sh", "-c", "setsid sleep 1000 >/dev/null 2>&1 &"]).unwrap();
        let name = format!("{}-node1", directory.file_name().unwrap().to_str().unwrap());
        let procs = make_cgroup(&name).join("cgroup.procs");
        let script = format!("echo $$ >{}; exec sleep 1000", procs.display());
        let outsider = Command::new("sh").args(["-ec", &script]).spawn().unwrap();
        wait_for("it to join", patiently(), || {
            if fs::read_to_string(&procs)?.trim().is_empty() { bail!("not yet") } else { Ok(()) }
        })
        .unwrap();
        seen = Some((directory, node.holder(), outsider));
        panic!("as a test would that fails");
    }));
    assert!(panic.is_err());
    let (directory, holder, mut outsider) = seen.unwrap();
    assert_eq!(remains(&directory), Vec::<PathBuf>::new());
    assert!(!outsider.wait().unwrap().success(), "it ended by itself");
    // The process is gone or a zombie, so it has no namespaces.
    assert!(fs::metadata(format!("/proc/{holder}/ns/net")).is_err());
}

/// Runs the calling test again in a process that only holds a cluster, and ends that with a signal.
fn cluster_of_a_process_that_gets(signal: Signal, test: &str) {
    const HOLD: &str = "SHOAL_HOLD_CLUSTER";
    if env::var_os(HOLD).is_some() {
        let cluster = Cluster::builder().nodes(2).clients(1).without_daemons().start().unwrap();
        let holders =
            [cluster.node(0).holder(), cluster.node(1).holder(), cluster.client(0).holder()];
        println!("\n{}", serde_json::json!([cluster.directory(), holders]));
        loop {
            thread::park();
        }
    }
    // Shells start background programs with SIGINT ignored, and the program would inherit that.
    let mut program = Command::new("env");
    program.arg("--default-signal=INT").arg(env::current_exe().unwrap());
    program.args(["--exact", "--nocapture", test]).env(HOLD, "1");
    let mut child = program.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let (directory, holders): (PathBuf, [u32; 3]) =
        lines.find_map(|line| serde_json::from_str(&line.unwrap()).ok()).unwrap();
    assert!(directory.is_dir());
    kill_process(Pid::from_child(&child), signal).unwrap();
    child.wait().unwrap();
    wait_for("the cluster to be gone", patiently(), || {
        let alive = |pid: &&u32| fs::metadata(format!("/proc/{pid}/ns/net")).is_ok();
        match (remains(&directory), holders.iter().find(alive)) {
            (paths, None) if paths.is_empty() => Ok(()),
            other => bail!("{other:?} is left"),
        }
    })
    .unwrap();
}

#[test]
fn a_killed_process_leaves_nothing() {
    cluster_of_a_process_that_gets(Signal::KILL, "harness::a_killed_process_leaves_nothing");
}

#[test]
fn an_interrupted_process_leaves_nothing() {
    cluster_of_a_process_that_gets(Signal::INT, "harness::an_interrupted_process_leaves_nothing");
}
