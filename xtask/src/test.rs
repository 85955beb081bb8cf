//! Builds and runs the selected checks and tests, and prints the totals.

use crate::{
    cargo::{self, Incremental},
    checks, earlier, examples, machine,
    needs::{self, Selection},
    object, packages, process, real_time, setup, simulate, soak,
    suites::{self, Suite},
    tally::Tally,
    test_runs::{self, Runner},
    workspace,
};
use anyhow::{Context as _, bail, ensure};
use std::{
    env, fs,
    io::{self, BufRead as _, BufReader},
    num::NonZeroU32,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Instant, SystemTime},
};

/// Crate of the multi-node tests.
const MULTI_NODE: &str = "shoal-tests";
/// Cargo's arguments for those tests with their programs, and for everything.
const CLUSTERS: &[&str] =
    &["build", "--package", MULTI_NODE, "--package=shoal", "--test=*", "--bin=shoal"];
const ALL: &[&str] = &["build", "--workspace", "--bins", "--tests", "--examples"];
/// The crates that search for faults at random. They take the most CPU time to build and run, so
/// they belong to `--slow`, whose cluster tests leave that time unused.
const SEARCHES: [&str; 3] = ["tests/fuzz", "tests/raft", "tests/simulator"];
const WITHOUT_SEARCHES: &[&str] = &[
    "--exclude=shoal-fuzz",
    "--exclude=shoal-raft-tests",
    "--exclude=shoal-simulator",
    "--exclude=shoal-*-in-simulation",
    "--exclude=shoal-*-with-bugs",
];
const NO_PANIC: &str = "the thread does not panic";
/// If this variable is set, a test fails without the program that it needs, if this command
/// should have provided the program.
const REQUIRE_ALL: &str = "SHOAL_REQUIRE_ALL";
/// Program of an earlier version, for the tests of upgrades.
const EARLIER: &str = "SHOAL_EARLIER";
/// Program that the nodes of clusters run, if it is not that of this build.
pub(crate) const PROGRAM: &str = "SHOAL_PROGRAM";
/// Default seed of randomised tests. It is fixed, so that a new failure is caused by a change and
/// not by chance.
const SEED: u64 = 7_290_341;

/// Environment variables of test programs.
type Environment = Vec<(&'static str, String)>;

/// A test program that cargo built.
pub(crate) struct TestProgram {
    pub(crate) name: String,
    pub(crate) executable: PathBuf,
    /// Package directory. Tests expect it as their working directory.
    pub(crate) directory: PathBuf,
    /// Whether its tests share a cluster.
    pub(crate) multi_node: bool,
}

impl TestProgram {
    fn is_search(&self) -> bool {
        SEARCHES.iter().any(|directory| self.name.starts_with(directory))
    }
}

/// What a run includes.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run only the tests whose name contains this, and no other check
    #[arg(long, value_name = "NAME")]
    filter: Option<String>,
    /// Build and run only the tests of this crate, such as shoal-decisions, and no other check
    #[arg(long, short, value_name = "CRATE", conflicts_with = "clusters")]
    package: Option<String>,
    /// Of that crate, only the unit tests of its library
    #[arg(long, requires = "package")]
    lib: bool,
    /// Build and run only the tests that need a cluster, once or this many times, and no other check
    #[arg(long, value_name = "TIMES", num_args = 0..=1, default_missing_value = "1")]
    clusters: Option<NonZeroU32>,
    /// Let the nodes of clusters run this program, such as a release build
    #[arg(long, value_name = "FILE", value_parser = existing_file)]
    program: Option<PathBuf>,
    /// Run randomised tests with a new seed, which the run prints
    #[arg(long)]
    fresh: bool,
    /// Run the long cluster tests, simulations, fuzz inputs, a short soak, and the checks of dependencies and eBPF objects
    #[arg(long, conflicts_with_all = ["filter", "package", "clusters", "long"])]
    slow: bool,
    /// Check the claims about real time, one test at a time. Run nothing else meanwhile
    #[arg(long, conflicts_with_all = ["slow", "package", "clusters"])]
    timing: bool,
    /// Run the quick and the slow tests, with further seeds, rounds and sizes
    #[arg(long)]
    long: bool,
    /// Also test upgrades, from the last release or from this commit or program
    #[arg(
        long,
        value_name = "REV|FILE",
        num_args = 0..=1,
        default_missing_value = earlier::LAST_RELEASE
    )]
    earlier: Option<String>,
}

/// Returns an absolute path, as tests run in other directories.
fn existing_file(given: &str) -> io::Result<PathBuf> {
    fs::canonicalize(given)
}

/// Runs the selected tests. Without a selection, runs the quick tests and checks.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let Options { filter, package, lib: _, clusters, program, fresh, slow, timing, long, earlier } =
        options;
    let is_whole = filter.is_none() && package.is_none() && clusters.is_none();
    let mut tally = Tally::default();
    let began = Instant::now();
    machine::announce_skips();
    let installs_all = is_whole && packages::can_install();
    setup::run(if installs_all { setup::Purpose::Tests } else { setup::Purpose::Build })?;
    tally.took(began, "setup");
    object::provide()?;
    let start = Instant::now();
    let (programs, mut environment) = if is_whole {
        prepare_all()?
    } else {
        tally.skipped.push("format, lints, dependencies: only some tests are selected".to_owned());
        prepare_some(options)?
    };
    tally.took(start, "building");
    let skips = env::temp_dir().join(format!("shoal-skips-{}", std::process::id()));
    environment.extend([
        ("SHOAL_SKIPS", skips.display().to_string()),
        ("RUST_BACKTRACE", env::var("RUST_BACKTRACE").unwrap_or_else(|_| "1".to_owned())),
    ]);
    if let Ok(value) = env::var(REQUIRE_ALL) {
        environment.push((REQUIRE_ALL, value));
    }
    let program = program.clone().unwrap_or_else(|| workspace::target().join("debug/shoal"));
    environment.push((PROGRAM, program.display().to_string()));
    if let Some(given) = earlier {
        let start = Instant::now();
        environment.push((EARLIER, earlier::program(given)?.display().to_string()));
        tally.took(start, "the earlier program");
    }
    environment.extend(seeds(*fresh)?);
    environment.push(("SHOAL_LONG", u8::from(*long).to_string()));
    environment.push(("SHOAL_TIMING", u8::from(*timing).to_string()));
    let is_selected = |test: &str| filter.as_ref().is_none_or(|filter| test.contains(filter));
    if *timing {
        let programs = build_all(*long)?.programs;
        let claims = real_time::Claims::find(&programs)?;
        let runs = test_runs::plan(&programs, |program, test| {
            is_selected(test) && claims.has(program, test)
        })?;
        Runner::new(&environment).one_at_a_time(runs, &mut tally)?;
    } else if is_whole {
        if !*slow {
            run_quick(&programs, *long, &environment, &mut tally)?;
        }
        if *slow || *long {
            run_slow(&programs, *long, &environment, &mut tally)?;
        }
    } else {
        for _ in 0..clusters.map_or(1, NonZeroU32::get) {
            let runner = Runner::new(&environment);
            let is_alone = |test: &str| suites::of(test) == Suite::Alone;
            let runs = test_runs::plan(&programs, |_, test| is_selected(test) && !is_alone(test))?;
            runner.side_by_side(runs, &mut tally)?;
            let runs = test_runs::plan(&programs, |_, test| is_selected(test) && is_alone(test))?;
            runner.one_at_a_time(runs, &mut tally)?;
        }
    }
    let skipped = tally.count_skips(&fs::read_to_string(&skips).unwrap_or_default());
    // The file belongs to root if tests ran through sudo, and the directory has the sticky bit. So
    // removing it is best effort.
    fs::remove_file(&skips).ok();
    println!();
    for line in &tally.skipped {
        println!("not run: {line}");
    }
    if let Some(tests) = tally.slowest_tests() {
        println!("{tests}");
        fs::write(workspace::target().join("test-times.txt"), tally.times_of_tests())?;
    }
    println!("{}", tally.longest(began.elapsed()));
    for line in &tally.causes {
        println!("panicked at {line}");
    }
    for line in &tally.failures {
        println!("FAILED: {line}");
    }
    println!("{skipped} skipped");
    println!("{} passed, {} failed", tally.passed, tally.failed);
    ensure!(tally.failed == 0, "{} failed", tally.failed);
    ensure!(tally.passed > 0, "no test was selected that can run here");
    Ok(())
}

/// Builds the multi-node tests, and gets what all tests need meanwhile.
fn prepare_all() -> anyhow::Result<(Vec<TestProgram>, Environment)> {
    thread::scope(|scope| {
        let provided = scope.spawn(|| Selection::All.provide());
        let built = build(CLUSTERS, Incremental::IfBegun, false);
        Ok((built?.programs, provided.join().expect(NO_PANIC)?))
    })
}

/// Runs the short multi-node tests, which mostly wait. The other tests are built, and the sources are
/// checked, with the CPU time that is left.
fn run_quick(
    multi_node: &[TestProgram],
    long: bool,
    environment: &Environment,
    tally: &mut Tally,
) -> anyhow::Result<()> {
    let runner = Runner::new(environment);
    let short = test_runs::plan(multi_node, |_, test| suites::of(test) == Suite::Quick)?;
    tally.check(suites::faults(multi_node)?);
    thread::scope(|scope| {
        let start = Instant::now();
        let clusters = scope.spawn(|| {
            let mut tally = Tally::default();
            runner.side_by_side(short, &mut tally).map(|()| tally)
        });
        let args = [ALL, WITHOUT_SEARCHES].concat();
        let built = scope.spawn(move || in_background(|| build(&args, Incremental::IfBegun, long)));
        let Built { mut programs, warnings } = built.join().expect(NO_PANIC)?;
        tally.took(start, "building the other tests");
        let checked = scope.spawn(|| check_in_background(checks::quick));
        tally_lints(warnings, tally);
        programs.retain(|program| !program.multi_node);
        runner.side_by_side(test_runs::plan(&programs, |_, _| true)?, tally)?;
        if examples::are_in(&programs)? {
            const WHAT: &str = "examples in the documentation";
            heading(WHAT);
            let args = ["test", "--quiet", "--workspace", "--doc"];
            test_runs::stream(&mut cargo::shared(&args, Incremental::IfBegun), WHAT, tally)?;
        }
        tally.merge(checked.join().expect(NO_PANIC)?);
        tally.merge(clusters.join().expect(NO_PANIC)?);
        Ok(())
    })
}

/// Runs the long multi-node tests beside the searches and the slow checks, and then what needs the
/// machine to itself.
fn run_slow(
    multi_node: &[TestProgram],
    long: bool,
    environment: &Environment,
    tally: &mut Tally,
) -> anyhow::Result<()> {
    let runner = Runner::new(environment);
    let plan = |suite: Suite| test_runs::plan(multi_node, |_, test| suites::of(test) == suite);
    let search = || -> anyhow::Result<Tally> {
        let mut tally = Tally::default();
        let built = thread::scope(|scope| {
            scope.spawn(|| in_background(|| build_all(long))).join().expect(NO_PANIC)
        })?;
        tally_lints(built.warnings, &mut tally);
        tally.check(needs::stale_entries(&built.programs)?);
        tally.check(real_time::Claims::find(&built.programs)?.without_test);
        let runs = test_runs::plan(&built.programs, |program, _| program.is_search())?;
        runner.side_by_side(runs, &mut tally)?;
        Ok(tally)
    };
    thread::scope(|scope| -> anyhow::Result<()> {
        let checked = scope.spawn(|| check_in_background(checks::slow));
        let searched = scope.spawn(search);
        runner.side_by_side(plan(Suite::Slow)?, tally)?;
        tally.merge(checked.join().expect(NO_PANIC)?);
        tally.merge(searched.join().expect(NO_PANIC)?);
        Ok(())
    })?;
    runner.one_at_a_time(plan(Suite::Alone)?, tally)?;
    soak::as_test(multi_node, environment, tally)
}

fn check_in_background(checks: fn(&mut Tally) -> anyhow::Result<()>) -> anyhow::Result<Tally> {
    let mut tally = Tally::default();
    in_background(|| checks(&mut tally))?;
    Ok(tally)
}

/// Gives the calling thread the lowest priority for good, which the programs that it starts inherit.
fn in_background<T>(work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let thread = fs::read_link("/proc/thread-self")?;
    process::output(Command::new("renice").args(["19", "-p"]).args(thread.file_name()))?;
    work()
}

/// Builds the selected tests and gets what they need, and nothing else.
fn prepare_some(options: &Options) -> anyhow::Result<(Vec<TestProgram>, Environment)> {
    let build = |args: &[&str]| build(args, Incremental::Always, options.long);
    let programs = if options.clusters.is_some() {
        build(CLUSTERS)?
    } else if let Some(package) = &options.package {
        if package == MULTI_NODE {
            build(CLUSTERS)?;
        }
        let targets = if options.lib { "--lib" } else { "--tests" };
        build(&["test", "--no-run", "--package", package, targets])?
    } else {
        build(ALL)?
    }
    .programs;
    let environment = Selection::of(&programs, options.filter.as_deref())?.provide()?;
    Ok((programs, environment))
}

/// Environment variables with the seeds of the property tests and of the simulator. `SHOAL_SEED`
/// repeats a run with a given seed.
fn seeds(fresh: bool) -> anyhow::Result<Environment> {
    let given = env::var("SHOAL_SEED").ok();
    let seed = match given {
        Some(seed) => seed,
        None if fresh => {
            SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis().to_string()
        }
        // The simulator has its own default seed.
        None => return Ok(vec![("PROPTEST_RNG_SEED", SEED.to_string())]),
    };
    println!("Randomised tests use SHOAL_SEED={seed}");
    Ok(vec![("PROPTEST_RNG_SEED", seed.clone()), ("SHOAL_SEED", seed)])
}

pub(crate) fn heading(what: &str) {
    println!("\n── {what}");
}

/// Result of a build.
pub(crate) struct Built {
    pub(crate) programs: Vec<TestProgram>,
    /// Number of compiler and clippy warnings, which were already printed.
    warnings: u64,
}

/// Builds all programs and tests.
pub(crate) fn build_all(long: bool) -> anyhow::Result<Built> {
    build(ALL, Incremental::IfBegun, long)
}

/// Builds the program and the multi-node tests.
pub(crate) fn build_clusters() -> anyhow::Result<Vec<TestProgram>> {
    Ok(build(CLUSTERS, Incremental::IfBegun, false)?.programs)
}

/// Runs a cargo command that builds test programs.
fn build(args: &[&str], incremental: Incremental, long: bool) -> anyhow::Result<Built> {
    heading("building, with lints");
    let mut cargo = cargo::shared(args, incremental);
    if long {
        cargo.args(simulate::optimised());
    }
    cargo.args(["--message-format", "json"]).stdout(Stdio::piped());
    let mut child = cargo.spawn().context("cannot start cargo")?;
    let mut built = Built { programs: Vec::new(), warnings: 0 };
    for line in BufReader::new(child.stdout.take().expect("it is piped")).lines() {
        let message: serde_json::Value = serde_json::from_str(&line?)?;
        built.programs.extend(test_program(&message));
        if let Some(diagnostic) = diagnostic(&message) {
            eprint!("{}", diagnostic.rendered);
            built.warnings += u64::from(diagnostic.is_warning);
        }
    }
    let status = child.wait()?;
    if !status.success() {
        bail!("the tests cannot be built ({status})");
    }
    Ok(built)
}

/// Counts the lints as one check. It fails on any warning.
fn tally_lints(warnings: u64, tally: &mut Tally) {
    if warnings == 0 {
        tally.passed += 1;
    } else {
        tally.check(vec![format!("lints ({warnings} warnings, shown above)")]);
    }
    tally.skipped.push(
        "lints of the eBPF programs: the toolchains that can build them come without clippy"
            .to_owned(),
    );
}

/// A compiler message.
struct Diagnostic<'a> {
    rendered: &'a str,
    is_warning: bool,
}

fn diagnostic(message: &serde_json::Value) -> Option<Diagnostic<'_>> {
    let text = |pointer| message.pointer(pointer).and_then(serde_json::Value::as_str);
    if text("/reason")? != "compiler-message" {
        return None;
    }
    let is_warning = text("/message/level")? == "warning";
    Some(Diagnostic { rendered: text("/message/rendered")?, is_warning })
}

/// Returns the test program that a cargo message announces, if any.
fn test_program(message: &serde_json::Value) -> Option<TestProgram> {
    let text = |pointer| message.pointer(pointer).and_then(serde_json::Value::as_str);
    if message.pointer("/profile/test")? != true {
        return None;
    }
    let executable = PathBuf::from(text("/executable")?);
    let directory = Path::new(text("/manifest_path")?).parent()?.to_owned();
    let (target, kind) = (text("/target/name")?, text("/target/kind/0")?);
    let multi_node = kind == "test" && text("/package_id")?.contains(MULTI_NODE);
    let short =
        directory.strip_prefix(workspace::root()).unwrap_or(&directory).display().to_string();
    Some(TestProgram {
        name: format!("{short}: {target} ({kind})"),
        executable,
        directory,
        multi_node,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_compiler_says_is_shown_and_its_warnings_are_counted() {
        let counted = |reason: &str, level: &str| {
            let diagnostic_json = serde_json::json!({"level": level, "rendered": "said\n"});
            let message = serde_json::json!({"reason": reason, "message": diagnostic_json});
            diagnostic(&message).map(|d| (d.rendered.to_owned(), d.is_warning))
        };
        assert_eq!(counted("compiler-message", "warning"), Some(("said\n".to_owned(), true)));
        assert_eq!(counted("compiler-message", "error"), Some(("said\n".to_owned(), false)));
        assert_eq!(counted("compiler-artifact", "warning"), None);
    }

    #[test]
    fn an_ordinary_program_is_not_taken_for_a_test() {
        let message = serde_json::json!({
            "profile": {"test": false}, "executable": "/t/shoal", "manifest_path": "/c/Cargo.toml",
            "target": {"name": "shoal", "kind": ["bin"]}, "package_id": "path+file:///c#shoal"
        });
        assert!(test_program(&message).is_none());
    }
}
