//! The states of a connection as its packets show them, and the idle timeout of each. Pure: the
//! programs and user space use the same rules.
//!
//! ```text
//!                   SYN and ACK       client's ACK                FIN           the other's ACK
//! TCP    syn_sent ─────────────▶ syn_recv ─────▶ established ─────▶ fin_wait ─────▶ close_wait
//!                                                                                       │ its FIN
//!        any ── RST ──▶ close                            time_wait ◀── ACK ── last_ack ◀┘
//!
//!                     answer
//! others udp ─────────────────▶ udp_stream
//! ```
//!
//! States and their names are those of Linux's connection tracking (`nf_conntrack_tcp_timeout_*`).

/// Bits of [`crate::Flow::state_flags`]: what both sides of a connection have sent so far.
pub mod state_flags {
    /// The backend has answered. TCP: by SYN and ACK, or by a segment of an earlier connection.
    pub const ANSWERED: u8 = 1;
    /// The client has sent something after the answer.
    pub const CONFIRMED: u8 = 2;
    /// The client sent FIN.
    pub const CLIENT_FIN: u8 = 4;
    /// The backend sent FIN.
    pub const BACKEND_FIN: u8 = 8;
    /// The other side has sent something after the last FIN.
    pub const FIN_ANSWERED: u8 = 16;
    /// The client sent RST.
    pub const CLIENT_RST: u8 = 32;
    /// The backend sent RST.
    pub const BACKEND_RST: u8 = 64;
    /// Tracked since its first packet. Without this bit the start of the connection was not seen,
    /// and the flow counts as open.
    pub const FIRST: u8 = 128;

    /// Both sides have sent data, and neither FIN nor RST.
    pub const OPEN: u8 = ANSWERED | CONFIRMED;
    /// Either side has reset it.
    pub const RESET: u8 = CLIENT_RST | BACKEND_RST;
    /// Both sides have sent FIN.
    pub const BOTH_FIN: u8 = CLIENT_FIN | BACKEND_FIN;
    /// Either side has sent FIN or RST.
    pub const ENDING: u8 = CLIENT_FIN | BACKEND_FIN | CLIENT_RST | BACKEND_RST;
}

/// Flags of TCP, byte 13 of its header (RFC 9293, 3.1).
pub const TCP_FIN: u8 = 0x01;
/// Opens a connection.
pub const TCP_SYN: u8 = 0x02;
/// Ends it at once.
pub const TCP_RST: u8 = 0x04;
/// The acknowledgement number counts.
pub const TCP_ACK: u8 = 0x10;
/// Flags that change what [`next_state_flags`] gives for an open connection.
pub const TCP_EVENTS: u8 = TCP_FIN | TCP_SYN | TCP_RST;

/// The state flags after one more packet, sent by the client or by the backend. `tcp_flags` is zero
/// for other protocols. Do not call this for a client's SYN, which starts another connection.
#[inline(always)]
pub const fn next_state_flags(before: u8, client: bool, tcp_flags: u8) -> u8 {
    let (fin, others_fin, rst) = if client {
        (state_flags::CLIENT_FIN, state_flags::BACKEND_FIN, state_flags::CLIENT_RST)
    } else {
        (state_flags::BACKEND_FIN, state_flags::CLIENT_FIN, state_flags::BACKEND_RST)
    };
    if tcp_flags & TCP_RST != 0 {
        return before | rst;
    }
    // The sender of a reset sends nothing more on the connection: that reset was forged.
    let mut now = before & !rst;
    if !client {
        now |= state_flags::ANSWERED;
    } else if now & state_flags::ANSWERED != 0 {
        now |= state_flags::CONFIRMED;
    }
    if tcp_flags & TCP_FIN != 0 {
        now = (now | fin) & !state_flags::FIN_ANSWERED;
    } else if now & others_fin != 0 {
        now |= state_flags::FIN_ANSWERED;
    }
    now
}

/// State of a connection.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ConnectionState {
    /// TCP, open in both directions.
    Established = 0,
    /// The client has sent SYN.
    SynSent = 1,
    /// The backend has sent SYN and ACK; the client has not yet acknowledged it.
    SynReceived = 2,
    /// One side has sent FIN.
    FinWait = 3,
    /// The other side has acknowledged it, and may still send.
    CloseWait = 4,
    /// Both sides have sent FIN; the last one is not acknowledged.
    LastAck = 5,
    /// Both FINs are acknowledged. Late segments may still arrive.
    TimeWait = 6,
    /// Reset by either side.
    Close = 7,
    /// Datagrams without an answer.
    Udp = 8,
    /// Datagrams in both directions.
    UdpStream = 9,
}

/// Every state with its name and its idle timeout in seconds. The timeouts are Linux's
/// (`net/netfilter/nf_conntrack_proto_tcp.c`, `nf_conntrack_proto_udp.c`), with these exceptions:
///
/// - `time_wait` outlasts TCP's own (`TCP_TIMEWAIT_LEN`), since a port is in use until then. The
///   kernel's timer is up to an eighth late, and a flow's time up to a second early.
/// - `fin_wait` and `close_wait` last four minutes (RFC 5382, REQ-5). Only one side has ended, and
///   may wait for the other's answer. The host would reset a connection whose entry is gone.
/// - `udp` lasts two minutes (RFC 4787, REQ-5). It applies to pings, too (RFC 5508, REQ-1).
pub const CONNECTION_STATES: [(ConnectionState, &str, u32); 10] = [
    (ConnectionState::Established, "established", 432_000),
    (ConnectionState::SynSent, "syn_sent", 120),
    (ConnectionState::SynReceived, "syn_recv", 60),
    (ConnectionState::FinWait, "fin_wait", 240),
    (ConnectionState::CloseWait, "close_wait", 240),
    (ConnectionState::LastAck, "last_ack", 30),
    (ConnectionState::TimeWait, "time_wait", 70),
    (ConnectionState::Close, "close", 10),
    (ConnectionState::Udp, "udp", 120),
    (ConnectionState::UdpStream, "udp_stream", 120),
];

/// The state that a connection's flags stand for.
#[inline(always)]
pub const fn connection_state(tcp: bool, flags: u8) -> ConnectionState {
    use ConnectionState as S;
    const BOTH: u8 = state_flags::BOTH_FIN;
    if !tcp {
        return if flags & state_flags::ANSWERED != 0 { S::UdpStream } else { S::Udp };
    }
    if flags & state_flags::RESET != 0 {
        return S::Close;
    }
    match (flags & BOTH, flags & state_flags::FIN_ANSWERED != 0) {
        (0, _) if flags & state_flags::CONFIRMED != 0 => S::Established,
        (0, _) if flags & state_flags::ANSWERED != 0 => S::SynReceived,
        (0, _) => S::SynSent,
        (BOTH, true) => S::TimeWait,
        (BOTH, false) => S::LastAck,
        (_, true) => S::CloseWait,
        (_, false) => S::FinWait,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ConnectionState as S;

    const CLIENT: bool = true;
    const BACKEND: bool = false;

    /// States after each packet of a TCP connection whose SYN was seen.
    fn life(packets: &[(bool, u8)]) -> Vec<S> {
        let mut now = state_flags::FIRST;
        let next = |&(client, flags): &(bool, u8)| {
            now = next_state_flags(now, client, flags);
            connection_state(true, now)
        };
        packets.iter().map(next).collect()
    }

    const OPENING: [(bool, u8); 2] = [(BACKEND, TCP_SYN | TCP_ACK), (CLIENT, TCP_ACK)];

    fn end(packets: &[(bool, u8)]) -> Vec<S> {
        life(&[&OPENING[..], packets].concat())[2..].to_vec()
    }

    #[test]
    fn timeouts_are_at_least_those_that_the_standards_require() {
        let at_least = [
            (S::Established, 7_440),
            (S::FinWait, 240),
            (S::CloseWait, 240),
            (S::Udp, 120),
            (S::UdpStream, 120),
        ];
        for (state, least) in at_least {
            let (_, name, timeout) = CONNECTION_STATES[state as usize];
            assert!(timeout >= least, "{name}");
        }
    }

    #[test]
    fn a_closed_connection_keeps_its_port_until_the_peer_has_left_time_wait() {
        const KERNEL: u32 = 60;
        let (.., timeout) = CONNECTION_STATES[S::TimeWait as usize];
        assert!(timeout > KERNEL + KERNEL.div_ceil(8) + 1);
    }

    #[test]
    fn a_connection_opens_by_three_packets() {
        assert_eq!(connection_state(true, state_flags::FIRST), S::SynSent);
        assert_eq!(life(&OPENING), [S::SynReceived, S::Established]);
    }

    #[test]
    fn client_packets_without_an_answer_open_nothing() {
        assert_eq!(life(&[(CLIENT, TCP_ACK), (CLIENT, TCP_ACK)]), [S::SynSent; 2]);
    }

    #[test]
    fn either_side_may_end_it_first() {
        for (first, second) in [(CLIENT, BACKEND), (BACKEND, CLIENT)] {
            let fin = TCP_FIN | TCP_ACK;
            let packets = [
                (first, fin),
                (second, TCP_ACK),
                (second, TCP_ACK),
                (second, fin),
                (first, TCP_ACK),
            ];
            let states = [S::FinWait, S::CloseWait, S::CloseWait, S::LastAck, S::TimeWait];
            assert_eq!(end(&packets), states, "client first: {first}");
        }
    }

    #[test]
    fn both_sides_may_end_it_at_once_and_retransmit() {
        let fin = TCP_FIN | TCP_ACK;
        let packets = [(CLIENT, fin), (BACKEND, fin), (CLIENT, fin), (CLIENT, TCP_ACK)];
        assert_eq!(end(&packets), [S::FinWait, S::LastAck, S::LastAck, S::TimeWait]);
    }

    #[test]
    fn a_reset_ends_it_unless_its_sender_continues() {
        for (forged, other) in [(CLIENT, BACKEND), (BACKEND, CLIENT)] {
            let packets = [(forged, TCP_RST), (other, TCP_ACK), (forged, TCP_ACK)];
            assert_eq!(end(&packets), [S::Close, S::Close, S::Established]);
        }
    }

    #[test]
    fn datagrams_are_a_stream_once_answered() {
        let opened = next_state_flags(state_flags::FIRST, CLIENT, 0);
        let answered = next_state_flags(opened, BACKEND, 0);
        assert_eq!(
            (connection_state(false, opened), connection_state(false, answered)),
            (S::Udp, S::UdpStream)
        );
        assert_eq!(next_state_flags(answered, CLIENT, 0) & !state_flags::FIRST, state_flags::OPEN);
    }

    #[test]
    fn an_open_connection_stays_as_it_is_by_ordinary_segments() {
        for client in [CLIENT, BACKEND] {
            assert_eq!(next_state_flags(state_flags::OPEN, client, TCP_ACK), state_flags::OPEN);
        }
    }

    #[test]
    fn states_are_indexes_of_their_table() {
        for (index, (state, ..)) in (0_u32..).zip(CONNECTION_STATES) {
            assert_eq!(state as u32, index);
        }
    }
}
