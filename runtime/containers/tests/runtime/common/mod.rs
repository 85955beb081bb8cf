//! A separate runtime for each test. It is removed at the end of the test, even if that fails.

#![expect(clippy::unwrap_used, reason = "a test ends at the first surprise")]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use shoal_containers::{
    ContainerDefaults, ContainerSpec, ExecSession, ExecSpec, LogOptions, Runtime, RuntimeConfig,
    Stream, cgroup_v2_root, new_id, remove_cgroup_parent,
};
use shoal_images::{ImageStore, testimage};
use shoal_test_support::PATIENCE;
use shoal_volumes::{PluginDirectories, VolumesConfig};
use tempfile::TempDir;

/// Image used by all tests.
pub(crate) const IMAGE: &str = "bb:1";

/// Limit of open files for the containers' processes. It is lower than the limit of this process.
pub(crate) const OPEN_FILES: u64 = 777;

pub(crate) struct Home {
    pub(crate) dir: TempDir,
    pub(crate) cgroup_parent: String,
    pub(crate) images: Arc<ImageStore>,
}

impl Home {
    pub(crate) fn new() -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let dir = TempDir::new().unwrap();
        let images = ImageStore::open(&dir.path().join("images")).unwrap();
        let extra: &[(&str, &[u8], u32)] =
            &[("bad", b"\x7fELF nonsense", 0o755), ("plain", b"x", 0o644)];
        let archive =
            testimage::busybox_archive(Path::new("/bin/busybox"), IMAGE, &["sh"], extra).unwrap();
        images.load(archive.as_slice()).unwrap();
        let cgroup_parent = format!("shoal-test-{}-{number}", std::process::id());
        Self { dir, cgroup_parent, images: Arc::new(images) }
    }

    pub(crate) async fn runtime(&self) -> Runtime {
        self.runtime_with(self.config()).await
    }

    pub(crate) async fn runtime_with(&self, config: RuntimeConfig) -> Runtime {
        Runtime::open(config, Arc::clone(&self.images)).await.unwrap()
    }

    pub(crate) fn config(&self) -> RuntimeConfig {
        let shim = env!("CARGO_BIN_EXE_shoal-shim-test");
        RuntimeConfig {
            data_root: self.dir.path().join("containers"),
            exec_root: self.dir.path().join("run"),
            cdi_directories: Vec::new(),
            cgroup_parent: self.cgroup_parent.clone(),
            shim_command: vec![shim.into(), "shim".into()],
            exec_command: vec!["/proc/self/exe".into(), "shim-exec".into()],
            open_files: Some(OPEN_FILES),
            kill_timeout: Duration::from_secs(10),
            volumes: VolumesConfig {
                root: self.dir.path().join("volumes"),
                plugins: PluginDirectories::only(vec![self.dir.path().join("plugins")]),
            },
            defaults: ContainerDefaults::default(),
            kept_logs: None,
        }
    }

    /// Reads a file of a container's cgroup, given its names in versions 1 and 2.
    pub(crate) fn limit(&self, id: &str, controller: &str, v1: &str, v2: &str) -> String {
        let v1 = Path::new("/sys/fs/cgroup")
            .join(controller)
            .join(&self.cgroup_parent)
            .join(id)
            .join(v1);
        let text =
            fs::read_to_string(v1).or_else(|_| fs::read_to_string(self.v2_node(id).join(v2)));
        text.unwrap().trim().to_owned()
    }

    /// The container's cgroup in the version 2 hierarchy.
    pub(crate) fn v2_node(&self, id: &str) -> PathBuf {
        cgroup_v2_root().unwrap().join(&self.cgroup_parent).join(id)
    }

    /// Current mounts of containers' secrets and configs on the host.
    pub(crate) fn file_mounts(&self) -> Vec<PathBuf> {
        let all = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let places = all.lines().filter_map(|l| l.split(' ').nth(4)).map(PathBuf::from);
        places.filter(|p| p.starts_with(self.dir.path()) && p.ends_with("files")).collect()
    }

    pub(crate) fn bundle(&self, id: &str) -> PathBuf {
        self.dir.path().join("run").join(id)
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let parent = cgroup_v2_root().unwrap().join(&self.cgroup_parent);
        let nodes = || fs::read_dir(&parent).into_iter().flatten().flatten().map(|e| e.path());
        for node in nodes().filter(|n| n.is_dir()) {
            let _ = fs::write(node.join("cgroup.kill"), "1");
        }
        // The shims clean up after their containers.
        let end = Instant::now() + Duration::from_secs(10);
        while nodes().any(|n| n.is_dir()) && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(20));
        }
        for entry in fs::read_dir(self.dir.path().join("images/snapshots")).unwrap().flatten() {
            let flags = rustix::mount::UnmountFlags::DETACH;
            let _ = rustix::mount::unmount(entry.path().join("merged"), flags);
        }
        for mount in self.file_mounts() {
            let _ = rustix::mount::unmount(mount, rustix::mount::UnmountFlags::DETACH);
        }
        let _ = remove_cgroup_parent(&self.cgroup_parent);
    }
}

/// A specification that runs a shell script.
pub(crate) fn script(name: &str, script: &str) -> ContainerSpec {
    ContainerSpec {
        id: new_id(),
        name: name.to_owned(),
        image: IMAGE.to_owned(),
        command: Some(["sh", "-c", script].map(str::to_owned).to_vec()),
        ..ContainerSpec::default()
    }
}

/// Creates and starts a container. Returns its id.
pub(crate) async fn run(runtime: &Runtime, spec: ContainerSpec) -> String {
    let id = runtime.create(spec).await.unwrap().id;
    runtime.start(&id).await.unwrap();
    id
}

/// Runs a container to its end. Returns exit code, stdout and stderr.
pub(crate) async fn run_to_end(runtime: &Runtime, spec: ContainerSpec) -> (i32, String, String) {
    let id = run(runtime, spec).await;
    let status = tokio::time::timeout(PATIENCE, runtime.wait(&id)).await;
    let code = status.unwrap().unwrap().code;
    (code, logs(runtime, &id, Stream::Stdout).await, logs(runtime, &id, Stream::Stderr).await)
}

pub(crate) async fn logs(runtime: &Runtime, id: &str, stream: Stream) -> String {
    let options = LogOptions {
        stdout: stream == Stream::Stdout,
        stderr: stream == Stream::Stderr,
        ..LogOptions::default()
    };
    let entries: Vec<_> = runtime.logs(id, options).unwrap().collect().await;
    let bytes: Vec<u8> = entries.into_iter().flat_map(|e| e.unwrap().line.to_vec()).collect();
    String::from_utf8(bytes).unwrap()
}

pub(crate) fn shell(script: &str) -> ExecSpec {
    let cmd = ["sh", "-c", script].map(str::to_owned).to_vec();
    ExecSpec { cmd, ..ExecSpec::default() }
}

/// Runs an exec to its end. Returns exit code, stdout and stderr.
pub(crate) async fn exec(runtime: &Runtime, id: &str, spec: ExecSpec) -> (i32, String, String) {
    finish(runtime.exec(id, spec).await.unwrap()).await
}

pub(crate) async fn finish(mut session: ExecSession) -> (i32, String, String) {
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let all = async {
        while let Some((stream, bytes)) = session.output.recv().await {
            match stream {
                Stream::Stdout => out.extend_from_slice(&bytes),
                Stream::Stderr => err.extend_from_slice(&bytes),
            }
        }
        (&mut session.exit).await.unwrap()
    };
    let code = tokio::time::timeout(PATIENCE, all).await.unwrap();
    (code, String::from_utf8(out).unwrap(), String::from_utf8(err).unwrap())
}

/// Waits until the container's log contains this text.
pub(crate) async fn logged(runtime: &Runtime, id: &str, text: &str) {
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let mut entries = Box::pin(runtime.logs(id, options).unwrap());
    let found = async {
        let mut all = String::new();
        while let Some(entry) = entries.next().await {
            all.push_str(&String::from_utf8_lossy(&entry.unwrap().line));
            if all.contains(text) {
                return;
            }
        }
        panic!("the log ended without {text:?}: {all}");
    };
    tokio::time::timeout(PATIENCE, found).await.unwrap();
}

/// Runs `work` as a daemon, and then aborts all its tasks.
pub(crate) fn daemon<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Runtime::new().unwrap().block_on(work)
}
