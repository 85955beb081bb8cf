//! Runs the test programs. Several run at a time, since most of their tests wait more than they
//! compute.

use crate::{
    capture::{Captured, MAX_SILENCE, capture},
    machine,
    outcome::Outcome,
    process,
    progress::Progress,
    schedule::{self, Kind, Slots},
    suites,
    tally::Tally,
    test::{TestProgram, heading},
};
use std::{
    cmp::Reverse,
    collections::BTreeSet,
    path::Path,
    process::{Command, ExitStatus},
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
    time::Instant,
};

/// One run of a test program.
pub(crate) struct TestRun<'a> {
    name: String,
    kind: Kind,
    program: &'a TestProgram,
    tests: Vec<String>,
    /// Whether these are all tests of the program.
    is_whole: bool,
}

/// Divides the selected tests into runs, in the order in which they should start.
pub(crate) fn plan(
    programs: &[TestProgram],
    is_selected: impl Fn(&TestProgram, &str) -> bool,
) -> anyhow::Result<Vec<TestRun<'_>>> {
    let mut with_clusters = Vec::new();
    let mut others = Vec::new();
    for program in programs {
        let mut tests = list(program, None)?;
        let listed = tests.len();
        tests.retain(|test| is_selected(program, test));
        if program.multi_node {
            with_clusters.push(runs_with_clusters(program, &tests));
        } else if !tests.is_empty() {
            let name = program.name.clone();
            let kind = schedule::kind(&name);
            let is_whole = tests.len() == listed;
            others.push(TestRun { name, kind, program, tests, is_whole });
        }
    }
    // A program with few tests is one short run, which is best for the end.
    with_clusters.sort_by_key(|runs| Reverse(runs.len()));
    others.sort_by_key(|run| schedule::rank(&run.name));
    Ok(with_clusters.into_iter().flatten().chain(others).collect())
}

/// Returns the tests of a program whose names contain `filter`.
pub(crate) fn list(program: &TestProgram, filter: Option<&str>) -> anyhow::Result<Vec<String>> {
    let mut command = Command::new(&program.executable);
    let listed = process::output(command.args(["--list", "--format", "terse"]).args(filter))?;
    Ok(listed.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}

/// Divides the tests of a program whose tests share a cluster.
fn runs_with_clusters<'a>(program: &'a TestProgram, tests: &[String]) -> Vec<TestRun<'a>> {
    let tests = tests.iter().map(String::as_str);
    let parts = schedule::divide(tests, schedule::parts(), suites::seconds).into_iter();
    parts
        .filter(|tests| !tests.is_empty())
        .enumerate()
        .map(|(index, tests)| TestRun {
            name: format!("{}, part {}", program.name, index + 1),
            kind: Kind::WithCluster,
            program,
            tests: tests.into_iter().map(str::to_owned).collect(),
            is_whole: false,
        })
        .collect()
}

/// Starts runs and counts their results. Calls from several threads share one limit on the load.
pub(crate) struct Runner<'a> {
    environment: &'a [(&'a str, String)],
    progress: Mutex<Progress>,
    slots: Slots,
}

impl<'a> Runner<'a> {
    pub(crate) fn new(environment: &'a [(&'a str, String)]) -> Self {
        Self { environment, progress: Mutex::default(), slots: Slots::default() }
    }

    /// Each thread takes the first run that is left of its kind.
    pub(crate) fn side_by_side(
        &self,
        runs: Vec<TestRun<'_>>,
        tally: &mut Tally,
    ) -> anyhow::Result<()> {
        self.announce(&runs);
        let mut workers = schedule::threads();
        workers.retain(|kind| runs.iter().any(|run| run.kind == *kind));
        let waiting = Mutex::new(runs);
        let next = |kind: Kind| {
            let mut waiting = lock(&waiting);
            let next = waiting.iter().position(|run| run.kind == kind)?;
            Some(waiting.remove(next))
        };
        let work = &|kind: Kind| -> anyhow::Result<Tally> {
            let _slot = (kind != Kind::Simulation).then(|| self.slots.take());
            let mut tally = Tally::default();
            while let Some(run) = next(kind) {
                self.run(&run, schedule::test_threads(&run.name), &mut tally)?;
            }
            Ok(tally)
        };
        thread::scope(|scope| {
            let workers = workers.into_iter().map(|kind| scope.spawn(move || work(kind)));
            for worker in workers.collect::<Vec<_>>() {
                tally.merge(worker.join().expect("it does not panic")?);
            }
            Ok(())
        })
    }

    /// Gives each test the whole machine.
    pub(crate) fn one_at_a_time(
        &self,
        runs: Vec<TestRun<'_>>,
        tally: &mut Tally,
    ) -> anyhow::Result<()> {
        self.announce(&runs);
        for run in &runs {
            if run.kind != Kind::WithCluster {
                self.run(run, Some(1), tally)?;
                continue;
            }
            // Each test gets a new cluster, because nodes adapt their timeouts to the delays that they
            // have measured during an earlier test's faults.
            for test in &run.tests {
                let single = TestRun { name: test.clone(), tests: vec![test.clone()], ..*run };
                self.run(&single, Some(1), tally)?;
            }
        }
        Ok(())
    }

    fn announce(&self, runs: &[TestRun<'_>]) {
        lock(&self.progress).planned += runs.iter().map(|run| run.tests.len()).sum::<usize>();
    }

    fn run(
        &self,
        run: &TestRun<'_>,
        threads: Option<usize>,
        tally: &mut Tally,
    ) -> anyhow::Result<()> {
        println!("started: {}", run.name);
        let start = Instant::now();
        let mut environment = self.environment.to_vec();
        environment.extend(threads.map(|count| ("RUST_TEST_THREADS", count.to_string())));
        let mut command = command(run.program, &environment)?;
        if !run.is_whole {
            command.arg("--exact").args(&run.tests);
        }
        // The simulations get only the CPU time that the other tests leave.
        let silence = MAX_SILENCE * if run.kind == Kind::Simulation { 3 } else { 1 };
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
            tally.tests.extend(tests);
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

fn command(program: &TestProgram, environment: &[(&str, String)]) -> anyhow::Result<Command> {
    let mut command = match schedule::kind(&program.name) {
        Kind::Simulation => {
            let mut nice = machine::for_tests(Path::new("nice"), environment)?;
            nice.args(["-n", "19"]).arg(machine::runner());
            nice
        }
        Kind::WithCluster | Kind::Other => machine::for_tests(&machine::runner(), environment)?,
    };
    command.current_dir(&program.directory).arg(&program.executable);
    Ok(command)
}

/// Runs tests, shows what they print and counts them.
pub(crate) fn stream(command: &mut Command, name: &str, tally: &mut Tally) -> anyhow::Result<()> {
    let start = Instant::now();
    let Captured { end, output, .. } = capture(command, name, MAX_SILENCE, |_| ())?;
    print!("{output}");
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
