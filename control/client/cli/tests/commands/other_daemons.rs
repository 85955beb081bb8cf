//! Daemons of other releases, and responses that cannot be read.
use crate::fixture::{SHOAL, text};
use shoal_api::testserver::run;
use std::{
    io::{BufRead, BufReader, Write},
    os::unix::net::UnixListener,
    process::Command,
    sync::mpsc,
    thread,
};

const CURRENT: &str = "200 OK\r\nShoal-Protocol: 8";
const TOO_OLD: &str = "200 OK\r\nServer: Shoal/0.6.0 (linux)";

struct Outcome {
    is_success: bool,
    errors: String,
    /// The first line of each request.
    requests: Vec<String>,
}

/// Runs a command against a daemon that has one response for all requests.
fn against(head: &'static str, body: &'static str, command: &str) -> Outcome {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("daemon.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let (sender, requests) = mpsc::channel();
    thread::spawn(move || {
        // A connection that is closed with an unread body would be reset.
        let mut open = Vec::new();
        for mut stream in listener.incoming().flatten() {
            let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
            sender.send(lines.next().unwrap()).unwrap();
            lines.find(String::is_empty);
            let length = body.len();
            let response = format!("HTTP/1.1 {head}\r\nContent-Length: {length}\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).unwrap();
            open.push(stream);
        }
    });
    let mut shoal = Command::new(SHOAL);
    shoal.env("SHOAL_HOST", format!("unix://{}", socket.display())).args(command.split(' '));
    let output = run(shoal, b"").unwrap();
    Outcome {
        is_success: output.status.success(),
        errors: text(&output.stderr),
        requests: requests.try_iter().collect(),
    }
}

#[test]
fn a_response_that_cannot_be_read_is_an_error() {
    for command in [
        "audit",
        "ban 192.0.2.1",
        "log-level",
        "service explain web",
        "service logs --ended web",
        "stack history shop",
        "status",
        "swarm format",
        "token create --role viewer ci",
        "volume ls --cluster",
        "volume start-empty data",
    ] {
        for body in ["{}", "null", "<html>"] {
            let Outcome { is_success, errors, .. } = against(CURRENT, body, command);
            let is_reported = errors.contains("cannot read the daemon's response");
            assert!(!is_success && is_reported, "{command}, {body}: {errors}");
        }
    }
}

#[test]
fn a_daemon_that_is_too_old_gets_no_change() {
    for command in ["service rm web", "service ls"] {
        let Outcome { is_success, errors, requests } = against(TOO_OLD, "[]", command);
        assert!(!is_success && errors.contains("is too old for this client"), "{errors}");
        assert!(requests.iter().all(|line| !line.starts_with("DELETE")), "{requests:?}");
    }
}

#[test]
fn a_daemon_that_is_too_old_shows_its_version_and_its_nodes() {
    for command in ["version", "node ls"] {
        let Outcome { is_success, errors, .. } = against(TOO_OLD, "[]", command);
        assert!(is_success, "{command}: {errors}");
    }
}

#[test]
fn the_code_decides_and_the_wording_only_without_codes() {
    let lacks_route =
        |head, body| against(head, body, "status").errors.contains("does not support");
    let worded = r#"{"message":"page not found"}"#;
    assert!(lacks_route("404 X\r\nServer: Docker/29.0.0 (linux)", worded));
    assert!(lacks_route("404 X\r\nShoal-Protocol: 7\r\nShoal-Error: no-such-route", "{}"));
    assert!(!lacks_route("404 X\r\nShoal-Protocol: 9\r\nShoal-Error: new-code", worded));
}

#[test]
fn a_command_that_streams_names_a_daemon_without_its_route() {
    let Outcome { errors, .. } = against("404 X", r#"{"message":"page not found"}"#, "flows");
    assert!(errors.contains("the daemon does not support this command"), "{errors}");
}
