//! Builds the fuzz targets with counters for their coverage, and runs them: `docs/contributing/fault-testing.md`.

use crate::{
    cargo::{self, Incremental},
    packages::{self, Package},
    process, setup, workspace,
};
use anyhow::{Context as _, ensure};
use std::{
    fs::{self, File},
    num::NonZero,
    path::{Path, PathBuf},
    process::Command,
    thread,
};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The targets to run; without one, all
    #[arg(value_name = "TARGET")]
    targets: Vec<String>,
    /// For each target, such as 90s, 10m or 2h
    #[arg(long = "for", value_name = "TIME", default_value = "1m", value_parser = seconds)]
    seconds: NonZero<u32>,
    /// Targets that run side by side [default: one for each core]
    #[arg(long, value_name = "N")]
    jobs: Option<NonZero<usize>>,
    /// Then replace the corpus in the sources by the inputs that reach the most code
    #[arg(long)]
    save: bool,
}

pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let home = workspace::target().join("fuzz");
    let program = build(&home)?;
    let known = process::output(Command::new(&program).arg("list"))?;
    let mut targets = Vec::from_iter(known.lines());
    for name in &options.targets {
        ensure!(targets.contains(&&**name), "no target {name}: there are {}", targets.join(", "));
    }
    targets.retain(|name| options.targets.is_empty() || options.targets.iter().any(|t| t == name));

    println!("{}", row("target", ["executions", "CPU seconds", "edges at start", "edges"]));
    let (jobs, mut failed) = (options.jobs.map_or_else(thread::available_parallelism, Ok)?, vec![]);
    for together in targets.chunks(jobs.get()) {
        thread::scope(|scope| {
            let start = |name| {
                (
                    name,
                    scope.spawn({
                        let (program, directory) = (&program, home.join(name));
                        move || search(program, name, &directory, options)
                    }),
                )
            };
            for (name, running) in Vec::from_iter(together.iter().copied().map(start)) {
                if let Err(error) = running.join().expect("the thread does not panic") {
                    println!("{name}: {error:#}");
                    failed.push(name);
                }
            }
        });
    }
    ensure!(failed.is_empty(), "targets have failed: {}", failed.join(", "));
    Ok(())
}

fn build(home: &Path) -> anyhow::Result<PathBuf> {
    setup::run(setup::Purpose::Build)?;
    packages::install(&[
        Package::new("libclang-rt-dev", "libFuzzer"),
        Package::new("iproute2", "links in the targets' network namespaces"),
    ])?;
    let args =
        ["build", "--package=shoal-fuzz", "--bin=shoal-fuzz", "--features=shoal-fuzz/guided"];
    let wrapper = workspace::root().join("xtask/rustc-fuzz");
    process::run(
        cargo::shared(&args, Incremental::Always).env("RUSTC_WORKSPACE_WRAPPER", wrapper),
    )?;
    // The ordinary build has the same name.
    let program = home.join("shoal-fuzz");
    fs::create_dir_all(home)?;
    let _ = fs::remove_file(&program);
    fs::hard_link(workspace::target().join("debug/shoal-fuzz"), &program)?;
    Ok(program)
}

fn search(program: &Path, name: &str, directory: &Path, options: &Options) -> anyhow::Result<()> {
    let [inputs, failures, log] = ["inputs", "failures", "log"].map(|file| directory.join(file));
    fs::create_dir_all(&inputs)?;
    // An input that has failed is tried again, and so fails each run until the fault is mended.
    for file in failed_inputs(&failures) {
        fs::rename(&file, inputs.join(file.file_name().unwrap_or_default()))?;
    }
    packages::empty(&failures)?;
    // Without root only the targets that need namespaces fail.
    let command = |verb| {
        let mut command = process::as_root(program, &[]).unwrap_or_else(|_| Command::new(program));
        command.args([verb, name]).arg(directory);
        command
    };
    let seconds = options.seconds.to_string();
    let status = command("search").arg(seconds).stderr(File::create(&log)?).status()?;
    let printed = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
    let figures = figures(&printed).inspect(|figures| println!("{}", row(name, *figures)));

    let found = failed_inputs(&failures);
    for file in &found {
        let message = fs::read_to_string(file.with_extension("txt")).unwrap_or_default();
        println!("{message}To repeat it: {} replay {name} {}\n", program.display(), file.display());
    }
    let last = printed.lines().last().unwrap_or_default();
    ensure!(status.success() && figures.is_some(), "{last} (from {})", log.display());
    ensure!(found.is_empty(), "the inputs in {} fail", failures.display());
    if options.save {
        process::run(&mut command("minimise"))?;
        let kept = workspace::root().join(format!("tests/fuzz/corpus/{name}.zst"));
        fs::copy(directory.join("corpus.zst"), kept).context("cannot save the corpus")?;
    }
    Ok(())
}

fn failed_inputs(directory: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(directory).into_iter().flatten().flatten().map(|file| file.path());
    files.filter(|file| file.extension().is_none()).collect()
}

fn row(name: &str, cells: [&str; 4]) -> String {
    format!("{name:<10}{}", cells.map(|cell| format!("{cell:>16}")).concat())
}

/// Reads libFuzzer's log. `None` if the run has not come to its end.
fn figures(log: &str) -> Option<[&str; 4]> {
    let word = |mark, at| log.lines().find(|line| line.contains(mark))?.split_whitespace().nth(at);
    let executions = word("\tDONE", 0)?.strip_prefix('#')?;
    Some([executions, word("CPU seconds:", 2)?, word("\tINITED", 3)?, word("\tDONE", 3)?])
}

/// To libFuzzer 0 would mean for ever.
fn seconds(text: &str) -> Result<NonZero<u32>, &'static str> {
    let read = |(unit, size)| text.strip_suffix(unit)?.parse::<u32>().ok()?.checked_mul(size);
    let seconds = [('s', 1), ('m', 60), ('h', 3600)].into_iter().find_map(read);
    seconds.and_then(NonZero::new).ok_or("give a number and a unit, such as 90s, 10m or 2h")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_that_has_ended_has_figures() {
        let begun = "#9\tINITED cov: 50 ft: 70\n#12\tNEW    cov: 51 ft: 72\n";
        assert_eq!(figures(begun), None);
        let ended = format!("{begun}#800\tDONE   cov: 60 ft: 99\nCPU seconds: 7\n");
        assert_eq!(figures(&ended), Some(["800", "7", "50", "60"]));
    }

    #[test]
    fn a_time_has_a_unit_and_an_end() {
        assert_eq!(seconds("10m").map(NonZero::get), Ok(600));
        assert!(["10", "0s", "h"].iter().all(|text| seconds(text).is_err()));
    }
}
