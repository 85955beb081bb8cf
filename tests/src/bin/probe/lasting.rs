//! One connection through the VIP to the task on the next node, which shows whether open connections
//! survive. Any task will do until that one answers.

use crate::prober::Prober;
use shoal_tests::probes::{Answer, Kind, Stream, TICK, TIMEOUT, now};
use std::{
    io::{self, ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    os::fd::AsRawFd as _,
    thread,
    time::Duration,
};

const NODES: u8 = 3;
/// From `linux/tcp.h`, since Linux 6.15.
const TCP_RTO_MAX_MS: libc::c_int = 44;
const MAX_RETRANSMISSION_PAUSE_MS: libc::c_int = 1_000;
/// Longer than any fault, so that TCP itself does not give up.
const USER_TIMEOUT_MS: u32 = 300_000;

struct Connection {
    socket: TcpStream,
    is_to_next_node: bool,
}

struct Client<'a> {
    prober: &'a Prober,
    server: SocketAddr,
    stream: Stream,
    connection: Option<Connection>,
    /// When the first probe began that has no record yet.
    start: Duration,
}

pub(crate) fn run(prober: &Prober, server: SocketAddr) {
    let stream = Stream { kind: Kind::Long, node: prober.node };
    let mut client = Client { prober, server, stream, connection: None, start: now() };
    loop {
        thread::sleep(TICK);
        if prober.is_resting() {
            continue;
        }
        client.start = now();
        let answer = client.probe().unwrap_or_else(|error| match client.connection.take() {
            Some(_) => Answer::Broken,
            None => Answer::Failed(error.to_string()),
        });
        prober.note(stream, client.start, answer);
    }
}

impl Client<'_> {
    fn probe(&mut self) -> io::Result<Answer> {
        let is_kept = self.connection.as_ref().is_some_and(|connection| {
            connection.is_to_next_node || !self.prober.files.aim().exists()
        });
        if !is_kept {
            self.connection = Some(self.connect()?);
        }
        let connection = self.connection.as_mut().expect("it was kept or has just been opened");
        connection.socket.write_all(b"?")?;
        loop {
            match connection.socket.read(&mut [0]) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) if connection.is_to_next_node => return Ok(Answer::Right),
                Ok(_) => return Ok(Answer::Elsewhere),
                // Linux interrupts a read with a timeout when its process is frozen.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    // A stalled connection counts like one probe at each tick.
                    while now() > self.start + TIMEOUT {
                        self.prober.note(self.stream, self.start, Answer::Failed("stalled".into()));
                        self.start += TICK;
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn connect(&self) -> io::Result<Connection> {
        let mut socket = TcpStream::connect_timeout(&self.server, TIMEOUT)?;
        persist(&socket)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let mut name = [0; 20];
        let length = socket.read(&mut name)?;
        socket.set_read_timeout(Some(TICK))?;
        let next = format!("node{}", self.prober.node % NODES + 1);
        Ok(Connection { socket, is_to_next_node: name[..length] == *next.as_bytes() })
    }
}

/// Lets a connection outlast a fault and resume soon after, so that TCP's backoff does not count as an
/// outage.
#[expect(unsafe_code, reason = "rustix and socket2 lack TCP_RTO_MAX_MS")]
pub(crate) fn persist(socket: &TcpStream) -> io::Result<()> {
    let pause = MAX_RETRANSMISSION_PAUSE_MS;
    let length = size_of_val(&pause) as libc::socklen_t;
    // SAFETY: the socket is open, and the pointer is to an integer of this length that outlives the
    // call. An older kernel refuses the option and keeps its own backoff.
    unsafe {
        let value = (&raw const pause).cast();
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, TCP_RTO_MAX_MS, value, length);
    }
    Ok(rustix::net::sockopt::set_tcp_user_timeout(socket, USER_TIMEOUT_MS)?)
}
