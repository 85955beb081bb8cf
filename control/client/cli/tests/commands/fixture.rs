//! Runs the command line against a server.
use shoal_api::testserver::{TestServer, run};
use std::process::{Command, Output};

pub(crate) const SHOAL: &str = env!("CARGO_BIN_EXE_shoal-cli-test");

pub(crate) fn shoal(server: &TestServer, args: &[&str], input: &[u8]) -> Output {
    let mut command = Command::new(SHOAL);
    command.env("SHOAL_HOST", server.host()).args(args);
    run(command, input).unwrap()
}

/// Whether a command succeeded, its output and its errors.
pub(crate) fn outcome(server: &TestServer, args: &[&str]) -> (bool, String, String) {
    let out = shoal(server, args, b"");
    (out.status.success(), text(&out.stdout), text(&out.stderr))
}

/// The output of a command that must succeed.
#[track_caller]
pub(crate) fn ok(server: &TestServer, args: &[&str]) -> String {
    let (done, out, err) = outcome(server, args);
    assert!(done, "{args:?}: {out}{err}");
    out
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
