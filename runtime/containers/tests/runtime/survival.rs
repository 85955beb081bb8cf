//! Tests that containers survive their daemon, and that their state survives a killed shim.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::common::{Home, daemon, exec, logged, run, script, shell};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::{Pid, Signal, kill_process};
use shoal_containers::{
    ContainerSpec, ContainerState, ExecSpec, LogConfig, Runtime, RuntimeConfig, Stream,
};
use shoal_test_support::{PATIENCE, timing, until};

#[test]
fn a_new_daemon_finds_what_runs_and_what_ended_meanwhile() {
    let home = Home::new();
    let (up, done, later, never, pid) = daemon(async {
        let runtime = home.runtime().await;
        let up = run(&runtime, script("up", "echo one; while :; do sleep 0.1; done")).await;
        let done = run(&runtime, script("done", "exit 3")).await;
        runtime.wait(&done).await.unwrap();
        let later = run(&runtime, script("later", "sleep 0.5; exit 4")).await;
        let never = runtime.create(script("never", "true")).await.unwrap().id;
        logged(&runtime, &up, "one").await;
        let pid = runtime.inspect(&up).unwrap().pid;
        (up, done, later, never, pid)
    });
    std::thread::sleep(Duration::from_millis(800));
    daemon(async {
        let runtime = home.runtime().await;
        let info = runtime.inspect("up").unwrap();
        assert_eq!((&info.state, info.pid), (&ContainerState::Running, pid));
        assert!(pid.is_some());
        assert_eq!(runtime.wait(&done).await.unwrap().code, 3);
        assert_eq!(runtime.wait(&later).await.unwrap().code, 4);
        assert_eq!(runtime.inspect(&never).unwrap().state, ContainerState::Created);
        assert_eq!(exec(&runtime, "up", shell("echo again")).await.1, "again\n");
        assert!(crate::common::logs(&runtime, &up, Stream::Stdout).await.contains("one"));
        runtime.signal(&up, 9).await.unwrap();
        assert_eq!(runtime.wait(&up).await.unwrap().code, 137);
        let error = runtime.create(script("up", "true")).await.unwrap_err().to_string();
        assert!(error.starts_with("Conflict. The container name \"/up\""), "{error}");
    });
}

/// Deletes all files and sockets, as a cleaner of `/run` does.
fn clean(directory: &Path) {
    for entry in fs::read_dir(directory).expect("the bundle exists").flatten() {
        if entry.path().is_dir() {
            clean(&entry.path());
        } else {
            fs::remove_file(entry.path()).expect("the file was just listed");
        }
    }
}

#[test]
fn a_container_survives_the_loss_of_its_run_time_files() {
    let home = Home::new();
    let is_confined = async |runtime: &Runtime| {
        exec(runtime, "kept", shell("grep Seccomp: /proc/self/status")).await.1 == "Seccomp:\t2\n"
    };
    let before = daemon(async {
        let runtime = home.runtime().await;
        let spec = ContainerSpec { temporary: true, ..script("kept", "exec sleep 600") };
        let id = runtime.create(spec).await.unwrap().id;
        let change = |spec: &mut ContainerSpec| spec.hostname = Some("given".to_owned());
        runtime.update_for_start(&id, change).await.unwrap();
        runtime.start(&id).await.unwrap();
        clean(&home.bundle(&id));
        assert!(is_confined(&runtime).await);
        fs::remove_file(home.bundle(&id).join("seccomp.bpf")).unwrap();
        assert!(is_confined(&runtime).await);
        runtime.inspect(&id).unwrap()
    });
    let bundle = home.bundle(&before.id);
    clean(&bundle);
    daemon(async {
        let runtime = home.runtime().await;
        let after = runtime.inspect("kept").unwrap();
        assert_eq!(after.state, ContainerState::Running);
        assert_eq!(after.pid, before.pid);
        assert_eq!(after.spec.hostname.as_deref(), Some("given"));
        fs::remove_dir_all(&bundle).unwrap();
        runtime.signal("kept", Signal::CONT.as_raw()).await.unwrap();
        assert!(is_confined(&runtime).await);
        runtime.signal("kept", 9).await.unwrap();
        let status = runtime.wait("kept").await.unwrap();
        assert_eq!(status.code, 137);
        assert_eq!(status.error, None);
    });
}

#[test]
fn a_shim_that_cannot_restore_its_lock_still_counts_as_running() {
    let home = Home::new();
    let before = daemon(async {
        let runtime = home.runtime().await;
        let id = run(&runtime, script("kept", "exec sleep 600")).await;
        runtime.inspect(&id).unwrap()
    });
    let first_process = Pid::from_raw(before.pid.unwrap()).unwrap();
    let shim = shoal_processes::deleted::parent_of(first_process).unwrap();
    kill_process(shim, Signal::STOP).unwrap();
    clean(&home.bundle(&before.id));
    daemon(async {
        let runtime = home.runtime().await;
        let state = runtime.inspect("kept").unwrap().state;
        kill_process(shim, Signal::CONT).unwrap();
        assert_eq!(state, ContainerState::Running);
        assert_eq!(exec(&runtime, "kept", shell("echo hi")).await.1, "hi\n");
        runtime.remove("kept", true).await.unwrap();
    });
}

#[test]
fn the_end_of_a_temporary_container_is_known_until_the_host_goes_down() {
    let home = Home::new();
    let found = |id: &str| {
        daemon(async {
            let runtime = home.runtime().await;
            let hostname = runtime.inspect(id).unwrap().spec.hostname;
            (runtime.wait(id).await.unwrap().code, hostname)
        })
    };
    let id = daemon(async {
        let runtime = home.runtime().await;
        let spec = ContainerSpec { temporary: true, ..script("brief", "exit 3") };
        let id = runtime.create(spec).await.unwrap().id;
        let change = |spec: &mut ContainerSpec| spec.hostname = Some("given".to_owned());
        runtime.update_for_start(&id, change).await.unwrap();
        runtime.start(&id).await.unwrap();
        assert_eq!(runtime.wait(&id).await.unwrap().code, 3);
        id
    });
    assert_eq!(found(&id), (3, Some("given".to_owned())));
    fs::remove_dir_all(home.bundle(&id)).unwrap();
    assert_eq!(found(&id), (255, None), "as after a boot");
}

#[test]
fn a_daemon_that_dies_in_the_middle_of_a_start_leaves_a_container_that_the_next_one_finds() {
    let home = Home::new();
    let mut found = Vec::new();
    // If this thread stalls, even the shortest delay lets the shim start. So that one is repeated.
    for delay in [2, 5, 10, 20, 40, 80, 160].into_iter().chain([0; 50]) {
        let id = daemon(async {
            let runtime = home.runtime().await;
            let spec = script(&format!("cut-{delay}"), "while :; do sleep 0.1; done");
            let id = runtime.create(spec).await.unwrap().id;
            let start = runtime.start(&id);
            let _ = tokio::time::timeout(Duration::from_millis(delay), start).await;
            id
        });
        daemon(async {
            let runtime = home.runtime().await;
            let state = runtime.inspect(&id).unwrap().state;
            match state {
                ContainerState::Created => runtime.start(&id).await.unwrap(),
                ContainerState::Running => {}
                ContainerState::Exited(status) => panic!("after {delay} ms: {status:?}"),
            }
            found.push(state);
            // The container runs and accepts requests at once, although another daemon started it.
            assert_eq!(exec(&runtime, &id, shell("echo hi")).await.1, "hi\n");
            until("the container's pid", || runtime.inspect(&id).unwrap().pid.is_some()).await;
            runtime.remove(&id, true).await.unwrap();
            assert!(!home.v2_node(&id).exists());
        });
        if delay == 0 && found.contains(&ContainerState::Created) {
            break;
        }
    }
    assert!(
        found.contains(&ContainerState::Created),
        "no start was cut before its shim: {found:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_shim_ends_its_container_and_is_recorded_as_lost() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, script("victim", "echo ready; while :; do sleep 0.1; done")).await;
    logged(&runtime, &id, "ready").await;
    kill_process(shim_of(&runtime, &id), Signal::KILL).unwrap();
    let wait = tokio::time::timeout(PATIENCE, runtime.wait(&id)).await;
    let status = wait.unwrap().unwrap();
    assert_eq!((status.code, status.signal), (137, Some(9)));
    assert!(status.error.unwrap().contains("shim lost"));
    assert!(!home.v2_node(&id).exists(), "none of its processes remains");
    // The container can be started again.
    runtime.start(&id).await.unwrap();
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shim_that_is_killed_while_it_delivers_the_last_output_leaves_the_exit_code() {
    let home = Home::new();
    let runtime = home.runtime().await;
    // Nothing listens here, so the shim tries for seconds to deliver the container's line.
    let address = format!("unix://{}", home.dir.path().join("no-server").display());
    let log = LogConfig::parse("syslog", [("syslog-address".to_owned(), address)].into()).unwrap();
    let polite = "trap 'exit 7' TERM; echo ready; while :; do sleep 0.05; done";
    let id = run(&runtime, ContainerSpec { log, ..script("late", polite) }).await;
    logged(&runtime, &id, "ready").await;
    let (shim, init) = (shim_of(&runtime, &id), runtime.inspect(&id).unwrap().pid.unwrap());
    kill_process(Pid::from_raw(init).unwrap(), Signal::TERM).unwrap();
    until("the container ends", || home.bundle(&id).join("early-exit.json").exists()).await;
    assert_eq!(runtime.inspect(&id).unwrap().state, ContainerState::Running, "not reported yet");
    kill_process(shim, Signal::KILL).unwrap();
    let status = runtime.wait(&id).await.unwrap();
    assert_eq!((status.code, status.error), (7, None));
    // The next run does not inherit that code.
    runtime.start(&id).await.unwrap();
    kill_process(shim_of(&runtime, &id), Signal::KILL).unwrap();
    assert_eq!(runtime.wait(&id).await.unwrap().code, 137);
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_process_of_a_container_is_in_its_version_2_cgroup() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, script("member", "sleep 100 & echo ready; wait")).await;
    logged(&runtime, &id, "ready").await;
    let members = || fs::read_to_string(home.v2_node(&id).join("cgroup.procs")).unwrap();
    assert_eq!(members().lines().count(), 2);
    let session = runtime.exec(&id, shell("sleep 100 & echo in; wait")).await.unwrap();
    let mut output = session.output;
    output.recv().await.unwrap();
    // The shell and its child. The helper that waits for the shell is in the shim's cgroup.
    assert_eq!(members().lines().count(), 4);
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_runtime_completes_an_unfinished_removal_and_creation() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, script("gone", "true")).await;
    runtime.wait(&id).await.unwrap();
    drop(runtime);
    let containers = home.dir.path().join("containers");
    fs::rename(containers.join(&id), containers.join(format!(".removing-{id}"))).unwrap();
    fs::create_dir(containers.join("f".repeat(64))).unwrap();
    let runtime = home.runtime().await;
    assert!(runtime.list().is_empty());
    for directory in ["containers", "run", "images/snapshots"] {
        assert_eq!(
            fs::read_dir(home.dir.path().join(directory)).unwrap().count(),
            0,
            "{directory}"
        );
    }
}

/// A container's shim: the parent of its first process.
#[expect(clippy::unwrap_used, reason = "a container that does not run fails its test")]
fn shim_of(runtime: &Runtime, id: &str) -> Pid {
    let init = runtime.inspect(id).unwrap().pid.unwrap();
    let status = fs::read_to_string(format!("/proc/{init}/status")).unwrap();
    let parent = status.lines().find_map(|l| l.strip_prefix("PPid:\t")).unwrap();
    Pid::from_raw(parent.parse().unwrap()).unwrap()
}

/// A file system of 1 MiB. Dropping it unmounts it.
struct Disk(PathBuf);

#[expect(clippy::unwrap_used, reason = "a test ends at the first surprise")]
impl Disk {
    fn new(at: &Path) -> Disk {
        fs::create_dir_all(at).unwrap();
        mount("disk", at, "tmpfs", MountFlags::empty(), Some(c"size=1m")).unwrap();
        Disk(at.to_owned())
    }

    fn fill(&self) {
        let mut file = File::create(self.0.join("filler")).unwrap();
        while file.write_all(&[1; 4096]).is_ok() {}
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_exit_status_is_recorded_even_if_the_disk_is_full() {
    let home = Home::new();
    let disk = Disk::new(&home.dir.path().join("containers"));
    let runtime = home.runtime().await;
    let polite = "trap 'exit 7' TERM; echo ready; while :; do sleep 0.05; done";
    let ended = run(&runtime, script("ended", polite)).await;
    let lost = run(&runtime, script("lost", polite)).await;
    logged(&runtime, &ended, "ready").await;
    disk.fill();
    runtime.stop(&ended, None).await.unwrap();
    kill_process(shim_of(&runtime, &lost), Signal::KILL).unwrap();
    let code = async |runtime: &Runtime, id: &str| {
        let wait =
            tokio::time::timeout(timing::limit(Duration::from_secs(9)), runtime.wait(id)).await;
        wait.expect("it takes too long").unwrap().code
    };
    assert_eq!((code(&runtime, &ended).await, code(&runtime, &lost).await), (7, 137));
    drop(runtime);
    let runtime = home.runtime().await;
    assert_eq!((code(&runtime, &ended).await, code(&runtime, &lost).await), (7, 137));
    runtime.remove(&ended, false).await.unwrap();
    runtime.remove(&lost, false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exec_works_even_if_the_run_time_directory_is_full() {
    let home = Home::new();
    let disk = Disk::new(&home.dir.path().join("run"));
    let runtime = home.runtime().await;
    let id = run(&runtime, script("up", "exec sleep 100")).await;
    disk.fill();
    for tty in [false, true] {
        let spec = ExecSpec { tty, ..shell("echo here; exit 7") };
        let (code, out, err) = exec(&runtime, &id, spec).await;
        assert_eq!((code, out.trim_end()), (7, "here"), "{err}");
    }
    for directory in [home.bundle(&id), home.dir.path().join("containers").join(&id)] {
        let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
        let left: Vec<_> = names.filter(|n| n.to_string_lossy().starts_with("exec-")).collect();
        assert!(left.is_empty(), "{left:?}");
    }
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_container_does_not_prevent_others_from_being_loaded() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let damaged = run(&runtime, script("damaged", "exit 3")).await;
    runtime.wait(&damaged).await.unwrap();
    let well = run(&runtime, script("well", "exec sleep 100")).await;
    drop(runtime);
    let containers = home.dir.path().join("containers");
    for file in ["started.json", "exit.json"] {
        fs::write(containers.join(&damaged).join(file), "{").unwrap();
    }
    // No user can delete files in this directory.
    let stuck = containers.join(format!(".removing-{}", "e".repeat(64)));
    let disk = Disk::new(&stuck.join("disk"));
    let runtime = home.runtime().await;
    assert_eq!(runtime.inspect(&well).unwrap().state, ContainerState::Running);
    assert_eq!(runtime.wait(&damaged).await.unwrap().code, 3, "as the shim noted it early");
    drop(disk);
    runtime.remove(&damaged, false).await.unwrap();
    runtime.remove(&well, true).await.unwrap();
}

async fn is_gone_soon(runtime: &Runtime, id: &str) {
    until("the container is removed", || runtime.inspect(id).is_err()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_removal_is_repeated_until_it_succeeds() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, script("sticky", "true")).await;
    runtime.wait(&id).await.unwrap();
    let disk = Disk::new(&home.bundle(&id).join("disk"));
    let error = runtime.remove(&id, false).await.unwrap_err().to_string();
    assert!(error.contains("cannot delete"), "{error}");
    let error = runtime.start(&id).await.unwrap_err().to_string();
    assert!(error.contains("marked for removal"), "{error}");
    drop(disk);
    is_gone_soon(&runtime, &id).await;
    for directory in ["containers", "run", "images/snapshots"] {
        assert_eq!(
            fs::read_dir(home.dir.path().join(directory)).unwrap().count(),
            0,
            "{directory}"
        );
    }
}

/// A process that is stopped until this is dropped.
struct Stopped(Pid);

impl Drop for Stopped {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::CONT);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_container_results_in_an_error_and_is_removed_when_it_ends() {
    let home = Home::new();
    let kill_timeout = Duration::from_millis(600);
    let runtime = home.runtime_with(RuntimeConfig { kill_timeout, ..home.config() }).await;
    let id = run(&runtime, script("hung", "while :; do sleep 0.1; done")).await;
    let shim = shim_of(&runtime, &id);
    kill_process(shim, Signal::STOP).unwrap();
    let stopped = Stopped(shim);
    let begin = Instant::now();
    let error = runtime.remove(&id, true).await.unwrap_err().to_string();
    assert!(error.contains("has not exited within"), "{error}");
    timing::at_most(begin.elapsed(), Duration::from_secs(5), "giving up on the removal");
    // The container's other processes were killed without the shim.
    let left = || fs::read_to_string(home.v2_node(&id).join("cgroup.procs")).unwrap();
    until("no process is left", || left().is_empty()).await;
    drop(stopped);
    is_gone_soon(&runtime, &id).await;
}
