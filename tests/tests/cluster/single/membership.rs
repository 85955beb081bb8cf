//! Single containers' published ports, and the daemon's memory, while nodes join and leave a swarm.

use super::Docker;
use parking_lot::Mutex;
use shoal_test_support::timing;
use shoal_tests::{Cluster, Page, in_network_of, patiently, usage::mib, wait_for, web_image};
use std::{
    collections::BTreeSet,
    fs,
    io::{Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

const PORT: u16 = 8080;

/// Maximum time for which requests fail in a row. One that is answered late does not count.
const MAX_GAP: Duration = Duration::from_secs(1);
/// Pause between two requests.
const INTERVAL: Duration = Duration::from_millis(50);
/// Much shorter than [`MAX_GAP`]. The kernel answers a SYN by itself, however busy the machine is.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(400);
/// The page needs a process, which may wait for a CPU.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The data plane may change after the command that has caused it.
const AFTERWARDS: Duration = Duration::from_secs(2);

/// Requests to one address until the value is dropped.
struct Requests {
    pid: u32,
    target: SocketAddr,
    longest_gap: Arc<Mutex<Duration>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

fn wait_for_answer(pid: u32, target: SocketAddr) {
    let what = format!("an answer of {target}");
    wait_for(&what, patiently(), || in_network_of(pid, || request(target))?).unwrap();
}

impl Requests {
    /// Sends the requests from the network namespace of a process. Returns after the first answer.
    fn start(pid: u32, ip: IpAddr) -> Requests {
        let target = SocketAddr::new(ip, PORT);
        wait_for_answer(pid, target);
        let longest_gap = Arc::new(Mutex::new(Duration::ZERO));
        let stop = Arc::new(AtomicBool::new(false));
        let (longest, ended) = (Arc::clone(&longest_gap), Arc::clone(&stop));
        let requests = move || {
            let mut gap = Duration::ZERO;
            while !ended.load(Ordering::Relaxed) {
                let began = Instant::now();
                if request(target).is_ok() {
                    gap = Duration::ZERO;
                } else {
                    gap += began.elapsed() + INTERVAL;
                    let mut longest = longest.lock();
                    *longest = gap.max(*longest);
                }
                thread::sleep(INTERVAL);
            }
        };
        let thread = thread::spawn(move || in_network_of(pid, requests).unwrap());
        Requests { pid, target, longest_gap, stop, thread: Some(thread) }
    }

    /// Returns the longest time for which requests have failed since the last call.
    fn longest_gap(&self) -> Duration {
        std::mem::take(&mut *self.longest_gap.lock())
    }
}

impl Drop for Requests {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().map(JoinHandle::join);
    }
}

fn request(target: SocketAddr) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect_timeout(&target, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Page::parse(answer.lines().last().unwrap_or_default()).map(drop)
}

#[test]
fn published_ports_and_names_work_while_their_nodes_join_and_leave_a_swarm() {
    let cluster = Cluster::builder().nodes(2).clients(1).start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let [manager, worker] = [0, 1].map(|index| Docker::on(cluster.node(index)));
    let mut requests = Vec::new();
    for docker in [&manager, &worker] {
        docker.start("single-web", &["-p", &format!("{PORT}:80")], &[]);
        docker.network("single-app");
        // With this label it looks like a task's container, as a clone of one does. It must stay.
        let label = "com.docker.swarm.task.id=cloned";
        docker.start("single-first", &["--network", "single-app", "--label", label], &[]);
        requests.push(Requests::start(cluster.client(0).holder(), docker.node.addr()));
        requests.push(Requests::start(docker.node.holder(), Ipv4Addr::LOCALHOST.into()));
    }

    let join = || cluster.form_swarm(2);
    let leave = |docker: &Docker<'_>| docker.outcome(&["swarm", "leave", "--force"]).ok().map(drop);
    let changes: [(&str, &dyn Fn() -> anyhow::Result<()>); 3] = [
        ("single-joined", &join),
        ("single-worker-left", &|| leave(&worker)),
        ("single-manager-left", &|| leave(&manager)),
    ];
    for (change, act) in changes {
        act().unwrap();
        thread::sleep(AFTERWARDS);
        for requests in &requests {
            wait_for_answer(requests.pid, requests.target);
            let (target, gap) = (requests.target, requests.longest_gap());
            eprintln!("{change}: {target} gave no answer for {gap:?}");
            timing::at_most(gap, MAX_GAP, &format!("{change}: the outage of {target}"));
        }
        // Containers of a network find each other, whether they were started before or after.
        for docker in [&manager, &worker] {
            docker.start(change, &["--network", "single-app"], &[]);
            for (from, to) in [("single-first", change), (change, "single-first")] {
                wait_for(&format!("{to} for {from}"), patiently(), || docker.page(from, to))
                    .unwrap();
            }
        }
    }
    for docker in [&manager, &worker] {
        let names = ["single-first", changes[0].0, changes[1].0, changes[2].0];
        let addresses = BTreeSet::from(names.map(|name| docker.address(name, "single-app")));
        assert_eq!(addresses.len(), names.len(), "an address was given twice: {addresses:?}");
    }
}

#[test]
fn a_daemon_keeps_no_memory_of_the_swarms_that_it_has_left() {
    let cluster = Cluster::builder().nodes(1).start().unwrap();
    let docker = Docker::on(cluster.node(0));
    let status = format!("/proc/{}/status", docker.node.daemon_pid().unwrap());
    let sizes = [(); 4].map(|()| {
        cluster.form_swarm(1).unwrap();
        docker.outcome(&["swarm", "leave", "--force"]).ok().unwrap();
        mib(&fs::read_to_string(&status).unwrap(), "RssAnon:").unwrap()
    });
    // One copy of the kernel's BTF, which is read for each membership, would exceed this.
    assert!(sizes[3] < 30.0, "MiB after each membership: {sizes:?}");
}
