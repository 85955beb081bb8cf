//! Tests clients that are attached to a container's first process.

use std::time::Duration;

use crate::common::{Home, logs, run, script};
use shoal_containers::{
    AttachOptions, Attachment, ContainerSpec, ContainerState, Runtime, Stream, WaitCondition,
};
use shoal_test_support::{PATIENCE, timing};
use tokio::time::timeout;

const ALL: AttachOptions = AttachOptions { stdin: true, stdout: true, stderr: true };
const OUTPUT: AttachOptions = AttachOptions { stdin: false, stdout: true, stderr: true };

/// Reads all output: stdout and stderr.
async fn read(attachment: &mut Attachment) -> (String, String) {
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let all = async {
        while let Some((stream, bytes)) = attachment.output.recv().await {
            match stream {
                Stream::Stdout => out.extend_from_slice(&bytes),
                Stream::Stderr => err.extend_from_slice(&bytes),
            }
        }
    };
    timeout(PATIENCE, all).await.expect("the output does not end");
    let text = |bytes| String::from_utf8(bytes).expect("only text was written");
    (text(out), text(err))
}

#[expect(clippy::unwrap_used, reason = "a container that does not run fails its test")]
async fn exit_code(runtime: &Runtime, id: &str) -> i32 {
    timeout(PATIENCE, runtime.wait(id)).await.unwrap().unwrap().code
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_attached_before_the_start_receive_every_byte() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let long = "head -c 1048576 /dev/zero | tr '\\0' x; echo done >&2";
    for (name, command, out, err) in
        [("short", "echo hello", 6, ""), ("long", long, 1 << 20, "done\n")]
    {
        let id = runtime.create(script(name, command)).await.unwrap().id;
        let mut first = runtime.attach(&id, ALL).await.unwrap();
        let mut second = runtime.attach(&id, OUTPUT).await.unwrap();
        // A client that has left is not waited for.
        drop(runtime.attach(&id, OUTPUT).await.unwrap());
        runtime.start(&id).await.unwrap();
        let (one, other) = tokio::join!(read(&mut first), read(&mut second));
        assert_eq!((one.0.len(), one.1.as_str()), (out, err));
        assert!(one == other, "both receive the same");
        let state = runtime.inspect(&id).unwrap().state;
        assert!(
            matches!(state, ContainerState::Exited(s) if s.code == 0),
            "it ends with its output"
        );
        assert_eq!(logs(&runtime, &id, Stream::Stdout).await, one.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn input_reaches_the_container_and_its_end_too() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let once =
        ContainerSpec { open_stdin: true, stdin_once: true, ..script("once", "cat; exit 4") };
    let id = runtime.create(once).await.unwrap().id;
    let mut client = runtime.attach(&id, ALL).await.unwrap();
    let input = client.input.clone();
    let text = "0123456789\n".repeat(20_000);
    let sent = text.clone();
    // This waits for the start, and then for the container to read.
    let writer = tokio::spawn(async move {
        input.write(sent.as_bytes()).await.unwrap();
        input.close().await.unwrap();
    });
    runtime.start(&id).await.unwrap();
    assert!(read(&mut client).await.0 == text);
    writer.await.unwrap();
    assert_eq!(exit_code(&runtime, &id).await, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_leaves_a_container_whose_input_stays_open() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let spec = ContainerSpec {
        open_stdin: true,
        ..script("console", "while read line; do echo \"got $line\"; done")
    };
    let id = run(&runtime, spec).await;
    for line in ["one", "two"] {
        let mut client = runtime.attach(&id, ALL).await.unwrap();
        client.input.write(format!("{line}\n").as_bytes()).await.unwrap();
        let (_, answer) = timeout(PATIENCE, client.output.recv()).await.unwrap().unwrap();
        assert_eq!(answer, format!("got {line}\n"));
        client.input.close().await.unwrap();
        assert_eq!(read(&mut client).await, (String::new(), String::new()), "it is detached");
    }
    assert_eq!(runtime.inspect(&id).unwrap().state, ContainerState::Running);
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_does_not_read_delays_neither_signals_nor_the_end() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = runtime.create(script("loud", "yes 0123456789")).await.unwrap().id;
    let mut client = runtime.attach(&id, OUTPUT).await.unwrap();
    runtime.start(&id).await.unwrap();
    // By then the client's buffers are full, and the container is blocked.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let ended = runtime.wait_for(&id, WaitCondition::NextExit).unwrap();
    let limit = timing::limit(Duration::from_secs(4));
    timeout(limit, runtime.signal(&id, 9)).await.unwrap().unwrap();
    let status = timeout(limit, ended).await.unwrap().unwrap();
    assert_eq!(status.code, 137);
    let received = read(&mut client).await.0;
    assert!(received == logs(&runtime, &id, Stream::Stdout).await, "the rest was kept for it");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_is_one_stream_that_echoes_its_input() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let spec = ContainerSpec {
        tty: true,
        open_stdin: true,
        stdin_once: true,
        ..script("tty", "read line; echo \"got $line\" >&2")
    };
    let id = runtime.create(spec).await.unwrap().id;
    let mut client = runtime.attach(&id, ALL).await.unwrap();
    runtime.start(&id).await.unwrap();
    client.input.write(b"text\n").await.unwrap();
    assert_eq!(read(&mut client).await, ("text\r\ngot text\r\n".to_owned(), String::new()));
    assert_eq!(exit_code(&runtime, &id).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_output_ends_if_the_start_fails_or_the_container_is_removed() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let missing =
        ContainerSpec { command: Some(vec!["nothing".to_owned()]), ..script("fails", "") };
    let id = runtime.create(missing).await.unwrap().id;
    let mut client = runtime.attach(&id, ALL).await.unwrap();
    runtime.start(&id).await.unwrap_err();
    assert_eq!(read(&mut client).await, (String::new(), String::new()));
    client.input.write(b"x").await.unwrap_err();
    let mut client = runtime.attach(&id, ALL).await.unwrap();
    runtime.remove(&id, false).await.unwrap();
    assert_eq!(read(&mut client).await, (String::new(), String::new()));
}
