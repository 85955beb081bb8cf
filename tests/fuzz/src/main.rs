//! Fuzz targets for Shoal's own parsers: `docs/contributing/fault-testing.md`.
//!
//! Every build replays inputs. That of `cargo xtask fuzz` also searches for new ones, with libFuzzer.
#![allow(clippy::unwrap_used, reason = "a target reports a failure by panicking")]

mod corpus;
#[cfg(feature = "guided")]
mod guided;
mod included;
mod input;
mod isolation;
mod messages;
mod targets;

// The included files look for each other at the root of their crate.
use included::{
    dns::{name, query, response},
    images::{cancel, space},
    overlay::{packet, peers},
};
use std::{env, fs, panic, process, process::ExitCode};
use targets::{TARGETS, Target};

const USAGE: &str = "usage: shoal-fuzz list | replay TARGET [FILE]...";

fn main() -> ExitCode {
    let arguments = Vec::from_iter(env::args().skip(1));
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    let target = TARGETS.iter().find(|target| arguments.get(1) == Some(&target.name));
    match (&arguments[..], target) {
        (["list"], _) => TARGETS.iter().for_each(|target| println!("{}", target.name)),
        (["replay", _, files @ ..], Some(target)) => replay(target, files),
        #[cfg(feature = "guided")]
        (["search", _, directory, seconds], Some(target)) => {
            guided::search(target, directory.as_ref(), seconds);
        }
        #[cfg(feature = "guided")]
        (["minimise", _, directory], Some(target)) => guided::minimise(target, directory.as_ref()),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Checks the inputs in these files, or else the seeds and the corpus.
fn replay(target: &Target, files: &[&str]) {
    let inputs = match files {
        [] => corpus::read(target.name),
        _ => files.iter().map(|file| fs::read(file).unwrap()).collect(),
    };
    target.isolation.enter(None);
    let report = panic::take_hook();
    // A runtime would catch the panic of one of its tasks.
    panic::set_hook(Box::new(move |panic| {
        report(panic);
        process::exit(1)
    }));
    let mut check = target.start();
    let mut run = |input: &[u8]| {
        println!("input: {}", input.escape_ascii());
        check(input)
    };
    for seed in target.seeds().iter().filter(|_| files.is_empty()) {
        assert!(run(seed), "a seed is refused, so the checks do not see it");
    }
    for input in inputs {
        run(&input);
    }
}
