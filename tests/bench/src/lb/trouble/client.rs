//! A client with an open loop: requests arrive at random, whether or not earlier ones have ended.
//! Each has a new connection or socket.

use super::replica::exponential;
use anyhow::ensure;
use serde::{Deserialize, Serialize};
use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UdpSocket},
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

/// A client hangs up after this time: twenty times the mean work.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);

/// What one client sends.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(super) to: SocketAddr,
    pub(super) protocol: Protocol,
    /// Requests a second in each phase.
    pub(super) rates: Vec<f64>,
    pub(super) phase_length: Duration,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Protocol {
    Http { host: String },
    Udp,
}

/// One request.
#[derive(Serialize, Deserialize)]
pub(super) struct Sample {
    /// Since the client's start.
    pub(super) sent: Duration,
    /// Absent after an error, a status other than 200, or no response within [`PATIENCE`].
    pub(super) latency: Option<Duration>,
}

/// Prints the samples as JSON.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn send(load: Load) -> anyhow::Result<()> {
    let load = Arc::new(load);
    let start = Instant::now();
    let mut requests = JoinSet::new();
    for (phase, rate) in (0..).zip(&load.rates) {
        let mean_gap = Duration::from_secs_f64(1.0 / rate);
        let mut due = load.phase_length * phase + exponential(mean_gap);
        while due < load.phase_length * (phase + 1) {
            sleep_until(start + due).await;
            requests.spawn(sample(load.clone(), due));
            due += exponential(mean_gap);
        }
    }
    println!("{}", serde_json::to_string(&requests.join_all().await)?);
    Ok(())
}

async fn sample(load: Arc<Load>, sent: Duration) -> Sample {
    let began = Instant::now();
    let result = match &load.protocol {
        Protocol::Http { host } => timeout(PATIENCE, get(load.to, host)).await,
        Protocol::Udp => timeout(PATIENCE, ping(load.to)).await,
    };
    Sample { sent, latency: matches!(result, Ok(Ok(()))).then(|| began.elapsed()) }
}

async fn get(to: SocketAddr, host: &str) -> anyhow::Result<()> {
    const END_OF_HEAD: &[u8] = b"\r\n\r\n";
    let mut stream = TcpStream::connect(to).await?;
    stream.write_all(format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes()).await?;
    let mut response = Vec::with_capacity(1_024);
    while !response.windows(END_OF_HEAD.len()).any(|bytes| bytes == END_OF_HEAD) {
        ensure!(stream.read_buf(&mut response).await? > 0, "closed without a response");
    }
    ensure!(response.starts_with(b"HTTP/1.1 200"), "the status is not 200");
    Ok(())
}

async fn ping(to: SocketAddr) -> anyhow::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(to).await?;
    socket.send(b"ping").await?;
    socket.recv(&mut [0; 64]).await?;
    Ok(())
}
