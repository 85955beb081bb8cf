//! The processes of a container, as the host's `ps` shows them.

use shoal_common::boxed;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use chrono::{DateTime, Local, TimeDelta, Utc};
use procfs::{Current as _, Uptime, process::Process, ticks_per_second};
use tokio::process::Command;

use crate::error::{IoContext, RuntimeError};
use crate::runtime::{Runtime, blocking};
use crate::view::first_process;

/// Arguments for `ps` if the caller gives none (Docker's).
const DEFAULT: &str = "-ef";
/// Titles of the default arguments' columns.
const TITLES: [&str; 8] = ["UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"];

/// The processes of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Top {
    /// Titles of the columns.
    pub titles: Vec<String>,
    /// The columns of each process.
    pub processes: Vec<Vec<String>>,
}

impl Runtime {
    /// The host's ids of a container's processes.
    ///
    /// # Errors
    /// If the container does not exist, or its cgroup cannot be read.
    #[boxed]
    pub async fn pids(&self, reference: &str) -> Result<Vec<i32>, RuntimeError> {
        let container = self.shared.find(reference)?;
        let node = self.shared.cgroups.v2_node(&container.cgroup);
        blocking(move || processes(&node)).await
    }

    /// Lists the processes of a container with the host's `ps` and these arguments; if they are
    /// empty, with `-ef`.
    ///
    /// # Errors
    /// [`RuntimeError::NotRunning`] if it does not run, [`RuntimeError::Invalid`] if `ps` refuses
    /// the arguments or prints no process ids.
    #[boxed]
    pub async fn top(&self, reference: &str, ps_args: &str) -> Result<Top, RuntimeError> {
        let container = self.shared.find(reference)?;
        if first_process(&container).await.is_none() {
            return Err(RuntimeError::NotRunning { id: container.id().to_owned() });
        }
        let args = if ps_args.trim().is_empty() { DEFAULT } else { ps_args };
        check(args)?;
        let node = self.shared.cgroups.v2_node(&container.cgroup);
        let pids = blocking(move || processes(&node)).await?;
        let only = pids.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
        let only = format!("-q{only}");
        let words = || args.split_whitespace();
        let output = match ps(words().chain([only.as_str()])).await {
            // Some arguments cannot be combined with a list of processes.
            Ok(output) if !output.status.success() => ps(words()).await,
            other => other,
        };
        match output {
            Ok(output) if output.status.success() => {
                parse(&String::from_utf8_lossy(&output.stdout), &pids)
            }
            Ok(output) => {
                let text = String::from_utf8_lossy(&output.stderr);
                Err(refused(text.lines().next().unwrap_or("ps has failed").to_owned()))
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound && args == DEFAULT => {
                blocking(move || Ok(without_ps(&pids))).await
            }
            Err(e) => Err(e).at("start", Path::new("ps")),
        }
    }
}

fn refused(reason: String) -> RuntimeError {
    RuntimeError::Invalid { field: "ps arguments", reason }
}

async fn ps<'a>(args: impl Iterator<Item = &'a str>) -> io::Result<Output> {
    let mut command = Command::new("ps");
    // Some languages have spaces in their dates, which would shift the columns.
    command.env("LC_ALL", "C.UTF-8").env_remove("LANGUAGE");
    command.args(args).stdin(Stdio::null()).kill_on_drop(true).output().await
}

/// Refuses another column with the title that process ids have.
fn check(args: &str) -> Result<(), RuntimeError> {
    let mut renamed = args.split([' ', ',']).filter_map(|word| word.split_once('='));
    let is_other = |key: &str| key.trim_start_matches("-o") != "pid";
    match renamed.find(|(key, title)| title.starts_with("PID") && is_other(key)) {
        Some((key, title)) => Err(refused(format!("specifying \"{key}={title}\" is not allowed"))),
        None => Ok(()),
    }
}

/// Process ids in a cgroup and those below it.
fn processes(node: &Path) -> Result<Vec<i32>, RuntimeError> {
    let mut pids = Vec::new();
    let mut rest: Vec<PathBuf> = vec![node.to_owned()];
    while let Some(node) = rest.pop() {
        let file = node.join("cgroup.procs");
        match fs::read_to_string(&file) {
            Ok(text) => pids.extend(text.lines().filter_map(|line| line.parse::<i32>().ok())),
            // The container has ended, or has removed a cgroup of its own.
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            Err(e) if e.raw_os_error() == Some(libc::ENODEV) => continue,
            // It has threads only, whose processes are listed above.
            Err(e) if e.raw_os_error() == Some(libc::EOPNOTSUPP) => {}
            Err(e) => return Err(e).at("read", &file),
        }
        let entries = fs::read_dir(&node).into_iter().flatten().flatten();
        rest.extend(entries.map(|entry| entry.path()).filter(|path| path.is_dir()));
    }
    pids.sort_unstable();
    Ok(pids)
}

/// Selects the container's processes from the output of `ps`.
fn parse(text: &str, pids: &[i32]) -> Result<Top, RuntimeError> {
    let mut lines = text.lines();
    let titles: Vec<String> =
        lines.next().unwrap_or_default().split_ascii_whitespace().map(str::to_owned).collect();
    let column = titles.iter().position(|title| title == "PID");
    let column =
        column.ok_or_else(|| refused("Couldn't find PID field in ps output".to_owned()))?;
    let mut top = Top { titles, processes: Vec::new() };
    // Threads follow their process, and have no process id.
    let mut within = false;
    for line in lines {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let Some(pid) = words.get(column) else { continue };
        if *pid != "-" {
            within = pid.parse().is_ok_and(|pid| pids.contains(&pid));
        }
        if within {
            // The last column may contain blanks.
            let last = (top.titles.len() - 1).min(words.len());
            let mut row: Vec<String> =
                words[..last].iter().map(|word| (*word).to_owned()).collect();
            row.push(words[last..].join(" "));
            top.processes.push(row);
        }
    }
    Ok(top)
}

/// What `ps -ef` prints, for hosts that do not have it.
fn without_ps(pids: &[i32]) -> Top {
    let uptime = Uptime::current().map_or(0, |uptime| uptime.uptime_duration().as_secs());
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let users: BTreeMap<&str, &str> = users.lines().filter_map(user).collect();
    let rows = pids.iter().filter_map(|pid| {
        // A process that has ended meanwhile is left out.
        let process = Process::new(*pid).ok()?;
        let stat = process.stat().ok()?;
        let uid = process.uid().ok()?.to_string();
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let command = String::from_utf8_lossy(&command).trim_end_matches('\0').replace('\0', " ");
        let age = uptime.saturating_sub(stat.starttime / ticks_per_second());
        let busy = (stat.utime + stat.stime) / ticks_per_second();
        let row = [
            users.get(uid.as_str()).copied().unwrap_or(&uid).to_owned(),
            pid.to_string(),
            stat.ppid.to_string(),
            (busy * 100 / age.max(1)).to_string(),
            started(Utc::now(), age),
            terminal(stat.tty_nr()),
            format!("{:02}:{:02}:{:02}", busy / 3600, busy / 60 % 60, busy % 60),
            if command.is_empty() { format!("[{}]", stat.comm) } else { command },
        ];
        Some(row.to_vec())
    });
    Top { titles: TITLES.map(str::to_owned).to_vec(), processes: rows.collect() }
}

/// Id and name of a line of `/etc/passwd`.
fn user(line: &str) -> Option<(&str, &str)> {
    let mut fields = line.split(':');
    let name = fields.next()?;
    Some((fields.nth(1)?, name))
}

/// The time of a start so many seconds ago, or its day if that was another one.
fn started(now: DateTime<Utc>, seconds: u64) -> String {
    let age = i64::try_from(seconds).ok().and_then(TimeDelta::try_seconds).unwrap_or_default();
    let (now, start) = (now.with_timezone(&Local), (now - age).with_timezone(&Local));
    let format = if start.date_naive() == now.date_naive() { "%H:%M" } else { "%b%d" };
    start.format(format).to_string()
}

fn terminal((major, minor): (i32, i32)) -> String {
    // Major numbers 136 to 143 are terminals of devpts (the kernel's devices.txt).
    match major {
        136..=143 => format!("pts/{}", (major - 136) * 256 + minor),
        4 => format!("tty{minor}"),
        _ => "?".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_containers_processes_and_their_threads_are_listed() {
        let text = "UID   PID  PPID CMD\nroot    1     0 /sbin/init\nroot    7     1 sh -c sleep  5\n\
            root    -     - thread\nroot    8     1 other\nroot    -     - thread\n";
        let top = parse(text, &[7, 9]).unwrap();
        assert_eq!(top.titles, ["UID", "PID", "PPID", "CMD"]);
        assert_eq!(
            top.processes,
            [vec!["root", "7", "1", "sh -c sleep 5"], vec!["root", "-", "-", "thread"]]
        );
        let error = parse("UID CMD\n", &[]).unwrap_err().to_string();
        assert!(error.contains("Couldn't find PID field in ps output"), "{error}");
    }

    #[test]
    fn no_other_column_may_be_called_pid() {
        assert!(check("-o pid=PID,comm").is_ok());
        let error = check("-o pid,ppid=PID").unwrap_err().to_string();
        assert!(error.ends_with("specifying \"ppid=PID\" is not allowed"), "{error}");
    }

    #[test]
    fn a_process_is_described_without_ps() {
        assert_eq!(terminal((136, 1)), "pts/1");
        let own = i32::try_from(std::process::id()).unwrap();
        let top = without_ps(&[own, i32::MAX]);
        assert_eq!((top.titles.len(), top.processes.len()), (8, 1));
        assert_eq!(top.processes[0][1], own.to_string());
        assert_eq!(user("app:x:1000:1001::/:"), Some(("1000", "app")));
    }
}
