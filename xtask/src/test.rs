//! Runs the selected checks and tests, and prints the totals.

use crate::{
    cargo::{self, Incremental},
    checks, earlier, examples,
    fault_matrix::{self, Faults},
    machine,
    needs::{self, Selection},
    object, process, real_time, setup, soak,
    suites::{Item, Suite, Suites},
    tally::Tally,
    test_programs::{Build, MULTI_NODE, Scope, TestProgram},
    test_runs::{self, Runner, TestRun},
    workspace,
};
use anyhow::ensure;
use std::{
    collections::BTreeSet,
    env, fs,
    num::NonZeroU32,
    path::PathBuf,
    process::Command,
    thread,
    time::{Instant, SystemTime},
};

/// If this variable is set, a test fails without the program that it needs, if this command
/// should have provided the program.
const REQUIRE_ALL: &str = "SHOAL_REQUIRE_ALL";
/// Program of an earlier version, for the tests of upgrades.
const EARLIER: &str = "SHOAL_EARLIER";
/// Program that the nodes of clusters run.
pub(crate) const PROGRAM: &str = "SHOAL_PROGRAM";
/// Default seed of randomised tests. It is fixed, so that a new failure is caused by a change and
/// not by chance.
const SEED: u64 = 7_290_341;

/// Environment variables of test programs.
pub(crate) type Environment = Vec<(&'static str, String)>;

/// What a run includes.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run only the tests whose name contains this, and no other check. `fault_matrix` runs the fault
    /// matrix, and `fault_matrix::NAME,…` some of its faults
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
    #[arg(long, value_name = "FILE", value_parser = workspace::existing_file)]
    program: Option<PathBuf>,
    /// Run randomised tests with a new seed, which the run prints
    #[arg(long)]
    fresh: bool,
    /// Run the lints, the simulations and the other cluster tests instead
    #[arg(long, conflicts_with_all = ["filter", "package", "clusters", "long"])]
    slow: bool,
    /// Check the claims about real time, one test at a time. Run nothing else meanwhile
    #[arg(long, conflicts_with_all = ["slow", "package", "clusters"])]
    timing: bool,
    /// Run all suites with further seeds, the longest scenarios, a short soak test, the fault matrix and
    /// an eBPF rebuild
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

impl Options {
    /// Whether whole suites run, with their checks.
    fn is_whole(&self) -> bool {
        self.filter.is_none() && self.package.is_none() && self.clusters.is_none() && !self.timing
    }

    fn suites(&self) -> &'static [Suite] {
        if self.long {
            &Suite::ALL
        } else if self.slow {
            &[Suite::Slow, Suite::Alone]
        } else {
            &[Suite::Quick]
        }
    }

    /// Returns the faults of the fault matrix that this run includes, if any.
    fn faults(&self) -> Option<Faults<'_>> {
        match &self.filter {
            Some(filter) if self.package.is_none() => Faults::of_filter(filter),
            None if self.timing || (self.long && self.is_whole()) => Some(Faults::ALL),
            _ => None,
        }
    }

    fn build(&self) -> Build {
        let is_editing = !self.is_whole() && !self.timing;
        Build {
            incremental: if is_editing { Incremental::Always } else { Incremental::IfBegun },
            // In CI `--slow` follows, and would compile the tests again.
            runs_clippy: is_editing || self.slow || self.long || machine::is_ci(),
            optimises_simulations: self.long,
        }
    }
}

/// Runs the selected tests. Without a selection, runs the quick suite.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut suites = Suites::read()?;
    machine::announce_skips();
    let mut tally = if options.is_whole() {
        run_suites(options, &suites)?
    } else {
        run_selection(options, &suites)?
    };
    for (item, cost) in &tally.costs {
        suites.record(item.clone(), *cost);
    }
    fs::write(workspace::target().join("suites.txt"), suites.to_string())?;
    report(&mut tally, began)
}

fn run_suites(options: &Options, suites: &Suites) -> anyhow::Result<Tally> {
    let mut tally = Tally::default();
    let start = Instant::now();
    let matrix = options.faults().map(|_| fault_matrix::item());
    let items = suites.items(options.suites()).chain(&matrix);
    let mut environment = Selection::of_items(items).provide()?;
    object::provide()?;
    environment.extend(settings(options)?);
    tally.took(start, "setup");

    let start = Instant::now();
    let scope = if options.slow { Scope::Clusters } else { Scope::Quick };
    let programs = options.build().run(scope)?.programs;
    tally.took(start, "building");

    let runner = Runner::new(&environment);
    if !options.slow {
        tally.check(table_faults(suites, &[Suite::Quick], &programs));
        tally.merge(runner.side_by_side(plan(&programs, suites, &[Suite::Quick])));
        if examples::are_in(&programs)? {
            const WHAT: &str = "examples in the documentation";
            heading(WHAT);
            let args = ["test", "--quiet", "--workspace", "--doc"];
            test_runs::stream(&mut cargo::shared(&args, Incremental::IfBegun), WHAT, &mut tally)?;
        }
    }
    if options.slow || options.long {
        let clusters = Vec::from_iter(programs.into_iter().filter(|program| program.multi_node));
        let selected: &[Suite] =
            if options.long { &[Suite::Slow, Suite::Long] } else { &[Suite::Slow] };
        thread::scope(|scope| -> anyhow::Result<()> {
            let background = scope.spawn(|| lint_and_search(options, suites, selected, &runner));
            tally.merge(runner.side_by_side(plan(&clusters, suites, selected)));
            tally.merge(background.join().expect("the thread does not panic")?);
            Ok(())
        })?;
        tally.merge(runner.one_at_a_time(&plan(&clusters, suites, &[Suite::Alone])));
        if options.long {
            soak::as_test(&clusters, &environment, &mut tally)?;
            checks::ebpf_objects(&mut tally)?;
        }
        if let Some(faults) = options.faults() {
            fault_matrix::run(faults, &clusters, &environment, &mut tally)?;
        }
    }
    Ok(tally)
}

/// Runs the lints and the programs without a cluster, in the CPU time that the cluster tests leave.
fn lint_and_search(
    options: &Options,
    suites: &Suites,
    selected: &[Suite],
    runner: &Runner,
) -> anyhow::Result<Tally> {
    // The threads and programs that this thread starts inherit its priority.
    let thread = fs::read_link("/proc/thread-self")?;
    process::output(Command::new("renice").args(["19", "-p"]).args(thread.file_name()))?;

    let mut tally = Tally::default();
    let start = Instant::now();
    let mut built = options.build().run(Scope::All)?;
    tally.took(start, "building the simulations");
    checks::lints(built.warnings, &mut tally)?;
    tally.check(table_faults(suites, &Suite::ALL, &built.programs));
    tally.check(needs::stale_entries(&built.programs));
    tally.check(real_time::Claims::find(&built.programs)?.without_test);
    built.programs.retain(|program| !program.multi_node);
    tally.merge(runner.side_by_side(plan(&built.programs, suites, selected)));
    Ok(tally)
}

fn plan(programs: &[TestProgram], suites: &Suites, selected: &[Suite]) -> Vec<TestRun> {
    test_runs::plan(programs, suites, |program, test| {
        selected.contains(&suites.of(&program.item(test)))
    })
}

/// Checks the budgets and the lines of the table. `programs` have all tests of the `built` suites.
fn table_faults(suites: &Suites, built: &[Suite], programs: &[TestProgram]) -> Vec<String> {
    let existing: BTreeSet<Item> = programs.iter().flat_map(TestProgram::items).collect();
    let mut faults = suites.exceeded_budgets();
    faults.extend(suites.unrecorded(&existing));
    faults.extend(suites.stale(built, &existing));
    faults
}

/// Builds and runs some tests of any suite, and gets only what those need.
fn run_selection(options: &Options, suites: &Suites) -> anyhow::Result<Tally> {
    let mut tally = Tally::default();
    setup::run(setup::Purpose::Build)?;
    object::provide()?;

    let start = Instant::now();
    if options.package.as_deref() == Some(MULTI_NODE) {
        options.build().run(Scope::Clusters)?;
    }
    let scope = match &options.package {
        Some(name) if options.lib => Scope::Library(name),
        Some(name) => Scope::Crate(name),
        None if options.clusters.is_some() => Scope::Clusters,
        None if options.filter.is_some() && options.faults().is_some() => Scope::Clusters,
        None => Scope::All,
    };
    let programs = options.build().run(scope)?.programs;
    tally.took(start, "building");

    let claims = options.timing.then(|| real_time::Claims::find(&programs)).transpose()?;
    let is_selected = |program: &TestProgram, test: &str| {
        if test == fault_matrix::NAME {
            return options.faults().is_some();
        }
        options.filter.as_ref().is_none_or(|filter| test.contains(filter))
            && claims.as_ref().is_none_or(|claims| claims.has(program, test))
    };
    let mut environment = Selection::of(&programs, is_selected).provide()?;
    environment.extend(settings(options)?);

    let plan = |alone: bool| {
        test_runs::plan(&programs, suites, |program, test| {
            let is_alone = options.timing || suites.of(&program.item(test)) == Suite::Alone;
            is_selected(program, test) && is_alone == alone
        })
    };
    for _ in 0..options.clusters.map_or(1, NonZeroU32::get) {
        let runner = Runner::new(&environment);
        tally.merge(runner.side_by_side(plan(false)));
        tally.merge(runner.one_at_a_time(&plan(true)));
        if let Some(faults) = options.faults() {
            fault_matrix::run(faults, &programs, &environment, &mut tally)?;
        }
    }
    Ok(tally)
}

/// The file in which `xtask/runner` and the tests report what they have skipped.
fn skips_file() -> PathBuf {
    env::temp_dir().join(format!("shoal-skips-{}", std::process::id()))
}

/// Returns the variables that pass the options on to the tests.
fn settings(options: &Options) -> anyhow::Result<Environment> {
    let built = workspace::target().join("debug/shoal");
    let mut environment = vec![
        (PROGRAM, options.program.as_ref().unwrap_or(&built).display().to_string()),
        ("SHOAL_SKIPS", skips_file().display().to_string()),
        ("SHOAL_LONG", u8::from(options.long).to_string()),
        ("SHOAL_TIMING", u8::from(options.timing).to_string()),
        ("RUST_BACKTRACE", env::var("RUST_BACKTRACE").unwrap_or_else(|_| "1".to_owned())),
    ];
    if let Ok(value) = env::var(REQUIRE_ALL) {
        environment.push((REQUIRE_ALL, value));
    }
    if let Some(given) = &options.earlier {
        environment.push((EARLIER, earlier::program(given)?.display().to_string()));
    }
    environment.extend(seeds(options.fresh)?);
    Ok(environment)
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

fn report(tally: &mut Tally, began: Instant) -> anyhow::Result<()> {
    let skips = skips_file();
    let skipped = tally.count_skips(&fs::read_to_string(&skips).unwrap_or_default());
    // The file belongs to root if tests ran through sudo, and the directory has the sticky bit. So
    // removing it is best effort.
    fs::remove_file(&skips).ok();
    println!();
    for line in &tally.skipped {
        println!("not run: {line}");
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

pub(crate) fn heading(what: &str) {
    println!("\n── {what}");
}
