//! The process.
//!
//! All state is behind one lock, which is held while a table is applied, so tables are applied one
//! by one.
mod confinement;
mod files;
mod key;
mod requests;
mod table;

use crate::{
    CipherChoice, NetClientError,
    containers::NameServers,
    engine::{AnyEngine, EngineChoice},
    handover::{self, HandoverResources},
    protocol::NetTable,
    resolvers,
    wireguard::{self, Socket},
};
use files::RuntimeFiles;
use rustix::{io::Errno, net::netdevice::name_to_index};
use shoal_common::{spawn, tick};
use shoal_dns::{DomainResolver, Forwarder, NameServerState};
use shoal_links::{Links, LinksError};
use shoal_overlay::{EngineConfig, Offload, PrivateKey};
use shoal_processes::{ControlSocket, deleted};
use std::{
    fs, io,
    net::SocketAddr,
    os::{
        fd::{AsFd as _, BorrowedFd},
        unix::{fs::PermissionsExt, net::UnixListener as Listener},
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use tokio::{
    net::UnixStream,
    sync::{Mutex, Notify, mpsc, watch},
};
use zeroize::Zeroizing;

pub use files::LOCK_FILE;

/// How often the engine, the host's resolvers and the process's files are checked.
const LIFE_CHECK: Duration = Duration::from_secs(1);

/// Arguments of the process.
#[derive(Clone, Debug)]
pub struct NetArguments {
    /// Control socket to listen at.
    pub socket: PathBuf,
    /// Directory for the private key; survives a reboot.
    pub state: PathBuf,
    /// Directory for the last table; need not survive a reboot.
    pub runtime: PathBuf,
    /// Directory of the pinned maps, in which it opens the addresses of allowed names.
    pub bpf_root: Option<PathBuf>,
    /// Name of the overlay device.
    pub device: String,
    /// UDP port.
    pub port: u16,
    /// MTU of the overlay device in bytes; longer packets are fragmented.
    pub mtu: u32,
    /// Resolvers for names outside the cluster. If empty, those of `/etc/resolv.conf`, whose changes
    /// apply within a second.
    pub resolvers: Vec<SocketAddr>,
    /// Resolvers for the names of some domains.
    pub domain_resolvers: Vec<DomainResolver>,
    /// Addresses at which clients outside the cluster can resolve names.
    pub listen: Vec<SocketAddr>,
    /// The engine.
    pub engine: EngineChoice,
    /// The cipher.
    pub cipher: CipherChoice,
    /// Kernel offloads that are not to be used.
    pub without_offloads: Vec<Offload>,
    /// Whether the overlay's threads always sleep while they wait for a packet.
    pub without_polling: bool,
    /// Whether these threads carry all packets, and eBPF programs encrypt none.
    pub without_lane: bool,
    /// Whether distant TLS paths keep the host's congestion control.
    pub without_bbr: bool,
    /// Take over from the process that listens at the socket, if there is one.
    pub replace: bool,
}

/// Why the process ended or could not start.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// A file or socket cannot be used.
    #[error("cannot use {path}")]
    File {
        /// The path.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// The kernel refuses to confine the process.
    #[error("cannot drop privileges")]
    Confine(#[source] io::Error),
    /// Its threads cannot be started.
    #[error("cannot start a runtime")]
    Runtime(#[source] io::Error),
    /// Another process uses the directory.
    #[error("another shoal net process uses {0}; stop it, or use another --exec-root")]
    Running(PathBuf),
    /// The private key cannot be used.
    #[error(transparent)]
    Key(#[from] shoal_overlay::KeyError),
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] shoal_overlay::OverlayError),
    /// Configuring the device failed.
    #[error(transparent)]
    Links(#[from] LinksError),
    /// The engine's thread ended, so no packets are carried. The daemon starts another process.
    #[error("the overlay engine of {0} ended")]
    EngineEnded(String),
    /// The other process did not hand over.
    #[error("cannot take over from the running process")]
    Handover(#[source] NetClientError),
    /// The running process uses the other engine.
    #[error(
        "cannot switch the overlay engine to {0} without interrupting traffic: stop the running \
         shoal net process, and the daemon starts one with {0}"
    )]
    OtherEngine(EngineChoice),
}

pub(crate) struct Process {
    pub(crate) engine: AnyEngine,
    key: PrivateKey,
    /// Whether sessions may have AES-256-GCM, if the other node accepts it, too.
    accepts_aes: bool,
    links: Links,
    pub(crate) names: Arc<NameServerState>,
    device: String,
    table_file: PathBuf,
    /// Whether to use the host's resolvers, and follow their changes.
    follow_host: bool,
    domain_resolvers: Vec<DomainResolver>,
    /// Where names are served to clients outside the cluster.
    listen: Vec<SocketAddr>,
    pub(crate) state: Mutex<Applied>,
    /// Notified when the set of unresponsive peers changes.
    peer_changes: watch::Receiver<()>,
    stop: Notify,
    /// Receives connections of processes that want to take over.
    handovers: mpsc::Sender<UnixStream>,
    /// Receives replacements for a control socket whose file was deleted.
    control_sockets: mpsc::Sender<ControlSocket>,
}

#[derive(Default)]
pub(crate) struct Applied {
    table: NetTable,
    /// Number of tables so far.
    number: u64,
    /// Whether the table is on disk, and when one was last written.
    is_saved: bool,
    last_save: Option<Instant>,
    journal: shoal_common::Journal,
    ifindex: u32,
    resolvers: Vec<SocketAddr>,
    pub(crate) servers: NameServers,
}

/// Runs until it receives a stop request. There must be no other thread yet, since it would keep all
/// privileges.
///
/// # Errors
/// When it cannot start.
pub fn run(arguments: NetArguments) -> Result<(), NetError> {
    if !arguments.without_bbr {
        shoal_common::congestion::enable();
    }
    let _kept = confinement::enter(&arguments)?;
    let runtime = tokio::runtime::Runtime::new().map_err(NetError::Runtime)?;
    let result = runtime.block_on(serve(arguments));
    runtime.shutdown_background();
    result
}

async fn serve(arguments: NetArguments) -> Result<(), NetError> {
    let at = |path: &Path| {
        let path = path.to_owned();
        move |source| NetError::File { path, source }
    };
    let resources = match arguments.replace {
        true => handover::request(&arguments.socket).await.map_err(NetError::Handover)?,
        false => None,
    };
    let key = key::load(&arguments.state.join("wireguard.key"))?;
    let resolvers = match arguments.resolvers.as_slice() {
        [] => resolvers::of_host(),
        given => given.to_vec(),
    };
    let forwarder = Forwarder::new(&resolvers).for_domains(&arguments.domain_resolvers);
    let (peer_changes_sender, peer_changes) = watch::channel(());
    let config = EngineConfig {
        device: arguments.device.clone(),
        listen_port: arguments.port,
        private_key: key.clone(),
        mtu: arguments.mtu,
        workers: None,
        accepts_aes: arguments.cipher.allows_aes(),
        disabled_offloads: arguments.without_offloads,
        polls: !arguments.without_polling,
        lane: !arguments.without_lane,
        responsiveness_changed: Some(Arc::new(move || peer_changes_sender.send_replace(()))),
    };
    let (engine, lock, servers, previous) = match resources {
        Some(HandoverResources { engine, lock, listener, sockets, stream }) => {
            let engine = AnyEngine::take_over(arguments.engine, config, engine)?;
            (engine, lock, NameServers::with_sockets(sockets), Some((listener, stream)))
        }
        None => {
            let lock = files::lock(&arguments.runtime)?;
            let engine = AnyEngine::start(arguments.engine, config)?;
            (engine, lock, NameServers::default(), None)
        }
    };
    let (handovers, mut handover_requests) = mpsc::channel(1);
    let (control_sockets, mut new_control_sockets) = mpsc::channel(1);
    let mut files = RuntimeFiles::new(&arguments.runtime, lock);
    let process = Arc::new(Process {
        accepts_aes: arguments.cipher.allows_aes() && engine.knows_aes(),
        engine,
        key,
        links: Links::new()?,
        names: Arc::new(name_servers(forwarder, arguments.bpf_root.as_deref())),
        device: arguments.device,
        table_file: arguments.runtime.join("table.json"),
        follow_host: arguments.resolvers.is_empty(),
        domain_resolvers: arguments.domain_resolvers,
        listen: arguments.listen,
        state: Mutex::new(Applied { resolvers, servers, ..Applied::default() }),
        peer_changes,
        stop: Notify::new(),
        handovers,
        control_sockets,
    });
    process.resume(arguments.mtu).await?;
    let listener = match previous {
        Some((listener, stream)) => {
            handover::take_over(&process, stream)
                .await
                .map_err(|source| NetError::Handover(source.into()))?;
            listener
        }
        None => listen(&arguments.socket).map_err(at(&arguments.socket))?,
    };
    let mut listener = deleted::hold(&arguments.socket)
        .and_then(|file| ControlSocket::listen(listener, file))
        .map_err(at(&arguments.socket))?;
    let mut tools = process.serve_tools();
    // Without Landlock, loading the eBPF objects has parsed the kernel's BTF.
    shoal_lb::trim_heap();
    shoal_confine::NET.filter_process().map_err(NetError::Confine)?;
    if let Some(streams) = process.engine.streams() {
        spawn(crate::streams::dial_on_request(streams));
    }
    loop {
        tokio::select! {
            () = process.stop.notified() => break,
            () = tick(LIFE_CHECK) => {
                if !process.engine.is_running() {
                    return Err(NetError::EngineEnded(process.device.clone()));
                }
                process.check_device_name(listener.as_fd())?;
                // While a table is being applied, it is saved afterwards.
                if let Ok(mut state) = process.state.try_lock() {
                    process.follow_host(&mut state);
                    process.save(&mut state);
                    files.restore(&process, &mut state);
                }
            }
            Some(new) = new_control_sockets.recv() => listener = new,
            Some(stream) = handover_requests.recv() => {
                tools.iter_mut().for_each(Socket::step_aside);
                let own = [files.lock.as_fd(), listener.as_fd()];
                let Err(error) = handover::hand_over(&process, own, stream).await else {
                    process.engine.close_lanes();
                    return Ok(());
                };
                tracing::warn!(
                    %error,
                    "a new shoal net process failed to take over; this one continues"
                );
                process.engine.take_up()?;
                process.restart_name_servers().await;
                tools.iter_mut().for_each(Socket::come_back);
            }
            accepted = listener.accept() => match accepted {
                Ok(stream) => drop(spawn(requests::serve(Arc::clone(&process), stream))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept on the control socket");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            },
        }
    }
    process.engine.close_lanes();
    process.engine.remove_device();
    // The node has left the cluster, so a later process must not find the table.
    let _ = fs::remove_file(&process.table_file);
    let _ = fs::remove_file(&arguments.socket);
    Ok(())
}

fn name_servers(forwarder: Forwarder, bpf_root: Option<&Path>) -> NameServerState {
    let names = NameServerState::new(forwarder).answering_in_kernel();
    match bpf_root.map(shoal_lb::AnswerMaps::open) {
        Some(Ok(maps)) => names.opening_in(maps),
        Some(Err(error)) => {
            tracing::error!(%error, "services with an egress allowlist cannot resolve names");
            names
        }
        None => names,
    }
}

fn listen(socket: &Path) -> io::Result<Listener> {
    match fs::remove_file(socket) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let listener = Listener::bind(socket)?;
    fs::set_permissions(socket, fs::Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

impl Process {
    /// Fails if another program has renamed the TUN device. That device ends with this process, and
    /// the next process creates one with the right name. The kernel's WireGuard would keep its port.
    /// Any socket can ask for that, at a fraction of the cost of netlink.
    fn check_device_name(&self, socket: BorrowedFd<'_>) -> Result<(), NetError> {
        if let AnyEngine::Userspace(_) = self.engine
            && name_to_index(socket, &self.device) == Err(Errno::NODEV)
        {
            return Err(LinksError::NoLink(self.device.clone()).into());
        }
        Ok(())
    }

    /// Serves WireGuard's tools until the process ends.
    fn serve_tools(self: &Arc<Process>) -> Option<Socket> {
        let device = &self.device;
        let warn = |error: &io::Error| {
            tracing::warn!(device, %error, "cannot serve WireGuard's socket for `wg show`");
        };
        let socket = Socket::open(device).inspect_err(warn).ok()?;
        let (process, listener) = (Arc::clone(self), Arc::clone(&socket.listener));
        spawn(async move {
            loop {
                let describe = async || process.describe().await;
                let answered = match listener.accept().await {
                    Ok((stream, _)) => wireguard::answer(stream, describe).await,
                    Err(error) => {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                        Err(error)
                    }
                };
                if let Err(error) = answered {
                    tracing::debug!(%error, "cannot answer a request of WireGuard's tools");
                }
            }
        });
        Some(socket)
    }

    async fn describe(&self) -> Zeroizing<String> {
        let (engine, state) = (self.engine.status(), self.state.lock().await);
        let port = self.engine.listen_port();
        wireguard::text(&self.key, port, &state.table, &engine, SystemTime::now())
    }
}
