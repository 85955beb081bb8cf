//! The daemon: opens the state on disk, resumes membership and containers, and serves API and
//! metrics until it gets a signal. Containers, traffic and DNS continue without it.
use crate::{
    arguments::{DNS_PORT, DaemonArguments},
    description,
    docker_host::{self, DockerHost},
    features::NodeParts,
    forwarding::ForwardedApi,
    generic,
    image_gc::ImageGc,
    image_source::OtherNodes,
    installation, limits,
    membership::{Host, Membership},
    memory, metrics, presence,
    reload::Reload,
    remount, sockets,
    spans::{Collector, SpanQueue},
    traffic::TrafficReaders,
};
use anyhow::{Context, Result, bail};
use rustix::fs::{FlockOperation, flock};
use shoal_api::{
    ApiContext, Audit, Authorization, Events, Listener, LocalState, cluster_routers,
    read_only_router, serve_each,
};
use shoal_build::{Builder, BuilderConfig};
use shoal_common::{boxed, spawn};
use shoal_containers::{Runtime, RuntimeConfig};
use shoal_image_sharing::Exchange;
use shoal_images::{ImageStore, Recovery};
use shoal_lb::FlowSettings;
use shoal_links::Links;
use shoal_net::{CipherChoice, EngineChoice, Offload};
use shoal_network::{Guests, NodePlane, NodePlaneConfig};
use shoal_node_server::{PeerServer, api_server, drains_server, paths_server};
use shoal_registry::Puller;
use shoal_standalone::{Standalone, StandaloneConfig};
use shoal_volume_copies::Transfers;
use shoal_volumes::PluginDirectories;
use std::{
    env,
    ffi::OsString,
    fs::{self, File, OpenOptions},
    io::{Read, Write},
    iter::{repeat_n, repeat_with},
    net::SocketAddr,
    os::unix::{fs::PermissionsExt, net::UnixDatagram},
    path::Path,
    sync::Arc,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
    task::JoinSet,
};
use tonic::service::Routes;

/// Runs until SIGTERM or SIGINT.
pub(crate) async fn run(arguments: DaemonArguments, reload: Reload) -> Result<()> {
    check_host()?;
    if arguments.live_restore == Some(false) {
        tracing::warn!(
            "containers keep running while the daemon is down, also with --live-restore=false"
        );
    }
    // Sets the process's default crypto provider, which some libraries look for.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let (group, access) = (sockets::group(&arguments.group)?, arguments.tls.access()?);
    let _lock = crate::roots::claim(&arguments.data_root, &arguments.exec_root, group)?;
    let firewall = installation::host_firewall(arguments.host_firewall, &arguments.data_root);
    let rotates_logs = installation::rotates_logs(&arguments.data_root);
    memory::withstand_pressure();
    let pulse = presence::early_pulse(&arguments.data_root, &arguments.exec_root);
    crate::supervisor::keeper::start(&arguments)?;
    let (forwarded, chores) = (Arc::new(ForwardedApi::default()), &mut JoinSet::new());
    let mut features = NodeParts::start_early(&arguments, &forwarded, chores)?;
    let settings = arguments.settings()?;
    let mut plane = plane_config(&arguments, firewall)?;
    let docker_host =
        DockerHost::claim(&arguments.hosts, &arguments.data_root, &arguments.exec_root).await?;
    // Before any task starts, as many tasks mount the socket. Early connections wait until the API
    // is served.
    let mut hosts = arguments.hosts;
    if hosts.is_empty() {
        hosts.push(sockets::DEFAULT_HOST.to_owned());
        hosts.extend(docker_host.iter().map(|_| docker_host::SOCKET.to_owned()));
    }
    // Scheduled backups need a socket. If the operator has named none, root alone gets one.
    let spare = format!("unix://{}", arguments.exec_root.join("own.sock").display());
    let api_host = hosts.iter().find(|host| host.starts_with("unix://")).unwrap_or(&spare).clone();
    hosts.extend((!hosts.contains(&api_host)).then(|| spare.clone()));
    let (mut listeners, mut socket_files) = (Vec::new(), Vec::new());
    for host in hosts.iter().chain(&arguments.cluster_hosts).chain(&arguments.read_only_hosts) {
        let group = group.filter(|_| *host != spare);
        let (listener, file) = sockets::listen(host, group, &access).await?;
        listeners.push(listener);
        socket_files.extend(file);
    }
    let mut daemon = description::gather(&arguments.data_root, settings);
    daemon.generic_resources = generic::parse(&arguments.node_generic_resources)
        .context("could not parse GenericResource")?;
    let served = hosts.iter().chain(&arguments.cluster_hosts);
    daemon.warnings = served.filter_map(|host| sockets::warning(host, &access)).collect();
    daemon.verifies_clients = matches!(access, sockets::TcpAccess::Tls { verifies: true, .. })
        && listeners.iter().any(|listener| matches!(listener, Listener::Tls(..)));
    if let Some(state) = docker_host.as_ref().and_then(DockerHost::state) {
        daemon.data_root = state.to_owned();
    }
    let images = arguments.data_root.join("images");
    let images = tokio::task::block_in_place(|| ImageStore::open(&images))?;
    if let Some(recovery) = images.recovery() {
        let found = match recovery {
            Recovery::Complete => "found again by their files",
            Recovery::WithoutNames => "found again by their files, but not their names",
        };
        tracing::error!("the index of images was lost or damaged: the images were {found}");
    }
    let images = Arc::new(images);
    let registries = arguments.registries.config();
    shoal_manager::use_proxies_of(&registries);
    let puller = Arc::new(Puller::new(registries, Arc::clone(&images)));
    let open_files = limits::allow_files();
    let mut runtime = RuntimeConfig::new(
        arguments.data_root.join("containers"),
        arguments.exec_root.join("containers"),
        arguments.cgroup_parent.clone(),
    );
    runtime.open_files = open_files;
    runtime.kept_logs = Some(arguments.kept_logs.into());
    runtime.cdi_directories =
        arguments.cdi_spec_dirs.iter().filter(|path| !path.is_empty()).map(Into::into).collect();
    runtime.defaults = arguments.containers.defaults()?;
    if rotates_logs {
        runtime.defaults.log = runtime.defaults.log.with_rotation();
    }
    runtime.defaults.allowed_to_tasks = arguments.allow_tasks;
    runtime.volumes.plugins = plane.plugins.clone();
    let plugin_directories = runtime.volumes.plugins.clone();
    let authorization = Authorization::new(plugin_directories, arguments.authorization_plugins);
    let runtime = Runtime::open(runtime, Arc::clone(&images)).await?;
    let builds = BuilderConfig {
        data: arguments.data_root.join("build"),
        run: arguments.exec_root.join("build"),
        cgroup_parent: arguments.cgroup_parent.clone(),
        cache_size: arguments.image_gc.build_cache_max_size,
    };
    let builder = Builder::open(builds, Arc::clone(&images)).await;
    shoal_volume_copies::thaw_all(&runtime).await;
    features.start_with_runtime(&runtime, chores)?;
    chores.spawn(boxed(crate::kept_logs::trim(runtime.clone())));
    daemon.warnings.extend(description::warnings(&runtime));
    let daemon = Arc::new(daemon);
    let running = runtime.list();
    for file in &socket_files {
        tokio::task::block_in_place(|| remount::in_containers(&running, file.path()));
    }
    let state_dir = arguments.data_root.join("swarm");
    fs::create_dir_all(&state_dir).with_context(|| format!("create {}", state_dir.display()))?;
    fs::set_permissions(&state_dir, fs::Permissions::from_mode(0o700))?;
    plane.served.extend(listeners.iter().filter_map(Listener::tcp_addr));
    let plane = Arc::new(NodePlane::new(plane));
    features.set_plane(&plane);
    // It defines the node's own networks, which the data plane needs first.
    let containers = Standalone::open(StandaloneConfig {
        runtime: runtime.clone(),
        images: Arc::clone(&images),
        networks: Arc::clone(&plane) as _,
        state_dir: arguments.data_root.clone(),
        hostname: daemon.hostname.clone(),
        addresses: arguments.networks.addresses()?,
    })
    .await?;
    let guests = Guests::open(Arc::clone(&plane) as _, state_dir.clone(), arguments.guest_port)?;
    let (addr, served_at) = watch::channel(None);
    let exchange = Exchange::new(Arc::clone(&images), served_at);
    let transfers = Transfers::new(runtime.clone(), Arc::clone(&forwarded) as _);
    chores.spawn(boxed(Arc::clone(&transfers).clean_up()));
    // What every node serves to other nodes.
    let services = Routes::default()
        .add_service(exchange.service())
        .add_service(transfers.service())
        .add_service(api_server(Arc::clone(&forwarded) as _))
        .add_service(drains_server(Arc::clone(&forwarded) as _))
        .add_service(paths_server(Arc::clone(&forwarded) as _));
    let membership = Membership::resume(Host {
        state_dir,
        api_host,
        data_root: arguments.data_root.clone(),
        plane: Arc::clone(&plane),
        default_advertise: arguments.swarm_default_advertise_addr,
        daemon: Arc::clone(&daemon),
        runtime: runtime.clone(),
        images: Arc::clone(&images),
        puller: Arc::clone(&puller),
        exchange: Arc::clone(&exchange),
        server: PeerServer::new(features.add_services(services), addr),
        links: Links::new()?,
        traffic: TrafficReaders::new(span_queue(arguments.otlp_endpoint, &daemon.hostname)),
    })
    .await;
    drop(pulse);
    plane.resume().await;
    if let Some(plugins) = shoal_network::DataPlane::plugins(&*plane) {
        chores.spawn(boxed(plugins.run()));
    }
    let prepared = Arc::clone(&plane);
    let preparation = spawn(async move { prepared.prepare().await });
    let scrape = metrics::serve(arguments.metrics_addr, Arc::clone(&membership)).await;
    if let Some(pidfile) = &arguments.pidfile
        && let Err(error) = fs::write(pidfile, format!("{}\n", std::process::id()))
    {
        // A full disk does not keep the daemon from starting.
        tracing::warn!(%error, "cannot write {}", pidfile.display());
    }
    chores.spawn(boxed(containers.clone().report_routes()));
    // The API does not wait for containers that are started again.
    let restarted = containers.clone();
    let restarts = spawn(async move { restarted.resume().await });
    tracing::info!(?hosts, version = %crate::version::VERSION, "the daemon serves");
    let events = Events::default();
    let swarm = Arc::clone(&membership) as _;
    let balancing = Arc::clone(&membership) as _;
    let tunnel = Arc::clone(&membership) as _;
    let diagnosis = Arc::clone(&membership) as _;
    let ctx = ApiContext {
        swarm,
        balancing,
        tunnel,
        diagnosis,
        images,
        image_source: Arc::new(OtherNodes(Arc::clone(&exchange))),
        puller,
        exchange,
        builder,
        runtime,
        containers,
        guests: Arc::clone(&guests),
        daemon,
        authorization,
        audit: Audit::new(arguments.data_root.join("audit")),
        events,
        ui: arguments.ui,
        feature_routes: crate::features::routes,
    };
    let directory = arguments.data_root.join("images");
    chores
        .spawn(boxed(ImageGc { settings: arguments.image_gc, directory, ctx: ctx.clone() }.run()));
    let swarm = Arc::clone(&ctx.swarm);
    chores.spawn(boxed(guests.run(move || swarm.info().local_state == LocalState::Inactive)));
    let reload = spawn(reload.run(ctx.clone(), Arc::clone(&membership)));
    let (own, cluster) = cluster_routers(ctx.clone(), Arc::clone(&membership) as _);
    forwarded.start(own.clone(), &membership);
    let read_only = repeat_with(|| read_only_router(ctx.clone(), Arc::clone(&membership) as _));
    let routes = repeat_n(own, hosts.len()).chain(repeat_n(cluster, arguments.cluster_hosts.len()));
    let routes = routes.chain(read_only);
    let listeners = listeners.into_iter().zip(routes).collect();
    notify_systemd();
    let served = serve_each(listeners, ctx, boxed(shutdown_signal()?)).await;
    chores.abort_all();
    reload.abort();
    scrape.abort();
    restarts.abort();
    // It holds the data plane's lock while the kernel verifies programs.
    preparation.abort();
    features.prepare_restart().await;
    membership.shutdown().await;
    plane.shutdown().await;
    drop((socket_files, docker_host));
    if let Some(pidfile) = &arguments.pidfile {
        let _ = fs::remove_file(pidfile);
    }
    Ok(served?)
}

/// The data plane's settings, still without the addresses of the API.
pub(crate) fn plane_config(
    arguments: &DaemonArguments,
    firewall: shoal_network::HostFirewall,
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
        net_program: net_program(
            arguments.overlay_engine,
            arguments.overlay_cipher,
            &arguments.overlay_without_offloads,
            arguments.overlay_without_polling,
            arguments.overlay_without_lane,
        ),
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
        plugins: match arguments.plugin_dirs.is_empty() {
            true => PluginDirectories::default(),
            false => PluginDirectories::only(arguments.plugin_dirs.clone()),
        },
    })
}

/// The daemon starts despite wrong variables, which may be meant for other programs of the host.
fn span_queue(flag: Option<reqwest::Url>, hostname: &str) -> Option<SpanQueue> {
    let collector = Collector::named(flag, |name| env::var(name).ok()).transpose()?;
    let queue = collector.and_then(|collector| SpanQueue::start(collector, hostname));
    queue.inspect_err(|error| tracing::error!("no spans are sent: {error:#}")).ok()
}

/// Program and first arguments of the `shoal net` process.
fn net_program(
    engine: EngineChoice,
    cipher: CipherChoice,
    without_offloads: &[Offload],
    without_polling: bool,
    without_lane: bool,
) -> Vec<OsString> {
    let (engine, cipher) = (engine.to_string(), cipher.to_string());
    let program = ["/proc/self/exe", "net", "--engine", &engine, "--cipher", &cipher];
    let mut program = program.map(OsString::from).to_vec();
    for offload in without_offloads {
        program.extend(["--without-offload".into(), offload.to_string().into()]);
    }
    program.extend(without_polling.then(|| "--without-polling".into()));
    program.extend(without_lane.then(|| "--without-lane".into()));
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
        tracing::warn!(%error, "cannot notify systemd that the daemon serves");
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
        tracing::info!("the daemon ends; containers and traffic continue");
    })
}
