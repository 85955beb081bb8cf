//! Runs other programs, as root where needed.

use anyhow::{Context as _, bail};
use std::{
    env,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

/// Finds a program in `PATH`.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?).map(|dir| dir.join(program)).find(|p| is_executable(p))
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|m| m.is_file() && m.mode() & 0o111 != 0)
}

/// Whether this process runs as root.
fn is_root() -> bool {
    Path::new("/proc/self").metadata().is_ok_and(|m| m.uid() == 0)
}

/// Whether this process is root, or sudo lets it be. The first call may ask for a password.
pub(crate) fn can_be_root() -> bool {
    static CAN: LazyLock<bool> = LazyLock::new(|| {
        is_root() || run(Command::new("sudo").args(["--", "env", "true"])).is_ok()
    });
    *CAN
}

/// Returns a command that runs `program` as root, through sudo if this process is not root.
///
/// `keep` lists environment variables for the program. sudo drops all others.
pub(crate) fn as_root(program: &Path, keep: &[(&str, String)]) -> anyhow::Result<Command> {
    let mut command;
    if is_root() {
        command = Command::new(program);
        command.envs(keep.iter().map(|(k, v)| (k, v)));
        // It is meant for the compiler, and would change peers that use the same allocator.
        command.env_remove("MALLOC_CONF");
        // Cargo sets it, and each of the thousands of programs that tests start would search it.
        command.env_remove("LD_LIBRARY_PATH");
    } else {
        if !can_be_root() {
            bail!(
                "{} needs root, and sudo is missing or refuses: run this as root",
                program.display()
            );
        }
        command = Command::new("sudo");
        command.arg("--").arg("env");
        command.args(keep.iter().map(|(k, v)| format!("{k}={v}")));
        command.arg(program);
    }
    Ok(command)
}

/// Runs a command to its end. An error contains the command line and the exit status.
pub(crate) fn run(command: &mut Command) -> anyhow::Result<()> {
    let line = line(command);
    let status = command.status().with_context(|| format!("cannot start `{line}`"))?;
    if !status.success() {
        bail!("`{line}` failed ({status})");
    }
    Ok(())
}

/// Returns the standard output of a command, which must succeed. The command runs in the C locale,
/// because callers parse the output, and programs such as apt and readelf translate it.
pub(crate) fn output(command: &mut Command) -> anyhow::Result<String> {
    command.env("LC_ALL", "C");
    let line = line(command);
    let output = command.output().with_context(|| format!("cannot start `{line}`"))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!("`{line}` failed ({}): {}", output.status, stderr.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the version that a `shoal` program reports.
pub(crate) fn version_of(program: &Path) -> anyhow::Result<semver::Version> {
    version_by(Command::new(program))
}

/// The same for a command that runs such a program.
pub(crate) fn version_by(mut program: Command) -> anyhow::Result<semver::Version> {
    let name = line(&program);
    let printed = output(program.arg("--version"))?;
    let version = printed.trim().strip_prefix("shoal ").and_then(|version| version.parse().ok());
    version.with_context(|| format!("{name} is no shoal program: it says {printed:?}"))
}

/// Returns the command line as a user would type it.
fn line(command: &Command) -> String {
    let mut line = command.get_program().to_string_lossy().into_owned();
    for arg in command.get_args() {
        line.push(' ');
        line.push_str(&arg.to_string_lossy());
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_not_translated() {
        let mut cat = Command::new("cat");
        cat.arg("/nonexistent").env("LC_ALL", "C.UTF-8").env("LANGUAGE", "de");
        let error = output(&mut cat).unwrap_err().to_string();
        assert!(error.contains("No such file or directory"), "{error}");
    }
}
