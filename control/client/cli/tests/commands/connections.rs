//! How the command line finds its daemon: over SSH, and by the contexts that it shares with
//! `docker`.
use crate::fixture::SHOAL;
use shoal_api::{
    memory::MemorySwarm,
    testserver::{TestServer, run},
};
use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    process::Command,
};

/// What a client prints. `dir` has its settings.
#[track_caller]
fn ok(program: &str, dir: &Path, args: &[&str]) -> String {
    let mut command = Command::new(program);
    for variable in ["DOCKER_HOST", "SHOAL_HOST", "DOCKER_CONTEXT"] {
        command.env_remove(variable);
    }
    command.env("DOCKER_CONFIG", dir).args(args);
    let out = run(command, b"").unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(out.status.success(), "{program} {args:?}: {}", text(&out.stderr));
    text(&out.stdout)
}

#[test]
fn both_clients_use_one_store_of_contexts() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let file = |name: &str| dir.join(name).to_str().unwrap().to_owned();
    let endpoint = "host=tcp://h.example:2375,skip-tls-verify=true";
    let create = ["context", "create", "--description", "a lab", "--docker", endpoint];
    ok("docker", dir, &[&create[..], &["theirs"]].concat());
    ok(SHOAL, dir, &[&create[..], &["ours"]].concat());
    ok(SHOAL, dir, &["context", "export", "theirs", &file("theirs.tar")]);
    ok("docker", dir, &["context", "import", "copy", &file("theirs.tar")]);
    ok("docker", dir, &["context", "export", "ours", &file("ours.tar")]);
    ok(SHOAL, dir, &["context", "import", "copy2", &file("ours.tar")]);
    ok(SHOAL, dir, &["context", "update", "--description", "changed", "copy2"]);
    ok(SHOAL, dir, &["context", "use", "ours"]);
    for args in [
        &["context", "show"][..],
        &["context", "ls", "-q"],
        &["context", "inspect"],
        &["context", "inspect", "ours", "theirs", "copy", "copy2"],
        &["context", "inspect", "-f", "{{.Name}} {{.Endpoints.docker.Host}}", "copy"],
    ] {
        let [theirs, ours] = ["docker", SHOAL].map(|program| ok(program, dir, args));
        match serde_json::from_str::<serde_json::Value>(&theirs) {
            Ok(theirs) => {
                let ours: serde_json::Value = serde_json::from_str(&ours).unwrap();
                assert_eq!(ours, theirs, "{args:?}");
            }
            Err(_) => assert_eq!(ours, theirs, "{args:?}"),
        }
    }
    ok("docker", dir, &["context", "use", "default"]);
    assert_eq!(ok(SHOAL, dir, &["context", "show"]), "default\n");
    ok(SHOAL, dir, &["context", "rm", "ours", "theirs", "copy", "copy2"]);
    assert_eq!(ok("docker", dir, &["context", "ls", "-q"]), "default\n");
}

/// `ssh` is a script here that runs the command on this host.
#[test]
fn a_daemon_is_reached_over_ssh() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let ssh = dir.path().join("ssh");
    // A child of another test could inherit a file that this process writes, and keep it busy.
    let text = dir.path().join("ssh.txt");
    fs::write(&text, "#!/bin/sh\nfor last; do :; done\nexec sh -c \"$last\"\n").unwrap();
    assert!(Command::new("cp").arg(&text).arg(&ssh).status().unwrap().success());
    fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755)).unwrap();
    symlink(SHOAL, dir.path().join("shoal")).unwrap();
    let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap());
    let socket = server.host();
    let socket = socket.strip_prefix("unix://").unwrap();
    let listed = |host: &str| {
        let mut command = Command::new(SHOAL);
        command.env("PATH", &path).env("DOCKER_CONFIG", dir.path());
        command.args(["-H", host, "node", "ls", "--format", "{{.Hostname}}"]);
        let out = run(command, b"").unwrap();
        let errors = String::from_utf8_lossy(&out.stderr).into_owned();
        (String::from_utf8_lossy(&out.stdout).into_owned(), errors)
    };
    let (names, errors) = listed(&format!("ssh://me@h.example{socket}"));
    assert_eq!(names, "alpha\nbeta\ngamma\n", "{errors}");
    let (names, errors) = listed("ssh://h.example/nonexistent.sock");
    assert!(names.is_empty() && errors.contains("nonexistent.sock"), "{errors}");
}
