//! Containers that run to their end in the foreground.

use super::{Docker, FILTER, LABEL};
use crate::{
    fixture::{SPARE, cluster},
    traces::{traces, wait_until_gone},
};
use shoal_tests::WEB_IMAGE;
use std::{fs, io::Write as _, os::unix::fs::PermissionsExt as _, process::Stdio, thread};

#[test]
fn a_container_prints_and_leaves_nothing() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    // The first container on a node starts its data plane, which stays.
    docker.run(&[], &["true"]).ok().unwrap();
    let before = traces(docker.node).unwrap();
    assert_eq!(docker.run(&[], &["echo", "hi"]).ok().unwrap(), "hi");
    assert_eq!(docker.ok(&["ps", "-aq", "--filter", FILTER]), "");
    wait_until_gone(docker.node, &before);
}

#[test]
fn the_exit_code_says_whether_the_program_or_its_start_failed() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    let script = "echo out; echo err >&2; exit 3";
    let ended = docker.run(&[], &["sh", "-c", script]);
    assert_eq!((ended.stdout.as_str(), ended.stderr.as_str()), ("out\n", "err\n"));
    assert_eq!(ended.status.code(), Some(3));
    for (options, command, code, words) in [
        (&["--network", "single-missing"][..], "true", 125, "network single-missing not found"),
        (&[], "/etc", 126, "is a directory"),
        (&[], "single-missing", 127, "executable file not found in $PATH"),
    ] {
        let failed = docker.run(options, &[command]);
        assert_eq!(failed.status.code(), Some(code), "{failed:?}");
        assert!(failed.stderr.contains(words), "{failed:?}");
    }
    let missing = docker.outcome(&["run", "--rm", "--pull", "never", "single-missing:1"]);
    assert_eq!(missing.status.code(), Some(125), "{missing:?}");
    assert!(missing.stderr.contains("No such image: single-missing:1"), "{missing:?}");
    assert_eq!(docker.ok(&["ps", "-aq", "--filter", FILTER]), "");
}

#[test]
fn a_failed_start_keeps_the_times_of_the_last_run() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    let program = cluster.directory().join("single-once");
    fs::write(&program, "#!/bin/sh\nrm /once\nexit 3\n").unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    docker.ok(&["create", "--label", LABEL, "--name", "single-once", WEB_IMAGE, "/once"]);
    docker.ok(&["cp", program.to_str().unwrap(), "single-once:/once"]);
    docker.ok(&["start", "single-once"]);
    assert_eq!(docker.ok(&["wait", "single-once"]), "3");
    let times = "{{.State.StartedAt}} {{.State.FinishedAt}}";
    let ran = docker.inspect("single-once", times);
    let refused = docker.outcome(&["start", "single-once"]).message().unwrap();
    assert!(refused.contains("/once: no such file or directory"), "{refused}");
    let state = "{{.State.Status}} {{.State.ExitCode}} {{.State.Error}}";
    let state = docker.inspect("single-once", state);
    assert!(state.starts_with("exited 127 failed to create task for container: "), "{state}");
    assert_eq!(docker.inspect("single-once", times), ran);
}

#[test]
fn what_a_container_reads_and_writes_again_is_complete() {
    const BYTES: usize = 3 << 20;
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    let sent: Vec<u8> = (0..=250).cycle().take(BYTES).collect();
    let mut run = docker.command(&["run", "--rm", "-i", "--label", LABEL, WEB_IMAGE, "cat"]);
    let mut run = run.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = run.stdin.take().unwrap();
    let output = thread::scope(|scope| {
        // Closes the input at the end. An error shows in the output.
        scope.spawn(|| input.write_all(&sent).map(|()| drop(input)));
        run.wait_with_output().unwrap()
    });
    assert!(output.status.success(), "{}", output.status);
    assert!(output.stdout == sent, "{} of {BYTES} bytes came back", output.stdout.len());
}
