//! Tests the fields of a container's specification from inside the container.

use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use crate::common::{Home, exec, logged, logs, run, run_to_end, script, shell};
use shoal_containers::{
    ContainerDefaults, ContainerSpec, ExecSpec, LogConfig, Mount, RuntimeConfig, RuntimeError,
    Seccomp, Stream, Ulimit,
};
use shoal_test_support::{PATIENCE, timing};

fn log(driver: &str, options: &[(&str, &str)]) -> LogConfig {
    let options = options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    LogConfig::parse(driver, options).expect("the options are right")
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_parameters_and_groups_hold_for_the_container_and_its_execs() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let commands = "ulimit -Sn; ulimit -Hn; ulimit -c; cat /proc/sys/net/core/somaxconn \
        /proc/sys/kernel/shmmax; id -G; grep NoNewPrivs /proc/self/status";
    let mut spec = script("limits", &format!("{commands}; echo ready; exec sleep 100"));
    let limit = |name: &str, soft, hard| Ulimit { name: name.to_owned(), soft, hard };
    // A limit of open files above the kernel's maximum is reduced to the maximum.
    spec.ulimits = vec![limit("nofile", 600, -1), limit("core", 0, 0)];
    spec.sysctls = [("net.core.somaxconn", "1234"), ("kernel.shmmax", "65536")]
        .map(|(k, v)| (k.to_owned(), v.to_owned()))
        .into();
    spec.groups = vec!["extra".to_owned(), "77".to_owned()];
    spec.no_new_privileges = true;
    let id = run(&runtime, spec).await;
    logged(&runtime, &id, "ready").await;
    let allowed = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    let privileged = rustix::thread::capabilities(None).unwrap().effective;
    let most = match privileged.contains(rustix::thread::CapabilitySet::SYS_RESOURCE) {
        true => std::fs::read_to_string("/proc/sys/fs/nr_open").unwrap(),
        false => allowed.unwrap().to_string(),
    };
    let expected = format!("600\n{}\n0\n1234\n65536\n0 77 2000\nNoNewPrivs:\t1\n", most.trim());
    assert_eq!(logs(&runtime, &id, Stream::Stdout).await, expected.clone() + "ready\n");
    assert_eq!(exec(&runtime, &id, shell(commands)).await, (0, expected, String::new()));
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_specification_is_completed_with_the_nodes_defaults() {
    let home = Home::new();
    let ulimits = ["nofile=100:200", "core=0"].map(|limit| limit.parse().unwrap()).to_vec();
    let log = log("local", &[("max-file", "2")]);
    let defaults = ContainerDefaults { log, ulimits, init: true, ..ContainerDefaults::default() };
    let runtime = home.runtime_with(RuntimeConfig { defaults, ..home.config() }).await;
    let mut spec = script("given", "true");
    spec.ulimits = vec![Ulimit { name: "core".to_owned(), soft: 1, hard: 1 }];
    let created = runtime.create(spec).await.unwrap().spec;
    assert_eq!((created.log.driver.name(), created.log.max_file), ("local", 2));
    let limits: Vec<_> = created.ulimits.iter().map(|l| (&*l.name, l.soft, l.hard)).collect();
    assert_eq!(limits, [("core", 1, 1), ("nofile", 100, 200)]);

    let first = |name: &str, init| ContainerSpec { init, ..script(name, "exec cat /proc/1/comm") };
    assert_eq!(run_to_end(&runtime, first("default", None)).await.1, "docker-init\n");
    assert_eq!(run_to_end(&runtime, first("without", Some(false))).await.1, "cat\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_init_reaps_forwards_signals_and_returns_the_programs_exit_code() {
    let home = Home::new();
    let runtime = home.runtime().await;
    // Orphans become children of the first process. They stay in /proc until it reaps them.
    let orphans = "for i in 1 2 3 4 5; do (sleep 0.05 & echo $! >>/orphans); done; \
        for pid in $(cat /orphans); do while [ -e /proc/$pid ]; do sleep 0.05; done; done; echo $$; \
        cat /proc/1/comm; tr '\\0' ' ' </proc/1/cmdline; echo; grep -l 'State:.Z' /proc/[0-9]*/status; \
        trap 'exit 6' USR1; echo ready; while :; do sleep 0.05; done";
    let with = |name: &str, text: &str| ContainerSpec {
        init: Some(true),
        stop_signal: Some("USR1".to_owned()),
        ..script(name, text)
    };
    let id = run(&runtime, with("reaper", orphans)).await;
    logged(&runtime, &id, "ready").await;
    let output = logs(&runtime, &id, Stream::Stdout).await;
    let lines: Vec<&str> = output.lines().collect();
    assert_ne!(lines[0], "1", "{output}");
    assert_eq!(lines[1], "docker-init");
    assert!(lines[2].starts_with("docker-init -- sh -c "), "{output}");
    assert_eq!(lines[3], "ready", "a zombie was left: {output}");
    // No descriptors of the host are accessible through the init process.
    let held = exec(&runtime, &id, shell("ls /proc/1/fd | tr '\\n' ' '; cat /proc/1/exe")).await;
    assert_eq!(held.1, "0 1 2 ");
    assert!(held.2.contains("Permission denied"), "{held:?}");
    runtime.stop(&id, None).await.unwrap();
    assert_eq!(runtime.wait(&id).await.unwrap().code, 6);

    assert_eq!(run_to_end(&runtime, with("seven", "exit 7")).await.0, 7);
    assert_eq!(run_to_end(&runtime, with("killed", "kill -9 $$")).await.0, 137);
    let user = ContainerSpec { user: Some("app".to_owned()), ..with("user", "id -u; exit 3") };
    assert_eq!(run_to_end(&runtime, user).await, (3, "1000\n".to_owned(), String::new()));
    let command = Some(vec!["/bad".to_owned()]);
    let bad = ContainerSpec { command, ..with("bad", "") };
    let (code, _, err) = run_to_end(&runtime, bad).await;
    assert_eq!((code, err.as_str()), (126, "exec /bad: exec format error\n"));
    let terminal = ContainerSpec { tty: true, ..with("terminal", "tty; sleep 0.1; echo done") };
    let (code, out, _) = run_to_end(&runtime, terminal).await;
    assert!(code == 0 && out.contains("/dev/") && out.contains("done"), "{code} {out}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_init_has_its_name_and_no_file_of_the_host_when_the_program_starts() {
    let home = Home::new();
    let runtime = home.runtime().await;
    // Profiles from before Linux 5.9 lack `close_range`:
    // {"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["close_range","pipe","pipe2"],"action":"SCMP_ACT_ERRNO","errnoRet":1}]}
    let old = "eyJkZWZhdWx0QWN0aW9uIjoiU0NNUF9BQ1RfQUxMT1ciLCJzeXNjYWxscyI6W3sibmFtZXMiOlsiY2xvc2VfcmFuZ2UiLCJwaXBlIiwicGlwZTIiXSwiYWN0aW9uIjoiU0NNUF9BQ1RfRVJSTk8iLCJlcnJub1JldCI6MX1dfQ==";
    let text = "read name </proc/1/comm; cd /proc/1/fd; echo $name *";
    for (name, seccomp) in
        [("usual", Seccomp::default()), ("old", Seccomp::Profile(old.to_owned()))]
    {
        let spec = ContainerSpec { init: Some(true), seccomp, ..script(name, text) };
        assert_eq!(run_to_end(&runtime, spec).await.1, "docker-init 0 1 2\n", "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_custom_filter_replaces_the_default_and_unconfined_disables_it() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let commands = "grep Seccomp: /proc/self/status; mkdir /tmp/x 2>&1";
    let with = |name: &str, seccomp| ContainerSpec { seccomp, ..script(name, commands) };
    let (_, out, _) = run_to_end(&runtime, with("none", Seccomp::Unconfined)).await;
    assert_eq!(out, "Seccomp:\t0\n");
    // {"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO","errnoRet":1}]}
    let profile = "eyJkZWZhdWx0QWN0aW9uIjoiU0NNUF9BQ1RfQUxMT1ciLCJzeXNjYWxscyI6W3sibmFtZXMiOlsibWtkaXIiLCJta2RpcmF0Il0sImFjdGlvbiI6IlNDTVBfQUNUX0VSUk5PIiwiZXJybm9SZXQiOjF9XX0=";
    let own = ContainerSpec {
        command: Some(
            ["sh", "-c", &format!("{commands}; exec sleep 100")].map(str::to_owned).to_vec(),
        ),
        ..with("own", Seccomp::Profile(profile.to_owned()))
    };
    let id = run(&runtime, own).await;
    logged(&runtime, &id, "not permitted").await;
    let (code, out, _) = exec(&runtime, &id, shell(commands)).await;
    assert!(code != 0 && out.starts_with("Seccomp:\t2\n"), "{out}");
    assert!(out.contains("Operation not permitted"), "{out}");
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_working_directory_that_is_missing_is_made() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let data = home.dir.path().join("volume");
    std::fs::create_dir(&data).unwrap();
    for (name, directory) in [("image", "/srv/a/b"), ("memory", "/cache/a"), ("bind", "/data/a")] {
        let mut spec = script(name, "pwd; touch here; echo $?");
        spec.working_dir = Some(directory.to_owned());
        spec.mounts = vec![Mount::tmpfs("/cache"), Mount::bind(&data, "/data", false)];
        let ended = run_to_end(&runtime, spec).await;
        assert_eq!(ended, (0, format!("{directory}\n0\n"), String::new()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_the_cause() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let mut spec = script("sysctl", "true");
    spec.sysctls.insert("net.core.nothing".to_owned(), "1".to_owned());
    let id = runtime.create(spec).await.unwrap().id;
    let error = runtime.start(&id).await.unwrap_err().to_string();
    assert!(error.contains("nothing"), "{error}");
    let mut spec = script("variable", "true");
    spec.env = vec![format!("BIG={}", "x".repeat(128 << 10))];
    let error = runtime.create(spec).await.unwrap_err().to_string();
    assert!(error.contains("environment variable \"BIG\""), "{error}");
    let id = run(&runtime, script("up", "exec sleep 100")).await;
    let cwd = ExecSpec { working_dir: Some("/nowhere".to_owned()), ..shell("true") };
    let error = runtime.exec(&id, cwd).await.unwrap_err().to_string();
    assert!(error.contains("chdir"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_has_the_selected_labels_and_variables() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let mut spec = script("attributes", "echo hello");
    spec.log = log("json-file", &[("labels", "tier"), ("env-regex", "^ST"), ("tag", "web")]);
    spec.labels.insert("tier".to_owned(), "front".to_owned());
    spec.env = vec!["STAGE=test".to_owned(), "OTHER=x".to_owned()];
    assert_eq!(run_to_end(&runtime, spec).await.1, "hello\n");
    let path = runtime.inspect("attributes").unwrap().log_path;
    let text = std::fs::read_to_string(path).unwrap();
    let attrs = r#""attrs":{"STAGE":"test","tag":"web","tier":"front"},"#;
    assert!(text.contains(attrs), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_without_a_log_has_none_to_read() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let spec = ContainerSpec { log: log("none", &[]), ..script("silent", "echo hello") };
    let id = run(&runtime, spec).await;
    assert_eq!(runtime.wait(&id).await.unwrap().code, 0);
    let error = runtime.logs(&id, Default::default()).err().unwrap();
    assert!(matches!(error, RuntimeError::LogNotKept));
    assert_eq!(error.to_string(), "configured logging driver does not support reading");
    let files = std::fs::read_dir(home.dir.path().join("containers").join(&id)).unwrap().flatten();
    assert!(files.into_iter().all(|f| !f.file_name().to_string_lossy().contains("log")));
}

#[tokio::test(flavor = "multi_thread")]
async fn syslog_gets_every_line_and_the_node_keeps_them_too() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let socket = home.dir.path().join("log");
    let server = UnixDatagram::bind(&socket).unwrap();
    server.set_read_timeout(Some(PATIENCE)).unwrap();
    let address = format!("unixgram://{}", socket.display());
    let options =
        [("syslog-address", address.as_str()), ("syslog-facility", "user"), ("tag", "web")];
    let spec = ContainerSpec {
        log: log("syslog", &options),
        ..script("remote", "echo one; echo two >&2")
    };
    assert_eq!(run_to_end(&runtime, spec).await.1, "one\n");
    // The two streams are separate pipes, so their order is not fixed.
    let messages = [(); 2].map(|()| {
        let mut message = [0; 1024];
        let length = server.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..length]).into_owned()
    });
    for (priority, text) in [(14, "one"), (11, "two")] {
        let message = messages.iter().find(|message| message.starts_with(&format!("<{priority}>")));
        let message = message.unwrap_or_else(|| panic!("{messages:?}"));
        assert!(
            message.contains(" web[") && message.ends_with(&format!("]: {text}\n")),
            "{message}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gelf_server_gets_the_output_with_the_containers_name_and_command() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let server = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    server.set_read_timeout(Some(PATIENCE)).unwrap();
    let address = format!("udp://{}", server.local_addr().unwrap());
    let options = [("gelf-address", address.as_str()), ("gelf-compression-type", "none")];
    let spec = ContainerSpec { log: log("gelf", &options), ..script("graylog", "echo one") };
    assert_eq!(run_to_end(&runtime, spec).await.1, "one\n");
    let mut message = [0; 2048];
    let length = server.recv(&mut message).unwrap();
    let message = String::from_utf8_lossy(&message[..length]).into_owned();
    for field in ["\"short_message\":\"one\"", "\"_container_name\":\"graylog\"", "echo one"] {
        assert!(message.contains(field), "{message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_syslog_server_delays_no_container() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let address = format!("unix://{}", home.dir.path().join("nobody").display());
    let spec = ContainerSpec {
        log: log("syslog", &[("syslog-address", &address)]),
        // Several times the size of the buffer.
        ..script(
            "alone",
            "yes 0123456789012345678901234567890123456789 | head -c 5000000; echo end >&2",
        )
    };
    let begin = Instant::now();
    let (code, out, err) = run_to_end(&runtime, spec).await;
    let all = begin.elapsed();
    timing::at_most(all, Duration::from_secs(25), "the container's run");
    assert_eq!((code, out.len(), err.as_str()), (0, 5_000_000, "end\n"));
    // The shim tries to deliver the rest for 5 s, which is no time of the container.
    let info = runtime.inspect("alone").unwrap();
    let ran = (info.finished_at.unwrap() - info.started_at.unwrap()).to_std().unwrap();
    assert!(ran + Duration::from_secs(4) < all, "{ran:?} of {all:?}");
}

/// Creates a journal socket if the host has none. Dropping it removes the socket, and its directory
/// if that was created.
struct Journal(UnixDatagram, bool);

const JOURNAL: &str = "/run/systemd/journal/socket";

impl Drop for Journal {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(JOURNAL);
        if self.1 {
            let _ = std::fs::remove_dir("/run/systemd/journal");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_journal_gets_lines_with_their_container_and_errors_name_a_missing_one() {
    assert!(!std::path::Path::new(JOURNAL).exists(), "the test must not use the host's journal");
    let home = Home::new();
    let runtime = home.runtime().await;
    let driver = log("journald", &[("tag", "web"), ("env", "STAGE")]);
    let with = |name: &str, text: &str| ContainerSpec {
        log: driver.clone(),
        env: vec!["STAGE=test".to_owned()],
        ..script(name, text)
    };
    let id = runtime.create(with("without", "true")).await.unwrap().id;
    let error = runtime.start(&id).await.unwrap_err().to_string();
    assert!(error.contains("journald is not enabled on this host"), "{error}");

    let missing = !std::path::Path::new("/run/systemd/journal").exists();
    std::fs::create_dir_all("/run/systemd/journal").unwrap();
    let journal = Journal(UnixDatagram::bind(JOURNAL).unwrap(), missing);
    journal.0.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(run_to_end(&runtime, with("journal", "echo one >&2")).await.2, "one\n");
    let mut fields = [0; 4096];
    let length = journal.0.recv(&mut fields).unwrap();
    let fields = String::from_utf8_lossy(&fields[..length]).into_owned();
    for field in
        ["MESSAGE=one", "PRIORITY=3", "CONTAINER_NAME=journal", "CONTAINER_TAG=web", "STAGE=test"]
    {
        assert!(fields.lines().any(|line| line == field), "{field} is not in {fields}");
    }
}
