//! Simulates many nodes with real sessions, by running the program `shoal-agents` on a host.

use crate::{Host, program, wait_for};
use anyhow::{Context as _, bail, ensure};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_model::ProtocolLevel;
use std::{
    fs,
    io::{BufRead as _, BufReader},
    net::SocketAddr,
    process::{Child, ChildStdin, Command, Stdio},
    sync::{Arc, OnceLock},
    thread,
    time::{Duration, Instant},
};

/// Interval of progress messages while waiting.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);

/// Progress of all simulated nodes together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Nodes with a certificate.
    pub joined: u64,
    /// Attempts to join that failed.
    pub refused: u64,
    /// Nodes with a session.
    pub sessions: u64,
    /// Tasks that were ever started.
    #[serde(rename = "begun")]
    pub started: u64,
    /// Tasks that run.
    pub running: u64,
    /// Tasks that were stopped or removed.
    pub stopped: u64,
    /// Messages with assignments received.
    pub messages: u64,
    /// Rows in these messages.
    pub rows: u64,
    /// Bytes of these rows, unpacked.
    pub bytes: u64,
    /// The largest number of peers in one table, among the nodes that assemble tables.
    #[serde(rename = "most_peers")]
    pub max_peers: u64,
    /// Tasks in these tables whose node is not a peer.
    #[serde(rename = "strangers")]
    pub tasks_without_peer: u64,
    /// Why a node last failed to join or to open a session. Empty if that never happened.
    #[serde(rename = "complaint")]
    pub last_error: String,
}

/// Returns the CPUs for the managers and those for the simulated nodes. Each get half of the CPUs
/// that this process could use at the first call. `None` if there is only one CPU.
fn shares() -> Option<&'static (String, String)> {
    static SHARES: OnceLock<Option<(String, String)>> = OnceLock::new();
    let read = || {
        let status = fs::read_to_string("/proc/self/status").ok()?;
        halves(status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?)
    };
    SHARES.get_or_init(read).as_ref()
}

/// Halves a CPU list in the kernel's format (`0-2,7`).
fn halves(list: &str) -> Option<(String, String)> {
    let mut cpus: Vec<u32> = Vec::new();
    for range in list.trim().split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last): (u32, u32) = (first.parse().ok()?, last.parse().ok()?);
        cpus.extend(first..=last);
    }
    let written = |cpus: &[u32]| cpus.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
    let (managers, nodes) = cpus.split_at(cpus.len() / 2);
    (!managers.is_empty()).then(|| (written(managers), written(nodes)))
}

fn node_cpus() -> Option<&'static String> {
    shares().map(|(_, nodes)| nodes)
}

/// Reserves the simulated nodes' CPUs: restricts a process, its threads and its future children to
/// the other CPUs.
pub fn keep_to_managers_processors(pid: u32) -> anyhow::Result<()> {
    let Some((cpus, _)) = shares() else { return Ok(()) };
    let done = Command::new("taskset")
        .args(["--all-tasks", "--cpu-list", "--pid", cpus, &pid.to_string()])
        .output()
        .context("cannot run taskset")?;
    ensure!(done.status.success(), "taskset: {}", String::from_utf8_lossy(&done.stderr));
    Ok(())
}

/// The running program. Dropping this ends it.
#[derive(Debug)]
pub struct Agents {
    child: Child,
    progress: Arc<Mutex<Progress>>,
    /// Closing it ends the program.
    stdin: Option<ChildStdin>,
}

impl Agents {
    /// Starts `count` simulated nodes, which join the managers with the token. About `whole_tables` of
    /// them assemble and check their complete tables.
    pub fn start(
        host: &Host,
        managers: &[SocketAddr],
        token: &str,
        count: usize,
        whole_tables: usize,
    ) -> anyhow::Result<Agents> {
        Agents::start_at(ProtocolLevel::CURRENT, host, managers, token, count, whole_tables)
    }

    /// Starts the node `sim0`, which has missed a release.
    pub fn start_too_old(host: &Host, manager: SocketAddr, token: &str) -> anyhow::Result<Agents> {
        let level = ProtocolLevel::new(ProtocolLevel::PREVIOUS.number() - 1);
        Agents::start_at(level, host, &[manager], token, 1, 0)
    }

    fn start_at(
        level: ProtocolLevel,
        host: &Host,
        managers: &[SocketAddr],
        token: &str,
        count: usize,
        whole_tables: usize,
    ) -> anyhow::Result<Agents> {
        // Simulated nodes have their own CPUs. Busy managers must not delay the nodes, nor busy
        // nodes the managers.
        let mut command = match node_cpus() {
            Some(cpus) => {
                let mut command = host.command("taskset");
                command.args(["--cpu-list", cpus]).arg(program::ours("shoal-agents")?);
                command
            }
            None => host.command(program::ours("shoal-agents")?),
        };
        // On real machines each node assembles its table itself. Here only a sample of the nodes
        // does.
        let every = count.checked_div(whole_tables).map_or(0, |every| every.max(1)).to_string();
        command.args(["--token", token, "--count", &count.to_string(), "--whole-every", &every]);
        command.args(["--level", &level.to_string()]);
        for manager in managers {
            command.args(["--manager", &manager.to_string()]);
        }
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start shoal-agents")?;
        let stdin = child.stdin.take();
        let lines = BufReader::new(child.stdout.take().context("it is piped")?).lines();
        let progress = Arc::new(Mutex::new(Progress::default()));
        let seen = Arc::clone(&progress);
        thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                if let Ok(now) = serde_json::from_str(&line) {
                    *seen.lock() = now;
                }
            }
        });
        Ok(Agents { child, progress, stdin })
    }

    /// Returns the latest progress.
    pub fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Returns the program's process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the bytes of all IPv4 packets that the nodes' host has received.
    pub fn received_bytes(&self) -> anyhow::Result<u64> {
        let text = fs::read_to_string(format!("/proc/{}/net/netstat", self.pid()))?;
        let mut lines = text.lines().filter(|line| line.starts_with("IpExt:"));
        let (names, values) = lines.next().zip(lines.next()).context("IP has no counters")?;
        let found = names.split(' ').zip(values.split(' ')).find(|(name, _)| *name == "InOctets");
        Ok(found.context("IP counts no bytes")?.1.parse()?)
    }

    /// Waits until the progress fulfils a condition.
    pub fn wait(
        &mut self,
        what: &str,
        timeout: Duration,
        so: impl Fn(&Progress) -> bool,
    ) -> anyhow::Result<Progress> {
        let mut reported = Instant::now();
        let progress = wait_for(what, timeout, || {
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                eprintln!("waiting for {what}: {:?}", self.progress());
            }
            if let Some(status) = self.child.try_wait()? {
                return Ok(Err(status));
            }
            let progress = self.progress();
            ensure!(so(&progress), "{progress:?}");
            Ok(Ok(progress))
        })?;
        progress.or_else(|status| bail!("shoal-agents ended before {what}: {status}"))
    }
}

impl Drop for Agents {
    fn drop(&mut self) {
        drop(self.stdin.take());
        // The program may be busy, and has nothing to clean up.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_processors_that_may_be_used_are_shared_out() {
        let shares = |managers: &str, nodes: &str| Some((managers.to_owned(), nodes.to_owned()));
        assert_eq!(halves("\t0-1\n"), shares("0", "1"));
        assert_eq!(halves("2-3,7"), shares("2", "3,7"));
        assert_eq!(halves("5"), None);
    }
}
