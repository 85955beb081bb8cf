//! What the node tells the leader while it has no agent: that it starts, and that it stops.
use crate::record::Record;
use shoal_agent::{Farewell, Pulse, SessionConfig};
use shoal_identity::CertificateDir;
use shoal_network::{NET_SOCKET, NodePlane};
use std::{path::Path, time::Duration};
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

/// How long a host that shuts down tries to tell the leader.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the other nodes to take this one out of their load balancers, on the longest paths.
const DRAIN_TIME: Duration = Duration::from_secs(1);
/// How long systemd may take to say whether the host shuts down.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(1);

/// Heartbeats for the time until the agent runs. There are none after a reboot: the tasks are gone,
/// and must not wait for a slow start.
pub(crate) fn early_pulse(data_root: &Path, exec_root: &Path) -> Option<Pulse> {
    let has_run = exec_root.join(NET_SOCKET).exists() || NodePlane::exists_in(exec_root);
    has_run.then(|| saved_session(data_root))?.map(Pulse::start)
}

/// Why the daemon ends. A locked manager cannot speak once it has ended, so it does not leave the
/// news of a shutdown to [`announce_shutdown`].
pub(crate) async fn farewell() -> Farewell {
    // The directory exists if systemd has booted the host (sd_booted(3)).
    if !Path::new("/run/systemd/system").exists() {
        return Farewell::DaemonEnds;
    }
    let mut ask = Command::new("systemctl");
    match timeout(SYSTEMD_TIMEOUT, ask.arg("is-system-running").kill_on_drop(true).output()).await {
        Ok(Ok(answer)) if answer.stdout.starts_with(b"stopping") => Farewell::HostShutsDown,
        _ => Farewell::DaemonEnds,
    }
}

/// Tells the leader that all containers are about to be stopped, and lets their traffic leave.
pub(crate) async fn announce_shutdown(data_root: &Path) {
    if let Some(session) = saved_session(data_root).filter(SessionConfig::has_other_manager)
        && session.say(Farewell::HostShutsDown, SHUTDOWN_TIMEOUT).await
    {
        sleep(DRAIN_TIME).await;
    }
}

/// `None` without a membership, and if its files are locked or damaged. The daemon reports that.
pub(crate) fn saved_session(data_root: &Path) -> Option<SessionConfig> {
    let state_dir = data_root.join("swarm");
    let record = Record::load(&state_dir).ok()??;
    let certificate = CertificateDir::new(data_root).load().ok()??;
    let session = SessionConfig::saved(&state_dir, certificate, &record.managers);
    Some(session.with_own_manager(record.advertise, record.own_manager()))
}
