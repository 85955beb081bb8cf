//! `cargo xtask release`: the checks of a release, as steps that call the other commands.

mod assets;

use crate::{
    earlier, package, process,
    releases::{self, Release, Releases},
    test::heading,
    workspace::git,
};
use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

/// The oldest supported kernel.
const KERNEL: &str = "6.1";

/// What is checked, and against what.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run only these steps
    #[arg(long, value_name = "STEP", value_delimiter = ',')]
    only: Vec<Step>,
    /// Upgrade from this release, commit, program or package instead of the last release
    #[arg(
        long,
        value_name = "REV|FILE",
        num_args = 0..=1,
        default_value = earlier::LAST_RELEASE,
        default_missing_value = earlier::LAST_RELEASE,
        hide_default_value = true
    )]
    earlier: String,
    #[command(flatten)]
    given: package::Given,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Step {
    /// The table of releases against the program, the tag and the history
    Version,
    /// The locked crates against today's advisories
    Advisories,
    /// All tests, with further seeds, rounds and sizes
    Long,
    /// The claims about real time, also during an upgrade
    Timing,
    /// Installation, upgrade from the earlier release and back, removal
    Packages,
    /// `cargo install` from the repository, and a first stack without the sources
    Install,
    /// The packages for arm64
    Arm64,
    /// The client for macOS
    Macos,
    /// Clusters with nodes of both versions
    Mixed,
    /// An operator's steps and outages on a hundred real daemons
    Nodes,
    /// The tests that depend on the kernel, on the oldest supported one
    Kernel,
    /// The demo on that kernel
    Demo,
    /// A manager with the proxy and ten services, in 512 MB and on one core
    Small,
    /// Three virtual machines with network cards, set up and upgraded over SSH
    Cluster,
    /// The packages of both architectures in one directory, with checksums
    Assets,
}

impl Step {
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// How a step ended.
struct Row {
    step: Step,
    took: Duration,
    result: anyhow::Result<()>,
}

/// Runs the steps, also those after one that fails, and prints a row for each.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    // A step builds this program anew, after which Linux no longer has a path for the running one.
    let xtask = env::current_exe()?;
    let mut program = options.given.program.clone();
    let mut rows = Vec::new();
    let steps = Step::value_variants().iter().copied();
    for step in steps.filter(|step| options.only.is_empty() || options.only.contains(step)) {
        heading(&format!("release: {}", step.name()));
        let began = Instant::now();
        let result = match arguments(step, options, program.as_deref()) {
            Some(arguments) => call(&xtask, &arguments),
            None if step == Step::Assets => assets::run(),
            None => check_version(options),
        };
        if step == Step::Packages && result.is_ok() {
            program.get_or_insert_with(package::packed_program);
        }
        rows.push(Row { step, took: began.elapsed(), result });
    }
    print!("\n{}", table(&rows));
    let failed = rows.iter().filter(|row| row.result.is_err()).count();
    ensure!(failed == 0, "{failed} of {} steps failed", rows.len());
    Ok(())
}

/// Returns the arguments of `cargo xtask` for a step, if it is a command of its own.
fn arguments(step: Step, options: &Options, program: Option<&Path>) -> Option<Vec<String>> {
    let earlier = options.earlier.as_str();
    let (words, program, static_program): (&[&str], _, _) = match step {
        Step::Version | Step::Assets => return None,
        Step::Advisories => (&["advisories"], None, None),
        Step::Long => (&["test", "--long"], program, None),
        Step::Timing => (&["test", "--timing", "--earlier", earlier], program, None),
        Step::Packages => {
            let static_program = options.given.static_program.as_deref();
            (&["package", "--check", "--earlier", earlier], program, static_program)
        }
        Step::Install => (&["first-steps"], None, None),
        Step::Arm64 => (&["package", "--arch", "arm64", "--tarball"], None, None),
        Step::Macos => (&["macos"], None, None),
        Step::Mixed => {
            (&["test", "--clusters=1", "--filter", "upgrade", "--earlier", earlier], program, None)
        }
        Step::Nodes => (&["bench", "nodes", "100"], program, None),
        Step::Kernel => (&["vm", "--kernel", KERNEL], None, None),
        Step::Demo => (&["vm", "--kernel", KERNEL, "--demo"], program, None),
        Step::Small => (&["vm", "--kernel", KERNEL, "--host", "--small"], program, None),
        Step::Cluster => (&["vm", "--cluster", "--earlier", earlier], program, None),
    };
    let files = [("--program", program), ("--static-program", static_program)];
    let files =
        files.into_iter().filter_map(|(flag, file)| Some(format!("{flag}={}", file?.display())));
    Some(words.iter().map(|word| (*word).to_owned()).chain(files).collect())
}

fn call(xtask: &Path, arguments: &[String]) -> anyhow::Result<()> {
    let line = format!("cargo xtask {}", arguments.join(" "));
    println!("{line}");
    let status = Command::new(xtask).args(arguments).status();
    ensure!(status.with_context(|| format!("cannot start `{line}`"))?.success(), "`{line}`");
    Ok(())
}

fn table(rows: &[Row]) -> String {
    let line = |Row { step, took, result }: &Row| {
        let verdict =
            result.as_ref().map_or_else(|error| format!("FAILED: {error:#}"), |()| "ok".into());
        format!("{:<10}{:>5} s  {verdict}\n", step.name(), took.as_secs())
    };
    rows.iter().map(line).collect()
}

/// Compares the table of releases with the sources, the history, the tags and the given programs.
fn check_version(options: &Options) -> anyhow::Result<()> {
    let releases = Releases::read()?;
    releases.check_sources()?;
    releases.made.iter().try_for_each(check_commit)?;
    let version = releases::product_version()?;
    for tag in git(&["tag", "--points-at", "HEAD", "--list", "v*"])?.lines() {
        ensure!(tag == format!("v{version}"), "the tag is {tag}, but the version is {version}");
    }
    let is_trial = !version.pre.is_empty();
    let head = git(&["rev-parse", "HEAD"])?;
    let given: [&Option<PathBuf>; 2] = [&options.given.program, &options.given.static_program];
    for program in given.into_iter().flatten() {
        let its = process::version_of(program)?;
        let is_of_head = !its.build.is_empty() && head.starts_with(its.build.as_str());
        ensure!(
            its.cmp_precedence(&version).is_eq() && (is_of_head || is_trial),
            "{} is {its}, but the sources are {version} at {head}",
            program.display()
        );
    }
    let changed = git(&["status", "--porcelain"])?;
    ensure!(is_trial || changed.is_empty(), "these changes are not committed:\n{changed}");
    let kind = if is_trial { "A trial of" } else { "The release" };
    println!("{kind} {version} at {head}, after {}.", releases.last().version);
    Ok(())
}

/// Checks that a release is in the history, with the data format that the table names.
fn check_commit(Release { version, commit, format, .. }: &Release) -> anyhow::Result<()> {
    git(&["merge-base", "--is-ancestor", commit, "HEAD"]).ok().with_context(|| {
        format!("{commit} ({version}) is not in the history ({})", earlier::SHALLOW)
    })?;
    // The page has moved between releases, and the first one may lack it.
    let page = git(&["grep", "-h", "", commit, "--", "*design/store.md"]).unwrap_or_default();
    let described = releases::newest_format(&page);
    ensure!(described == *format, "{version} has the data format {described}, not {format}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Task;
    use clap::Parser as _;

    fn parse(arguments: &[String]) -> Result<Task, clap::Error> {
        Task::try_parse_from(["xtask".to_owned()].iter().chain(arguments))
    }

    #[test]
    fn each_step_is_a_command_that_xtask_takes_with_the_given_programs() {
        let file = env::current_exe().unwrap();
        let name = file.display();
        let given =
            ["release".into(), format!("--program={name}"), format!("--static-program={name}")];
        let Ok(Task::Release(options)) = parse(&given) else { panic!("{given:?} is refused") };
        let line = |step: &Step| {
            let arguments = arguments(*step, &options, Some(&file))?;
            assert!(parse(&arguments).is_ok(), "{arguments:?}");
            Some(arguments.join(" ").replace(&name.to_string(), "FILE"))
        };
        let lines: Vec<String> = Step::value_variants().iter().filter_map(line).collect();
        let expected = [
            "advisories",
            "test --long --program=FILE",
            "test --timing --earlier last-release --program=FILE",
            "package --check --earlier last-release --program=FILE --static-program=FILE",
            "first-steps",
            "package --arch arm64 --tarball",
            "macos",
            "test --clusters=1 --filter upgrade --earlier last-release --program=FILE",
            "bench nodes 100 --program=FILE",
            "vm --kernel 6.1",
            "vm --kernel 6.1 --demo --program=FILE",
            "vm --kernel 6.1 --host --small --program=FILE",
            "vm --cluster --earlier last-release --program=FILE",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn the_workflow_runs_every_check() {
        let workflow = include_str!("../../.github/workflows/release.yml");
        let lists = workflow.lines().filter_map(|line| line.trim().strip_prefix("steps: ["));
        let names = lists.flat_map(|list| list.split([',', ' ', '"', ']']));
        let mut missing = Step::value_variants().to_vec();
        for name in names.filter(|name| !name.is_empty()) {
            let listed = Step::from_str(name, false).unwrap();
            missing.retain(|step| *step != listed);
        }
        assert_eq!(missing, [Step::Arm64, Step::Assets], "only these have jobs of their own");
    }

    #[test]
    fn a_row_has_the_step_its_time_and_the_cause_of_a_failure() {
        let row = |step, seconds, result| Row { step, took: Duration::from_secs(seconds), result };
        let rows =
            [row(Step::Version, 0, Err(anyhow::anyhow!("no tag"))), row(Step::Mixed, 95, Ok(()))];
        assert_eq!(table(&rows), "version       0 s  FAILED: no tag\nmixed        95 s  ok\n");
    }
}
