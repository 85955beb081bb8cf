//! Waits for pending TCP handshakes to a container before it is stopped. A server that gets its
//! stop signal closes its listening socket. The kernel then resets connections that are incomplete
//! or not accepted yet. Nodes chose this container for them before it was drained.
use shoal_common::spawn_blocking;
use std::{fs, time::Duration};
use tokio::time::{Instant, sleep};

/// Maximum time to wait, besides two round trips. Linux repeats a SYN-ACK after a second (RFC 6298,
/// section 2), so a longer handshake has lost more than one packet.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// Time between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Number of consecutive polls that must find no handshake. A SYN that was sent just before a
/// node's confirmation may arrive after it.
const QUIET_POLLS: u32 = 3;

/// States of the kernel's `tcp_states.h`, as in `/proc/net/tcp`.
const SYN_RECEIVED: &str = "03";
const LISTEN: &str = "0A";

/// Waits until the network namespace of a process has no pending handshakes, at most [`MAX_WAIT`].
/// `round_trip` is that to the farthest node.
///
/// To list one namespace's connections, the kernel walks through those of the whole host, which
/// takes milliseconds. So the list is read only if counters of the namespace show that it may have
/// changed.
pub(crate) async fn wait_until_complete(pid: i32, round_trip: Duration) {
    let end = Instant::now() + MAX_WAIT + round_trip * 2;
    let (mut quiet, mut segments) = (0, None);
    while Instant::now() < end && has_sockets(pid) {
        let received = received_segments(pid);
        if quiet == 0 || received != segments {
            segments = received;
            let pending = spawn_blocking(move || any_in_progress(pid)).await.unwrap_or(false);
            quiet = if pending { 0 } else { quiet + 1 };
        } else {
            quiet += 1;
        }
        if quiet == QUIET_POLLS {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn read(pid: i32, table: &str) -> String {
    // A process that has ended has no connections.
    fs::read_to_string(format!("/proc/{pid}/net/{table}")).unwrap_or_default()
}

/// Whether TCP sockets are in use. Without a listening socket there are no handshakes.
fn has_sockets(pid: i32) -> bool {
    ["sockstat", "sockstat6"].iter().any(|table| any_in_use(&read(pid, table)))
}

/// Reads the line `TCP: inuse 2 orphan 0 …` or `TCP6: inuse 2`.
fn any_in_use(text: &str) -> bool {
    text.lines().any(|line| {
        let mut fields = line.split_ascii_whitespace();
        matches!(fields.next(), Some("TCP:" | "TCP6:")) && fields.nth(1).is_some_and(|n| n != "0")
    })
}

/// TCP segments that the namespace has received.
fn received_segments(pid: i32) -> Option<u64> {
    let text = read(pid, "snmp");
    let mut lines = text.lines().filter_map(|line| line.strip_prefix("Tcp: "));
    let (names, values) = (lines.next()?, lines.next()?);
    let index = names.split(' ').position(|name| name == "InSegs")?;
    values.split(' ').nth(index)?.parse().ok()
}

fn any_in_progress(pid: i32) -> bool {
    ["tcp", "tcp6"].iter().any(|table| read(pid, table).lines().any(is_in_progress))
}

/// Whether a line of `/proc/net/tcp` is a connection in SYN_RECV, or a listening socket with
/// connections to accept. Their number is in the column for received bytes.
fn is_in_progress(line: &str) -> bool {
    let mut fields = line.split_ascii_whitespace().skip(3);
    match (fields.next(), fields.next().and_then(|queues| queues.split_once(':'))) {
        (Some(SYN_RECEIVED), _) => true,
        (Some(LISTEN), Some((_, waiting))) => waiting.bytes().any(|digit| digit != b'0'),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(state: &str, to_read: &str) -> String {
        format!("   1: 0701000A:0050 0501000A:C35A {state} 00000000:{to_read} 01:00000063 00000000")
    }

    #[test]
    fn a_pending_handshake_is_recognised_by_its_state() {
        assert!(is_in_progress(&line("03", "00000000")));
        assert!(is_in_progress(&line("0A", "00000002")), "two wait to be accepted");
        assert!(!is_in_progress(&line("0A", "00000000")));
        for other in ["01", "06"] {
            assert!(!is_in_progress(&line(other, "00000010")), "established, time-wait: {other}");
        }
        let header = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt";
        assert!(!is_in_progress(header) && !is_in_progress(""));
    }

    #[test]
    fn sockets_in_use_are_those_of_tcp() {
        let none =
            "sockets: used 9\nTCP: inuse 0 orphan 0 tw 3 alloc 12 mem 1\nUDP: inuse 2 mem 0\n";
        assert!(!any_in_use(none) && !any_in_use(""));
        assert!(any_in_use(&none.replace("TCP: inuse 0", "TCP: inuse 1")));
        assert!(any_in_use("TCP6: inuse 1\nUDP6: inuse 0\n"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pending_connection_is_waited_for_longer_where_nodes_are_far() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let _client = std::net::TcpStream::connect(server.local_addr().unwrap()).unwrap();
        let (began, round_trip) = (Instant::now(), Duration::from_millis(300));
        wait_until_complete(std::process::id().try_into().unwrap(), round_trip).await;
        assert!(began.elapsed() >= MAX_WAIT + round_trip * 2, "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn with_a_server_it_takes_three_polls_and_without_one_none() {
        let began = Instant::now();
        wait_until_complete(i32::MAX, Duration::ZERO).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        let _server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let own = std::process::id().try_into().unwrap();
        assert!(received_segments(own).is_some());
        let began = Instant::now();
        wait_until_complete(own, Duration::ZERO).await;
        assert!(began.elapsed() >= POLL_INTERVAL * (QUIET_POLLS - 1));
    }
}
