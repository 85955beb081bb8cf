//! The clients. A measurement fails if one of its requests does.

use super::proxies::{BODY, HOST, Ports};
use crate::usage::mib;
use anyhow::{Context as _, bail, ensure};
use rustls::{ClientConfig, ClientConnection, StreamOwned, client::Resumption};
use shoal_common::tls::AnyServer;
use std::{
    fs,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, TcpStream},
    process::Command,
    sync::{Arc, LazyLock},
    thread,
    time::{Duration, Instant},
};

pub(super) const IDLE_CONNECTIONS: usize = 5_000;
/// Time from the last of them to the measurement.
const SETTLING: Duration = Duration::from_secs(3);
/// Threads that make TLS connections.
const THREADS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Load {
    Http1,
    Http2,
    Handshakes,
    Idle,
}

/// Sends for a second, and returns the number of requests.
type Sender = fn(Ports) -> anyhow::Result<f64>;

pub(super) const SENDERS: [(Load, Sender); 3] =
    [(Load::Http1, wrk), (Load::Http2, h2load), (Load::Handshakes, handshakes)];

fn output(line: &str) -> anyhow::Result<String> {
    let (program, arguments) = line.split_once(' ').context("it has arguments")?;
    let output = Command::new(program).args(arguments.split(' ')).output();
    let output = output.with_context(|| format!("cannot start {program}"))?;
    ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

fn number_before(text: &str, words: &str) -> anyhow::Result<f64> {
    let number = text.split_once(words).and_then(|(start, _)| start.split_whitespace().last());
    number.and_then(|n| n.parse().ok()).with_context(|| format!("no number before{words}: {text}"))
}

fn wrk(Ports { plain, .. }: Ports) -> anyhow::Result<f64> {
    let text = output(&format!("wrk -t1 -c64 -d1 --timeout 30 http://{HOST}:{plain}/"))?;
    ensure!(!text.contains("Non-2xx") && !text.contains("Socket errors"), "{text}");
    number_before(&text, " requests in")
}

fn h2load(Ports { secure, .. }: Ports) -> anyhow::Result<f64> {
    let text = output(&format!("h2load -t1 -c8 -m8 -D1 https://{HOST}:{secure}/"))?;
    ensure!(text.contains("protocol: h2") && number_before(&text, " failed")? == 0.0, "{text}");
    number_before(&text, " succeeded")
}

fn handshakes(ports: Ports) -> anyhow::Result<f64> {
    let end = Instant::now() + Duration::from_secs(1);
    let counts = in_threads(|| {
        let attempts = std::iter::repeat_with(|| ask(ports)).take_while(|_| Instant::now() < end);
        // The last one is made, too.
        attempts
            .map(|connection| connection.map(|_| 1.0))
            .sum::<anyhow::Result<f64>>()
            .map(|n| n + 1.0)
    })?;
    Ok(counts.iter().sum())
}

/// Returns KiB for each connection.
pub(super) fn idle(pid: u32, ports: Ports) -> anyhow::Result<f64> {
    let resident = || mib(&fs::read_to_string(format!("/proc/{pid}/status"))?, "VmRSS:");
    let before = resident()?;
    let open: Vec<Vec<_>> =
        in_threads(|| (0..IDLE_CONNECTIONS / THREADS).map(|_| ask(ports)).collect())?;
    thread::sleep(SETTLING);
    let after = resident()?;
    for connection in open.iter().flatten() {
        connection.sock.set_nonblocking(true)?;
        let is_open = connection.sock.peek(&mut [0]);
        ensure!(
            is_open.is_err_and(|e| e.kind() == std::io::ErrorKind::WouldBlock),
            "one is closed"
        );
    }
    Ok((after - before) * 1_024.0 / IDLE_CONNECTIONS as f64)
}

fn in_threads<T: Send>(work: impl Fn() -> anyhow::Result<T> + Sync) -> anyhow::Result<Vec<T>> {
    thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(&work)).collect();
        threads.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
    })
}

/// Makes a connection with a full handshake, and one request.
pub(super) fn ask(ports: Ports) -> anyhow::Result<StreamOwned<ClientConnection, TcpStream>> {
    static CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
        let provider = Arc::new(shoal_common::tls::provider());
        let builder = ClientConfig::builder_with_provider(provider.clone());
        let builder = builder.with_protocol_versions(&[&rustls::version::TLS13]);
        let builder = builder.expect("ring has ciphers for it").dangerous();
        let builder = builder.with_custom_certificate_verifier(Arc::new(AnyServer { provider }));
        let mut config = builder.with_no_client_auth();
        config.resumption = Resumption::disabled();
        Arc::new(config)
    });
    let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, ports.secure))?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(shoal_tests::patiently()))?;
    let mut stream =
        StreamOwned::new(ClientConnection::new(CONFIG.clone(), HOST.try_into()?)?, socket);
    stream.write_all(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n").as_bytes())?;
    let (mut response, mut part) = (Vec::new(), [0; 4_096]);
    while !response.ends_with(&BODY) {
        let count = stream.read(&mut part)?;
        response.extend(&part[..count]);
        if count == 0 || !response.starts_with(b"HTTP/1.1 200") {
            bail!("the response is {:?}", String::from_utf8_lossy(&response));
        }
    }
    Ok(stream)
}
