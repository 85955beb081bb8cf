//! The exit status of a container whose shim ended without recording one.

use chrono::Utc;

use crate::cgroup::Hierarchies;
use crate::disk::{Dirs, read_json};
use crate::info::ExitStatus;

/// Docker's exit code for an end that it has not seen.
const UNKNOWN: i32 = 255;

/// Finds out how the container ended. The caller then kills the processes that remain, since no
/// shim reads their output.
pub(crate) fn exit_status(dirs: &Dirs, cgroups: &Hierarchies, cgroup: &str) -> ExitStatus {
    if let Ok(Some(status)) = read_json(&dirs.early_exit()) {
        return status;
    }
    let (signal, cause) = match cgroups.has_processes(cgroup) {
        true => (Some(libc::SIGKILL), "it was killed, so the container was killed, too"),
        false => (None, "it was killed, or the host went down"),
    };
    let oom_kills = cgroups.oom_kills(cgroup);
    ExitStatus {
        code: signal.map_or(UNKNOWN, |signal| 128 + signal),
        signal,
        oom: oom_kills > 0,
        oom_kills,
        error: Some(format!("shim lost: {cause}")),
        finished_at: Utc::now(),
    }
}
