//! Runs health probes: one task per container with a health check. The task ends with
//! [`watch`](crate::monitor::watch). `health` decides when to probe and what the results mean.

use std::sync::Arc;
use std::time::Duration;

use chrono::Utc;
use procfs::{process::Process, ticks_per_second};
use rustix::time::{ClockId, clock_gettime};
use shoal_common::durations::go;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::error::RuntimeError;
use crate::exec::ExecSession;
use crate::health::{HealthCheck, HealthStatus, MAX_OUTPUT, ProbeResult};
use crate::lifecycle::Lifecycle;
use crate::runtime::{Container, Runtime, Shared};
use crate::spec::{ExecSpec, new_id};

/// Time limit for starting a probe. It does not count towards the probe's own timeout (Docker's
/// value).
const START: Duration = Duration::from_secs(30);
/// Time limit for the end of a killed probe.
const KILL: Duration = Duration::from_secs(10);
/// Pause before the first early probe. Each further one is longer by a fourth.
const FIRST_EARLY_PAUSE: Duration = Duration::from_millis(100);

impl Runtime {
    /// Probes a starting container ahead of its interval, until its health is known or the pauses
    /// have grown to that interval. Only a success counts.
    #[shoal_common::boxed]
    pub async fn probe_early(&self, reference: &str) {
        let Ok(container) = self.shared.find(reference) else { return };
        let check = container.stored().health.clone();
        let Some(check) = check else { return };
        let status = || container.health.borrow().as_ref().map(|health| health.status);
        let mut pause = FIRST_EARLY_PAUSE;
        while pause < check.interval && status() == Some(HealthStatus::Starting) {
            sleep(pause).await;
            pause += pause / 4;
            let start = Utc::now();
            if let Ok((0, output)) = probe(self, container.id(), &check).await {
                let result = ProbeResult { start, end: Utc::now(), exit_code: 0, output };
                note(self, &container, &check, Duration::ZERO, result);
            }
        }
    }
}

/// Probes until the task is cancelled. Rests while the container is paused.
pub(crate) async fn run(shared: Arc<Shared>, container: Arc<Container>, check: HealthCheck) {
    let runtime = Runtime { shared };
    // The age is not taken from the wall clock, which may be changed while the container starts.
    let before = container.life.borrow().started.as_ref().and_then(|s| age_of(s.pid));
    let (before, since) = (before.unwrap_or_default(), Instant::now());
    let age = || before + since.elapsed();
    let mut life = container.life.subscribe();
    loop {
        // Fails only if the container no longer exists. This task is cancelled then.
        let _ = life.wait_for(|life| !life.paused).await;
        let pause = {
            let health = container.health.borrow();
            health.as_ref().map_or(check.interval, |h| h.pause(&check, age()))
        };
        let next = async {
            sleep(pause).await;
            record(&runtime, &container, &check, age()).await;
        };
        tokio::select! {
            // A probe does not end while the container is paused. As in Docker, its result is
            // ignored.
            () = paused(&mut life) => {}
            () = next => {}
        }
    }
}

async fn paused(life: &mut watch::Receiver<Lifecycle>) {
    // Fails only if the container no longer exists.
    let _ = life.wait_for(|life| life.paused).await;
}

/// Runs one probe and records its result. `began` is the container's age.
async fn record(runtime: &Runtime, container: &Container, check: &HealthCheck, began: Duration) {
    let start = Utc::now();
    let (exit_code, output) = match probe(runtime, container.id(), check).await {
        Ok(result) => result,
        // The container has just ended or was just paused. This probe is cancelled.
        Err(RuntimeError::NotRunning { .. } | RuntimeError::Conflict { .. }) => return,
        Err(e) => (-1, e.to_string()),
    };
    let result = ProbeResult { start, end: Utc::now(), exit_code, output };
    note(runtime, container, check, began, result);
}

fn note(
    runtime: &Runtime,
    container: &Container,
    check: &HealthCheck,
    began: Duration,
    result: ProbeResult,
) {
    container.health.send_modify(|health| {
        let health = health.get_or_insert_default();
        let before = health.status;
        health.note(check, began, result);
        if health.status != before {
            let status = health.status.as_str();
            tracing::info!(container = container.id(), status, "health");
            let action = format!("health_status: {status}");
            runtime.shared.events.publish(container, &action, &[]);
        }
    });
}

/// Age of a process, by the clock that starts at the host's boot. `None` if the process has ended.
fn age_of(pid: i32) -> Option<Duration> {
    let ticks = Process::new(pid).ok()?.stat().ok()?.starttime;
    let now = Duration::try_from(clock_gettime(ClockId::Boottime)).ok()?;
    Some(now.saturating_sub(Duration::from_millis(ticks * 1_000 / ticks_per_second())))
}

/// Runs one probe. Returns exit code and output.
async fn probe(
    runtime: &Runtime,
    id: &str,
    check: &HealthCheck,
) -> Result<(i32, String), RuntimeError> {
    let spec = ExecSpec { cmd: check.command.clone(), ..ExecSpec::default() };
    let exec_id = new_id();
    let publish = |action: &str, code: Option<i32>| {
        let code = code.map(|code| ("exitCode".to_owned(), code.to_string()));
        let attributes = [("execID".to_owned(), exec_id.clone())].into_iter().chain(code);
        runtime.publish(id, action, attributes.collect());
    };
    // As with Docker, a probe has the events of an exec.
    let command = spec.cmd.join(" ");
    publish(&format!("exec_create: {command}"), None);
    publish(&format!("exec_start: {command}"), None);
    let Ok(session) = timeout(START, runtime.exec_probe(id, spec)).await else {
        return Ok((-1, format!("timed out starting health check for container {id}")));
    };
    let mut session = session?;
    let mut output = Output::default();
    match timeout(check.timeout, finish(&mut session, &mut output)).await {
        Ok(code) => {
            publish("exec_die", Some(code));
            Ok((code, output.text()))
        }
        Err(_) => {
            // The next probe starts only after this one has ended, so that hanging probes do not
            // accumulate.
            if session.input.kill().await.is_ok()
                && let Ok(code) = timeout(KILL, finish(&mut session, &mut output)).await
            {
                publish("exec_die", Some(code));
            }
            let limit = go(i64::try_from(check.timeout.as_nanos()).unwrap_or(i64::MAX));
            let exceeded = format!("Health check exceeded timeout ({limit})");
            let text = output.text();
            Ok((-1, if text.is_empty() { exceeded } else { format!("{exceeded}: {text}") }))
        }
    }
}

async fn finish(session: &mut ExecSession, output: &mut Output) -> i32 {
    while let Some((_, bytes)) = session.output.recv().await {
        output.add(&bytes);
    }
    (&mut session.exit).await.unwrap_or(-1)
}

/// The first bytes of a probe's output.
#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    cut: bool,
}

impl Output {
    fn add(&mut self, bytes: &[u8]) {
        let room = MAX_OUTPUT - self.bytes.len();
        self.cut |= bytes.len() > room;
        self.bytes.extend(&bytes[..bytes.len().min(room)]);
    }

    fn text(&self) -> String {
        let text = String::from_utf8_lossy(&self.bytes);
        if self.cut { format!("{text}...") } else { text.into_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_beyond_the_limit_is_cut_and_marked() {
        let mut output = Output::default();
        output.add(&[b'a'; MAX_OUTPUT - 1]);
        output.add(b"b");
        assert_eq!(output.text().len(), MAX_OUTPUT);
        output.add(b"c");
        assert!(output.text().ends_with("ab..."));
    }

    #[test]
    fn a_process_is_as_old_as_it_is() {
        let before = std::time::SystemTime::now();
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        std::thread::sleep(Duration::from_millis(300));
        let age = age_of(i32::try_from(child.id()).unwrap()).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        // The kernel counts in ticks.
        let possible =
            Duration::from_millis(280)..before.elapsed().unwrap() + Duration::from_secs(1);
        assert!(possible.contains(&age), "{age:?}");
        assert_eq!(age_of(i32::MAX), None);
    }
}
