//! The tested programs, and programs that the tests use.

use anyhow::{Context as _, bail};
use std::{
    env, fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Names the program of an earlier version.
pub(crate) const EARLIER: &str = "SHOAL_EARLIER";

/// Returns the tested program: `SHOAL_PROGRAM`, which xtask may set, or that of this build.
pub fn shoal() -> anyhow::Result<PathBuf> {
    env::var_os("SHOAL_PROGRAM").map_or_else(|| ours("shoal"), |given| Ok(given.into()))
}

/// Returns the path of a program of this workspace. It is in the profile's directory.
pub(crate) fn ours(name: &str) -> anyhow::Result<PathBuf> {
    let executable = env::current_exe().context("cannot tell which program runs")?;
    let dir = profile_of_test(&executable).or(executable.parent());
    let dir = dir.context("the executable has no directory")?;
    let program = dir.join(name);
    if !program.is_file() {
        bail!(
            "{} is missing: build it with `cargo build -p shoal -p shoal-tests --bins`",
            program.display()
        );
    }
    Ok(program)
}

/// Whether this program is a test. The demo and the benchmarks show and measure what users get.
pub(crate) fn is_test() -> bool {
    env::current_exe().is_ok_and(|program| profile_of_test(&program).is_some())
}

/// Cargo leaves a test program in `PROFILE/build/PACKAGE/HASH/out`.
fn profile_of_test(program: &Path) -> Option<&Path> {
    let out = program.parent().filter(|directory| directory.ends_with("out"))?;
    out.ancestors().nth(3).filter(|directory| directory.ends_with("build"))?.parent()
}

/// Returns the docker client: `SHOAL_DOCKER`, which xtask sets, or the one in `PATH`.
pub(crate) fn docker() -> PathBuf {
    env::var_os("SHOAL_DOCKER").map_or_else(|| "docker".into(), PathBuf::from)
}

/// Returns the static busybox, for building images. `xtask/has-package` searches in the same order.
pub fn busybox() -> anyhow::Result<&'static Path> {
    let busybox =
        ["/usr/bin/busybox-static", "/usr/bin/busybox", "/bin/busybox", "/usr/sbin/busybox"]
            .map(Path::new);
    busybox
        .into_iter()
        .find(|path| path.is_file())
        .context("there is no busybox: apt-get install busybox-static")
}

/// Returns the path of a program, or of a directory of programs, that `cargo xtask test` provides
/// and names in the environment variable `variable`. Without it `what` cannot be tested.
///
/// # Panics
///
/// If the variable is missing and `SHOAL_REQUIRE_ALL` is set, as in continuous integration.
pub fn provided(variable: &str, what: &str) -> Option<PathBuf> {
    let found = env::var_os(variable).map(PathBuf::from);
    if found.is_none() {
        let reason = format!(
            "{variable} is not set; `cargo xtask test` sets it, or prints before the first test \
             why it cannot provide the program"
        );
        assert!(env::var_os("SHOAL_REQUIRE_ALL").is_none(), "cannot test {what}: {reason}");
        skip(what, &reason);
    }
    found
}

/// Returns the program of an earlier version, which `cargo xtask test --earlier` provides. Without
/// it `what` cannot be tested.
pub fn earlier_program(what: &str) -> Option<PathBuf> {
    let found = env::var_os(EARLIER).map(PathBuf::from);
    if found.is_none() {
        skip(what, "needs the program of an earlier version: run `cargo xtask test --earlier`");
    }
    found
}

/// Starts a program that writes to a log.
pub fn start_logging(command: &mut Command, log: &Path) -> anyhow::Result<()> {
    let file = fs::File::create(log)?;
    command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
    let program = format!("{command:?}");
    command.spawn().with_context(|| format!("cannot start {program}"))?;
    Ok(())
}

/// Records that the calling test cannot check something, and why. `cargo xtask test` then counts
/// the test as skipped. If you can know the obstacle in advance, name it in `xtask/needs.txt`.
///
/// # Panics
///
/// Under `cargo test` and nextest, which would count the test as passed.
pub fn skip(what: &str, reason: &str) {
    let Some(path) = env::var_os("SHOAL_SKIPS") else { panic!("cannot test {what}: {reason}") };
    eprintln!("not run: {what}: {reason}");
    let thread = std::thread::current();
    let test = thread.name().unwrap_or(what);
    let line = format!("the rest of {test}: {what}: {}\n", reason.replace('\n', " "));
    let file = fs::OpenOptions::new().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the skip is recorded");
}
