//! The daemon: opens the state on disk, resumes membership and containers, and serves API and
//! metrics until it gets a signal. Containers, traffic and DNS continue without it.
mod api_sockets;
mod background;
mod engine;
mod lost_files;
mod node;
mod serving;

use crate::{
    arguments::{DNS_PORT, DaemonArguments},
    installation, memory, presence,
    reload::Reload,
    sockets::{self, TcpAccess},
};
use anyhow::{Context, Result, bail};
use api_sockets::ApiSockets;
use background::Background;
use engine::Engine;
use node::Node;
use rustix::fs::{FlockOperation, flock};
use shoal_api::serve_each;
use shoal_common::{boxed, congestion};
use shoal_lb::FlowSettings;
use shoal_network::{HostFirewall, NodePlaneConfig};
use std::{
    env,
    ffi::OsString,
    fs::{File, OpenOptions},
    io::{Read, Write},
    net::SocketAddr,
    os::unix::net::UnixDatagram,
    path::Path,
};
use tokio::signal::unix::{SignalKind, signal};

/// Runs until SIGTERM or SIGINT.
pub(crate) async fn run(arguments: DaemonArguments, reload: Reload) -> Result<()> {
    let claim = claim_host(&arguments)?;
    if let Err(error) = shoal_support_bundle::record_daemon_log(&arguments.exec_root) {
        tracing::info!(%error, "support bundles may lack the daemon's log");
    }
    let pulse = presence::early_pulse(&arguments.data_root, &arguments.exec_root);
    crate::supervisor::keeper::start(&arguments)?;
    let mut background = Background::start(&arguments)?;

    let settings = arguments.settings()?;
    let plane = plane_config(&arguments, claim.firewall)?;
    let mut sockets = ApiSockets::listen(&arguments, &claim).await?;
    let info = sockets.describe(&arguments, settings, &claim.access)?;
    let engine = Engine::open(&arguments, &claim, &plane.plugins).await?;
    background.attach_runtime(&engine.runtime).await?;
    let node = Node::resume(&arguments, info, plane, &sockets, &engine, &mut background).await?;
    drop(pulse);

    let tasks = serving::start_tasks(&arguments, &node, &mut background).await;
    tracing::info!(hosts = ?sockets.hosts, version = %crate::version::VERSION, "the daemon serves");
    let ctx = serving::api_context(&arguments, engine, &node);
    serving::start_maintenance(&arguments, reload, &ctx, &node, &mut background);
    let listeners = serving::open_api(&arguments, &ctx, &node, &background, &mut sockets);
    notify_systemd();
    let restoring = lost_files::watch(&arguments, &mut sockets.files, ctx.runtime.clone());
    let served = tokio::select! {
        served = serve_each(listeners, ctx, boxed(shutdown_signal()?)) => served,
        never = restoring => match never {},
    };

    serving::shut_down(&arguments, tasks, &node, &mut background, sockets).await;
    Ok(served?)
}

/// The lock on the data root, and the settings that depend on the host.
struct Claim {
    _lock: File,
    /// The group that owns the API's unix sockets.
    group: Option<u32>,
    access: TcpAccess,
    firewall: HostFirewall,
    rotates_logs: bool,
}

/// Checks the host, and makes this process the only daemon of its data root.
fn claim_host(arguments: &DaemonArguments) -> Result<Claim> {
    check_host()?;
    if arguments.live_restore == Some(false) {
        tracing::warn!(
            "containers keep running while the daemon is down, even with --live-restore=false"
        );
    }
    // Sets the process's default crypto provider, which some libraries look for.
    let _ = shoal_common::tls::provider().install_default();
    let group = sockets::group(&arguments.group)?;
    let access = arguments.tls.access()?;
    let lock = crate::roots::claim(&arguments.data_root, &arguments.exec_root, group)?;
    let firewall = installation::host_firewall(arguments.host_firewall, &arguments.data_root);
    let rotates_logs = installation::rotates_logs(&arguments.data_root);
    memory::withstand_pressure();
    if !arguments.without_bbr {
        match congestion::load_bbr() {
            Ok(()) => congestion::enable(),
            Err(error) => tracing::info!(%error, "this kernel has no BBR for distant connections"),
        }
    }
    Ok(Claim { _lock: lock, group, access, firewall, rotates_logs })
}

/// The data plane's settings, still without the addresses of the API.
pub(crate) fn plane_config(
    arguments: &DaemonArguments,
    firewall: HostFirewall,
) -> Result<NodePlaneConfig> {
    let cgroup = shoal_lb::cgroup_root().context("no cgroup v2 file system is mounted")?;
    Ok(NodePlaneConfig {
        data_root: arguments.data_root.clone(),
        exec_root: arguments.exec_root.clone(),
        bpf_root: arguments.bpf_root.clone(),
        flows: FlowSettings { size: arguments.lb_flows, timeouts: arguments.lb_timeouts.clone() },
        edge: shoal_network::EdgeConfig {
            xdp: arguments.xdp,
            firewall,
            firewall_egress: arguments.host_firewall_egress,
            forbids_link_local: arguments.allow_link_local == Some(false),
        },
        cgroup: cgroup.join(&arguments.cgroup_parent),
        uses_bbr: !arguments.without_bbr,
        net_program: net_program(arguments),
        resolvers: arguments
            .containers
            .dns
            .iter()
            .map(|ip| SocketAddr::new(*ip, DNS_PORT))
            .collect(),
        domain_resolvers: arguments.dns_forwards.clone(),
        dns_listen: arguments.dns_listen.clone(),
        served: vec![arguments.metrics_addr],
        host_gateway: arguments.networks.host_gateway()?,
        plugins: arguments.plugin_directories(),
    })
}

/// Program and first arguments of the `shoal net` process.
fn net_program(arguments: &DaemonArguments) -> Vec<OsString> {
    let engine = arguments.overlay_engine.to_string();
    let cipher = arguments.overlay_cipher.to_string();
    let program = ["/proc/self/exe", "net", "--engine", &engine, "--cipher", &cipher];
    let mut program = program.map(OsString::from).to_vec();
    for offload in &arguments.overlay_without_offloads {
        program.extend(["--without-offload".into(), offload.to_string().into()]);
    }
    program.extend(arguments.overlay_without_polling.then(|| "--without-polling".into()));
    program.extend(arguments.overlay_without_lane.then(|| "--without-lane".into()));
    program.extend(arguments.without_bbr.then(|| "--without-bbr".into()));
    program
}

/// Checks the host and lists everything it lacks.
fn check_host() -> Result<()> {
    let problems = shoal_lb::check_host();
    if problems.is_empty() {
        return Ok(());
    }
    let lines: Vec<String> = problems.iter().map(|p| format!("\n  {p}")).collect();
    bail!("this host cannot run the daemon:{}", lines.concat())
}

/// Locks the data root for one daemon. The lock ends with the process.
pub(crate) fn lock(data_root: &Path) -> Result<File> {
    let path = data_root.join("lock");
    let open = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(&path);
    let mut file = open.with_context(|| format!("open {}", path.display()))?;
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        let mut holder = String::new();
        // Only for the message; the lock is what counts.
        let _ = file.read_to_string(&mut holder);
        bail!(
            "another daemon (process {}) works on {}; stop it, or give this one another --data-root",
            holder.trim(),
            data_root.display()
        );
    }
    // The pid is only for the message above: a full disk does not keep the daemon from starting.
    if let Err(error) = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id())) {
        tracing::warn!(%error, "cannot write {}", path.display());
    }
    Ok(file)
}

/// Notifies systemd that clients can connect (sd_notify(3)), if it started the daemon.
fn notify_systemd() {
    let Some(socket) = env::var_os("NOTIFY_SOCKET") else { return };
    let sent = UnixDatagram::unbound().and_then(|own| own.send_to(b"READY=1", socket));
    if let Err(error) = sent {
        tracing::warn!(%error, "cannot notify systemd that the daemon is ready");
    }
}

fn shutdown_signal() -> Result<impl Future<Output = ()>> {
    let mut term = signal(SignalKind::terminate())?;
    let mut int = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = term.recv() => {}
            _ = int.recv() => {}
        }
        tracing::info!("the daemon is stopping; containers and traffic continue");
    })
}
