//! Network namespaces that end with a thread.
use std::{
    fs,
    io::Write as _,
    net::IpAddr,
    panic,
    process::{Command, Stdio},
    sync::mpsc::{self, Sender},
    thread::{self, JoinHandle},
};

use crate::system;

type Job = Box<dyn FnOnce() + Send>;

/// Runs a test in a network namespace of its own.
///
/// # Panics
///
/// When the test does, or without the right to make namespaces.
pub fn isolated<T: Send>(test: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let thread = scope.spawn(|| {
            system::new_network_namespace();
            ip("link set lo up");
            test()
        });
        thread.join().unwrap_or_else(|panic| panic::resume_unwind(panic))
    })
}

/// A network namespace with a thread that runs functions inside.
pub struct Namespace {
    jobs: Option<Sender<Job>>,
    thread: Option<JoinHandle<()>>,
    /// Id of the thread, for `ip link set … netns`.
    pub id: i32,
}

impl Namespace {
    /// Creates one whose links are free of IPv6's own packets (neighbour and listener discovery).
    ///
    /// # Panics
    ///
    /// Without the right to make namespaces.
    pub fn new() -> Namespace {
        let (jobs, queue) = mpsc::channel::<Job>();
        let (send, receive) = mpsc::channel();
        let thread = thread::spawn(move || {
            system::new_network_namespace();
            ip("link set lo up");
            send.send(system::thread_id()).expect("the maker waits");
            while let Ok(job) = queue.recv() {
                job();
            }
        });
        let id = receive.recv().expect("the thread reports");
        Namespace { jobs: Some(jobs), thread: Some(thread), id }
    }

    /// Runs a function inside and returns its result.
    ///
    /// # Panics
    ///
    /// When the function does.
    pub fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (send, receive) = mpsc::channel();
        let job = Box::new(move || {
            let _ = send.send(panic::catch_unwind(panic::AssertUnwindSafe(job)));
        });
        self.jobs.as_ref().expect("open until dropped").send(job).expect("the thread runs");
        receive.recv().expect("the thread runs").unwrap_or_else(|panic| panic::resume_unwind(panic))
    }
}

impl Default for Namespace {
    fn default() -> Namespace {
        Namespace::new()
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        self.jobs.take();
        if let Some(thread) = self.thread.take() {
            // A panic inside was already reported by `run`.
            let _ = thread.join();
        }
    }
}

/// Adds an address to an interface of the calling thread's namespace, and waits until it can be used.
///
/// # Panics
///
/// When that fails.
pub fn add_address(address: IpAddr, bits: u8, interface: &str) {
    let nodad = if address.is_ipv4() { "" } else { " nodad" };
    ip(&format!("address add {address}/{bits} dev {interface}{nodad}"));
    system::wait_for_address(address);
}

/// Lets programs look up the routes of the calling thread's namespace.
///
/// # Panics
///
/// When that fails.
pub fn allow_route_lookups() {
    for family in ["ipv4", "ipv6"] {
        fs::write(format!("/proc/sys/net/{family}/conf/lo/forwarding"), "1").expect("set");
    }
}

/// Runs `ip` in the calling thread's namespace.
///
/// # Panics
///
/// When it fails, with its error message.
pub fn ip(arguments: &str) {
    let output = Command::new("ip")
        .args(arguments.split_whitespace())
        .output()
        .expect("`ip` is installed (package iproute2)");
    assert!(
        output.status.success(),
        "ip {arguments}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
}

/// As [`ip`] for several commands, in one process. Hundreds of tests set up a node.
pub(crate) fn ip_batch(commands: &[String]) {
    let commands = commands.join("\n");
    let mut child = Command::new("ip")
        .args(["-batch", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("`ip` is installed (package iproute2)");
    let input = child.stdin.as_mut().expect("it is piped");
    input.write_all(commands.as_bytes()).expect("`ip` reads its commands");
    let output = child.wait_with_output().expect("it has started");
    assert!(output.status.success(), "{commands}\n{}", String::from_utf8_lossy(&output.stderr));
}
