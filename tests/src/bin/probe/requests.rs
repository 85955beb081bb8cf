//! The probes that use a new socket each time. None of them tries again.

use crate::server::{BIG_LENGTH, BIG_PATH, PAGE_END};
use anyhow::{Context as _, ensure};
use hickory_proto::{
    op::{Message, Query},
    rr::{Name, RecordType},
};
use shoal_tests::{
    Outside,
    probes::{HTTP_PORT, SITE, TIMEOUT, now},
};
use std::{
    io::{Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket},
    time::Duration,
};

const DATAGRAM_TIMEOUT: Duration = Duration::from_secs(1);
/// The resolver of each container.
const RESOLVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11)), 53);
/// Where the code is in a status line such as `HTTP/1.1 200 OK`.
const STATUS_CODE: std::ops::Range<usize> = 9..12;

pub(crate) fn page(server: SocketAddr) -> anyhow::Result<()> {
    get(server, "/", PAGE_END).map(drop)
}

pub(crate) fn big_page(server: SocketAddr) -> anyhow::Result<()> {
    let length = get(server, BIG_PATH, PAGE_END)?;
    ensure!(length > BIG_LENGTH, "the response has only {length} bytes");
    Ok(())
}

pub(crate) fn outside_page() -> anyhow::Result<()> {
    get(SocketAddr::new(Outside::site(0).into(), HTTP_PORT), "/", Outside::PAGE).map(drop)
}

/// Reads a response up to `ending`, and returns its length. The timeout is for the whole request.
fn get(server: SocketAddr, path: &str, ending: &str) -> anyhow::Result<usize> {
    let deadline = now() + TIMEOUT;
    let mut stream = TcpStream::connect_timeout(&server, TIMEOUT).context("cannot connect")?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {SITE}\r\n\r\n");
    stream.write_all(request.as_bytes()).context("cannot send")?;
    let mut response = Vec::new();
    let mut part = vec![0; 1 << 16];
    while !response.ends_with(ending.as_bytes()) {
        // A socket takes no timeout of zero.
        let left = deadline.saturating_sub(now()).max(Duration::from_millis(1));
        stream.set_read_timeout(Some(left))?;
        let length = stream.read(&mut part).context("no complete response")?;
        ensure!(length > 0, "the connection was closed after {} bytes", response.len());
        response.extend_from_slice(&part[..length]);
        if let Some(code) = response.get(STATUS_CODE) {
            ensure!(code == b"200", "status {}", String::from_utf8_lossy(code));
        }
    }
    Ok(response.len())
}

pub(crate) fn echo(server: SocketAddr) -> anyhow::Result<()> {
    let sent: [u8; 32] = rand::random();
    ensure!(exchange(server, &sent)? == sent, "the echo differs");
    Ok(())
}

pub(crate) fn look_up(name: &str, expected: IpAddr) -> anyhow::Result<()> {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name)?, RecordType::A));
    let response = Message::from_vec(&exchange(RESOLVER, &query.to_vec()?)?)?;
    let has_it = response.answers.iter().any(|record| record.data.ip_addr() == Some(expected));
    ensure!(has_it, "the answer lacks the address: {}", response.metadata.response_code);
    Ok(())
}

fn exchange(server: SocketAddr, datagram: &[u8]) -> anyhow::Result<Vec<u8>> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(DATAGRAM_TIMEOUT))?;
    socket.connect(server).context("cannot connect")?;
    socket.send(datagram).context("cannot send")?;
    let mut answer = vec![0; 2_000];
    let length = socket.recv(&mut answer).context("no answer")?;
    answer.truncate(length);
    Ok(answer)
}
