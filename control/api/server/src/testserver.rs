//! The server over a [`MemorySwarm`] on a socket of its own, and the real `docker` as its client.
//! For tests; needs root, since the container runtime creates a cgroup.
use crate::{ApiContext, Authorization, DaemonInfo, Events, Listener, memory::MemorySwarm, serve};
use shoal_build::{Builder, BuilderConfig};
use shoal_common::spawn;
use shoal_containers::{Runtime, RuntimeConfig};
use shoal_images::{ImageError, ImageStore, Reference};
use shoal_network::{AddressSettings, testing::MemoryNetworks};
use shoal_registry::{Puller, RegistryConfig};
use shoal_standalone::{Standalone, StandaloneConfig};
use std::{
    env, io,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    thread,
};
use tempfile::TempDir;
use tokio::{
    net::UnixListener,
    sync::{mpsc, oneshot},
};

/// A server in a thread; ends when dropped.
pub struct TestServer {
    dir: TempDir,
    cgroup: String,
    /// The cluster behind it.
    pub swarm: Arc<MemorySwarm>,
    /// The context of its handlers.
    pub ctx: ApiContext,
    /// Handle of its tokio runtime.
    pub handle: tokio::runtime::Handle,
    stop: mpsc::Sender<()>,
    thread: Option<thread::JoinHandle<()>>,
}

impl TestServer {
    /// Starts a server.
    pub fn start(swarm: MemorySwarm) -> io::Result<TestServer> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let dir = tempfile::tempdir()?;
        let cgroup = format!("shoal-api-test-{}-{number}", std::process::id());
        let swarm = Arc::new(swarm);
        let (stop, mut stopped) = mpsc::channel(1);
        let (ready, started) = oneshot::channel();
        let (path, parent, cluster) = (dir.path().to_owned(), cgroup.clone(), swarm.clone());
        let thread = thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
            let runtime = runtime.expect("a tokio runtime can be made");
            runtime.block_on(async move {
                let ctx = context(&path, parent, cluster).await;
                let listener = UnixListener::bind(path.join("api.sock"));
                let listener = Listener::Unix(listener.expect("the directory is new"));
                let handle = tokio::runtime::Handle::current();
                // Fails if the test has panicked meanwhile.
                let _ = ready.send((ctx.clone(), handle));
                let served = serve(vec![listener], ctx, async {
                    stopped.recv().await;
                });
                served.await.expect("there is a listener");
            });
            runtime.shutdown_background();
        });
        let (ctx, handle) = started.blocking_recv().map_err(io::Error::other)?;
        Ok(TestServer { dir, cgroup, swarm, ctx, handle, stop, thread: Some(thread) })
    }

    /// Directory of the image store.
    pub fn images(&self) -> PathBuf {
        self.dir.path().join("images")
    }

    /// `unix://…`.
    pub fn host(&self) -> String {
        format!("unix://{}", self.dir.path().join("api.sock").display())
    }

    /// Runs the real `docker` against it, with `input` as its standard input.
    pub fn docker_with(&self, args: &[&str], input: &[u8]) -> io::Result<Output> {
        self.docker_at(&self.host(), args, input)
    }

    /// Runs the real `docker` against another address of the API.
    pub fn docker_at(&self, host: &str, args: &[&str], input: &[u8]) -> io::Result<Output> {
        let mut command = Command::new(docker_program()?);
        command.env("DOCKER_HOST", host).env("DOCKER_CONFIG", self.dir.path()).args(args);
        run(command, input)
    }

    /// Runs the real `docker` against it.
    pub fn docker(&self, args: &[&str]) -> io::Result<Output> {
        self.docker_with(args, b"")
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        // The thread may have ended by a panic already.
        let _ = self.stop.blocking_send(());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        if let Err(e) = shoal_containers::remove_cgroup_parent(&self.cgroup) {
            eprintln!("cgroup {} is left behind: {e}", self.cgroup);
        }
    }
}

#[shoal_common::boxed]
impl crate::ImageSource for MemorySwarm {
    /// Its other nodes have no images.
    async fn fetch(&self, _: Reference, _: Option<String>) -> Result<bool, ImageError> {
        Ok(false)
    }
}

/// Runs a program to its end, with `input` on its standard input.
pub fn run(mut command: Command, input: &[u8]) -> io::Result<Output> {
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = pipes.spawn()?;
    let stdin = child.stdin.take();
    let input = input.to_vec();
    let writer = thread::spawn(move || {
        if let Some(mut stdin) = stdin {
            // A program that does not read its input closes it.
            let _ = io::Write::write_all(&mut stdin, &input);
        }
    });
    let output = child.wait_with_output();
    let _ = writer.join();
    output
}

/// The program that `SHOAL_DOCKER` names, else the one in `PATH`.
fn docker_program() -> io::Result<PathBuf> {
    if let Some(path) = env::var_os("SHOAL_DOCKER") {
        return Ok(path.into());
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&path).map(|p| p.join("docker")).find(|p| p.is_file());
    found.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::NotFound,
            "no docker client: install Debian's docker-cli, or set its path in SHOAL_DOCKER",
        )
    })
}

async fn context(dir: &Path, cgroup: String, swarm: Arc<MemorySwarm>) -> ApiContext {
    let images = ImageStore::open(&dir.join("images"));
    let images = Arc::new(images.expect("a new image store can be made"));
    let id = cgroup.clone();
    let (data, run, cgroup_parent) = (dir.join("build"), dir.join("build-run"), cgroup.clone());
    let builds =
        BuilderConfig { data, run, cgroup_parent, cache_size: 1 << 30, host_cgroupns: false };
    let config = RuntimeConfig::new(dir.join("containers"), dir.join("exec"), cgroup);
    let runtime = Runtime::open(config, images.clone()).await;
    let runtime = runtime.expect("a container runtime can be opened: run the tests as root");
    let containers = Standalone::open(StandaloneConfig {
        runtime: runtime.clone(),
        images: images.clone(),
        networks: Arc::new(MemoryNetworks::default()),
        state_dir: dir.to_owned(),
        hostname: "alpha".to_owned(),
        addresses: AddressSettings::default(),
    });
    let containers = containers.await.expect("a new node has nothing to read");
    let resumed = containers.clone();
    spawn(async move { resumed.resume().await });
    // Tests reach only registries that they have started: requests to other hosts go to a proxy on
    // a closed port.
    let nowhere = Some("http://127.0.0.1:1".to_owned());
    let registries = RegistryConfig {
        certificates: dir.join("certs.d"),
        http_proxy: nowhere.clone(),
        https_proxy: nowhere,
        ..RegistryConfig::default()
    };
    ApiContext {
        metrics: swarm.clone(),
        puller: Arc::new(Puller::new(registries, images.clone())),
        exchange: shoal_image_sharing::Exchange::new(
            images.clone(),
            tokio::sync::watch::channel(None).1,
            Default::default(),
        ),
        builder: Builder::open(builds, images.clone()).await,
        balancing: Arc::clone(&swarm) as _,
        tunnel: Arc::clone(&swarm) as _,
        image_source: Arc::clone(&swarm) as _,
        diagnosis: Arc::clone(&swarm) as _,
        guests: shoal_network::Guests::open(Arc::new(MemoryNetworks::default()), dir.to_owned(), 0)
            .expect("a new directory has no guests"),
        swarm,
        images,
        runtime,
        containers,
        daemon: Arc::new(DaemonInfo {
            id,
            hostname: "alpha".into(),
            kernel_version: "6.1.0".into(),
            operating_system: "Linux".into(),
            os_version: "1".into(),
            architecture: "x86_64".into(),
            cpus: 2,
            memory_bytes: 4 << 30,
            has_ipv6: true,
            data_root: dir.to_owned(),
            own_data_root: dir.to_owned(),
            exec_root: dir.to_owned(),
            settings: Default::default(),
            plugins: Vec::new(),
            generic_resources: Vec::new(),
            warnings: Vec::new(),
            verifies_clients: false,
            version: "0.1.0".into(),
            git_commit: String::new(),
        }),
        authorization: Authorization::default(),
        audit: crate::Audit::new(dir.join("audit")),
        events: Events::default(),
        ui: false,
        feature_routes: Vec::new,
    }
}
