//! The shim: one process per container. It keeps running when the daemon ends.
//!
//! The shim has only one thread until the container's first process is started, since libcontainer
//! forks and allocates memory in the child. After that, it has one thread per output stream, one
//! that accepts connections on the control socket, and one or two per connection. The first thread
//! only waits for children. The shim is a subreaper: it also reaps orphans of exec helpers.

mod cause;
mod clients;
mod connect;
mod console;
mod container;
mod control;
mod deadlines;
mod descendants;
mod device_filter;
mod exec;
mod execute;
mod executor;
mod fluentd;
mod gelf;
mod handover;
mod helper;
mod init;
mod journald;
mod kept_files;
mod late_binds;
mod load_filter;
pub(crate) mod log;
mod long_lines;
mod loopback;
mod nests;
mod nodes;
mod notes;
mod output;
mod privileges;
mod propagation;
mod queue;
mod reaper;
pub(crate) mod session;
mod signals;
mod syslog;
mod tls;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use shoal_options::LogConfig;

use crate::late_binds::LateBind;
use crate::limits::Limit;
use crate::mount_targets::Nest;
use crate::propagation::PropagationChange;

pub use journald::has_journal;
pub(crate) use propagation::make_read_only;

/// The daemon's instructions for a shim: `shim.json` in the bundle.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ShimConfig {
    pub(crate) id: String,
    /// The container's persistent directory.
    pub(crate) data: PathBuf,
    /// `/<parent>/<id>`.
    pub(crate) cgroup: String,
    pub(crate) tty: bool,
    pub(crate) open_stdin: bool,
    /// Whether the first client that ends its input closes the container's standard input.
    #[serde(default)]
    pub(crate) stdin_once: bool,
    /// Number of clients that were attached before the start. The shim reads no output until they
    /// have connected.
    #[serde(default)]
    pub(crate) attachments: usize,
    pub(crate) log: LogConfig,
    /// Information about the container that log drivers add to entries.
    #[serde(default)]
    pub(crate) source: LogSource,
    /// Whether shoal's init process runs as the container's first process.
    #[serde(default)]
    pub(crate) init: bool,
    /// A working directory that can only be created inside the container.
    #[serde(default)]
    pub(crate) cwd: Option<PathBuf>,
    /// Program and first arguments of the exec helper.
    pub(crate) exec_command: Vec<String>,
    /// Limit of open files for the container's processes; `None`: as inherited.
    #[serde(default)]
    pub(crate) open_files: Option<u64>,
    /// Binds whose propagation differs from libcontainer's default.
    #[serde(default, rename = "spreads")]
    pub(crate) propagation_changes: Vec<PropagationChange>,
    /// Binds that libcontainer cannot make.
    #[serde(default)]
    pub(crate) late_binds: Vec<LateBind>,
    /// Mounts that must be assembled before libcontainer runs.
    #[serde(default)]
    pub(crate) nests: Vec<Nest>,
    /// The program of the device control; empty if all devices are allowed. `None` with cgroup
    /// version 1.
    #[serde(default)]
    pub(crate) device_filter: Option<Vec<u64>>,
    /// Limits of its cgroup.
    #[serde(default)]
    pub(crate) limits: Vec<Limit>,
    /// Whether it uses the PID namespace of the host or of another container. Its other processes
    /// then do not end with its first one.
    #[serde(default)]
    pub(crate) shares_pids: bool,
    /// Whether it has a network namespace of its own without networks.
    #[serde(default)]
    pub(crate) isolated: bool,
    /// Whether it is removed after its end.
    #[serde(default)]
    pub(crate) temporary: bool,
    /// When its last run ended.
    #[serde(default)]
    pub(crate) last_end: Option<DateTime<Utc>>,
    /// The volumes that it writes, each with the file that a lease on it would have.
    #[serde(default)]
    pub(crate) leases: BTreeMap<String, PathBuf>,
}

/// Information about a container that log drivers add to entries.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct LogSource {
    pub(crate) id: String,
    pub(crate) name: String,
    /// The image as specified.
    pub(crate) image: String,
    #[serde(default)]
    pub(crate) image_id: String,
    /// The first process with its arguments.
    #[serde(default)]
    pub(crate) command: String,
    #[serde(default)]
    pub(crate) created: DateTime<Utc>,
    pub(crate) tag: String,
    /// Selected labels and environment variables.
    pub(crate) attributes: BTreeMap<String, String>,
}

/// The hidden sub-command `shim --bundle DIR`: creates and starts the container of a bundle,
/// reports the result on standard output, and runs until the container has ended. Standard input is
/// the lock file that shows that the shim is alive. Must be called before any thread or async
/// runtime exists.
pub fn shim_main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    match option(args, &["--bundle"]) {
        Ok([bundle]) => session::run(&bundle),
        Err(reason) => usage(&reason, "shim --bundle DIR"),
    }
}

/// The hidden sub-command `shim-exec --bundle DIR --session DIR --status PATH`: starts an
/// additional process in a running container, waits for it and reports its status. Must be called
/// before any thread or async runtime exists.
pub fn exec_main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    match option(args, &["--bundle", "--session", "--status"]) {
        Ok([bundle, session, status]) => helper::run(&bundle, &session, &status),
        Err(reason) => usage(&reason, "shim-exec --bundle DIR --session DIR --status PATH"),
    }
}

/// Parses the values of exactly these options. Returns them in the order of `names`.
fn option<const N: usize>(
    args: impl IntoIterator<Item = OsString>,
    names: &[&str; N],
) -> Result<[PathBuf; N], String> {
    let mut values: [Option<PathBuf>; N] = [const { None }; N];
    let mut args = args.into_iter();
    while let Some(name) = args.next() {
        let Some(at) = names.iter().position(|n| name == *n) else {
            return Err(format!("unknown argument {name:?}"));
        };
        values[at] = Some(args.next().ok_or(format!("{} needs a value", names[at]))?.into());
    }
    let missing = names.iter().zip(&values).find(|(_, v)| v.is_none());
    if let Some((name, _)) = missing {
        return Err(format!("{name} is missing"));
    }
    Ok(values.map(|v| v.expect("none is missing: checked above")))
}

fn usage(reason: &str, usage: &str) -> ExitCode {
    eprintln!("{reason}; usage: {usage} (started by the daemon, not manually)");
    ExitCode::from(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_must_be_all_there_and_known() {
        let args = |words: &str| words.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert_eq!(option(args("--a 1 --b 2"), &["--a", "--b"]).unwrap()[1], PathBuf::from("2"));
        assert!(option(args("--a 1"), &["--a", "--b"]).unwrap_err().contains("--b is missing"));
        assert!(option(args("--a 1 --c 2"), &["--a"]).unwrap_err().contains("--c"));
        assert!(option(args("--a"), &["--a"]).unwrap_err().contains("needs a value"));
    }
}
