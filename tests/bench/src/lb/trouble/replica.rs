//! The server in each task. As in most application servers, requests queue without a limit, and are
//! worked on even if their client has left.

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use shoal_tests::{RunningTask, in_network_of, patiently};
use std::{
    future::pending,
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, Shutdown},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Semaphore,
    time::sleep,
};

/// For HTTP and for datagrams.
pub(super) const PORT: u16 = 80;
/// For changes of the state. It is bound to the loopback, where no balancer sees it.
const CONTROL_PORT: u16 = 81;
pub(super) const WORKERS: usize = 2;
pub(super) const MEAN_WORK: Duration = Duration::from_millis(100);
/// Shape of the gamma distribution of the work. Its standard deviation is then half the mean.
const SHAPE: u32 = 4;
const SLOWDOWN: u32 = 5;

const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
const ERROR: &[u8] = b"HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\n\r\n";

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    Healthy,
    Slow,
    Hanging,
    Failing,
    /// Resets the connection of every second request. If it counted connections, a proxy's pooled
    /// ones would never meet the trouble.
    Resetting,
}

struct Replica {
    workers: Semaphore,
    /// A replica never recovers, because each trial has new ones.
    trouble: OnceLock<State>,
    resets_next: AtomicBool,
}

/// Puts the task's replica into a state. Fails if the replica does not listen yet.
pub(super) fn set_state(task: &RunningTask, state: State) -> anyhow::Result<()> {
    let connect = || std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, CONTROL_PORT));
    let mut stream = in_network_of(task.pid, connect)??;
    stream.set_read_timeout(Some(patiently()))?;
    stream.write_all(&serde_json::to_vec(&state)?)?;
    stream.shutdown(Shutdown::Write)?;
    stream.read_exact(&mut [0]).context("the replica did not confirm its state")
}

/// Serves until the process is killed.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn serve() -> anyhow::Result<()> {
    let replica = Arc::new(Replica {
        workers: Semaphore::new(WORKERS),
        trouble: OnceLock::new(),
        resets_next: AtomicBool::new(true),
    });
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    let socket = Arc::new(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?);
    let control = TcpListener::bind((Ipv4Addr::LOCALHOST, CONTROL_PORT)).await?;
    let mut datagram = [0; 64];
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                tokio::spawn(replica.clone().respond(accepted?.0));
            }
            received = socket.recv_from(&mut datagram) => {
                let (_, client) = received?;
                let replica = replica.clone();
                let socket = socket.clone();
                tokio::spawn(async move {
                    replica.work().await;
                    socket.send_to(b"pong", client).await
                });
            }
            accepted = control.accept() => replica.obey(accepted?.0).await?,
        }
    }
}

/// Returns an exponentially distributed time.
pub(super) fn exponential(mean: Duration) -> Duration {
    mean.mul_f64((1.0 - rand::random::<f64>()).ln().abs())
}

impl Replica {
    fn state(&self) -> State {
        self.trouble.get().copied().unwrap_or(State::Healthy)
    }

    async fn obey(&self, mut stream: TcpStream) -> anyhow::Result<()> {
        let mut order = Vec::new();
        stream.read_to_end(&mut order).await?;
        let state = serde_json::from_slice(&order)?;
        if state != State::Healthy {
            self.trouble.get_or_init(|| state);
        }
        Ok(stream.write_all(b"\n").await?)
    }

    async fn respond(self: Arc<Self>, mut stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut request = Vec::with_capacity(1_024);
        while stream.read_buf(&mut request).await? > 0 {
            if !request.ends_with(b"\r\n\r\n") {
                continue;
            }
            request.clear();
            match self.state() {
                State::Failing => stream.write_all(ERROR).await?,
                State::Resetting if self.resets_next.fetch_not(Ordering::Relaxed) => {
                    // Closing a socket that must not linger sends a reset.
                    rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
                    break;
                }
                _ => {
                    self.work().await;
                    stream.write_all(OK).await?;
                }
            }
        }
        Ok(())
    }

    async fn work(&self) {
        let _worker = self.workers.acquire().await.expect("the semaphore is never closed");
        let time: Duration = (0..SHAPE).map(|_| exponential(MEAN_WORK / SHAPE)).sum();
        match self.state() {
            State::Hanging => pending().await,
            State::Slow => sleep(time * SLOWDOWN).await,
            _ => sleep(time).await,
        }
    }
}
