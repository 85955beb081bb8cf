//! Lets the scripts, with a table of their own, run the two samples in this program.

use super::*;
use std::{fs, os::unix::fs::symlink, thread};

const SAMPLE: &str = "machine::tests::sample";

#[test]
#[ignore = "the tests of the runner start it"]
fn sample() {}

#[test]
#[ignore = "the tests of the runner start it"]
fn sample_with_a_longer_name() {}

/// Returns whether the runner succeeded, and what it printed.
fn run(table: &str, variables: &[&str], arguments: &[&str]) -> (bool, String) {
    let name = format!("shoal-runner-{}-{:?}", std::process::id(), thread::current().id());
    let root = env::temp_dir().join(name);
    for directory in ["xtask", "build/crate/0123/out", "crate", "ebpf/objects/built"] {
        fs::create_dir_all(root.join(directory)).unwrap();
    }
    for path in ["xtask/runner", "xtask/probe", "xtask/ebpf-digest", "ebpf/maps", "ebpf/programs"] {
        symlink(workspace::root().join(path), root.join(path)).unwrap();
    }
    symlink(env::current_exe().unwrap(), root.join("build/crate/0123/out/program-0123")).unwrap();
    fs::write(root.join("xtask/needs.txt"), format!("{table}\n")).unwrap();
    fs::write(root.join("ebpf/objects/built/record"), "another digest\n").unwrap();
    let mut runner = Command::new(root.join("xtask/runner"));
    runner.current_dir(root.join("crate")).env_clear().env("PATH", env::var("PATH").unwrap());
    runner.envs(variables.iter().map(|name| (name, "1"))).env("SHOAL_DOCKER", "/nonexistent");
    runner.args(["../build/crate/0123/out/program-0123", "--ignored", SAMPLE]).args(arguments);
    let ended = runner.output().unwrap();
    fs::remove_dir_all(root).unwrap();
    (ended.status.success(), String::from_utf8(ended.stdout).unwrap())
}

#[test]
fn a_test_that_lacks_something_is_named_and_does_not_pass_while_the_others_run() {
    let (succeeded, output) = run("crate *longer docker", &[], &[]);
    let skipped = format!(
        "skipped: {SAMPLE}_with_a_longer_name\n1 skipped in crate (program): there is no docker client"
    );
    assert!(succeeded && output.starts_with(&skipped), "{output}");
    assert!(output.contains("::sample ... ok") && output.contains(" 1 passed"), "{output}");
}

#[test]
fn only_selected_tests_count_as_skipped() {
    let (succeeded, output) = run("crate program/ docker", &[], &["--exact"]);
    assert!(
        succeeded && output.contains("\n1 skipped") && output.contains(" 0 passed"),
        "{output}"
    );
}

#[test]
fn needs_that_are_met_or_optional_or_of_another_package_skip_nothing() {
    let table = "crate * SHOAL_NGINX docker?\nother * docker";
    let (succeeded, output) = run(table, &["CI", "SHOAL_NGINX"], &[]);
    assert!(succeeded && output.contains(" 2 passed"), "{output}");
}

#[test]
fn in_ci_a_skip_fails_unless_not_every_machine_can_get_what_is_missing() {
    let (succeeded, output) = run("crate *longer SHOAL_EARLIER docker", &["CI"], &[]);
    assert!(!succeeded && output.contains(" 1 passed"), "{output}");
    assert!(run("crate * SHOAL_EARLIER SHOAL_TRAEFIK", &["CI"], &[]).0);
    assert!(!run("crate * SHOAL_TRAEFIK", &["SHOAL_REQUIRE_ALL"], &[]).0);
}

#[test]
fn nextest_is_told_to_skip_a_test_that_lacks_something() {
    let table = "crate machine::tests::nextest_is_told docker";
    let (succeeded, output) = run(table, &["NEXTEST"], &["--list"]);
    assert!(succeeded && output.contains("a_test_that_lacks_something: test\n"), "{output}");
    assert!(!output.contains("a_program_that_is_no_test"), "{output}");
    assert!(!run(table, &["NEXTEST", "CI"], &["--list"]).0);
}

#[test]
fn a_test_that_nextest_starts_is_never_skipped() {
    let (_, output) = run("crate * docker", &["NEXTEST"], &["--exact"]);
    assert!(output.contains("::sample ... ok"), "{output}");
}

#[test]
fn no_test_runs_with_outdated_ebpf_objects() {
    let (succeeded, output) = run("crate * ebpf?", &[], &[]);
    assert!(!succeeded && output.is_empty(), "{output}");
}

#[test]
fn a_program_that_is_no_test_gets_its_arguments_and_gives_its_status() {
    let ended = Command::new(runner()).args(["/bin/sh", "-c", "exit $#", "sh", "a b", ""]).status();
    assert_eq!(ended.unwrap().code(), Some(2));
}
