//! The last step inside a container: finds the program, applies the final privileges, executes.
//! Errors have Docker's wording.

use std::error::Error;
use std::fs;
use std::os::fd::RawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use libcontainer::oci_spec::runtime::Spec;
use libcontainer::workload::{Executor, ExecutorError, ExecutorValidationError};
use rustix::fs::fchown;
use rustix::process::getuid;
use shoal_common::chain;

use super::cause;
use super::console;
use super::execute::execute;
use super::init;
use super::privileges::FinalPrivileges;
use super::reaper;
use crate::spec::TerminalSize;
use crate::wire::Failure;
use crate::workdir;

/// How the errors of [`find`] begin.
const OF_PROGRAM: &str = "exec: \"";

/// Why a file cannot be executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Unusable {
    NotInPath,
    Missing,
    Denied,
    Directory,
}

impl Unusable {
    const ALL: [Unusable; 4] = [Self::NotInPath, Self::Missing, Self::Denied, Self::Directory];

    /// The words of Go's `exec` package, which Docker prints.
    fn words(self) -> &'static str {
        match self {
            Self::NotInPath => "executable file not found in $PATH",
            Self::Missing => "no such file or directory",
            Self::Denied => "permission denied",
            Self::Directory => "is a directory",
        }
    }

    /// The exit code of Docker's client.
    fn code(self) -> i32 {
        match self {
            Self::NotInPath | Self::Missing => 127,
            Self::Denied | Self::Directory => 126,
        }
    }
}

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
        let failed = |e| ExecutorError::Other(format!("fork: {}", error_text(&e)));
        if let Some(running) = self.probe {
            reaper::fork(running).map_err(failed)?;
        }
        let handover = self.init.then(|| init::prepare(args)).transpose().map_err(failed)?;
        if let Some(privileges) = &self.privileges {
            privileges.apply().map_err(ExecutorError::Other)?;
        }
        let run = || {
            let error = execute(&path, args);
            // Only the container's own output can still receive this message.
            eprintln!("exec {}: {}", path.display(), error_text(&error));
            error
        };
        if let Some(handover) = handover {
            // The exit codes of a shell, which Docker's init process uses too.
            let code =
                |e: std::io::Error| if e.raw_os_error() == Some(libc::ENOENT) { 127 } else { 126 };
            init::supervise(handover, || code(run()));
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

/// Extracts the part of libcontainer's error that is meant for the user, and the exit code that
/// Docker's client uses for it. libcontainer passes the executor's errors out of the container only
/// as a text, so this is the one place that reads their words.
pub(super) fn failure(text: &str) -> Failure {
    let reason = text.find(OF_PROGRAM).map_or(text, |at| &text[at..]).trim_end_matches('\0');
    let reason = reason.lines().next().unwrap_or(reason);
    // The last words count: the program's name is before them, and may be anything.
    let found = Unusable::ALL.into_iter().filter_map(|why| Some((reason.rfind(why.words())?, why)));
    match found.max_by_key(|(at, _)| *at) {
        Some((_, why)) => Failure { reason: reason.to_owned(), code: why.code() },
        None => Failure::of_setup(reason),
    }
}

/// The same, together with the cause that libcontainer only logged.
pub(super) fn failure_with_cause(error: &dyn Error) -> Failure {
    let text = chain(error);
    match cause::first() {
        Some(cause) if !text.contains(OF_PROGRAM) && !text.contains(&cause) => {
            failure(&format!("{cause} ({text})"))
        }
        _ => failure(&text),
    }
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
    let failed = |why: Unusable| match why {
        Unusable::Missing => format!("exec: {program:?}: stat {program}: {}", why.words()),
        _ => format!("exec: {program:?}: {}", why.words()),
    };
    if program.contains('/') {
        return check(Path::new(program)).map(|()| program.into()).map_err(failed);
    }
    let mut why = Unusable::NotInPath;
    for directory in search_path.split(':') {
        let path = Path::new(if directory.is_empty() { "." } else { directory }).join(program);
        match check(&path) {
            Ok(()) => return Ok(path),
            Err(Unusable::Denied) => why = Unusable::Denied,
            Err(_) => {}
        }
    }
    Err(failed(why))
}

fn check(path: &Path) -> Result<(), Unusable> {
    match fs::metadata(path) {
        Err(e) if e.kind() == std::io::ErrorKind::PermissionDenied => Err(Unusable::Denied),
        Err(_) => Err(Unusable::Missing),
        Ok(m) if m.is_dir() => Err(Unusable::Directory),
        Ok(m) if m.permissions().mode() & 0o111 == 0 => Err(Unusable::Denied),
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
        let misleading = "exec: \"/no such file or directory\": permission denied";
        assert_eq!(super::failure(misleading).code, 126);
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
