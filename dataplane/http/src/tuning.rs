//! The numbers that tests and benchmarks change.
use std::{
    net::{IpAddr, Ipv6Addr},
    num::NonZero,
    time::Duration,
};

/// Most workers. Each has connections of its own to every task.
const MAX_WORKERS: usize = 16;

/// Threads, address and time limits of the process. The defaults are the product's.
#[derive(Clone, Debug)]
pub struct Tuning {
    /// Threads that serve connections.
    pub workers: usize,
    /// Where it listens.
    pub address: IpAddr,
    /// Most connections of clients, if the limit of open files allows them.
    pub connections: usize,
    /// Most connections of one caller. Its other bounds are fixed shares of this.
    pub connections_of_caller: usize,
    /// For a TLS handshake, and for the head of a request.
    pub head: Duration,
    /// Between two requests of a connection.
    pub keep_alive: Duration,
    /// For a client to go on with sending its body, or with reading.
    pub stall: Duration,
    /// For a request in which nothing moves, though the client owes nothing.
    pub silence: Duration,
    /// For a WebSocket or TCP connection in which nothing moves.
    pub tunnel_silence: Duration,
    /// For a request to wait until a task accepts it. Many clients give up after 10 s.
    pub hold: Duration,
    /// The same, if the request makes a task start.
    pub wake: Duration,
    /// The same while its service's tasks stop and start, from the time at which the last one served.
    pub succession: Duration,
    /// For a stream or a long poll to end by itself, when its task is to stop and no other one serves.
    pub give_way: Duration,
    /// For an idle connection of a replaced process to send its last request.
    pub farewell: Duration,
    /// For all connections of a replaced process to end.
    pub finish: Duration,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning {
            workers: std::thread::available_parallelism().map_or(1, NonZero::get).min(MAX_WORKERS),
            address: Ipv6Addr::UNSPECIFIED.into(),
            connections: 100_000,
            connections_of_caller: 16_384,
            head: Duration::from_secs(20),
            keep_alive: Duration::from_secs(180),
            stall: Duration::from_secs(60),
            silence: Duration::from_secs(3600),
            tunnel_silence: Duration::from_secs(24 * 3600),
            hold: Duration::from_secs(8),
            wake: Duration::from_secs(60),
            succession: Duration::from_secs(120),
            give_way: Duration::from_secs(5),
            farewell: Duration::from_secs(10),
            finish: Duration::from_secs(15 * 60),
        }
    }
}
