//! Images and containers with this command line, from `load` to `system prune`. This program is also
//! the shim of the containers it starts, so it has a main of its own.
#![expect(clippy::unwrap_used, reason = "a test, though with a main of its own")]
use libtest_mimic::{Arguments, Trial};
use shoal_api::{
    memory::MemorySwarm,
    testserver::{TestServer, run},
};
use shoal_containers::{ContainerSpec, new_id};
use shoal_images::testimage::busybox_archive;
use shoal_test_support::eventually;
use std::{
    path::Path,
    process::{Command, ExitCode},
};

const BUSYBOX: &str = "/bin/busybox";
const NAME: &str = "web.1.task";

fn main() -> ExitCode {
    let mut args = std::env::args_os().skip(1);
    match args.next().as_deref().and_then(|a| a.to_str()) {
        Some("shim") => return shoal_containers::shim_main(args),
        Some("shim-exec") => return shoal_containers::exec_main(args),
        _ => {}
    }
    let trial = Trial::test("commands_work_on_images_and_containers", || {
        commands_work_on_images_and_containers();
        Ok(())
    });
    libtest_mimic::run(&Arguments::from_args(), vec![trial]).exit_code()
}

fn shoal(s: &TestServer, args: &[&str], input: &[u8]) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_shoal-cli-test"));
    command.env("SHOAL_HOST", s.host()).args(args);
    let out = run(command, input).unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (out.status.code().unwrap_or(-1), text(&out.stdout), text(&out.stderr))
}

fn commands_work_on_images_and_containers() {
    assert!(Path::new(BUSYBOX).exists(), "{BUSYBOX} is missing: apt-get install busybox-static");
    let s = &TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let cmd = ["sh", "-c", "echo hello; echo oops >&2; exec sleep 1000"];
    let archive = busybox_archive(Path::new(BUSYBOX), "busy:1", &cmd, &[]).unwrap();
    let loaded = shoal(s, &["load"], &archive);
    assert_eq!(loaded, (0, "Loaded image: busy:1\n".into(), String::new()));
    let (code, _, err) = shoal(s, &["image", "load"], &archive[..archive.len() / 2]);
    assert!(code == 1 && err.contains("invalid image archive"), "{code} {err}");
    let (code, _, err) = shoal(s, &["load", "-i", "/nonexistent.tar"], b"");
    assert!(code == 1 && err.contains("/nonexistent.tar"), "{code} {err}");
    same(s, &["images"]);
    same(s, &["images", "busy"]);

    let spec = ContainerSpec {
        id: new_id(),
        name: NAME.to_owned(),
        image: "busy:1".to_owned(),
        ..ContainerSpec::default()
    };
    s.handle.block_on(async {
        s.ctx.runtime.create(spec).await.unwrap();
        s.ctx.runtime.start(NAME).await.unwrap();
    });
    same(s, &["ps", "-q"]);
    same(s, &["ps", "-q", "--no-trunc", "-f", "name=web"]);
    eventually("both lines of the log", || {
        let (_, out, err) = shoal(s, &["logs", NAME], b"");
        out.contains("hello") && err.contains("oops")
    });
    same(s, &["logs", NAME]);
    same(s, &["logs", "-t", "-n", "1", NAME]);
    same(s, &["inspect", "--type", "container", NAME]);
    execs(s);
    s.handle.block_on(s.ctx.runtime.remove(NAME, true)).unwrap();
    runs(s);
    lives(s);
    files(s);
}

#[track_caller]
fn ok(s: &TestServer, args: &[&str]) -> String {
    let (code, out, err) = shoal(s, args, b"");
    assert_eq!(code, 0, "{args:?}: {out}{err}");
    out
}

/// `run` in the foreground.
fn runs(s: &TestServer) {
    let run = |flags: &[&str], command: &[&str], input: &[u8]| {
        shoal(s, &[&["run", "--rm"][..], flags, &["busy:1"], command].concat(), input)
    };
    let both = run(&[], &["sh", "-c", "echo a; echo b >&2; exit 3"], b"");
    assert_eq!(both, (3, "a\n".into(), "b\n".into()));
    let input = "line\n".repeat(100_000);
    let (code, out, err) = run(&["-i"], &["cat"], input.as_bytes());
    assert_eq!(code, 0, "{err}");
    assert!(out == input, "got {} of {} bytes back", out.len(), input.len());
    let terminal = run(&["-t"], &["tty"], b"").1;
    assert!(terminal.starts_with("/dev/") && terminal.ends_with("\r\n"), "{terminal:?}");
    let (code, _, err) = run(&[], &["nonsense"], b"");
    assert!(code == 127 && err.starts_with("shoal: Error response from daemon: "), "{code} {err}");
    assert_eq!(run(&[], &["/etc"], b"").0, 126);
    assert_eq!(run(&["--network", "none,x=y"], &["true"], b"").0, 125);
    assert_eq!(ok(s, &["ps", "-aq"]), "", "--rm has removed them all");
    // ctrl-x detaches from the terminal that script(1) creates.
    let inner = format!(
        "{} run -it --name kept --detach-keys ctrl-x busy:1 sh",
        env!("CARGO_BIN_EXE_shoal-cli-test")
    );
    let mut command = Command::new("script");
    command.env("SHOAL_HOST", s.host()).args(["-qec", &inner, "/dev/null"]);
    let out = crate::run(command, b"\x18").unwrap();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stdout));
    assert_eq!(ok(s, &["ps", "--format", "{{.Names}}"]), "kept\n");
    ok(s, &["rm", "-f", "kept"]);
}

/// What is done to a container between `run -d` and `rm`.
fn lives(s: &TestServer) {
    let run = ["run", "-d", "--name", "single", "-p", "80", "-e", "A=b", "busy:1"];
    assert_eq!(ok(s, &[&run[..], &["sleep", "1000"]].concat()).trim().len(), 64);
    for args in [
        &["ps", "-q", "--no-trunc"][..],
        &["ps", "--format", "table {{.Names}}\t{{.Ports}}\t{{.State}}\t{{.Networks}}"],
        &["inspect", "single"],
        &["port", "single"],
        &["port", "single", "80"],
        &["port", "single", "81"],
        &["diff", "single"],
        &["top", "single", "-o", "pid,comm"],
        &["stats", "--no-stream", "--format", "{{.Name}} {{.PIDs}}", "single"],
        &["start", "-a", "single", "other"],
        &["update", "single"],
        &["kill", "-s", "nonsense", "single"],
    ] {
        same(s, args);
    }
    let state = || ok(s, &["ps", "-a", "--format", "{{.State}}"]);
    for (action, after) in [
        (&["pause", "single"][..], "paused\n"),
        (&["unpause", "single"], "running\n"),
        (&["restart", "-t", "0", "single"], "running\n"),
        (&["stop", "-t", "0", "single"], "exited\n"),
    ] {
        assert_eq!(ok(s, action), "single\n");
        assert_eq!(state(), after, "{action:?}");
    }
    ok(s, &["start", "single"]);
    ok(s, &["kill", "single"]);
    assert_eq!(ok(s, &["wait", "single"]), "137\n");
    ok(s, &["rename", "single", "double"]);
    let until = (chrono::Utc::now().timestamp() + 1).to_string();
    let events = ["events", "--since", "1", "--until", &until, "-f", "type=container"];
    same(s, &events);
    assert!(ok(s, &events).contains(" container pause "));
    assert!(ok(s, &["container", "prune", "-f"]).starts_with("Deleted Containers:\n"));
}

/// Files and images that are made from a container.
fn files(s: &TestServer) {
    let dir = s.images().with_file_name("copied");
    std::fs::create_dir(&dir).unwrap();
    let path = |name: &str| dir.join(name).to_str().unwrap().to_owned();
    ok(s, &["create", "--name", "box", "busy:1", "true"]);
    std::fs::write(path("one"), "1").unwrap();
    ok(s, &["cp", &path("one"), "box:/tmp/two"]);
    ok(s, &["cp", "box:/tmp", &path("new")]);
    ok(s, &["cp", "box:/tmp/.", &path("")]);
    for copy in ["new/two", "two"] {
        assert_eq!(std::fs::read_to_string(path(copy)).unwrap(), "1", "{copy}");
    }
    let (code, _, err) = shoal(s, &["cp", "box:/none", "-"], b"");
    assert!(code == 1 && err.contains("Could not find the file /none in container box"), "{err}");
    same(s, &["diff", "box"]);
    assert!(ok(s, &["commit", "-c", "ENV A=b", "box", "made:1"]).starts_with("sha256:"));
    same(s, &["history", "--no-trunc", "--format", "{{.ID}} {{.CreatedBy}} {{.Size}}", "made:1"]);
    same(s, &["images", "--format", "table {{.Repository}}\t{{.Tag}}\t{{.ID}}\t{{.Size}}"]);
    ok(s, &["save", "-o", &path("saved"), "made:1"]);
    ok(s, &["export", "-o", &path("exported"), "box"]);
    assert!(ok(s, &["rmi", "made:1"]).starts_with("Untagged: "));
    assert_eq!(ok(s, &["load", "-i", &path("saved")]), "Loaded image: made:1\n");
    assert!(ok(s, &["import", &path("exported"), "flat:1"]).starts_with("sha256:"));
    ok(s, &["tag", "flat:1", "flat:2"]);
    same(s, &["images", "--no-trunc", "-q", "flat"]);
    same(s, &["system", "df"]);
    same(s, &["system", "df", "--format", "json"]);
    assert!(ok(s, &["system", "df", "-v"]).contains("\nContainers space usage:\n\nCONTAINER ID"));
    let pruned = ok(s, &["system", "prune", "-a", "-f"]);
    assert!(pruned.contains("Deleted Containers:\n") && pruned.contains("flat:2\n"), "{pruned}");
    assert_eq!(ok(s, &["images", "-q"]), "");
}

fn execs(s: &TestServer) {
    for args in [
        &["exec", NAME, "echo", "hi"][..],
        &["exec", NAME, "sh", "-c", "echo a; echo b >&2; exit 3"],
        &["exec", "-u", "app", "-w", "/tmp", "-e", "A=b", NAME, "sh", "-c", "id -u; pwd; echo $A"],
        &["exec", "-t", NAME, "tty"],
        &["exec", NAME, "nonsense"],
        &["exec", "-d", NAME, "true"],
        &["exec", "missing", "true"],
    ] {
        same(s, args);
    }
    // Half-close: cat ends because its input ends.
    let input = "line\n".repeat(100_000);
    let (code, out, err) = shoal(s, &["exec", "-i", NAME, "cat"], input.as_bytes());
    assert_eq!(code, 0, "{err}");
    assert!(out == input, "got {} of {} bytes back", out.len(), input.len());
    // With a terminal that script(1) creates: its size is sent on.
    let inner = format!(
        "stty rows 33 cols 77; {} exec -it {NAME} sh -c 'until test \"$(stty size)\" = \"33 77\"; do sleep 0.05; done; tty'",
        env!("CARGO_BIN_EXE_shoal-cli-test")
    );
    let mut command = Command::new("script");
    command.env("SHOAL_HOST", s.host()).args(["-qec", &inner, "/dev/null"]);
    let out = run(command, b"").unwrap();
    let text = String::from_utf8_lossy(&out.stdout);
    assert!(out.status.success() && text.contains("/dev/pts/"), "{}: {text}", out.status);
    let (code, _, err) = shoal(s, &["exec", "-it", NAME, "sh"], b"");
    assert!(code == 1 && err.contains("the input device is not a TTY"), "{code} {err}");
}

/// Compares with the output of `docker`.
#[track_caller]
fn same(s: &TestServer, args: &[&str]) {
    let out = s.docker(args).unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let theirs = (out.status.code().unwrap_or(-1), text(&out.stdout), text(&out.stderr));
    let (ours, theirs) = (shoal(s, args, b""), theirs);
    assert_eq!((ours.0, &ours.1), (theirs.0, &theirs.1), "{args:?}\n{}\n{}", ours.2, theirs.2);
    let trim = |t: &str| t.trim_end().trim_end_matches("exit status 1").trim().to_owned();
    assert_eq!(trim(&ours.2), trim(&theirs.2), "{args:?}");
}
