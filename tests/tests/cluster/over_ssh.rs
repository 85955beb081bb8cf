//! `init`, `node add` and `upgrade` with real daemons. `ssh`, apt and systemd are scripted.

use crate::fixture::sh;
use shoal_tests::{Cluster, Outcome, shoal};
use std::{env, fs, path::PathBuf, process::Command, thread, time::Duration};

const SCRIPTED_HOSTS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../control/client/setup/testdata/scripted-hosts.sh");
/// Asks the test to restart the daemon, and waits for that.
const SYSTEMCTL: &str = r#"if [ $1 = restart ]; then
    : >"$root/restart"; while [ -e "$root/restart" ]; do sleep 0.1; done
fi"#;

struct Hosts {
    cluster: Cluster,
    directory: PathBuf,
}

impl Hosts {
    fn new(count: usize) -> Hosts {
        let cluster = Cluster::builder().nodes(count).start().unwrap();
        let directory = cluster.directory().join("hosts");
        fs::create_dir_all(directory.join("packages")).unwrap();
        let names = cluster.nodes().iter().map(|node| node.name());
        assert!(
            Command::new(SCRIPTED_HOSTS).arg(&directory).args(names).status().unwrap().success()
        );
        let version = sh(cluster.node(0), "shoal --version").replace("shoal ", "");
        let program = format!("#!/bin/sh\nexec '{}' \"$@\"\n", shoal().unwrap().display());
        fs::write(directory.join(format!("packages/shoal_{version}_amd64.deb")), program).unwrap();
        Hosts { cluster, directory }
    }

    fn url(&self, index: usize) -> String {
        let node = self.cluster.node(index);
        format!("ssh://admin@{}{}", node.name(), node.api_socket().display())
    }

    fn file(&self, index: usize, name: &str) -> PathBuf {
        self.directory.join(self.cluster.node(index).name()).join(name)
    }

    /// Runs a command for some hosts, and restarts their daemons when it asks.
    fn run(&self, line: &str, hosts: &[usize]) -> Outcome {
        let path = format!("{}/client:{}", self.directory.display(), env::var("PATH").unwrap());
        let mut command = Command::new(shoal().unwrap());
        command.current_dir(&self.directory).env("PATH", path).env("SHOAL_HOST", self.url(0));
        command.args(line.split(' ')).args(["--timeout", "3m"]);
        command.args(hosts.iter().map(|index| self.url(*index)));
        let client = thread::spawn(move || Outcome::of(&mut command).unwrap());
        while !client.is_finished() {
            for (index, node) in self.cluster.nodes().iter().enumerate() {
                if self.file(index, "restart").exists() {
                    node.restart_daemon().unwrap();
                    fs::remove_file(self.file(index, "restart")).unwrap();
                }
            }
            thread::sleep(Duration::from_millis(100));
        }
        client.join().unwrap()
    }
}

#[test]
fn hosts_become_a_cluster_and_an_interrupted_upgrade_continues() {
    let hosts = Hosts::new(3);
    // Output of a shell's startup files must not corrupt API responses or a downloaded package.
    fs::write(hosts.file(0, "ssh.sh"), "echo Welcome; printf 'no newline'").unwrap();
    let init = "init --package packages --autolock --advertise-addr eth0";
    let printed = hosts.run(init, &[0, 1]).ok().unwrap();
    assert!(printed.contains("SWMKEY") && !printed.contains("SWMTKN"), "{printed}");
    assert!(!fs::read_to_string(hosts.file(1, "calls")).unwrap().contains("SWMTKN"));
    let again = hosts.run(init, &[0, 1]).ok().unwrap();
    assert!(!again.contains("installing") && !again.contains("joining"), "{again}");

    let added = hosts.run("node add", &[2]).ok().unwrap();
    assert!(added.contains("the manager's copy") && added.contains("as a worker"), "{added}");
    assert_eq!(sh(hosts.cluster.node(0), "shoal node ls -q | wc -l"), "3");
    let foreign = hosts.run("init", &[2]).message().unwrap();
    assert!(foreign.contains("is in another cluster"), "{foreign}");

    for index in [0, 1] {
        fs::write(hosts.file(index, "var/cache/shoal/unfinished"), "").unwrap();
        fs::write(hosts.file(index, "systemctl.sh"), SYSTEMCTL).unwrap();
    }
    let upgrade = "upgrade --package packages";
    fs::write(hosts.file(0, "apt-get.sh"), "echo broken package; exit 100").unwrap();
    let stopped = hosts.run(upgrade, &[1, 0]);
    assert!(stopped.stderr.contains("broken package"), "{}", stopped.stderr);
    assert_eq!(stopped.stdout.matches("installing").count(), 1, "{}", stopped.stdout);
    assert!(hosts.file(0, "var/backups/shoal-before-upgrade.backup").exists());

    fs::remove_file(hosts.file(0, "apt-get.sh")).unwrap();
    let upgraded = hosts.run(upgrade, &[2, 1, 0]).ok().unwrap();
    assert!(upgraded.contains("unlocking") && upgraded.contains("(2 upgraded)"), "{upgraded}");
}
