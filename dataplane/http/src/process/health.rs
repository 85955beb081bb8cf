//! The proxy's own checks of the servers for which no node reports a result: those outside the
//! cluster, standalone containers, and tasks on silent or earlier nodes. Each is a task of the main thread.
use super::snapshot::Snapshot;
use crate::{
    probe::probe,
    upstream::{Dialer, Target},
    worker::Shared,
};
use shoal_routes::HealthCheck;
use std::{
    collections::HashMap,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    task::{AbortHandle, spawn_local},
    time::{Instant, sleep, timeout},
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Health {
    /// It is new and has not answered yet. Requests wait for it.
    Unknown,
    Good,
    Failing,
}

pub(crate) struct Check {
    pub(super) wanted: HealthCheck,
    target: Target,
    health: AtomicU8,
}

impl Check {
    pub(super) fn new(wanted: HealthCheck, server: &Target) -> Check {
        let target = Target {
            host: server.host.clone(),
            port: wanted.port.unwrap_or(server.port),
            ..*server
        };
        Check { wanted, target, health: AtomicU8::new(Health::Unknown as u8) }
    }

    pub(crate) fn health(&self) -> Health {
        [Health::Unknown, Health::Good, Health::Failing][usize::from(self.health.load(Relaxed))]
    }

    async fn run(self: Arc<Self>, dialer: Rc<Dialer>, hold: Duration) {
        let (started, mut has_passed) = (Instant::now(), false);
        loop {
            let status =
                timeout(Duration::from_millis(self.wanted.timeout_ms), self.ask(&dialer)).await;
            let health = match status.ok().flatten() {
                Some(status) if self.wanted.accepts(status) => Health::Good,
                None if self.health() == Health::Unknown && started.elapsed() < hold => {
                    Health::Unknown
                }
                _ => Health::Failing,
            };
            if health != self.health() && (has_passed || health == Health::Failing) {
                tracing::info!(server = %self.target, ?health, "a health check has a new result");
            }
            self.health.store(health as u8, Relaxed);
            has_passed |= health == Health::Good;
            let is_starting = !has_passed && started.elapsed() < HealthCheck::START;
            sleep(self.wanted.pause(is_starting, health == Health::Failing)).await;
        }
    }

    async fn ask(&self, dialer: &Dialer) -> Option<u16> {
        let stream = dialer.tcp(&self.target, None).await.ok()?;
        let connector = || dialer.connector(self.target.skips_verification, false);
        let tls = self.target.is_tls().then(connector);
        probe(stream, &self.wanted, &self.target, tls).await.ok()
    }
}

/// The running checks.
pub(super) struct Checks {
    shared: &'static Shared,
    dialer: Rc<Dialer>,
    /// Each task holds its check, so no other one gets that address meanwhile.
    running: HashMap<*const Check, AbortHandle>,
}

impl Checks {
    pub(super) fn new(shared: &'static Shared) -> Checks {
        Checks { shared, dialer: Rc::new(Dialer::new(shared)), running: HashMap::new() }
    }

    pub(super) fn follow(&mut self, snapshot: &Snapshot) {
        let mut earlier = std::mem::take(&mut self.running);
        for check in snapshot.pools.iter().flat_map(|pool| &pool.members).flat_map(|m| &m.check) {
            let task = earlier.remove(&Arc::as_ptr(check)).unwrap_or_else(|| {
                spawn_local(check.clone().run(self.dialer.clone(), self.shared.tuning.hold))
                    .abort_handle()
            });
            self.running.insert(Arc::as_ptr(check), task);
        }
        earlier.values().for_each(AbortHandle::abort);
    }
}
