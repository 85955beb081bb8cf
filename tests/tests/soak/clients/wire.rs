//! Reads all frames between the nodes at the test's own switch, and records each second what they were.

use crate::{
    history::{Carried, Event, Millis},
    world::{NODES, World},
};
use anyhow::Context as _;
use shoal_maps::plain;
use shoal_tests::{Cluster, Segment};
use socket2::{Domain, Socket, Type};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read as _,
};

pub(crate) const TUNNEL_PORT: u16 = 51_820;
/// The subnet of the network `sealed` in `shop.yml`.
const SEALED: [u8; 3] = [10, 200, 0];
/// No key is used for so long.
const SESSION_LIFE: Millis = 300_000;
/// Room for the frames of some minutes, so that none is missed before [`run`] begins.
const BUFFER: usize = 256 << 20;
/// The first byte of the path finder's datagrams, and the length of a relay's header.
const PATH_MESSAGE: u8 = 0x50;
const TO_RELAY: u8 = 0x51;
const FROM_RELAY: u8 = 0x52;
const RELAY_HEADER: usize = 20;

/// Must be called before the first handshake.
pub(crate) fn open(cluster: &Cluster) -> anyhow::Result<Socket> {
    let all = i32::from((libc::ETH_P_ALL as u16).to_be());
    let socket = cluster
        .wire()
        .in_network(|| Socket::new(Domain::PACKET, Type::RAW, Some(all.into())))??;
    crate::kernel::ignore_outgoing(&socket).context("see each frame once")?;
    rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

pub(super) fn run(world: &World) {
    let (mut reader, mut frame, mut begin) = (Reader::default(), vec![0; 1 << 17], 0);
    world.repeat(1_000, |_| {
        reader.advance(world.history.now());
        while let Ok(length) = (&world.wire).read(&mut frame) {
            reader.read(&frame[..length]);
        }
        for ((from, to, kind), count) in std::mem::take(&mut reader.counts) {
            world.history.since(begin, Event::Packets { from, to, kind, count });
        }
        world.last_message.lock().clone_from(&reader.last);
        begin = reader.now;
    });
}

/// A session's begin, and the nonces that it has had.
type Session = (Millis, BTreeSet<u64>);

#[derive(Default)]
struct Reader {
    now: Millis,
    /// By sender, receiver and the receiver's index. A restarted engine uses its indexes again, and its peer
    /// may still send in the old session. So each handshake allows each nonce once more.
    sessions: BTreeMap<(usize, usize, u32), Vec<Session>>,
    counts: BTreeMap<(usize, usize, Carried), usize>,
    /// The nodes that have used a relay, by their overlay addresses.
    origins: BTreeMap<Vec<u8>, usize>,
    last: Option<(usize, usize, Vec<u8>)>,
}

impl Reader {
    fn advance(&mut self, now: Millis) {
        self.now = now;
        self.sessions.retain(|_, sessions| {
            sessions.retain(|(begin, _)| now < begin + SESSION_LIFE);
            !sessions.is_empty()
        });
    }

    fn read(&mut self, frame: &[u8]) -> Option<()> {
        let ip = frame.get(12..)?.strip_prefix(&[8, 0]).filter(|ip| ip.len() >= 28)?;
        let node = |mac: &[u8]| {
            let mac = Vec::from_iter(mac.iter().map(|byte| format!("{byte:02x}"))).join(":");
            (0..NODES).find(|node| Segment::Nodes.mac(*node) == mac)
        };
        let is_of_overlay = ip[12] == 10 || ip[16] == 10;
        let begins_datagram = ip[9] == 17 && ip[6] & 0x1f == 0 && ip[7] == 0;
        if !begins_datagram && !is_of_overlay {
            return None;
        }
        let (from, to, payload) = (node(&frame[6..12])?, node(&frame[..6])?, &ip[28..]);
        if !is_of_overlay && ip[22..24] == TUNNEL_PORT.to_be_bytes() {
            return self.read_tunnel(from, to, payload);
        }
        let kind = match payload.strip_prefix(&plain::VXLAN).filter(|inner| inner.len() >= 34) {
            Some(inner) if inner[0] >> 2 >= plain::PROBE => Carried::Probe,
            Some(inner) if inner[26..29] == SEALED || inner[30..33] == SEALED => Carried::Secret,
            Some(_) => Carried::Plain,
            // A cookie goes to the port of the worker that asked.
            None if ip[20..22] == TUNNEL_PORT.to_be_bytes() => return None,
            None => Carried::Bare,
        };
        *self.counts.entry((from, to, kind)).or_default() += 1;
        Some(())
    }

    /// A relayed message passes the switch twice. It counts once, for the two ends of its session.
    fn read_tunnel(&mut self, from: usize, to: usize, batch: &[u8]) -> Option<()> {
        match *batch.first()? {
            PATH_MESSAGE => {}
            TO_RELAY => {
                self.origins.insert(batch.get(1..5)?.to_vec(), from);
            }
            FROM_RELAY => {
                let origin = *self.origins.get(batch.get(6..10)?)?;
                let sealed = batch.get(RELAY_HEADER..)?;
                if *sealed.first()? != PATH_MESSAGE {
                    self.read_messages(origin, to, sealed);
                }
            }
            _ => self.read_messages(from, to, batch),
        }
        Some(())
    }

    /// A veth does not cut a batch into its datagrams. Messages are found by their fixed bytes.
    fn read_messages(&mut self, from: usize, to: usize, batch: &[u8]) {
        let mut rest = batch;
        while rest.len() >= 32 {
            let word = |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|byte| rest[at + byte]));
            let length = match rest {
                [1, 0, 0, 0, ..] if rest.len() >= 148 => 148,
                [2, 0, 0, 0, ..] if rest.len() >= 92 => {
                    for key in [(to, from, word(4)), (from, to, word(8))] {
                        self.sessions.entry(key).or_default().push((self.now, BTreeSet::new()));
                    }
                    92
                }
                [4, 0, 0, 0, ..] if word(12) == 0 => {
                    let (index, nonce) = (word(4), u64::from(word(8)));
                    // The lane's handshakes are inside the tunnel.
                    let unseen = || vec![(self.now, BTreeSet::new())];
                    let sessions = self.sessions.entry((from, to, index)).or_insert_with(unseen);
                    let kind = match sessions.iter_mut().any(|(_, used)| used.insert(nonce)) {
                        false => Carried::Repeated { index, nonce },
                        true if index >> 31 == 1 => Carried::Lane,
                        true => Carried::Engine,
                    };
                    *self.counts.entry((from, to, kind)).or_default() += 1;
                    self.last = Some((from, to, rest.to_vec()));
                    32
                }
                _ => 1,
            };
            rest = &rest[length..];
        }
    }
}

#[test]
fn a_nonce_may_return_only_after_a_handshake_even_within_a_batch() {
    let data =
        |nonce: u64| [&[4, 0, 0, 0, 7, 0, 0, 0][..], &nonce.to_le_bytes(), &[9; 37]].concat();
    let response = [&[2, 0, 0, 0, 7, 0, 0, 0][..], &[9; 84]].concat();
    let mut reader = Reader::default();
    reader.read_messages(0, 1, &[data(0), data(1)].concat());
    reader.read_messages(1, 0, &response);
    reader.read_messages(0, 1, &[data(2), data(0), data(1), data(2), data(1)].concat());
    let repeated = Carried::Repeated { index: 7, nonce: 1 };
    assert_eq!(reader.counts, [((0, 1, Carried::Engine), 6), ((0, 1, repeated), 1)].into());
}
