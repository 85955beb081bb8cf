//! Reads the recent logs of the kernel and of Shoal's processes, but never a container's output.
use crate::report::MAX_FILE_BYTES;
use shoal_common::{short_id, spawn_blocking, unless_missing};
use shoal_processes::log::recent_lines;
use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Seek as _, SeekFrom},
    os::unix::{ffi::OsStrExt as _, fs::OpenOptionsExt as _},
    path::Path,
    time::Duration,
};
use tokio::{process::Command, time::timeout};

/// This file in the run-time directory has the path of the daemon's log, if that is a file.
const DAEMON_LOG_PATH: &str = "daemon-log-path";
/// The daemon's standard error, and systemd's messages about it. `--unit` would add the output of
/// containers with the journald or syslog driver, because their shims are in the same unit.
const JOURNAL_MATCHES: [&str; 5] =
    ["_SYSTEMD_UNIT=shoal.service", "_TRANSPORT=stdout", "+", "UNIT=shoal.service", "_PID=1"];
const JOURNAL_TIME_LIMIT: Duration = Duration::from_secs(20);
/// Reading stops here, even if the kernel keeps logging.
const MAX_KERNEL_RECORDS: usize = 500_000;
/// `LOG_WARNING`. Messages from user space have a facility, and so a higher number.
const KERNEL_WARNING: u32 = 4;
/// Older lines of each shim are left out.
const MAX_SHIM_LINES: usize = 20;

/// Records which file this process logs to, so that a bundle finds it even after a crash.
///
/// # Errors
/// If the run-time directory cannot be written.
pub fn record_daemon_log(exec_root: &Path) -> io::Result<()> {
    let record = exec_root.join(DAEMON_LOG_PATH);
    match fs::read_link("/proc/self/fd/2") {
        Ok(path) if path.is_file() => fs::write(record, path.as_os_str().as_bytes()),
        _ => unless_missing(fs::remove_file(record)).map(drop),
    }
}

/// Prefers the file or the journal to the lines in memory, since they also show earlier crashes.
pub(crate) async fn daemon(exec_root: &Path) -> io::Result<String> {
    let in_memory = recent_lines();
    let is_daemon = !in_memory.is_empty();
    let stored = match fs::read_to_string(exec_root.join(DAEMON_LOG_PATH)) {
        Ok(path) => spawn_blocking(move || tail(Path::new(&path))).await?,
        // The journal would only have the lines of an earlier daemon that systemd started.
        Err(error) if is_daemon && !is_in_unit() => Err(error),
        Err(_) => journal().await.map_err(|error| io::Error::other(format!("journalctl: {error}"))),
    };
    match stored {
        Err(_) if is_daemon => Ok(without_library_debugging(&in_memory)),
        other => other,
    }
}

fn is_in_unit() -> bool {
    fs::read_to_string("/proc/self/cgroup").is_ok_and(|groups| groups.contains("/shoal.service"))
}

async fn journal() -> io::Result<String> {
    let mut command = Command::new("journalctl");
    command.args(["--no-pager", "--quiet", "--lines=3000", "--output=cat"]);
    command.args(JOURNAL_MATCHES).kill_on_drop(true);
    let output = timeout(JOURNAL_TIME_LIMIT, command.output()).await??;
    if output.stdout.is_empty() {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("no entries for shoal.service. {reason}")));
    }
    Ok(without_library_debugging(&String::from_utf8_lossy(&output.stdout)))
}

/// The last whole lines of a log file.
pub(crate) fn tail(path: &Path) -> io::Result<String> {
    // The log may be in a directory where another user can replace it.
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let mut file = File::options().read(true).custom_flags(flags).open(path)?;
    let start = file.metadata()?.len().saturating_sub(MAX_FILE_BYTES as u64);
    file.seek(SeekFrom::Start(start))?;
    let mut reader = BufReader::new(file.take(MAX_FILE_BYTES as u64));
    if start > 0 {
        reader.skip_until(b'\n')?;
    }
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes)?;
    Ok(without_library_debugging(&String::from_utf8_lossy(&bytes)))
}

/// The shims' own errors, each after its container's id.
pub(crate) fn shims(exec_root: &Path) -> io::Result<String> {
    let mut lines: Vec<String> = Vec::new();
    for entry in fs::read_dir(exec_root.join("containers"))?.flatten() {
        let id = entry.file_name().to_string_lossy().into_owned();
        let log = tail(&entry.path().join("shim.log")).unwrap_or_default();
        let older = log.lines().count().saturating_sub(MAX_SHIM_LINES);
        lines.extend(log.lines().skip(older).map(|line| format!("{} {line}", short_id(&id))));
    }
    Ok(lines.join("\n"))
}

pub(crate) fn kernel_warnings() -> io::Result<String> {
    let mut device = File::options().read(true).custom_flags(libc::O_NONBLOCK).open("/dev/kmsg")?;
    let mut record = [0; 8192];
    let mut lines: Vec<String> = Vec::new();
    for _ in 0..MAX_KERNEL_RECORDS {
        match device.read(&mut record) {
            Ok(0) => break,
            Ok(length) => lines.extend(kernel_warning(&String::from_utf8_lossy(&record[..length]))),
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            // The next record was overwritten, and the next read returns the oldest one.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
            Err(error) => return Err(error),
        }
    }
    Ok(lines.join("\n"))
}

/// A record is `priority,sequence,microseconds,flags;message`.
fn kernel_warning(record: &str) -> Option<String> {
    let (header, message) = record.lines().next()?.split_once(';')?;
    let mut fields = header.split(',');
    let priority: u32 = fields.next()?.parse().ok()?;
    let uptime = Duration::from_micros(fields.nth(1)?.parse().ok()?);
    (priority <= KERNEL_WARNING).then(|| format!("[{:.3}] {message}", uptime.as_secs_f64()))
}

/// With `SHOAL_LOG`, libraries can log whole requests. A line without a level continues an entry.
fn without_library_debugging(log: &str) -> String {
    let is_own_module = |word: &str| word.starts_with("shoal") && word.ends_with(':');
    let mut kept = String::new();
    let mut keeps_entry = true;
    for line in log.split_inclusive('\n') {
        let mut words = line.split_ascii_whitespace();
        match words.nth(1) {
            Some("DEBUG" | "TRACE") => keeps_entry = words.any(is_own_module),
            Some("INFO" | "WARN" | "ERROR") => keeps_entry = true,
            _ => {}
        }
        if keeps_entry {
            kept.push_str(line);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_kernels_own_warnings_are_kept() {
        assert_eq!(kernel_warning("4,7,1500000,-;a; b\n DEVICE=c\n").unwrap(), "[1.500] a; b");
        assert_eq!(kernel_warning("6,8,1500000,-;link is up\n"), None);
        assert_eq!(kernel_warning("11,9,1500000,-;from a program\n"), None);
    }

    #[test]
    fn a_log_is_read_without_its_cut_line_and_the_debug_lines_of_libraries() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let kept = "t DEBUG task{id=1}: shoal_agent::runner: a\nt  WARN h2: b\npanicked\n";
        let long = "x".repeat(MAX_FILE_BYTES);
        fs::write(&path, format!("{long}\nt TRACE h2::codec: header\n value\n{kept}")).unwrap();
        assert_eq!(tail(&path).unwrap(), kept);
    }
}
