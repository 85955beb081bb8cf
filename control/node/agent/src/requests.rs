//! Waits for the HTTP proxies' requests to a container before it is stopped, since many servers exit at their
//! signal. A proxy closes each connection to a drained task as soon as it is idle.
use crate::handshakes::read;
use shoal_common::spawn_blocking;
use std::{net::IpAddr, time::Duration};
use tokio::time::{Instant, sleep};

/// Long downloads use it up, and so do WebSockets while other tasks serve.
pub(crate) const DEFAULT_LIMIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// As in `/proc/net/tcp`.
const ESTABLISHED: &str = "01";

/// Waits until the network namespace of a process has no connection from a proxy.
pub(crate) async fn wait_until_answered(
    pid: i32,
    proxies: impl Fn() -> Vec<IpAddr>,
    limit: Duration,
) {
    let has_any = || {
        let written: Vec<String> = proxies().into_iter().filter_map(written).collect();
        let any = move || {
            let has = |table: &&str| read(pid, table).lines().any(|line| is_from(line, &written));
            !written.is_empty() && ["tcp", "tcp6"].iter().any(has)
        };
        async { spawn_blocking(any).await.unwrap_or(false) }
    };
    let end = Instant::now() + limit;
    while Instant::now() < end && has_any().await {
        sleep(POLL_INTERVAL).await;
    }
}

/// An IPv4 address as the kernel lists it. The proxies connect by no other.
fn written(address: IpAddr) -> Option<String> {
    match address {
        IpAddr::V4(v4) => Some(format!("{:08X}", u32::from_ne_bytes(v4.octets()))),
        IpAddr::V6(_) => None,
    }
}

/// A socket of IPv6 has the address as the end of its own.
fn is_from(line: &str, proxies: &[String]) -> bool {
    let mut fields = line.split_ascii_whitespace().skip(2);
    let (Some((peer, _)), state) = (fields.next().and_then(|at| at.split_once(':')), fields.next())
    else {
        return false;
    };
    state == Some(ESTABLISHED) && proxies.iter().any(|proxy| peer.ends_with(proxy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_test_support::{PATIENCE, patiently};
    use std::net::{SocketAddr, TcpListener};
    use tokio::net::TcpSocket;

    #[tokio::test]
    async fn a_proxys_connection_is_waited_for_until_it_is_closed_or_the_time_is_over() {
        let (proxy, pid) = (IpAddr::from([127, 83, 0, 7]), std::process::id().try_into().unwrap());
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.bind(SocketAddr::new(proxy, 0)).unwrap();
        let client = client.connect(server.local_addr().unwrap()).await.unwrap();
        let (_accepted, began) = (server.accept().unwrap(), Instant::now());
        wait_until_answered(pid, || vec![proxy], POLL_INTERVAL * 4).await;
        assert!(began.elapsed() >= POLL_INTERVAL * 4);
        drop(client);
        let answered = wait_until_answered(pid, || vec![proxy], 2 * PATIENCE);
        patiently("the closed connection is noticed", answered).await;
    }
}
