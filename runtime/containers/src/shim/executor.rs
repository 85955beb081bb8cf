//! The last step inside a container: finds the program, applies the final privileges, executes.
//! Errors have Docker's wording.

use std::fs;
use std::os::fd::RawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use libcontainer::oci_spec::runtime::Spec;
use libcontainer::workload::{Executor, ExecutorError, ExecutorValidationError};
use rustix::fs::fchown;
use rustix::process::getuid;

use super::console;
use super::execute::execute;
use super::init;
use super::privileges::FinalPrivileges;
use super::reaper;
use crate::spec::TerminalSize;
use crate::wire::Failure;
use crate::workdir;

/// Executes a container's process.
#[derive(Clone, Default)]
pub(super) struct ContainerExecutor {
    /// Seccomp filter and capabilities that the process gets last; `None` if libcontainer has
    /// applied them.
    pub(super) privileges: Option<Box<FinalPrivileges>>,
    /// Whether shoal's init process runs as the container's first process (`--init`).
    pub(super) init: bool,
    /// A working directory on a volume or tmpfs, which can only be created inside the container.
    pub(super) cwd: Option<PathBuf>,
    /// For a health probe: the write end of the pipe that its [`reaper`] holds while it runs.
    pub(super) probe: Option<RawFd>,
}

impl Executor for ContainerExecutor {
    fn exec(&self, spec: &Spec) -> Result<(), ExecutorError> {
        let args = arguments(spec);
        let [program, ..] = args else { return Err(ExecutorError::InvalidArg) };
        let path = find(program, search_path(spec)).map_err(ExecutorError::Other)?;
        if let Some(running) = self.probe {
            let failed = |e| ExecutorError::Other(format!("fork: {}", error_text(&e)));
            reaper::fork(running).map_err(failed)?;
        }
        if let Some(privileges) = &self.privileges {
            privileges.apply().map_err(ExecutorError::Other)?;
        }
        let run = || {
            let error = execute(&path, args);
            // Only the container's own output can still receive this message.
            eprintln!("exec {}: {}", path.display(), error_text(&error));
            error
        };
        if self.init {
            // The exit codes of a shell, which Docker's init process uses too.
            let code =
                |e: std::io::Error| if e.raw_os_error() == Some(libc::ENOENT) { 127 } else { 126 };
            init::supervise(args, || code(run()));
        }
        let error = run();
        Err(ExecutorError::Other(format!("exec {}: {}", path.display(), error_text(&error))))
    }

    /// Also enters the working directory, and sets the terminal's size and owner. libcontainer calls
    /// this before it reports the process as started, so this never undoes a resize.
    fn validate(&self, spec: &Spec) -> Result<(), ExecutorValidationError> {
        let Some(program) = arguments(spec).first() else {
            return Err(ExecutorValidationError::ArgValidationError("no command".to_owned()));
        };
        if let Some(cwd) = &self.cwd {
            workdir::enter(cwd).map_err(|e| {
                let reason = format!("working directory {}: {}", cwd.display(), error_text(&e));
                ExecutorValidationError::ArgValidationError(reason)
            })?;
        }
        find(program, search_path(spec)).map_err(ExecutorValidationError::ArgValidationError)?;
        if spec.process().as_ref().and_then(|process| process.terminal()) == Some(true) {
            // Otherwise only root could open `/dev/stdout` and the terminal's path. This process has
            // the user's id already. After an error, the inherited streams still work.
            let _ = fchown(std::io::stdin(), Some(getuid()), None);
        }
        if let Some(size) = terminal_size(spec) {
            console::resize(std::io::stdin(), size).map_err(|e| {
                let reason = format!("cannot set the terminal's size: {e}");
                ExecutorValidationError::ArgValidationError(reason)
            })?;
        }
        Ok(())
    }
}

/// Extracts the part of a nested error's text that is meant for the user, and the exit code that
/// Docker's client uses for it.
pub(super) fn failure(text: &str) -> Failure {
    let reason = text.find("exec: \"").map_or(text, |at| &text[at..]).trim_end_matches('\0');
    let reason = reason.lines().next().unwrap_or(reason).to_owned();
    let code = if reason.contains("executable file not found")
        || reason.contains("no such file or directory")
    {
        127
    } else if reason.contains("permission denied") || reason.contains("is a directory") {
        126
    } else {
        125
    };
    Failure { reason, code }
}

fn arguments(spec: &Spec) -> &[String] {
    spec.process().as_ref().and_then(|p| p.args().as_deref()).unwrap_or_default()
}

fn search_path(spec: &Spec) -> &str {
    let env = spec.process().as_ref().and_then(|p| p.env().as_deref()).unwrap_or_default();
    env.iter().rev().find_map(|e| e.strip_prefix("PATH=")).unwrap_or("")
}

/// The requested size of the process's terminal. libcontainer does not set it.
fn terminal_size(spec: &Spec) -> Option<TerminalSize> {
    let size = spec.process().as_ref()?.console_size()?;
    let (rows, columns) = (size.height().try_into().ok()?, size.width().try_into().ok()?);
    Some(TerminalSize { rows, columns })
}

/// Finds the program's path. Errors have the wording of Go's `exec` package, which Docker prints.
fn find(program: &str, search_path: &str) -> Result<PathBuf, String> {
    if program.contains('/') {
        return match check(Path::new(program)) {
            Ok(()) => Ok(program.into()),
            Err("no such file or directory") => {
                Err(format!("exec: {program:?}: stat {program}: no such file or directory"))
            }
            Err(reason) => Err(format!("exec: {program:?}: {reason}")),
        };
    }
    let mut denied = false;
    for directory in search_path.split(':') {
        let path = Path::new(if directory.is_empty() { "." } else { directory }).join(program);
        match check(&path) {
            Ok(()) => return Ok(path),
            Err(reason) => denied |= reason == "permission denied",
        }
    }
    let reason = if denied { "permission denied" } else { "executable file not found in $PATH" };
    Err(format!("exec: {program:?}: {reason}"))
}

fn check(path: &Path) -> Result<(), &'static str> {
    match fs::metadata(path) {
        Err(e) if e.kind() == std::io::ErrorKind::PermissionDenied => Err("permission denied"),
        Err(_) => Err("no such file or directory"),
        Ok(m) if m.is_dir() => Err("is a directory"),
        Ok(m) if m.permissions().mode() & 0o111 == 0 => Err("permission denied"),
        Ok(_) => Ok(()),
    }
}

/// The kernel's error in Go's form: `operation not permitted`.
fn error_text(error: &std::io::Error) -> String {
    let text = error.to_string().to_lowercase();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_part_of_a_nested_error_is_found_with_its_code() {
        let nested = "failed: exec process failed with error: exec: \"x\": executable file not found in $PATH";
        let failure = failure(nested);
        assert_eq!(failure.reason, "exec: \"x\": executable file not found in $PATH");
        assert_eq!(failure.code, 127);
        assert_eq!(super::failure("exec: \"/etc\": is a directory").code, 126);
        assert_eq!(super::failure("cannot mount").code, 125);
    }

    #[test]
    fn errors_of_the_kernel_are_written_as_go_does() {
        for (number, text) in
            [(libc::EPERM, "operation not permitted"), (libc::ENOEXEC, "exec format error")]
        {
            assert_eq!(error_text(&std::io::Error::from_raw_os_error(number)), text);
        }
    }

    #[test]
    fn programs_are_looked_up_as_a_shell_would() {
        assert_eq!(find("sh", "/nope:/bin").unwrap(), Path::new("/bin/sh"));
        assert!(find("nosuch", "/bin").unwrap_err().contains("not found in $PATH"));
        assert!(find("/nosuch", "/bin").unwrap_err().contains("stat /nosuch: no such file"));
        assert!(find("/etc/passwd", "").unwrap_err().contains("permission denied"));
        assert!(find("/etc", "").unwrap_err().contains("is a directory"));
    }
}
