//! Runs the test programs. libtest-mimic schedules the runs, and prints a line for each.

use crate::{
    capture::{Captured, MAX_SILENCE, capture, show},
    machine,
    outcome::Outcome,
    progress::Progress,
    shared_clusters,
    suites::Suites,
    tally::Tally,
    test::{Environment, heading},
    test_programs::TestProgram,
};
use libtest_mimic::{Arguments, Trial};
use std::{
    cmp::Reverse,
    collections::BTreeSet,
    process::{Command, ExitStatus},
    sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc},
    thread,
    time::{Duration, Instant},
};

const MAX_RUNS_AT_A_TIME: usize = 6;
/// Programs whose tests mostly wait. They get more threads than there are cores.
const WAITING: [&str; 7] =
    ["acme", "commands", "over_grpc", "overlay", "packets", "proxy", "runtime"];

/// One process of a test program.
pub(crate) struct TestRun {
    name: String,
    program: TestProgram,
    tests: Vec<String>,
    cost: Duration,
}

/// Divides the selected tests into runs, in the order in which they should start.
pub(crate) fn plan(
    programs: &[TestProgram],
    suites: &Suites,
    is_selected: impl Fn(&TestProgram, &str) -> bool,
) -> Vec<TestRun> {
    let mut runs = Vec::new();
    for program in programs {
        let cost = |tests: &[String]| -> Duration {
            let items = BTreeSet::from_iter(tests.iter().map(|test| program.item(test)));
            items.iter().filter_map(|item| suites.cost(item)).sum()
        };
        let mut add = |name: String, tests: Vec<String>| {
            runs.push(TestRun { name, program: program.clone(), cost: cost(&tests), tests });
        };
        let mut tests = Vec::from_iter(program.tests_of_suites().cloned());
        tests.retain(|test| is_selected(program, test));
        if program.multi_node {
            for (index, group) in shared_clusters::group(tests, cost).into_iter().enumerate() {
                add(format!("{}, part {}", program.name, index + 1), group);
            }
        } else if !tests.is_empty() {
            add(program.name.clone(), tests);
        }
    }
    // Clusters go first, so that they compete with few programs that compute on all cores.
    runs.sort_by_key(|run| (!run.program.multi_node, Reverse(run.cost)));
    runs
}

/// Starts runs and counts their results.
#[derive(Clone)]
pub(crate) struct Runner {
    environment: Environment,
    progress: Arc<Mutex<Progress>>,
}

impl Runner {
    pub(crate) fn new(environment: &Environment) -> Self {
        Self { environment: environment.clone(), progress: Arc::default() }
    }

    /// Starts one run more than there are cores, which uses the time in which the others wait.
    pub(crate) fn side_by_side(&self, runs: Vec<TestRun>) -> Tally {
        self.run_all(runs, (cores() + 1).min(MAX_RUNS_AT_A_TIME))
    }

    /// Gives each test the whole machine, and a new cluster: nodes adapt their timeouts to the delays
    /// that they have measured during an earlier test's faults.
    pub(crate) fn one_at_a_time(&self, runs: &[TestRun]) -> Tally {
        let mut singles = Vec::new();
        for run in runs {
            singles.extend(run.tests.iter().map(|test| TestRun {
                name: test.clone(),
                program: run.program.clone(),
                tests: vec![test.clone()],
                cost: run.cost,
            }));
        }
        self.run_all(singles, 1)
    }

    fn run_all(&self, runs: Vec<TestRun>, at_a_time: usize) -> Tally {
        let mut total = Tally::default();
        if runs.is_empty() {
            return total;
        }
        lock(&self.progress).planned += runs.iter().map(|run| run.tests.len()).sum::<usize>();
        let (sender, tallies) = mpsc::channel();
        let trials = Vec::from_iter(runs.into_iter().map(|run| self.trial(run, sender.clone())));
        let mut unfinished = trials.len();
        let arguments = Arguments { test_threads: Some(at_a_time), ..Arguments::default() };
        // The tallies count tests, while the conclusion counts runs.
        let _conclusion = libtest_mimic::run(&arguments, trials);
        for tally in tallies.try_iter() {
            total.merge(tally);
            unfinished -= 1;
        }
        if unfinished > 0 {
            total.check(vec![format!("{unfinished} test programs could not run: see above")]);
        }
        total
    }

    fn trial(&self, run: TestRun, tallies: mpsc::Sender<Tally>) -> Trial {
        let runner = self.clone();
        Trial::test(run.name.clone(), move || {
            let mut tally = Tally::default();
            runner.run(&run, &mut tally).map_err(|error| format!("{error:#}"))?;
            let result = match tally.failed {
                0 => Ok(()),
                _ => Err(tally.failures.join("\n").into()),
            };
            tallies.send(tally)?;
            result
        })
    }

    fn run(&self, run: &TestRun, tally: &mut Tally) -> anyhow::Result<()> {
        println!("started: {}", run.name);
        let start = Instant::now();
        let mut command = machine::for_tests(&machine::runner(), &self.environment)?;
        command.current_dir(&run.program.directory).arg(&run.program.executable);
        if WAITING.contains(&run.program.target.as_str()) {
            command.arg(format!("--test-threads={}", cores() + 2));
        }
        let is_whole = run.tests == run.program.tests;
        if !is_whole {
            command.arg("--exact").args(&run.tests);
        }
        // The simulations get only the CPU time that the other tests leave.
        let silence = MAX_SILENCE * if run.program.is_search() { 3 } else { 1 };
        let mut left: BTreeSet<&str> = run.tests.iter().map(String::as_str).collect();
        let mut known_failures = tally.failed;
        let Captured { end, output, tests } = capture(&mut command, &run.name, silence, |test| {
            if !left.remove(test.name) {
                return;
            }
            known_failures += u64::from(test.has_failed);
            if let Some(line) = lock(&self.progress).count(&test, Instant::now()) {
                println!("{line}");
            }
        })?;
        tally.took(start, &run.name);
        if run.program.multi_node {
            for (cost, test) in tests.iter().filter(|(_, test)| run.tests.contains(test)) {
                tally.costs.insert(run.program.item(test), *cost);
            }
        } else if is_whole {
            tally.costs.extend(run.program.items().into_iter().map(|item| (item, start.elapsed())));
        }
        let failed = count(&output, end, &run.name, tally);
        tally.failures.extend(failed.iter().map(|test| format!("{}: {test}", run.program.name)));
        // Skipped tests print no result, and neither does a program that crashes.
        let mut progress = lock(&self.progress);
        progress.done += left.len();
        progress.failed += tally.failed.saturating_sub(known_failures);
        // One call keeps the output together.
        heading(&format!("{}\n{}\n{}", run.name, output.trim_end(), progress.line(Instant::now())));
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn cores() -> usize {
    thread::available_parallelism().map_or(2, usize::from)
}

/// Runs tests, shows what they print and counts them.
pub(crate) fn stream(command: &mut Command, name: &str, tally: &mut Tally) -> anyhow::Result<()> {
    let start = Instant::now();
    let Captured { end, output, .. } = show(command, name)?;
    tally.took(start, name);
    count(&output, end, name, tally);
    Ok(())
}

/// Adds up the `test result:` lines. Returns the names of tests that failed.
fn count(
    output: &str,
    end: Result<ExitStatus, String>,
    name: &str,
    tally: &mut Tally,
) -> Vec<String> {
    let mut outcome = Outcome::default();
    output.lines().for_each(|line| outcome.take(line));
    let counted = outcome.result.is_some();
    let result = outcome.result.unwrap_or_default();
    tally.passed += result.passed;
    tally.failed += result.failed;
    if result.ignored > 0 {
        tally.skipped.push(format!("{name}: {} marked #[ignore]", result.ignored));
    }
    tally.causes.extend(outcome.causes);
    let fault = match end {
        // The program crashed before or after it printed its totals.
        Ok(status) if !counted || (!status.success() && result.failed == 0) => status.to_string(),
        Ok(_) => return outcome.failed,
        Err(place) => place,
    };
    tally.failed += 1;
    tally.failures.push(format!("{name} ({fault})"));
    outcome.failed
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt as _;

    #[test]
    fn a_program_that_dies_counts_as_a_failure() {
        let mut tally = Tally::default();
        count("running 3 tests\n", Ok(ExitStatus::from_raw(11)), "a", &mut tally);
        let ended = "test result: ok. 3 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out\n";
        count(ended, Ok(ExitStatus::from_raw(11)), "b", &mut tally);
        count(ended, Ok(ExitStatus::from_raw(0)), "c", &mut tally);
        assert_eq!((tally.passed, tally.failed), (6, 2));
        count("running 3 tests\n", Ok(ExitStatus::from_raw(0)), "d", &mut tally);
        assert_eq!((tally.passed, tally.failed), (6, 3), "it ended without a result");
    }
}
