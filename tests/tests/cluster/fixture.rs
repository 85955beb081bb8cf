//! The cluster that all tests share, and the objects that a test creates on it.

use anyhow::ensure;
use parking_lot::{Mutex, MutexGuard};
use shoal_tests::{Cluster, RunningTask, WEB_IMAGE, patiently, wait_for, web_image};
use std::{ops::Deref, sync::OnceLock, thread};

/// Members of the shared swarm. One more node is not a member.
pub(crate) const MEMBERS: usize = 3;
/// Index of the node that is not a member.
pub(crate) const SPARE: usize = 3;

/// A shared cluster, locked by one test. Dropping it runs [`Cluster::end_test`]. If the test has
/// failed before, the nodes' logs are printed.
pub(crate) struct Shared {
    cluster: MutexGuard<'static, Cluster>,
    /// Length of each node's log when the test started.
    logged: Vec<usize>,
}

/// Locks the shared cluster for one test. The guardian removes the cluster when the process ends.
pub(crate) fn cluster() -> Shared {
    static SHARED: OnceLock<Mutex<Cluster>> = OnceLock::new();
    let shared = SHARED.get_or_init(|| {
        let cluster = Cluster::builder().nodes(MEMBERS + 1).clients(1).start().unwrap();
        cluster.form_swarm(MEMBERS).unwrap();
        cluster.load_image(&web_image().unwrap()).unwrap();
        Mutex::new(cluster)
    });
    // A failed test has removed its own objects.
    Shared::lock(shared)
}

impl Shared {
    pub(crate) fn lock(cluster: &'static Mutex<Cluster>) -> Self {
        let cluster = cluster.lock();
        cluster.begin_test();
        let logged = cluster.nodes().iter().map(|node| node.logs().len()).collect();
        Self { cluster, logged }
    }
}

impl Deref for Shared {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        /// Number of log lines shown for each node.
        const LINES: usize = 80;
        if !thread::panicking() {
            self.cluster.end_test();
            return;
        }
        for (node, before) in self.cluster.nodes().iter().zip(&self.logged) {
            let log = node.logs();
            let lines: Vec<&str> = log.get(*before..).unwrap_or_default().lines().collect();
            let shown = &lines[lines.len().saturating_sub(LINES)..];
            eprintln!("--- {}, logged in this test:\n{}", node.name(), shown.join("\n"));
        }
    }
}

/// Services and networks of one test. Dropping the value removes them.
pub(crate) struct Scene<'a> {
    pub(crate) cluster: &'a Cluster,
    services: Vec<String>,
    networks: Vec<String>,
}

impl<'a> Scene<'a> {
    pub(crate) fn on(cluster: &'a Cluster) -> Self {
        Self { cluster, services: Vec::new(), networks: Vec::new() }
    }

    /// Runs the docker client on the first node. The command must succeed.
    pub(crate) fn docker(&self, args: &[&str]) -> String {
        self.cluster.node(0).docker(args).unwrap().ok().unwrap()
    }

    /// Creates an overlay network.
    pub(crate) fn network(&mut self, name: &str, options: &[&str]) {
        self.networks.push(name.to_owned());
        let args = [&["network", "create", "-d", "overlay"], options, &[name]].concat();
        self.docker(&args);
    }

    /// Creates a service of the web image without waiting for its tasks. `command` may be empty.
    pub(crate) fn begin(
        &mut self,
        name: &str,
        replicas: usize,
        options: &[&str],
        command: &[&str],
    ) {
        self.services.push(name.to_owned());
        let replicas = replicas.to_string();
        let fixed = ["service", "create", "-d", "--name", name, "--replicas", &replicas];
        self.docker(&[&fixed, options, &[WEB_IMAGE], command].concat());
    }

    /// Like [`Scene::begin`], but waits for the tasks.
    pub(crate) fn service(
        &mut self,
        name: &str,
        replicas: usize,
        options: &[&str],
        command: &[&str],
    ) -> Vec<RunningTask> {
        self.begin(name, replicas, options, command);
        self.tasks(name, replicas)
    }

    /// Waits until exactly `count` tasks of the service run, and returns them.
    pub(crate) fn tasks(&self, service: &str, count: usize) -> Vec<RunningTask> {
        self.cluster.wait_for_tasks(service, count, patiently()).unwrap()
    }

    /// Waits until each task answers the probe. Nodes get their tables at different times, and a SYN
    /// to a node that does not know its sender yet is lost.
    pub(crate) fn wait_for_paths(&self, probe: &RunningTask, tasks: &[RunningTask], network: &str) {
        let network = self.cluster.network_id(network).unwrap();
        for task in tasks {
            let address = task.address_on(&network).unwrap();
            let ask = format!("timeout 5 wget -q -O /dev/null http://{address}/");
            wait_for("a task's answer", patiently(), || self.cluster.exec(probe, &ask)?.ok())
                .unwrap();
        }
    }

    /// Also removes a service that was created by other means.
    pub(crate) fn remove_at_end(&mut self, service: &str) {
        self.services.push(service.to_owned());
    }

    /// Creates a service with one idle task, for running commands in it.
    pub(crate) fn probe(&mut self, name: &str, network: &str) -> RunningTask {
        self.service(name, 1, &["--network", network], &[]).remove(0)
    }
}

impl Drop for Scene<'_> {
    fn drop(&mut self) {
        // Best effort: no other test uses the same names. Uses the API directly, as every test does
        // this, and starting the docker client costs more than the answers.
        let node = self.cluster.node(0);
        for service in self.services.drain(..) {
            node.api("DELETE", &format!("/services/{service}"), "").ok();
        }
        for network in self.networks.drain(..) {
            wait_for("the network to be free", patiently(), || {
                let answer = node.api("DELETE", &format!("/networks/{network}"), "")?;
                ensure!([204, 404].contains(&answer.status), "{}", answer.body);
                Ok(())
            })
            .ok();
        }
    }
}

/// A container's command that prints a page, for a single request that must succeed.
pub(crate) fn patient_wget(url: &str) -> String {
    format!("timeout {} wget -q -O - {url}", patiently().as_secs())
}

/// Runs a script on a node, which must succeed, and returns its output.
#[track_caller]
pub(crate) fn sh(node: &shoal_tests::Node, script: &str) -> String {
    node.shell(script).unwrap().ok().unwrap()
}

/// Runs a script that must fail with these words.
#[track_caller]
pub(crate) fn sh_fails(node: &shoal_tests::Node, script: &str, words: &str) {
    let message = node.shell(script).unwrap().message().unwrap();
    assert!(message.contains(words), "{script}: {message}");
}

/// Runs a script until it prints these words.
#[track_caller]
pub(crate) fn sh_until(node: &shoal_tests::Node, script: &str, words: &str) {
    wait_for(words, patiently(), || {
        let outcome = node.shell(script)?;
        ensure!(outcome.stdout.contains(words), "{outcome:?}");
        Ok(())
    })
    .unwrap();
}

/// A swarm of a test's own, with a client outside. Only the first node has the image.
pub(crate) fn own_swarm(nodes: usize) -> Cluster {
    let cluster = Cluster::builder().nodes(nodes).clients(1).swarm().start().unwrap();
    std::fs::write(cluster.node(0).data_root().join("web.tar"), web_image().unwrap()).unwrap();
    sh(cluster.node(0), "shoal load -i web.tar");
    cluster
}
