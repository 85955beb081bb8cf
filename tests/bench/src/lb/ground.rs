//! A network namespace, a BPF file system and a control group for one measurement. Dropping the
//! value removes them.

use anyhow::{Context as _, ensure};
use rustix::{
    mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount},
    thread::{UnshareFlags, unshare_unsafe},
};
use shoal_lb::{Lb, LbConfig, cgroup_root};
use std::{
    env, fs,
    io::{self, Write as _},
    net::UdpSocket,
    os::fd::AsRawFd as _,
    path::PathBuf,
    process::{Command, Stdio, id},
    thread,
    time::Duration,
};

/// Environment of the load balancer during a measurement.
pub(super) struct Ground {
    config: LbConfig,
    directory: PathBuf,
}

impl Ground {
    /// Runs a measurement in a thread with its own namespaces.
    pub(super) fn with<T: Send>(
        measure: impl FnOnce(&Ground) -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        thread::scope(|scope| {
            let thread = scope.spawn(|| {
                #[expect(unsafe_code, reason = "unshare of a thread")]
                // SAFETY: only this thread changes its namespaces, and it ends with the
                // measurement.
                unsafe { unshare_unsafe(UnshareFlags::NEWNS | UnshareFlags::NEWNET) }
                    .context("cannot create a namespace: run this as root")?;
                let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
                mount_change("/", private)?;
                let directory = env::temp_dir().join(format!("shoal-bench-{}", id()));
                let cgroup = cgroup_root().context("no cgroup v2 file system is mounted")?;
                let config = LbConfig {
                    uses_bbr: true,
                    bpf_root: directory.join("bpf"),
                    cgroup: cgroup.join(format!("shoal-bench-{}", id())),
                    flows: shoal_lb::FlowSettings::default(),
                };
                measure(&Ground { config, directory })
            });
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    pub(super) fn open(&self) -> anyhow::Result<Lb> {
        let mut lb = Lb::open(&self.config)?;
        lb.load_group(shoal_lb::ProgramGroup::Containers)?;
        Ok(lb)
    }

    /// Moves this process into the control group to which the load balancer's socket programs are
    /// attached.
    pub(super) fn enter(&self) -> anyhow::Result<()> {
        let list = self.config.cgroup.join("cgroup.procs");
        fs::write(&list, id().to_string())
            .with_context(|| format!("cannot write {}", list.display()))
    }

    /// Returns the cookie of the measurement's network namespace.
    pub(super) fn netns_cookie(&self) -> anyhow::Result<u64> {
        let socket = UdpSocket::bind("127.0.0.1:0").or_else(|_| UdpSocket::bind("0.0.0.0:0"))?;
        let (mut cookie, mut length) = (0_u64, size_of::<u64>() as libc::socklen_t);
        #[expect(unsafe_code, reason = "an option no library knows")]
        // SAFETY: the buffer has the given length.
        let refused = unsafe {
            libc::getsockopt(
                socket.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_NETNS_COOKIE,
                (&raw mut cookie).cast(),
                &raw mut length,
            )
        };
        ensure!(refused == 0, "SO_NETNS_COOKIE: {}", io::Error::last_os_error());
        Ok(cookie)
    }

    /// Moves this process out of the control group, so that the group can be removed.
    pub(super) fn leave(&self) -> anyhow::Result<()> {
        let parent = self.config.cgroup.parent().context("the group has no parent")?;
        Ok(fs::write(parent.join("cgroup.procs"), id().to_string())?)
    }
}

impl Drop for Ground {
    fn drop(&mut self) {
        // Errors are ignored. The names of what remains show its origin.
        let _ = unmount(&self.config.bpf_root, UnmountFlags::DETACH);
        let _ = fs::remove_dir_all(&self.directory);
        for _ in 0..40 {
            if !self.config.cgroup.exists() || fs::remove_dir(&self.config.cgroup).is_ok() {
                return;
            }
            thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Passes a file of commands to `nft`.
pub(super) fn nft(mut command: Command, rules: &str) -> anyhow::Result<()> {
    let mut child = command
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .spawn()
        .context("cannot start nft (package nftables)")?;
    child.stdin.take().context("nft has no input")?.write_all(rules.as_bytes())?;
    let status = child.wait()?;
    ensure!(status.success(), "nft failed ({status})");
    Ok(())
}
