//! Looks at a task from within its network namespace, so no policy or route is involved. It serves
//! the wait for ports, readiness checks and Traefik's checks. Dropping a future closes its socket or
//! kills its processes.
use crate::{
    readiness::Look,
    runner::{RunnerContext, is_of_container},
    task_socket::{TaskSocket, is_for_clients, listening_address},
};
use anyhow::{Context as _, Result};
use shoal_common::spawn_blocking;
use shoal_containers::{ExecSpec, RuntimeError};
use shoal_http::probe_task;
use shoal_links::{Listener, NetNs, listeners};
use shoal_model::checks::{CheckResult, Probe};
use shoal_routes::{HealthCheck, Scheme, TaskCheck, TaskPort};
use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

/// How much of a command's output is read. A command that prints much more blocks, and times out.
const MAX_OUTPUT_BYTES: usize = 64 << 10;
const PAUSED_RETRY: Duration = Duration::from_millis(50);
/// The longest time for which one check delays the wait for ports.
const MAX_LOOK_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(crate) struct Prober<'a> {
    pub(crate) context: &'a RunnerContext,
    pub(crate) task: &'a str,
    pub(crate) container: &'a str,
}

impl Prober<'_> {
    /// Runs a readiness check once.
    pub(crate) async fn readiness(self, probe: &Probe) -> CheckResult {
        let failed = |result: CheckResult| {
            move |error: anyhow::Error| {
                tracing::trace!(task = self.task, "a readiness check has failed: {error:#}");
                result
            }
        };
        match probe {
            Probe::Tcp(port) => {
                let connected = self.connect_to_port(*port, is_for_clients).await;
                connected.map_or_else(failed(CheckResult::NoConnection), |_| CheckResult::Passed)
            }
            // A status page may listen on loopback, and still speak for the other ports.
            Probe::Http { port, path } => match self.connect_to_port(*port, |_| true).await {
                Ok(stream) => {
                    get(stream, *port, path).await.unwrap_or_else(failed(CheckResult::NotHttp))
                }
                Err(error) => failed(CheckResult::NoConnection)(error),
            },
            Probe::Command(words) => {
                self.execute(words).await.unwrap_or_else(failed(CheckResult::NotStarted))
            }
        }
    }

    /// Runs one of Traefik's checks once, at the address that a proxy would use. Returns the status
    /// of the response, if there is one in time.
    pub(crate) async fn route(self, wanted: &TaskCheck) -> Option<u16> {
        let TaskCheck { port, scheme, check } = wanted;
        let port = check.port.unwrap_or(*port);
        let addresses = self.context.plane.addresses_of(self.task);
        let own = addresses.first().map_or(Ipv4Addr::LOCALHOST, |own| own.v4);
        // A firewall rule in the task may redirect a port at which nothing listens.
        let choose = move |found: Vec<Listener>| {
            let bound = look_at(found).reachable(port).filter(|at| !at.ip().is_unspecified());
            Some(bound.unwrap_or((own, port).into()))
        };
        let ask =
            async { anyhow::Ok(probe_task(self.connect(choose).await?, check, *scheme).await?) };
        let status = timeout(Duration::from_millis(check.timeout_ms), ask).await.ok()?;
        status
            .inspect_err(|error| tracing::trace!(task = self.task, "a check has failed: {error:#}"))
            .ok()
    }

    /// Which of these ports the task serves. Sockets are listed and not connected to, since some
    /// servers log or count connections that say nothing.
    ///
    /// `None` if there is nothing to look for, or no way to: then nothing holds the task back.
    pub(crate) async fn look(self, ports: Vec<TaskPort>) -> Option<Look> {
        if ports.is_empty() {
            return None;
        }
        // A kernel that does not even show the name server lacks the diagnosis of sockets.
        let found = self.inside(|| Ok(listeners()?)).await.ok().filter(|all| !all.is_empty())?;
        let mut look = look_at(found);
        for wanted in ports.into_iter().filter_map(|port| port.check) {
            if look.reachable(wanted.port).is_none() {
                continue;
            }
            let status = timeout(MAX_LOOK_TIME, self.route(&wanted)).await.ok().flatten();
            if !status.is_some_and(|status| wanted.check.accepts(status)) {
                look.failed_checks.insert(wanted.port, status);
            }
        }
        Some(look)
    }

    async fn connect_to_port(self, port: u16, counts: fn(&Listener) -> bool) -> Result<TcpStream> {
        let choose = move |mut found: Vec<Listener>| {
            found.retain(counts);
            listening_address(&found, port)
        };
        self.connect(choose).await
    }

    async fn connect(
        self,
        choose: impl FnOnce(Vec<Listener>) -> Option<SocketAddr> + Send + 'static,
    ) -> Result<TcpStream> {
        let open = move || Ok(TaskSocket::new(choose(listeners()?).context("nothing listens")?)?);
        Ok(self.inside(open).await?.connect().await?)
    }

    async fn inside<T: Send + 'static>(
        self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let netns = self.context.plane.netns_of(self.task).context("the task has no network")?;
        spawn_blocking(move || NetNs::open(&netns)?.run_in(work)?).await?
    }

    async fn execute(self, words: &[String]) -> Result<CheckResult> {
        let spec = ExecSpec { cmd: words.to_vec(), ..ExecSpec::default() };
        let mut session = loop {
            match self.context.runtime.exec_probe(self.container, spec.clone()).await {
                // A backup or a standby's sync pauses the container for a moment.
                Err(RuntimeError::Conflict { .. }) => sleep(PAUSED_RETRY).await,
                started => break started?,
            }
        };
        let mut printed = 0;
        while printed <= MAX_OUTPUT_BYTES
            && let Some((_, bytes)) = session.output.recv().await
        {
            printed += bytes.len();
        }
        Ok(match (&mut session.exit).await? {
            0 => CheckResult::Passed,
            code => CheckResult::Exit { code },
        })
    }
}

fn look_at(found: Vec<Listener>) -> Look {
    let mut listeners = Vec::from_iter(found.into_iter().filter(is_of_container).map(|one| one.at));
    listeners.sort_unstable();
    listeners.dedup();
    Look { listeners, ..Look::default() }
}

async fn get(stream: TcpStream, port: u16, path: &str) -> Result<CheckResult> {
    let check = HealthCheck {
        path: path.to_owned(),
        host: Some(format!("localhost:{port}")),
        headers: vec![("user-agent".to_owned(), "shoal-check".to_owned())],
        ..HealthCheck::default()
    };
    Ok(match probe_task(stream, &check, Scheme::Http).await? {
        200..300 => CheckResult::Passed,
        code => CheckResult::Status { code },
    })
}
