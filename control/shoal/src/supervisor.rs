//! `shoal supervisor`: runs the data plane while no daemon does.
//!
//! ```text
//!          its daemon ends               anybody locks the data root
//! waiting ─────────────────▶ standing in ───────────────────────────▶ (ends)
//! ```
//! It waits by reading a pipe of its daemon ([`keeper`]). Standing in, it restarts `shoal net` and the
//! proxies, and applies the leader's tables. Like a daemon it may be killed at any moment: its daemon
//! replaces it while it waits, and a [`watchdog`] after that.
pub(crate) mod keeper;
mod turn;
pub(crate) mod watchdog;

pub(crate) use turn::end;

use crate::{
    arguments::DaemonArguments, configuration::Configuration, daemon, installation, limits,
    logging, presence, record::Record, spans::Collector,
};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use shoal_agent::{Follower, FollowerConfig, uplink};
use shoal_common::{Backoff, RepeatedErrors, repairs, spawn_blocking};
use shoal_floating_addresses::{Contact, Holder};
use shoal_identity::{CallBackBroker, CertificateDir, Dialer};
use shoal_network::{ClusterSettings, NodePlane, OwnNetworks};
use std::{
    env,
    ffi::OsString,
    fs::File,
    io,
    os::fd::AsFd as _,
    path::PathBuf,
    process::{self, Command},
    sync::Arc,
    thread,
    time::Duration,
};
use tokio::{task::JoinSet, time::timeout};
use turn::{Stamp, Turn};
use watchdog::Partner;

/// A daemon that is restarted at once needs nobody in between.
const DELAY: Duration = Duration::from_millis(500);
/// First and longest pause after a failed attempt to take over.
const FIRST_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_secs(8);
/// Time to restore pins and renew floating addresses for the next daemon, which does not wait for it.
const LAST_STEP: Duration = Duration::from_millis(50);

/// The first argument of the process, and its name in the record of repairs.
const SUPERVISOR: &str = "supervisor";
const NAME: &str = "shoal supervisor";

/// What a supervisor or a watchdog reads from its standard input first.
#[derive(Clone, Serialize, Deserialize)]
struct Orders {
    /// With the settings of its file as flags. That file may have been edited since.
    command_line: Vec<OsString>,
    /// The data root's lock as that daemon has written it.
    lock: Stamp,
    data_root: PathBuf,
    exec_root: PathBuf,
    /// Whether standard input is a socket to the other one of the two, instead of the daemon's pipe.
    from_partner: bool,
}

impl Orders {
    /// Without a buffer, so that nothing after the orders is read.
    fn read() -> Result<Orders> {
        let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        Ok(Orders::deserialize(&mut serde_json::Deserializer::from_reader(input))?)
    }

    /// Whether no daemon or teardown has started since, and the node still has a data plane.
    fn are_current(&self) -> bool {
        Stamp::of_lock(&self.data_root) == self.lock && NodePlane::exists_in(&self.exec_root)
    }

    fn log(&self) -> PathBuf {
        self.exec_root.join("supervisor.log")
    }
}

/// This program in another role. Its file may have been replaced by an upgrade.
fn own_program(role: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg(role);
    command
}

/// `command` is the whole program's. It is built late, so that waiting takes little memory.
pub(crate) fn run(command: fn() -> clap::Command) -> Result<()> {
    let orders = Orders::read()?;
    if !orders.from_partner {
        // The pipe ends with the daemon.
        io::copy(&mut io::stdin(), &mut io::sink())?;
    }
    // The daemon may have removed the data plane just before it exited.
    if !orders.are_current() {
        return Ok(());
    }
    let watchdog = if orders.from_partner {
        Partner::parent()
    } else {
        let watchdog = Partner::start(watchdog::WATCHDOG, &orders);
        thread::sleep(DELAY);
        watchdog
    };
    let arguments = Configuration::of_flags(command(), orders.command_line.clone())?;
    let Some(turn) = Turn::take(&arguments.data_root, &arguments.exec_root, orders.lock)? else {
        return Ok(());
    };
    // Before the log exists, since its warning is for managers.
    limits::allow_files();
    logging::start_in_supervisor(&arguments.exec_root);
    repairs::leave_for_daemon(&arguments.exec_root);
    limits::forbid_core_dumps();
    // It fails only if there is a provider already.
    let _ = shoal_common::tls::provider().install_default();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        shoal_common::spawn(watchdog::respond(watchdog, orders));
        stand_in(&arguments, turn).await
    })
}

async fn stand_in(arguments: &DaemonArguments, mut turn: Turn) -> Result<()> {
    let firewall = installation::host_firewall(arguments.host_firewall, &arguments.data_root);
    let plane = Arc::new(NodePlane::new(daemon::plane_config(arguments, firewall)?));
    let (handed_over, runtime) = (Arc::clone(&plane), tokio::runtime::Handle::current());
    let links = shoal_links::Links::new()?;
    let holder = Holder::new(links, &arguments.exec_root, arguments.address_command.clone());
    let holding = shoal_common::spawn(Arc::clone(&holder).run(Box::new(|| Contact::None)));
    // A thread of its own, so that no work on the data plane delays the end.
    let _end = spawn_blocking::<()>(move || {
        turn.wait_for_end();
        holding.abort();
        let last_step = async { tokio::join!(handed_over.shutdown(), holder.prepare_restart()) };
        let _ = runtime.block_on(async { timeout(LAST_STEP, last_step).await });
        process::exit(0)
    });
    let dialer = Dialer::default();
    let session = presence::saved_session(&arguments.data_root);
    let broker = session.map(|session| Arc::new(session) as Arc<dyn CallBackBroker>);
    if let Some(broker) = &broker {
        dialer.set_broker(broker);
    }
    keep_leases(arguments, dialer.clone());
    let errors = RepeatedErrors::default();
    let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
    let _tasks = loop {
        match start(arguments, &plane, &dialer).await.map_err(|error| format!("{error:#}")) {
            Ok(tasks) => break tasks,
            Err(error) if errors.is_new("start", &error) => {
                tracing::error!("cannot run the data plane; trying again: {error}");
            }
            Err(_) => {}
        }
        tokio::time::sleep(backoff.advance_with_jitter()).await;
    };
    tracing::info!("no daemon runs; the supervisor has the data plane");
    std::future::pending().await
}

/// Renews the leases, until the process ends.
fn keep_leases(DaemonArguments { data_root, exec_root, .. }: &DaemonArguments, dialer: Dialer) {
    if let Ok(Some(certificate)) = CertificateDir::new(data_root).load() {
        let duties = data_root.join("volumes").join(shoal_volumes::STANDBY_DIRECTORY);
        let leases = shoal_containers::Leases::beside(&exec_root.join("containers"));
        shoal_common::spawn(shoal_standbys::renew_saved_leases(
            duties,
            leases,
            dialer,
            certificate,
        ));
    }
}

async fn start(
    arguments: &DaemonArguments,
    plane: &Arc<NodePlane>,
    dialer: &Dialer,
) -> Result<JoinSet<()>> {
    let (data_root, addresses) = (&arguments.data_root, arguments.networks.addresses()?);
    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    OwnNetworks::open(data_root, &hostname, &addresses, Arc::clone(plane) as _).await?;
    let state_dir = data_root.join("swarm");
    let Some(record) = Record::load(&state_dir)? else {
        // If a cluster's data plane runs, its state may be about to be restored.
        plane.suspend().await;
        plane.resume().await;
        return Ok(JoinSet::new());
    };
    let identity = CertificateDir::new(data_root).identity()?;
    let session = presence::saved_session(data_root);
    if session.is_none() {
        tracing::warn!("the node's key is locked or damaged: its last table stays");
    }
    let collector = Collector::named(arguments.otlp_endpoint.clone(), |name| env::var(name).ok());
    Follower::start(FollowerConfig {
        plane,
        settings: ClusterSettings {
            node_id: identity.context("the node has no certificate")?.node_id,
            data_path_addr: record.local(),
            data_path_port: record.data_path_port,
            control_ports: [record.listen().port(), record.advertise.port()],
            state_dir: &state_dir,
            uplink_mtu: uplink(record.local()).await?.1,
        },
        public_address: Some(record.data_path).filter(|public| *public != record.local()),
        wants_spans: matches!(collector, Ok(Some(_))),
        session,
        dialer,
    })
    .await
}
