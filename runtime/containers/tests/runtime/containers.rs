//! Tests with real containers. They need root, namespaces, cgroups and overlayfs.

use std::fs;
use std::time::{Duration, Instant};

use crate::common::{Home, OPEN_FILES, exec, finish, logged, logs, run, run_to_end, script, shell};
use futures_util::StreamExt;
use shoal_containers::{
    ContainerSpec, ContainerState, ExecSpec, Health, HealthSpec, HealthStatus, LogConfig,
    LogOptions, Mount, Runtime, RuntimeError, Stream, TerminalSize,
};
use shoal_test_support::{PATIENCE, patiently, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_container_runs_logs_and_ends_with_its_exit_code() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let spec = script("one", "echo out; echo err >&2; hostname; cat /etc/hostname; exit 7");
    let id = spec.id.clone();
    let short = id[..12].to_owned();
    let (code, out, err) = run_to_end(&runtime, spec).await;
    assert_eq!((code, out, err.as_str()), (7, format!("out\n{short}\n{short}\n"), "err\n"));
    let info = runtime.inspect("/one").unwrap();
    assert!(matches!(&info.state, ContainerState::Exited(s) if s.code == 7 && s.signal.is_none()));
    assert!(info.started_at <= info.finished_at && info.pid.is_none());
    // The file has Docker's format.
    let file = home.dir.path().join(format!("containers/{id}/{id}-json.log"));
    let text = fs::read_to_string(file).unwrap();
    let first = text.lines().find(|l| l.contains("\"out")).unwrap();
    assert!(first.starts_with(r#"{"log":"out\n","stream":"stdout","time":"20"#), "{first}");
    // Cgroups and mounts are removed. The container can be started again and removed.
    assert!(!home.v2_node(&id).exists());
    assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(&id));
    runtime.start(&id[..10]).await.unwrap();
    assert_eq!(runtime.wait(&id).await.unwrap().code, 7);
    runtime.remove("one", false).await.unwrap();
    assert_eq!(runtime.inspect(&id).unwrap_err().to_string(), format!("No such container: {id}"));
    for directory in ["containers", "run", "images/snapshots"] {
        assert_eq!(
            fs::read_dir(home.dir.path().join(directory)).unwrap().count(),
            0,
            "{directory}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_has_dockers_environment_privileges_and_mounts() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let mut spec = script(
        "env",
        "id; echo $HOME $EXTRA $HOSTNAME; grep -E 'Cap(Eff|Bnd|Inh|Amb)|Seccomp:|SigIgn|NoNewPrivs' \
         /proc/self/status; cat /proc/self/cgroup | grep ^0; wc -c < /proc/interrupts; \
         touch /proc/sys/kernel/domainname 2>&1; cat /etc/hosts /etc/resolv.conf; mount | grep cgroup; \
         cat /proc/sys/net/ipv4/ping_group_range; echo direct > /dev/stdout; umask; echo files $(ulimit -n); ls /proc/self/fd | tr '\\n' ' '",
    );
    spec.env = vec!["EXTRA=42".to_owned()];
    spec.hostname = Some("box".to_owned());
    spec.hosts = vec![("10.1.2.3".parse().unwrap(), "peer".to_owned())];
    spec.resolv_conf = Some("nameserver 127.0.0.11\n".to_owned());
    spec.user = Some("app".to_owned());
    let (code, out, err) = run_to_end(&runtime, spec).await;
    assert_eq!(code, 0, "{out}{err}");
    for line in [
        "uid=1000(app) gid=1000(app) groups=1000(app),2000(extra)",
        "/home 42 box",
        "CapEff:\t0000000000000000",
        "CapBnd:\t00000000a80425fb",
        "CapInh:\t0000000000000000",
        "Seccomp:\t2",
        "NoNewPrivs:\t0",
        "0::/\n",
        "\n0\n",
        "Read-only file system",
        "10.1.2.3\tpeer",
        "nameserver 127.0.0.11",
        "0\t2147483647",
        "direct",
        "files 777",
        "0022",
        // The fourth descriptor belongs to the listing itself. No descriptor of the shim is
        // inherited.
        "\n0 1 2 3 ",
    ] {
        assert!(out.contains(line), "{line:?} is not in:\n{out}{err}");
    }
    let ignored = out.lines().find_map(|l| l.strip_prefix("SigIgn:\t")).unwrap();
    assert_eq!(u64::from_str_radix(ignored, 16).unwrap() & 0x1000, 0, "SIGPIPE is ignored");
    assert!(!out.contains(" cgroup (rw"), "no version 1 hierarchy may be writable: {out}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exec_runs_in_the_same_namespaces_cgroups_and_filter() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, script("target", "echo 1 > /tmp/mark; exec sleep 100")).await;
    let probe = "cat /tmp/mark; grep -E 'Seccomp:|CapEff|CapBnd|SigIgn' /proc/self/status; \
                 cat /proc/self/cgroup; ls /proc/self/fd | tr '\\n' ' '; echo oops >&2; unshare -m true 2>&1; mount -t tmpfs x /mnt 2>&1; \
                 exit 9";
    let (code, out, err) = exec(&runtime, &id, shell(probe)).await;
    assert_eq!((code, err.as_str()), (9, "oops\n"), "{out}");
    for line in [
        "1\n",
        "0 1 2 3 ",
        "Seccomp:\t2",
        "CapEff:\t00000000a80425fb",
        "CapBnd:\t00000000a80425fb",
        "unshare: unshare(0x20000): Operation not permitted",
        "mount: permission denied",
    ] {
        assert!(out.contains(line), "{line:?} is not in:\n{out}");
    }
    // The root of every hierarchy, as seen from the container's cgroup namespace.
    for line in out.lines().filter(|l| l.contains(":/") && !l.contains("name=")) {
        assert!(line.ends_with(":/"), "outside the container's cgroup: {line}");
    }
    let user =
        ExecSpec { user: Some("app".to_owned()), ..shell("id -u; grep CapEff /proc/self/status") };
    let (_, out, _) = exec(&runtime, &id, user).await;
    assert_eq!(out, "1000\nCapEff:\t0000000000000000\n");
    let cwd = ExecSpec {
        working_dir: Some("/etc".to_owned()),
        env: vec!["A=b".to_owned()],
        ..shell("pwd; echo $A")
    };
    assert_eq!(exec(&runtime, &id, cwd).await.1, "/etc\nb\n");
    let terminal = ExecSpec { tty: true, ..shell("echo $TERM") };
    assert_eq!(exec(&runtime, &id, terminal.clone()).await.1, "xterm\r\n");
    let vt100 =
        ContainerSpec { env: vec!["TERM=vt100".to_owned()], ..script("vt100", "exec sleep 100") };
    let other = run(&runtime, vt100).await;
    assert_eq!(exec(&runtime, &other, terminal).await.1, "vt100\r\n");
    runtime.remove(&other, true).await.unwrap();
    // No files of the exec sessions remain.
    let left = fs::read_dir(home.bundle(&id)).unwrap().flatten();
    let left: Vec<_> =
        left.filter(|e| e.file_name().to_string_lossy().starts_with("exec-")).collect();
    assert!(left.is_empty(), "{left:?}");
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exec_has_a_standard_input_or_a_terminal() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, script("target", "exec sleep 100")).await;
    let session = runtime.exec(&id, ExecSpec { stdin: true, ..shell("wc -c") }).await.unwrap();
    session.input.write(&vec![b'x'; 200_000]).await.unwrap();
    session.input.close().await.unwrap();
    assert_eq!(finish(session).await, (0, "200000\n".to_owned(), String::new()));
    let (_, out, _) = exec(&runtime, &id, shell("wc -c")).await;
    assert_eq!(out, "0\n", "no input was asked for: it is at its end");
    let big = exec(&runtime, &id, shell("head -c 3000000 /dev/zero | tr '\\0' a")).await.1;
    assert_eq!(big.len(), 3_000_000);

    let tty =
        ExecSpec { tty: true, stdin: true, ..shell("tty; read x; stty size; echo got $x; exit 3") };
    let session = runtime.exec(&id, tty).await.unwrap();
    session.input.resize(33, 101).await.unwrap();
    session.input.write(b"hello\n").await.unwrap();
    let (code, out, _) = finish(session).await;
    assert_eq!(code, 3, "{out}");
    assert!(
        out.contains("/dev/pts/") && out.contains("33 101\r\n") && out.contains("got hello\r\n")
    );

    // A grandchild that keeps the output open does not delay the end of the exec.
    assert_eq!(exec(&runtime, &id, shell("sleep 1000 & echo done")).await.1, "done\n");
    assert_eq!(exec(&runtime, &id, shell("true")).await.0, 0, "the container still runs");
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exec_that_ends_with_its_container_keeps_output_and_exit_code_until_they_are_read() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, script("target", "exec sleep 100")).await;
    // The last word is written when all buffers on the way are full.
    let flood = shell("cat /dev/zero & sleep 0.5; echo last >&2; touch /said; wait");
    let session = runtime.exec(&id, flood).await.unwrap();
    exec(&runtime, &id, shell("until [ -e /said ]; do sleep 0.05; done")).await;
    runtime.remove(&id, true).await.unwrap();
    let (code, _, errors) = finish(session).await;
    assert_eq!((code, errors.as_str()), (137, "last\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_has_its_size_before_the_process_starts_and_can_be_resized_later() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let terminal_size = Some(TerminalSize { rows: 33, columns: 77 });
    let first = ContainerSpec { tty: true, terminal_size, ..script("first", "stty size") };
    let (code, out, _) = run_to_end(&runtime, first).await;
    assert_eq!((code, out.as_str()), (0, "33 77\r\n"));

    let id = run(&runtime, script("target", "exec sleep 100")).await;
    let sized = ExecSpec { tty: true, terminal_size, ..shell("stty size") };
    assert_eq!(exec(&runtime, &id, sized).await, (0, "33 77\r\n".to_owned(), String::new()));
    let resized =
        ExecSpec { tty: true, stdin: true, terminal_size, ..shell("read x; stty size; exit 3") };
    let session = runtime.exec(&id, resized).await.unwrap();
    session.input.resize(40, 90).await.unwrap();
    session.input.write(b"\n").await.unwrap();
    let (code, out, _) = finish(session).await;
    assert!(code == 3 && out.contains("40 90\r\n"), "{code}: {out}");
    // Without a terminal, the size has no meaning.
    let plain = ExecSpec { terminal_size, ..shell("echo here") };
    assert_eq!(exec(&runtime, &id, plain).await.1, "here\n");
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_belongs_to_the_user_of_its_process() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let text = "echo $HOME > /dev/stdout; stat -c %u $(tty)";
    let app = Some("app".to_owned());
    let first = ContainerSpec { tty: true, user: app.clone(), ..script("first", text) };
    let (code, out, _) = run_to_end(&runtime, first).await;
    assert_eq!((code, out.as_str()), (0, "/home\r\n1000\r\n"));

    // Without any capability, and with an id that the image does not know.
    let spec = ContainerSpec { cap_drop: vec!["ALL".to_owned()], ..script("up", "exec sleep 100") };
    let id = run(&runtime, spec).await;
    for (user, home, uid) in [(app, "/home", 1000), (Some("4242".to_owned()), "/", 4242)] {
        let spec = ExecSpec { tty: true, user, ..shell(text) };
        let expected = format!("{home}\r\n{uid}\r\n");
        assert_eq!(exec(&runtime, &id, spec).await, (0, expected, String::new()));
    }
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_that_was_closed_is_read_again_when_a_process_opens_it() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let text = "echo early; exec </dev/null >/dev/null 2>&1; sleep 0.5; echo late > /dev/console; \
        sleep 0.5; echo last > /dev/console";
    let spec = ContainerSpec { tty: true, ..script("console", text) };
    let (code, out, _) = run_to_end(&runtime, spec).await;
    assert_eq!((code, out.as_str()), (0, "early\r\nlate\r\nlast\r\n"));

    let id = run(&runtime, script("up", "exec sleep 100")).await;
    let text = "to=$(tty); exec </dev/null >/dev/null 2>&1; sleep 0.5; echo late > $to; exit 4";
    let spec = ExecSpec { tty: true, ..shell(text) };
    assert_eq!(exec(&runtime, &id, spec).await, (4, "late\r\n".to_owned(), String::new()));
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shim_may_open_more_files_than_the_processes_of_its_container() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, script("up", "exec sleep 100")).await;
    let pid = runtime.inspect(&id).unwrap().pid.unwrap();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let shim = status.lines().find_map(|line| line.strip_prefix("PPid:\t")).unwrap();
    let limits = fs::read_to_string(format!("/proc/{shim}/limits")).unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    let files: Vec<&str> = files.split_whitespace().collect();
    assert_eq!(files[0], files[1], "the soft limit is the hard one: {limits}");
    assert_ne!(files[0], OPEN_FILES.to_string());
    let (_, out, err) = exec(&runtime, &id, shell("ulimit -n")).await;
    assert_eq!(out, format!("{OPEN_FILES}\n"), "{err}");
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_executed_is_reported_in_dockers_words() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let command = |words: &[&str]| Some(words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>());
    for (name, program, words, want) in [
        ("c0", "", "exec: \"\": executable file not found in $PATH", 127),
        ("c1", "nosuch", "exec: \"nosuch\": executable file not found in $PATH", 127),
        ("c2", "/nosuch", "exec: \"/nosuch\": stat /nosuch: no such file or directory", 127),
        ("c3", "/plain", "exec: \"/plain\": permission denied", 126),
        ("c4", "/etc", "exec: \"/etc\": is a directory", 126),
    ] {
        let spec = ContainerSpec { command: command(&[program]), ..script(name, "") };
        let id = runtime.create(spec).await.unwrap().id;
        match runtime.start(&id).await.unwrap_err() {
            RuntimeError::Start { reason, code, .. } => {
                assert_eq!((reason.as_str(), code), (words, want));
            }
            other => panic!("{other}"),
        }
        let ContainerState::Exited(status) = runtime.inspect(&id).unwrap().state else { panic!() };
        assert_eq!((status.code, status.error.as_deref()), (want, Some(words)));
        assert!(!home.v2_node(&id).exists());
        runtime.remove(&id, false).await.unwrap();
    }
    let spec = ContainerSpec { command: command(&["/bad"]), ..script("c5", "") };
    let (code, _, err) = run_to_end(&runtime, spec).await;
    assert_eq!(err, "exec /bad: exec format error\n");
    assert_ne!(code, 0);

    let id = run(&runtime, script("up", "exec sleep 100")).await;
    let spec = ExecSpec { cmd: command(&["nosuch"]).unwrap(), ..ExecSpec::default() };
    match runtime.exec(&id, spec).await.unwrap_err() {
        RuntimeError::Exec { reason, code, .. } => {
            assert_eq!(reason, "exec: \"nosuch\": executable file not found in $PATH");
            assert_eq!(code, 127);
        }
        other => panic!("{other}"),
    }
    for (directory, want) in [("/no", "no such file or directory"), ("/plain", "not a directory")] {
        let spec = ExecSpec { working_dir: Some(directory.to_owned()), ..shell("true") };
        match runtime.exec(&id, spec).await.unwrap_err() {
            RuntimeError::Exec { reason, code, .. } => {
                let words =
                    format!("chdir to cwd ({directory:?}) set in config.json failed: {want}");
                assert_eq!((reason, code), (words, 127));
            }
            other => panic!("{other}"),
        }
    }
    let spec = ExecSpec { user: Some("ghost".to_owned()), ..shell("true") };
    let error = runtime.exec(&id, spec).await.unwrap_err().to_string();
    assert!(error.contains("unable to find user ghost"), "{error}");
    runtime.remove(&id, true).await.unwrap();
    let error = runtime.exec("up", shell("true")).await.unwrap_err().to_string();
    assert_eq!(error, "No such container: up");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_sends_a_signal_and_kills_after_the_grace_period() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let polite = "trap 'echo bye; exit 5' TERM; echo ready; while :; do sleep 0.05; done";
    let id = run(&runtime, script("polite", polite)).await;
    logged(&runtime, &id, "ready").await;
    runtime.stop(&id, None).await.unwrap();
    assert_eq!(runtime.wait(&id).await.unwrap().code, 5);
    assert!(logs(&runtime, &id, Stream::Stdout).await.contains("bye"));

    let deaf = "trap '' TERM; echo ready; while :; do sleep 0.05; done";
    let id = run(&runtime, script("deaf", deaf)).await;
    logged(&runtime, &id, "ready").await;
    let begin = Instant::now();
    runtime.stop(&id, Some(Duration::from_millis(300))).await.unwrap();
    assert!(begin.elapsed() >= Duration::from_millis(300));
    let status = runtime.wait(&id).await.unwrap();
    assert_eq!((status.code, status.signal), (137, Some(9)));

    let mut spec = script("own", "trap 'exit 6' USR1; echo ready; while :; do sleep 0.05; done");
    spec.stop_signal = Some("SIGUSR1".to_owned());
    let id = run(&runtime, spec).await;
    logged(&runtime, &id, "ready").await;
    runtime.stop(&id, None).await.unwrap();
    assert_eq!(runtime.wait(&id).await.unwrap().code, 6);
    let error = runtime.signal(&id, 9).await.unwrap_err().to_string();
    assert_eq!(error, format!("container {id} is not running"));
}

#[tokio::test(flavor = "multi_thread")]
async fn names_are_unique_and_errors_name_the_invalid_field() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let first = runtime.create(script("web", "true")).await.unwrap();
    let error = runtime.create(script("web", "true")).await.unwrap_err().to_string();
    let id = &first.id;
    let want =
        format!("Conflict. The container name \"/web\" is already in use by container \"{id}\".");
    assert!(error.starts_with(&want), "{error}");
    let bad = |change: fn(&mut ContainerSpec)| {
        let mut spec = script("other", "true");
        change(&mut spec);
        spec
    };
    for (spec, words) in [
        (bad(|s| s.name = "-x".into()), "only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"),
        (bad(|s| s.image = "nope".into()), "No such image: nope:latest"),
        (bad(|s| s.cap_add = vec!["FLY".into()]), "unknown capability: \"CAP_FLY\""),
        (bad(|s| s.memory = Some(1)), "minimum memory limit allowed is 6MB"),
        (bad(|s| s.stop_signal = Some("NOPE".into())), "unknown signal \"NOPE\""),
        (bad(|s| s.working_dir = Some("x".into())), "not an absolute path"),
        (bad(|s| s.command = Some(vec![])), "no command specified"),
    ] {
        let error = runtime.create(spec).await.unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
    let mut spec = script("mount", "true");
    spec.mounts = vec![Mount::bind("/nonexistent-source", "/mnt", true)];
    let error = runtime.create(spec).await.unwrap_err().to_string();
    assert!(error.contains("bind source path does not exist: /nonexistent-source"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn mounts_limits_and_a_read_only_root_are_applied_as_specified() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let shared = home.dir.path().join("shared");
    fs::create_dir(&shared).unwrap();
    let mut spec = script(
        "limits",
        "touch /x 2>&1; touch /ro/x 2>&1; echo hi > /rw/f; df -k /small | tail -1; echo t > /small/t; \
         cat /small/t",
    );
    spec.read_only = true;
    let bind = |target: &str, read_only| Mount::bind(&shared, target, read_only);
    let mut small = Mount::tmpfs("/small");
    if let Mount::Tmpfs { size, .. } = &mut small {
        *size = Some(1 << 20);
    }
    spec.mounts = vec![bind("/ro", true), bind("/rw", false), small];
    // The mount points must exist in the image, since its root is read-only.
    let id = runtime.create(ContainerSpec { read_only: false, ..spec.clone() }).await.unwrap().id;
    runtime.start(&id).await.unwrap();
    assert_eq!(runtime.wait(&id).await.unwrap().code, 0);
    let out = logs(&runtime, &id, Stream::Stdout).await;
    assert!(out.contains("/ro/x: Read-only file system") && out.contains("1024"), "{out}");
    assert_eq!(out.matches("Read-only").count(), 1, "its root can be written to: {out}");
    assert_eq!(fs::read_to_string(shared.join("f")).unwrap(), "hi\n");

    let mut spec =
        script("ro", "touch /x /etc/hosts /etc/hostname 2>&1; touch /dev/shm/ok && echo shm");
    spec.read_only = true;
    let (_, out, _) = run_to_end(&runtime, spec).await;
    assert_eq!(out.matches("Read-only").count(), 3, "{out}");
    assert!(out.contains("touch: /x: Read-only file system") && out.contains("shm\n"), "{out}");

    let mut spec = script("figures", "exec sleep 100");
    spec.memory = Some(64 << 20);
    spec.pids = Some(20);
    spec.nano_cpus = Some(500_000_000);
    spec.oom_score_adj = Some(500);
    let id = run(&runtime, spec).await;
    let limit = |controller, v1, v2| home.limit(&id, controller, v1, v2);
    assert_eq!(limit("memory", "memory.limit_in_bytes", "memory.max"), "67108864");
    assert_eq!(limit("pids", "pids.max", "pids.max"), "20");
    let quota = limit("cpu", "cpu.cfs_quota_us", "cpu.max");
    assert_eq!(quota.split(' ').next(), Some("50000"), "of 100,000 µs");
    let pid = runtime.inspect(&id).unwrap().pid.unwrap();
    assert_eq!(fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap(), "500\n");
    runtime.remove(&id, true).await.unwrap();

    let mut spec = script("oom", "x=$(head -c 100000000 /dev/zero | tr '\\0' a); echo survived");
    spec.memory = Some(16 << 20);
    let id = run(&runtime, spec).await;
    let status = runtime.wait(&id).await.unwrap();
    assert!(status.oom, "{status:?}");
    let out = logs(&runtime, &id, Stream::Stdout).await;
    assert!(!out.contains("survived"), "{out}");
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_can_be_cut_followed_and_rotated() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, script("slow", "for i in 1 2 3 4 5; do echo $i; sleep 0.1; done")).await;
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let followed = runtime.logs(&id, options).unwrap().map(|e| e.unwrap().line).collect::<Vec<_>>();
    let followed = tokio::time::timeout(PATIENCE, followed).await.unwrap();
    assert_eq!(followed.concat(), b"1\n2\n3\n4\n5\n", "ends by itself, with everything");
    let options = LogOptions { tail: Some(2), ..LogOptions::default() };
    let all: Vec<_> = runtime.logs(&id, options).unwrap().map(|e| e.unwrap()).collect().await;
    assert_eq!(all.iter().map(|e| e.line.clone()).collect::<Vec<_>>().concat(), b"4\n5\n");
    let options = LogOptions { since: Some(all[1].time), ..LogOptions::default() };
    assert_eq!(runtime.logs(&id, options).unwrap().count().await, 1);
    let options = LogOptions { until: Some(all[0].time), ..LogOptions::default() };
    assert_eq!(runtime.logs(&id, options).unwrap().count().await, 4);

    let long = "head -c 40000 /dev/zero | tr '\\0' x; echo; echo short";
    let id = run(&runtime, script("long", long)).await;
    runtime.wait(&id).await.unwrap();
    let entries: Vec<_> = runtime.logs(&id, LogOptions::default()).unwrap().collect().await;
    let lengths: Vec<usize> = entries.iter().map(|e| e.as_ref().unwrap().line.len()).collect();
    assert_eq!(lengths, [16384, 16384, 40001 - 2 * 16384, 6]);

    let mut spec = script("rotate", "i=0; while [ $i -lt 500 ]; do echo line $i; i=$((i+1)); done");
    spec.log = LogConfig { max_size: Some(4096), max_file: 3, ..LogConfig::default() };
    let id = run(&runtime, spec).await;
    runtime.wait(&id).await.unwrap();
    let out = logs(&runtime, &id, Stream::Stdout).await;
    assert!(out.ends_with("line 498\nline 499\n") && !out.contains("line 0\n"), "{out}");
    let directory = home.dir.path().join("containers").join(&id);
    let files = fs::read_dir(directory).unwrap().flatten();
    let files: Vec<_> =
        files.filter(|e| e.file_name().to_string_lossy().contains("json.log")).collect();
    assert_eq!(files.len(), 3);
    assert!(files.iter().all(|f| f.metadata().unwrap().len() <= 4096));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_of_a_container_that_never_pauses_ends_and_a_follower_gets_one_run() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let mut spec = script("busy", "exec yes");
    spec.log = LogConfig { max_size: Some(1 << 20), max_file: 2, ..LogConfig::default() };
    let id = run(&runtime, spec).await;
    logged(&runtime, &id, "y").await;
    let options = LogOptions { tail: Some(1), ..LogOptions::default() };
    let entries = runtime.logs(&id, options).unwrap().count();
    tokio::time::timeout(PATIENCE, entries).await.unwrap();
    runtime.remove(&id, true).await.unwrap();

    let id = run(&runtime, script("again", "echo run; exec sleep 1000")).await;
    logged(&runtime, &id, "run").await;
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let follower = tokio::spawn(runtime.logs(&id, options).unwrap().count());
    runtime.stop(&id, Some(Duration::ZERO)).await.unwrap();
    runtime.start(&id).await.unwrap();
    let entries = tokio::time::timeout(PATIENCE, follower).await.unwrap();
    assert_eq!(entries.unwrap(), 1);
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_with_a_terminal_logs_it_as_one_stream() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let text = "tty; echo err >&2; until stty size 2>&1 | grep '40 90'; do sleep 0.05; done";
    let mut spec = script("tty", text);
    spec.tty = true;
    let id = run(&runtime, spec).await;
    runtime.resize(&id, 40, 90).await.unwrap();
    patiently("the new size arrives", runtime.wait(&id)).await.unwrap();
    let out = logs(&runtime, &id, Stream::Stdout).await;
    assert!(out.contains("err\r\n") && out.contains("40 90"), "{out}");
    assert_eq!(logs(&runtime, &id, Stream::Stderr).await, "");

    let mut spec = script("stdin", "read x && echo ended || echo at the end");
    spec.open_stdin = true;
    let id = run(&runtime, spec).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(runtime.inspect(&id).unwrap().state, ContainerState::Running, "it waits for input");
    runtime.resize(&id, 40, 90).await.unwrap(); // no terminal, no error
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_capability_opens_what_the_filter_denies_otherwise() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let probe = "mount -t tmpfs x /tmp && echo mounted; unshare -U true && echo user namespace";
    let (_, out, err) = run_to_end(&runtime, script("plain", probe)).await;
    assert_eq!(out, "", "{err}");
    assert!(err.contains("unshare(0x10000000): Operation not permitted"), "{err}");
    let mut spec = script("admin", probe);
    spec.cap_add = vec!["SYS_ADMIN".to_owned()];
    let id = run(&runtime, spec).await;
    runtime.wait(&id).await.unwrap();
    let (out, err) =
        (logs(&runtime, &id, Stream::Stdout).await, logs(&runtime, &id, Stream::Stderr).await);
    assert_eq!(out, "mounted\nuser namespace\n", "{err}");
    let mut spec = script("none", "exec sleep 100");
    spec.cap_drop = vec!["ALL".to_owned()];
    let id = run(&runtime, spec).await;
    let (code, out, err) =
        exec(&runtime, &id, shell("grep -E 'Cap(Bnd|Prm)' /proc/self/status")).await;
    assert_eq!(out, "CapPrm:\t0000000000000000\nCapBnd:\t0000000000000000\n", "{code} {err}");
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_joins_the_network_namespace_it_is_given() {
    use std::os::unix::fs::MetadataExt;
    let home = Home::new();
    let runtime = home.runtime().await;
    let path = home.dir.path().join("netns");
    fs::write(&path, "").unwrap();
    let made = std::process::Command::new("unshare")
        .arg(format!("--net={}", path.display()))
        .args(["sh", "-c", "echo 7 > /proc/sys/net/ipv4/ip_default_ttl"])
        .status();
    assert!(made.unwrap().success());
    let mut spec = script(
        "net",
        "readlink /proc/self/ns/net; cat /proc/sys/net/ipv4/ip_default_ttl \
         /proc/sys/net/ipv4/ip_unprivileged_port_start",
    );
    spec.netns = Some(path.clone());
    let (_, out, err) = run_to_end(&runtime, spec).await;
    let inode = fs::metadata(&path).unwrap().ino();
    rustix::mount::unmount(&path, rustix::mount::UnmountFlags::DETACH).unwrap();
    assert_eq!(out, format!("net:[{inode}]\n7\n0\n"), "{err}");
    let mut spec = script("lost", "true");
    spec.netns = Some(home.dir.path().join("absent"));
    let id = runtime.create(spec).await.unwrap().id;
    let error = runtime.start(&id).await.unwrap_err().to_string();
    assert!(error.contains("network namespace") && error.contains("does not exist"), "{error}");
}

fn checked(name: &str, probe: &str, health: HealthSpec) -> ContainerSpec {
    let test = ["CMD-SHELL", probe].map(str::to_owned).to_vec();
    let health = HealthSpec { test, ..health };
    ContainerSpec { health: Some(health), ..script(name, "trap exit TERM; sleep 100 & wait") }
}

fn often() -> HealthSpec {
    HealthSpec { interval: Some(Duration::from_millis(100)), ..HealthSpec::default() }
}

#[expect(clippy::unwrap_used, reason = "a container without a health check fails its test")]
async fn becomes(runtime: &Runtime, id: &str, status: HealthStatus) -> Health {
    let mut health = runtime.health(id).unwrap();
    let becomes = health.wait_for(|h| h.as_ref().is_some_and(|h| h.status == status));
    let becomes = tokio::time::timeout(PATIENCE, becomes).await;
    becomes.expect("it takes too long").unwrap().clone().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_is_probed_by_exec_and_its_health_follows() {
    let home = Home::new();
    let runtime = home.runtime().await;
    // Probes wait for /go, so each state lasts until the test has seen it. The first /go lets three
    // probes run, and each later one a single probe.
    let probe = "until [ -e /go ]; do sleep 0.05; done; echo >>/count; \
        [ $(wc -l </count) -lt 3 ] || rm /go; echo looked; test -e /well";
    let spec = checked("well", probe, HealthSpec { timeout: Some(PATIENCE), ..often() });
    let id = runtime.create(spec).await.unwrap().id;
    assert_eq!(runtime.inspect(&id).unwrap().health, None);
    runtime.start(&id).await.unwrap();
    let begun = runtime.inspect(&id).unwrap().health.unwrap();
    assert_eq!((begun.status, begun.log.len()), (HealthStatus::Starting, 0));
    exec(&runtime, &id, shell("touch /go")).await;
    let health = becomes(&runtime, &id, HealthStatus::Unhealthy).await;
    assert_eq!((health.failing_streak, health.log.len()), (3, 3));
    assert_eq!((health.log[0].exit_code, health.log[0].output.as_str()), (1, "looked\n"));
    assert!(health.log[0].start <= health.log[0].end && health.log[0].end <= health.log[1].start);
    exec(&runtime, &id, shell("touch /well /go")).await;
    assert_eq!(becomes(&runtime, &id, HealthStatus::Healthy).await.failing_streak, 0);
    runtime.stop(&id, None).await.unwrap();
    let ended = runtime.inspect(&id).unwrap().health.unwrap();
    assert_eq!(ended.status, HealthStatus::Unhealthy, "nothing probes it any more");
    assert!(!ended.log.is_empty(), "the last results stay");
    runtime.start(&id).await.unwrap();
    let again = runtime.inspect(&id).unwrap().health.unwrap();
    assert_eq!(again.status, HealthStatus::Starting);
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_that_takes_too_long_is_killed_and_counts_as_failed() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let health =
        HealthSpec { timeout: Some(Duration::from_millis(300)), retries: Some(1), ..often() };
    let id = run(&runtime, checked("slow", "echo begun; exec sleep 1234", health)).await;
    becomes(&runtime, &id, HealthStatus::Unhealthy).await;
    // On a busy machine a probe can be killed before it prints anything.
    let text = "Health check exceeded timeout (300ms): begun\n";
    let health = runtime.health(&id).unwrap();
    until("a killed probe with its output", || {
        let log = health.borrow().as_ref().unwrap().log.clone();
        log.iter().any(|result| result.exit_code == -1 && result.output == text)
    })
    .await;
    let (_, left, _) = exec(&runtime, &id, shell("ps | grep -c 'sleep 123[4]'")).await;
    assert!(left.trim().parse::<u32>().unwrap() <= 1, "probes pile up: {left}");
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adopted_container_is_probed_again() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, checked("again", "true", often())).await;
    becomes(&runtime, &id, HealthStatus::Healthy).await;
    drop(runtime);
    let runtime = home.runtime().await;
    becomes(&runtime, &id, HealthStatus::Healthy).await;
    runtime.remove(&id, true).await.unwrap();
}
