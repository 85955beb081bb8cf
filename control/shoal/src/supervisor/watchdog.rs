//! `shoal watchdog`: replaces a supervisor that dies or hangs while no daemon runs. The other helpers
//! cannot do that, because their sandboxes forbid starting a program.
//!
//! The two exist as a pair, with a socket between them. The watchdog pings, and the supervisor
//! responds. Each one replaces the other, more and more slowly if that happens again. Neither does so
//! after a daemon or a teardown has locked the data root, or after the node has lost its membership or
//! its data plane. SIGTERM to the supervisor ends both.
use super::{NAME, Orders, SUPERVISOR, own_program, turn::Stamp};
use crate::logging;
use anyhow::Result;
use rustix::process::Pid;
use shoal_common::{
    repairs::{self, Repaired},
    tick,
};
use shoal_processes::{Hang, Patience, Process, RepairPace, spawn_detached, unless_hung};
use std::{
    io::{self, Write as _},
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::net,
    },
    process::{self, Child},
    thread,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    signal::unix::{SignalKind, signal},
    time::{sleep, timeout},
};

/// The first argument of the process.
pub(super) const WATCHDOG: &str = "watchdog";

const PING: u8 = b'p';
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// After this time without a ping, the supervisor begins to look at the watchdog.
const PING_OVERDUE: Duration = Duration::from_millis(1_200);
/// A large table can keep the supervisor's threads busy.
const PING_PATIENCE: Patience = Patience::Working(Duration::from_secs(30));
/// For a supervisor that waits for its turn, and for a watchdog that waits for its next ping.
const WAIT_PATIENCE: Patience = Patience::Waiting(Duration::from_secs(10));

/// Why a partner has to be replaced.
#[derive(Debug, thiserror::Error)]
enum Loss {
    #[error("it could not be started: {0}")]
    NotStarted(io::Error),
    #[error("it had exited")]
    Exited,
    #[error(transparent)]
    Hung(#[from] Hang),
}

/// The other process of the pair, before there is a tokio runtime.
pub(super) struct Partner {
    socket: net::UnixStream,
    /// `None` if the partner has started this process.
    child: Option<Child>,
}

impl Partner {
    /// The process that has started this one.
    pub(super) fn parent() -> io::Result<Partner> {
        Ok(Partner { socket: io::stdin().as_fd().try_clone_to_owned()?.into(), child: None })
    }

    pub(super) fn start(role: &str, orders: &Orders) -> io::Result<Partner> {
        let (mut socket, theirs) = net::UnixStream::pair()?;
        let message = serde_json::to_vec(&Orders { from_partner: true, ..orders.clone() })?;
        let child = spawn_detached(own_program(role).stdin(OwnedFd::from(theirs)), &orders.log())?;
        socket.write_all(&message)?;
        Ok(Partner { socket, child: Some(child) })
    }

    fn link(self) -> io::Result<Link> {
        self.socket.set_nonblocking(true)?;
        let stream = UnixStream::from_std(self.socket)?;
        let Some(mut child) = self.child else {
            // Both ends of a pair of sockets name the process that has created it.
            return Ok(Link { process: Process::of_peer(&stream)?, stream });
        };
        let process = Process::open(Pid::from_child(&child));
        thread::Builder::new().spawn(move || child.wait())?;
        Ok(Link { process: process?, stream })
    }
}

struct Link {
    process: Process,
    stream: UnixStream,
}

impl Link {
    /// The watchdog's side.
    async fn ping_until_lost(&mut self) -> Loss {
        let mut patience = WAIT_PATIENCE;
        loop {
            let exchange = async {
                self.stream.write_u8(PING).await?;
                self.stream.read_u8().await
            };
            // A child of the supervisor may have inherited the socket, which then stays open.
            let answer = tokio::select! {
                answer = unless_hung(self.process.pid(), patience, exchange) => answer,
                () = self.process.ended() => return Loss::Exited,
            };
            match answer {
                Ok(Ok(_)) => patience = PING_PATIENCE,
                Ok(Err(_)) => return Loss::Exited,
                Err(hang) => return hang.into(),
            }
            tokio::select! {
                () = tick(PING_INTERVAL) => {}
                () = self.process.ended() => return Loss::Exited,
            }
        }
    }

    /// The supervisor's side.
    async fn respond_until_lost(&mut self) -> Loss {
        loop {
            let ping = match timeout(PING_OVERDUE, self.stream.read_u8()).await {
                Ok(ping) => Ok(ping),
                Err(_) => {
                    unless_hung(self.process.pid(), WAIT_PATIENCE, self.stream.read_u8()).await
                }
            };
            match ping {
                Ok(Ok(_)) if self.stream.write_u8(PING).await.is_ok() => {}
                Ok(_) => return Loss::Exited,
                Err(hang) => return hang.into(),
            }
        }
    }
}

/// The process. It returns when no supervisor is needed any more.
pub(crate) fn run() -> Result<()> {
    let orders = Orders::read()?;
    let membership = Stamp::of_membership(&orders.data_root);
    let is_needed =
        || orders.are_current() && Stamp::of_membership(&orders.data_root) == membership;
    logging::start_in_supervisor(&orders.exec_root);
    repairs::leave_for_daemon(&orders.exec_root);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut pace = RepairPace::default();
        let mut supervisor = Partner::parent();
        loop {
            let loss = match supervisor.and_then(Partner::link) {
                Ok(mut link) => {
                    let loss = link.ping_until_lost().await;
                    link.process.kill().await;
                    loss
                }
                Err(error) => Loss::NotStarted(error),
            };
            if !wait_for_restart(&mut pace, is_needed).await {
                return Ok(());
            }
            repairs::record(Repaired::Process, NAME, &loss.to_string());
            supervisor = Partner::start(SUPERVISOR, &orders);
        }
    })
}

/// The supervisor's task: responds to the watchdog, and replaces it. It ends the process at SIGTERM.
pub(super) async fn respond(mut watchdog: io::Result<Partner>, orders: Orders) -> io::Result<()> {
    let mut terminated = signal(SignalKind::terminate())?;
    let mut pace = RepairPace::default();
    loop {
        let loss = match watchdog.and_then(Partner::link) {
            Ok(mut link) => {
                let loss = tokio::select! {
                    loss = link.respond_until_lost() => Some(loss),
                    _ = terminated.recv() => None,
                };
                link.process.kill().await;
                loss.unwrap_or_else(|| process::exit(0))
            }
            Err(error) => Loss::NotStarted(error),
        };
        loop {
            tokio::select! {
                biased;
                _ = terminated.recv() => process::exit(0),
                is_needed = wait_for_restart(&mut pace, || orders.are_current()) => if is_needed {
                    break;
                },
            }
        }
        repairs::record(Repaired::Process, "shoal watchdog", &loss.to_string());
        watchdog = Partner::start(WATCHDOG, &orders);
    }
}

/// Waits until the next start is due. Returns whether the process is still needed then.
async fn wait_for_restart(pace: &mut RepairPace, is_needed: impl Fn() -> bool) -> bool {
    let pause = pace.reserve(Instant::now());
    sleep(pause).await;
    let is_needed = is_needed();
    tracing::debug!(?pause, is_needed, "the supervisor or its watchdog is gone");
    is_needed
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{Signal, kill_process};
    use std::process::Command;

    /// The loss of a partner that gets this signal. Its end of the socket stays open.
    async fn loss_after(signal: Signal, watch: impl AsyncFnOnce(&mut Link) -> Loss) -> Loss {
        let (socket, _theirs) = net::UnixStream::pair().unwrap();
        let child = Command::new("sleep").arg("600").spawn().unwrap();
        let pid = Pid::from_child(&child);
        let mut link = Partner { socket, child: Some(child) }.link().unwrap();
        kill_process(pid, signal).unwrap();
        let loss = watch(&mut link).await;
        link.process.kill().await;
        loss
    }

    #[tokio::test]
    async fn the_watchdog_notices_a_stopped_or_killed_supervisor() {
        let stopped = loss_after(Signal::STOP, Link::ping_until_lost).await;
        assert!(matches!(stopped, Loss::Hung(Hang::Stopped)), "{stopped}");
        let killed = loss_after(Signal::KILL, Link::ping_until_lost).await;
        assert!(matches!(killed, Loss::Exited), "{killed}");
    }

    #[tokio::test]
    async fn the_supervisor_notices_a_stopped_watchdog() {
        let stopped = loss_after(Signal::STOP, Link::respond_until_lost).await;
        assert!(matches!(stopped, Loss::Hung(Hang::Stopped)), "{stopped}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_teardown_during_the_pause_prevents_the_restart() {
        let mut pace = RepairPace::default();
        let teardown = tokio::time::Instant::now() + Duration::from_millis(100);
        let is_needed = || tokio::time::Instant::now() < teardown;
        assert!(wait_for_restart(&mut pace, is_needed).await);
        pace.reserve(Instant::now() + Duration::from_secs(10));
        assert!(!wait_for_restart(&mut pace, is_needed).await);
    }
}
