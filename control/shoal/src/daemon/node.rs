//! Resumes the node's networks, single containers and membership.
use super::{api_sockets::ApiSockets, background::Background, engine::Engine};
use crate::{
    arguments::DaemonArguments,
    description,
    membership::{Host, Membership},
    remount,
    spans::{Collector, SpanQueue},
    traffic::TrafficReaders,
};
use anyhow::{Context, Result};
use shoal_api::{DaemonInfo, Listener};
use shoal_identity::RelayHandler;
use shoal_image_sharing::Exchange;
use shoal_links::Links;
use shoal_network::{Guests, NodePlane, NodePlaneConfig};
use shoal_node_server::PeerServer;
use shoal_standalone::{Standalone, StandaloneConfig};
use std::{env, fs, os::unix::fs::PermissionsExt, path::PathBuf, sync::Arc};
use tokio::sync::watch;

/// The parts of the daemon that build on the [`Engine`].
pub(super) struct Node {
    pub(super) membership: Arc<Membership>,
    pub(super) exchange: Arc<Exchange>,
    pub(super) guests: Arc<Guests>,
    pub(super) containers: Standalone,
    pub(super) plane: Arc<NodePlane>,
    pub(super) daemon: Arc<DaemonInfo>,
}

impl Node {
    pub(super) async fn resume(
        arguments: &DaemonArguments,
        mut daemon: DaemonInfo,
        mut plane: NodePlaneConfig,
        sockets: &ApiSockets,
        engine: &Engine,
        background: &mut Background,
    ) -> Result<Node> {
        daemon.warnings.extend(description::warnings(&engine.runtime));
        let daemon = Arc::new(daemon);
        remount_sockets(sockets, engine);
        let state_dir = create_state_dir(arguments)?;
        plane.served.extend(sockets.listeners.iter().filter_map(Listener::tcp_addr));
        let plane = Arc::new(NodePlane::new(plane));
        background.features.set_plane(&plane);
        // It defines the node's own networks, which the data plane needs first.
        let containers = Standalone::open(StandaloneConfig {
            runtime: engine.runtime.clone(),
            images: Arc::clone(&engine.images),
            networks: Arc::clone(&plane) as _,
            state_dir: arguments.data_root.clone(),
            hostname: daemon.hostname.clone(),
            addresses: arguments.networks.addresses()?,
        })
        .await?;
        let guests =
            Guests::open(Arc::clone(&plane) as _, state_dir.clone(), arguments.guest_port)?;
        let (addr, served_at) = watch::channel(None);
        let dialer = background.forwarded.dialer.clone();
        let exchange = Exchange::new(Arc::clone(&engine.images), served_at, dialer.clone());
        let services = background.start_node_services(&engine.runtime, &exchange);
        let membership = Membership::resume(Host {
            state_dir,
            api_host: sockets.api_host.clone(),
            api_tls: sockets.listeners.iter().find_map(|listener| match listener {
                Listener::Tls(_, tls) => Some(Arc::clone(tls)),
                _ => None,
            }),
            data_root: arguments.data_root.clone(),
            plane: Arc::clone(&plane),
            default_advertise: arguments.swarm_default_advertise_addr.clone(),
            has_secrets_on_disk: arguments.secrets_on_disk,
            daemon: Arc::clone(&daemon),
            runtime: engine.runtime.clone(),
            images: Arc::clone(&engine.images),
            puller: Arc::clone(&engine.puller),
            exchange: Arc::clone(&exchange),
            server: PeerServer::new(services, addr),
            dialer,
            relay: RelayHandler::new(plane.relay_stream_handler()),
            links: Links::new()?,
            traffic: TrafficReaders::new(span_queue(
                arguments.otlp_endpoint.clone(),
                &daemon.hostname,
            )),
        })
        .await;
        Ok(Node { membership, exchange, guests, containers, plane, daemon })
    }
}

/// Running containers still have the sockets of the previous daemon.
fn remount_sockets(sockets: &ApiSockets, engine: &Engine) {
    let running = engine.runtime.list();
    for file in &sockets.files {
        tokio::task::block_in_place(|| remount::in_containers(&running, file.path()));
    }
}

fn create_state_dir(arguments: &DaemonArguments) -> Result<PathBuf> {
    let state_dir = arguments.data_root.join("swarm");
    fs::create_dir_all(&state_dir).with_context(|| format!("create {}", state_dir.display()))?;
    fs::set_permissions(&state_dir, fs::Permissions::from_mode(0o700))?;
    Ok(state_dir)
}

/// The daemon starts despite wrong variables, which may be meant for other programs of the host.
fn span_queue(flag: Option<reqwest::Url>, hostname: &str) -> Option<SpanQueue> {
    let collector = Collector::named(flag, |name| env::var(name).ok()).transpose()?;
    let queue = collector.and_then(|collector| SpanQueue::start(collector, hostname));
    queue.inspect_err(|error| tracing::error!("no spans are sent: {error:#}")).ok()
}
