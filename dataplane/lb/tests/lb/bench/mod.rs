//! Namespaces, a BPF file system and a control group for one test, which end with it.
#![expect(unsafe_code, reason = "unshare of a thread")]
#![expect(unreachable_pub, reason = "a module of a test program")]
use rustix::{
    mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount},
    thread::{UnshareFlags, unshare_unsafe},
};
use shoal_lb::{FlowSettings, Hook, Lb, LbConfig, cgroup_root, probe_host};
use std::{fs, path::Path, process::Command, thread, time::Duration};

/// An error with all its causes.
pub fn chain(error: impl Into<anyhow::Error>) -> String {
    format!("{:#}", error.into())
}

/// The environment of one test.
pub struct Bench {
    pub config: LbConfig,
    /// Hook by which programs are attached to interfaces.
    pub hook: Hook,
    pub dir: tempfile::TempDir,
}

impl Bench {
    pub fn open(&self) -> Lb {
        Lb::open_with_hook(self.hook, &self.config).map_err(chain).unwrap()
    }

    /// Opens the load balancer like a version with other programs, which adopts no attached ones.
    pub fn upgrade(&self) -> Lb {
        let layout = fs::read_dir(&self.config.bpf_root).unwrap().next().unwrap().unwrap().path();
        for pin in fs::read_dir(layout).unwrap().map(|entry| entry.unwrap().path()) {
            if pin.file_name().unwrap().to_string_lossy().starts_with("program-") {
                fs::remove_file(pin).unwrap();
            }
        }
        self.open()
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        // A mounted directory cannot be removed. The last mount is on top.
        let table = fs::read_to_string("/proc/thread-self/mountinfo").unwrap_or_default();
        for point in table.lines().rev().filter_map(|line| line.split(' ').nth(4)) {
            if Path::new(point).starts_with(self.dir.path()) {
                let _ = unmount(point, UnmountFlags::DETACH);
            }
        }
        // A group can be removed once its last process has been reaped.
        for _ in 0..40 {
            if !self.config.cgroup.exists() || fs::remove_dir(&self.config.cgroup).is_ok() {
                return;
            }
            thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Runs a test once for each hook by which this kernel attaches programs to interfaces.
pub fn bench_each(name: &str, test: impl Fn(&Bench) + Sync) {
    let hooks = match probe_host().hook() {
        Hook::Tcx => vec![Hook::Tcx, Hook::Clsact],
        Hook::Clsact => vec![Hook::Clsact],
    };
    for hook in hooks {
        eprintln!("{hook:?}");
        bench_by(hook, name, &test);
    }
}

/// Runs a test on a thread with namespaces of its own.
pub fn bench_by(hook: Hook, name: &str, test: impl FnOnce(&Bench) + Send) {
    thread::scope(|scope| {
        let run = scope.spawn(|| {
            // SAFETY: only this thread changes, and it ends with the test.
            unsafe { unshare_unsafe(UnshareFlags::NEWNS | UnshareFlags::NEWNET) }.unwrap();
            let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
            mount_change("/", private).unwrap();
            let dir = tempfile::tempdir().unwrap();
            let cgroup = cgroup_root().expect("a cgroup v2 file system");
            let bench = Bench {
                config: LbConfig {
                    uses_bbr: true,
                    bpf_root: dir.path().join("bpf"),
                    cgroup: cgroup.join(format!("shoal-lb-{name}-{}", std::process::id())),
                    flows: FlowSettings::default(),
                },
                hook,
                dir,
            };
            run("ip link set lo up");
            test(&bench);
        });
        run.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

pub fn run(command: &str) {
    let mut words = command.split(' ');
    let output = Command::new(words.next().unwrap()).args(words).output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
}

pub fn uplink(ifname: &str) -> shoal_lb::Post {
    shoal_lb::Post { role: shoal_lb::Role::Uplink, ifname: ifname.to_owned() }
}

pub fn overlay(ifname: &str) -> shoal_lb::Post {
    shoal_lb::Post { role: shoal_lb::Role::Overlay, ifname: ifname.to_owned() }
}
