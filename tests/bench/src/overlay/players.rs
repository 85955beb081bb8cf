//! Simulates a thousand peers of an engine, in one process and with a socket for each address.

use super::crowd::{ADDRESSES, PEERS, address_of};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use shoal_overlay::{PrivateKey, decode_public_key};
use shoal_wireguard::{
    Admission, Cipher, HandshakeLimiter, INITIATION_LEN, Identity, Initiation, Message, OVERHEAD,
    RESPONSE_LEN, Tunnel,
};
use std::{
    net::{SocketAddr, UdpSocket},
    sync::Arc,
    time::{Duration, Instant},
};

/// Number of concurrent handshakes.
const WINDOW: usize = 16;
/// After this time without any answer, all handshakes are restarted.
const TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// Returns the private key of a simulated peer.
pub(super) fn key_of(number: u16) -> PrivateKey {
    let mut bytes = [7; 32];
    // Some bits of the first and the last byte have no effect (RFC 7748, 5).
    bytes[1..3].copy_from_slice(&number.to_le_bytes());
    PrivateKey::from_bytes(bytes)
}

struct Player {
    identity: Arc<Identity>,
    /// Recognises messages for this peer.
    limiter: HandshakeLimiter,
    tunnel: Tunnel,
}

struct Players {
    /// The engine's address.
    engine: SocketAddr,
    sockets: Vec<UdpSocket>,
    all: Vec<Player>,
}

/// The kind of a received message.
#[derive(PartialEq, Eq)]
enum Received {
    Response,
    /// The engine requires a cookie from this peer.
    Cookie(usize),
    Other,
}

/// Connects all peers to the engine and prints a line. Then makes handshakes for the given
/// number of seconds and prints their number. After that it only answers, until it is killed.
pub(crate) fn play(engine: &str, endpoint: SocketAddr, seconds: u64) -> anyhow::Result<()> {
    let engine = decode_public_key(engine)?;
    let player = |number: u16| {
        let identity = key_of(number).identity();
        let limiter = HandshakeLimiter::new(identity.public(), u64::MAX, Instant::now());
        Player { tunnel: Tunnel::new(identity.clone(), engine, number.into()), identity, limiter }
    };
    let socket = |number| {
        let socket = UdpSocket::bind((address_of(number), endpoint.port()))?;
        socket.connect(endpoint).map(|()| socket)
    };
    let sockets = (0..ADDRESSES).map(socket).collect::<std::io::Result<_>>()?;
    let all = (0..PEERS).map(player).collect();
    let mut players = Players { engine: endpoint, sockets, all };
    let is_apart = |player: &Player| player.tunnel.age(Instant::now()).is_none();
    while let Some(number) = players.all.iter().position(is_apart) {
        players.begin(number);
        while players.receive() == Some(Received::Other) {}
    }
    println!("all are there");
    let (start, mut next, mut done) = (Instant::now(), 0, 0_u64);
    let mut begin = |players: &mut Players, count: usize| {
        for _ in 0..count {
            players.begin(next);
            next = (next + 1) % usize::from(PEERS);
        }
    };
    while start.elapsed() < Duration::from_secs(seconds) {
        match players.receive() {
            None => begin(&mut players, WINDOW),
            Some(Received::Response) => {
                done += 1;
                begin(&mut players, 1);
            }
            Some(Received::Cookie(number)) => players.begin(number),
            Some(Received::Other) => {}
        }
    }
    println!("{done}");
    loop {
        players.receive();
    }
}

impl Players {
    fn begin(&mut self, number: usize) {
        let mut message = [0; INITIATION_LEN];
        self.all[number].tunnel.initiate(true, &mut message, Instant::now());
        self.send(number, &message);
    }

    /// Answers the next message. Returns `None` if there is none.
    fn receive(&mut self) -> Option<Received> {
        let mut datagram = [0; 2_048];
        let len = self.wait()?.recv(&mut datagram).ok()?;
        Some(self.take(&mut datagram[..len]).unwrap_or(Received::Other))
    }

    /// Waits for a socket with a message.
    fn wait(&self) -> Option<&UdpSocket> {
        let sockets = self.sockets.iter().map(|socket| PollFd::new(socket, PollFlags::IN));
        let mut sockets: Vec<_> = sockets.collect();
        poll(&mut sockets, Some(&TIMEOUT)).ok()?;
        let ready = sockets.iter().position(|socket| !socket.revents().is_empty())?;
        self.sockets.get(ready)
    }

    fn take(&mut self, datagram: &mut [u8]) -> Option<Received> {
        let (now, from) = (Instant::now(), self.engine);
        let message = Message::parse(datagram)?;
        let number = message.receiver().map(|index| (index >> 8) as usize);
        match message {
            Message::Initiation(initiation) => {
                // The message does not contain its recipient.
                let is_for = |player: &mut Player| {
                    player.limiter.admit(from, initiation) == Admission::Accepted
                };
                let number = self.all.iter_mut().position(is_for)?;
                let player = &mut self.all[number];
                let ciphers = [Cipher::ChaCha20Poly1305];
                let read = Initiation::read(&player.identity, &ciphers, initiation)?;
                let mut response = [0; RESPONSE_LEN];
                player.tunnel.handle_initiation(read, &mut response, now).ok()?;
                self.send(number, &response);
            }
            Message::Response(response) => {
                let number = number?;
                let tunnel = &mut self.all.get_mut(number)?.tunnel;
                tunnel.handle_response(response, now).ok()?;
                let (mut header, mut tag) = ([0; OVERHEAD / 2], [0; OVERHEAD / 2]);
                let sending = tunnel.begin_message(false, &mut header, now)?;
                sending.key.seal(sending.counter, &mut tag);
                self.send(number, [header, tag].as_flattened());
                return Some(Received::Response);
            }
            Message::Cookie(cookie) => {
                self.all.get_mut(number?)?.tunnel.handle_cookie(cookie, now).ok()?;
                return Some(Received::Cookie(number?));
            }
            Message::Data { receiver, counter } => {
                let tunnel = &mut self.all.get_mut(number?)?.tunnel;
                let key = tunnel.receiving_key(receiver, counter, now).ok()?;
                key.open(counter, &mut datagram[OVERHEAD / 2..]).ok()?;
                tunnel.accept(receiver, counter, false, now).ok()?;
            }
        }
        Some(Received::Other)
    }

    /// Sends a message of a peer.
    fn send(&self, number: usize, message: &[u8]) {
        // A failed send counts as a lost packet. All sends fail before the engine listens.
        let _ = self.sockets[number % usize::from(ADDRESSES)].send(message);
    }
}
