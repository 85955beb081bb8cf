//! Tests what containers must not get from the daemon: its program, its priorities, its files.
#![expect(clippy::unwrap_used, reason = "a test ends at the first surprise")]

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::process::Command;
use std::time::Duration;

use crate::common::{Home, daemon, exec, finish, run, run_to_end, script, shell};
use shoal_containers::{
    ContainerSpec, ExecSpec, HealthSpec, Mount, Namespace, RuntimeConfig, VolumeMount,
};
use shoal_volumes::NewVolume;

const SHIM: &str = env!("CARGO_BIN_EXE_shoal-shim-test");
/// Prints the shell's OOM score and its nice value.
const PRIORITIES: &str = "echo $(cat /proc/$$/oom_score_adj) $(cut -d' ' -f19 /proc/$$/stat)";

fn parent_of(pid: i32) -> i32 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix("PPid:")).unwrap().trim().parse().unwrap()
}

#[test]
fn shims_and_exec_helpers_run_a_program_that_cannot_be_changed_also_after_an_upgrade() {
    let home = Home::new();
    let installed = home.dir.path().join("shoal");
    assert!(Command::new("cp").arg(SHIM).arg(&installed).status().unwrap().success());
    let inode = fs::metadata(&installed).unwrap().ino();
    let is_sealed = |pid: i32| {
        let program = format!("/proc/{pid}/exe");
        assert_eq!(fs::metadata(&program).unwrap().ino(), inode, "a copy would cost memory");
        let error = fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ReadOnlyFilesystem);
    };
    let id = daemon(async {
        let shim_command = vec![installed.clone().into(), "shim".into()];
        let runtime = home.runtime_with(RuntimeConfig { shim_command, ..home.config() }).await;
        fs::remove_file(&installed).unwrap();
        let id = run(&runtime, script("sealed", "exec sleep 1000")).await;
        is_sealed(parent_of(runtime.inspect(&id).unwrap().pid.unwrap()));
        id
    });
    daemon(async {
        let spec = ExecSpec { stdin: true, ..shell("cat") };
        let session = home.runtime().await.exec(&id, spec).await.unwrap();
        is_sealed(parent_of(session.pid));
        session.input.close().await.unwrap();
        assert_eq!(finish(session).await.0, 0);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn no_process_of_a_container_inherits_the_priorities_of_the_daemon() {
    let home = Home::new();
    // A positive score shows the same as a negative one, and needs no privilege.
    let daemons = format!("echo 300 >/proc/$$/oom_score_adj; exec nice -n -5 {SHIM} shim \"$@\"");
    let shim_command = ["/bin/sh", "-c", &daemons, "sh"].map(Into::into).to_vec();
    let runtime = home.runtime_with(RuntimeConfig { shim_command, ..home.config() }).await;
    assert_eq!(run_to_end(&runtime, script("first", PRIORITIES)).await.1, "0 0\n");
    let asked = ContainerSpec { oom_score_adj: Some(70), ..script("asked", PRIORITIES) };
    assert_eq!(run_to_end(&runtime, asked).await.1, "70 0\n");
    let health = Some(HealthSpec {
        test: ["CMD-SHELL", PRIORITIES].map(str::to_owned).to_vec(),
        interval: Some(Duration::from_millis(200)),
        ..HealthSpec::default()
    });
    let id = run(&runtime, ContainerSpec { health, ..script("up", "exec sleep 1000") }).await;
    assert_eq!(exec(&runtime, &id, shell(PRIORITIES)).await.1, "0 0\n");
    let mut health = runtime.health(&id).unwrap();
    let probed = health.wait_for(|health| health.as_ref().is_some_and(|h| !h.log.is_empty())).await;
    assert_eq!(probed.unwrap().as_ref().unwrap().log[0].output, "0 0\n");
    let shim = parent_of(runtime.inspect(&id).unwrap().pid.unwrap());
    assert_eq!(fs::read_to_string(format!("/proc/{shim}/oom_score_adj")).unwrap(), "300\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_working_directory_on_a_volume_is_within_the_container() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let new = NewVolume { name: "work".to_owned(), ..NewVolume::default() };
    let data = runtime.volumes().create(new).unwrap().mountpoint;
    let outside = home.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    let through = format!("/proc/{}/root{}", std::process::id(), outside.display());
    symlink(through, data.join("out")).unwrap();
    symlink("/bin", data.join("programs")).unwrap();
    let volume = VolumeMount { name: "work".into(), target: "/work".into(), ..Default::default() };
    // The link leads somewhere only for a container that sees this process, and may trace it.
    let at = |name: &str, cwd: &str| ContainerSpec {
        working_dir: Some(cwd.to_owned()),
        mounts: vec![Mount::Volume(volume.clone())],
        pid: Namespace::Host,
        cap_add: vec!["SYS_PTRACE".to_owned()],
        ..script(name, "pwd -P")
    };
    assert_eq!(run_to_end(&runtime, at("new", "/work/a/b")).await.1, "/work/a/b\n");
    let command = Some(["./echo", "found"].map(str::to_owned).to_vec());
    let relative = ContainerSpec { command, ..at("relative", "/work/programs") };
    assert_eq!(run_to_end(&runtime, relative).await.1, "found\n");
    let id = runtime.create(at("out", "/work/out/made")).await.unwrap().id;
    let error = runtime.start(&id).await.unwrap_err().to_string();
    assert!(error.contains("working directory /work/out/made"), "{error}");
    assert!(!outside.join("made").exists());
}
