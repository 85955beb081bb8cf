//! The packet programs in the kernel against their model, whose coverage guides the search.
//!
//! An input is a list of frames, each with the place where it arrives. The tables are fixed.

use super::{Check, Part};
use crate::{
    included::packet_tests::{
        kernel::{Kernel, Seen, agrees},
        random_sequences::RandomSequences,
        table::{FAMILIES, NODES, Options, RandomTable, TASKS},
    },
    input::{number, record, records},
    isolation::deliver,
};
use shoal_lb::{
    Algorithm,
    model::{Arrival, Memory, Names, Program, Route, RunContext, Trace, Verdict, handle},
};
use shoal_maps::{FROM_TASK, LOOPBACK_IFINDEX};
use shoal_packet_tests::{ACK, FIN, Family, Frame, Port, RST, SYN, monotonic};
use std::{collections::BTreeSet, time::Duration};

pub(super) const SEQUENCES: Part = Part { seeds, start };

const CONTAINER_A: u8 = 0;
const CONTAINER_B: u8 = 1;
const UPLINK: u8 = 2;
const TUNNEL: u8 = 3;
const HOST: u8 = 4;
/// In place of a frame it has TCP's flags for an answer to the last one that came out.
const ANSWER: u8 = 5;

const MAX_FRAMES: usize = 8;
const ETHERNET: usize = 14;
/// First source port of retried connections.
const FIRST_PORT: usize = 61_000;

struct Both {
    kernel: Kernel,
    model: Memory,
}

fn start() -> Check {
    // The other algorithms go by counters, which are too slow to reset for each input.
    let plain = Options {
        algorithm: Algorithm::Hash,
        affinity: false,
        prefer_local: false,
        policy: None,
        has_destinations: false,
        watches: false,
        waits: false,
        exit: None,
    };
    let guarded = Options { policy: Some((vec![0], true)), affinity: true, ..plain.clone() };
    let table = RandomTable {
        attached: [TASKS.collect(), TASKS.collect(), vec![2, 5]],
        vips: [TASKS.collect(), vec![4], vec![]],
        ports: vec![Some(vec![2, 3]), Some(vec![5, 7]), Some(TASKS.collect())],
        second_address: true,
        open: true,
        options: [plain.clone(), guarded, plain],
    };
    let mut kernel = Kernel::new();
    kernel.load(&table.table(&kernel.links()));
    let empty = kernel.memory();
    let (mut both, mut may_have_attempts) = (Both { kernel, model: empty.clone() }, false);
    Box::new(move |input| {
        if std::mem::replace(&mut may_have_attempts, true) {
            both.kernel.maps.program_maps.attempts.clear();
        }
        both.kernel.forget_flows();
        both.model = empty.clone();
        let has_run = both.all(input);
        may_have_attempts = !both.model.attempts.is_empty();
        has_run
    })
}

impl Both {
    fn all(&mut self, input: &[u8]) -> bool {
        let mut last = None;
        for (place, bytes) in records(input).take(MAX_FRAMES) {
            let next = match (place, bytes, &last) {
                (ANSWER, [flags, ..], Some(trace)) => self.answer(trace, *flags),
                _ => Some((place, bytes.to_vec())),
            };
            last = next.and_then(|(place, frame)| self.compare(place, &frame)).or(last);
        }
        let maps = &self.kernel.maps.program_maps;
        let flows = BTreeSet::from_iter(maps.flows.keys().chain(maps.half_open.keys()).flatten());
        assert_eq!(
            flows,
            self.model.flows.keys().chain(self.model.half_open.keys()).copied().collect()
        );
        last.is_some()
    }

    /// `None` if the kernel gives such a frame to no program.
    fn compare(&mut self, place: u8, frame: &[u8]) -> Option<Trace> {
        let node = &self.kernel.node;
        let (program, ifindex, bytes) = match place {
            CONTAINER_A => (Program::FromContainer, node.a, frame),
            CONTAINER_B => (Program::FromContainer, node.b, frame),
            UPLINK => (Program::FromUplink, node.uplink, frame),
            TUNNEL => (Program::FromOverlay, node.tunnel, frame.get(ETHERNET..)?),
            HOST => (Program::FromHost, LOOPBACK_IFINDEX, frame),
            _ => return None,
        };
        let now = monotonic();
        let seen = match place {
            TUNNEL => self.through_tunnel(bytes)?,
            _ => self.kernel.run(program, ifindex, bytes)?,
        };
        let maps = &self.kernel.maps.program_maps;
        let keys = maps.flows.keys().chain(maps.half_open.keys()).flatten();
        let ports = keys.filter_map(|key| number(&key.destination_port, 0).checked_sub(FIRST_PORT));
        let mut random = RandomSequences::new(ports.map(|port| port as u32).collect());
        let arrival = Arrival { program, ifindex, bytes: bytes.to_vec(), vlan: None, socket: None };
        loop {
            let mut memory = self.model.clone();
            let trace = self.simulate(arrival.clone(), now, &mut memory, &mut random);
            if agrees(&self.kernel.node, trace.verdict, &trace.bytes, &seen)
                || is_unseen(&trace, &seen)
            {
                self.model = memory;
                return Some(trace);
            }
            let Trace { verdict, bytes: out, steps, .. } = trace;
            assert!(
                random.another(),
                "{program:?} got {bytes:02x?}\nkernel: {seen:02x?}\nmodel: {verdict:?} {out:02x?}\n{steps:#?}"
            );
        }
    }

    fn simulate(
        &self,
        arrival: Arrival,
        now: u64,
        memory: &mut Memory,
        random: &mut RandomSequences,
    ) -> Trace {
        let route = |from, to| {
            shoal_links::route_to(from, to).map(|(ifindex, source)| Route {
                ifindex,
                source,
                mtu: 1_500,
            })
        };
        let (names, mut draw) = (Names::default(), |bound| random.draw(bound));
        let context = RunContext { now, random: &mut draw, route: &route, names: &names };
        let trace = handle(&self.kernel.contents, memory, context, arrival.clone());
        match trace.verdict {
            // A packet that is really sent goes on by itself, where a test run ends.
            Verdict::In(ifindex) if arrival.program == Program::FromOverlay => {
                let next = Arrival {
                    program: Program::FromUplink,
                    ifindex,
                    bytes: trace.bytes,
                    ..arrival
                };
                self.simulate(next, now, memory, random)
            }
            _ => trace,
        }
    }

    /// A test run would add an Ethernet header.
    fn through_tunnel(&self, packet: &[u8]) -> Option<Seen> {
        let node = &self.kernel.node;
        packet.first().filter(|first| matches!(*first >> 4, 4 | 6))?;
        node.seen_bytes(Duration::ZERO);
        node.send_bytes(Port::Tunnel, packet);
        // It may pass two devices.
        (0..2).for_each(|_| deliver());
        let mut seen = node.seen_bytes(Duration::ZERO);
        assert!(seen.len() < 2, "one packet became several: {seen:02x?}");
        Some(seen.pop().map_or(Seen::Nothing, |(port, bytes)| Seen::CameOut(port, bytes)))
    }

    fn answer(&self, to: &Trace, flags: u8) -> Option<(u8, Vec<u8>)> {
        let place = match to.verdict {
            Verdict::Container(index) if index == self.kernel.node.a => CONTAINER_A,
            Verdict::Container(_) => CONTAINER_B,
            Verdict::Uplink => UPLINK,
            Verdict::Tunnel => TUNNEL,
            _ => return None,
        };
        let mut frame = to.bytes.clone();
        let (addresses, size) = if frame.get(ETHERNET)? >> 4 == 4 { (26, 4) } else { (22, 16) };
        let ports = addresses + 2 * size;
        for (at, size) in [(0, 6), (addresses, size), (ports, 2)] {
            frame.get_mut(at..at + 2 * size)?.rotate_left(size);
        }
        if let Some(tcp) = frame.get_mut(ports..ports + 20) {
            let next = u32::from_be_bytes(*tcp[4..].first_chunk()?).wrapping_add(1);
            tcp[8..12].copy_from_slice(&next.to_be_bytes());
            tcp[13] = flags;
        }
        Some((place, frame))
    }
}

/// Whether the devices cannot show what became of a packet that was really sent.
fn is_unseen(trace: &Trace, seen: &Seen) -> bool {
    // The capture leaves out what looks like IPv6's discovery of neighbours.
    let is_discovery = |at| {
        matches!(trace.bytes.get(at..), Some([0x60..0x70, _, _, _, _, _, 0 | 58, 1 | 255, ..]))
    };
    match (trace.verdict, seen) {
        // The host may answer, or know no such neighbour.
        (Verdict::Pass, Seen::CameOut(Port::Outside, _)) | (Verdict::Uplink, Seen::Nothing) => true,
        (_, Seen::Nothing) => is_discovery(0) || is_discovery(ETHERNET),
        _ => false,
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let [node, other, _] = NODES.map(|host| Family::V4.ingress(host));
    let at = |place, frame: &Frame| record(place, &frame.ethernet());
    let mut all = vec![at(TUNNEL, &Frame::ping(other, node))];
    for f in FAMILIES {
        let (client, port) = ((f.outside(9), 4_000), (f.outside(1), 8_081));
        for (place, from, to) in [
            (CONTAINER_A, f.app(3), (f.app(101), 80)),
            (CONTAINER_B, f.app(4), (f.app(5), 80)),
            (CONTAINER_A, f.db(2), (f.db(100), 80)),
            (CONTAINER_A, f.app(2), client),
            (TUNNEL, f.app(5), (f.app(2), 80)),
            (UPLINK, client.0, (port.0, 8_080)),
            (UPLINK, client.0, (port.0, 8_053)),
            (HOST, f.loopback(), (f.loopback(), 8_080)),
        ] {
            let (syn, udp) = (Frame::syn((from, 4_000), to, 1_460), Frame::udp((from, 4_000), to));
            let answers = [SYN | ACK, ACK, FIN | ACK].map(|flags| record(ANSWER, &[flags]));
            let error = Frame::unreachable(from, &Frame::udp(to, (from, 4_000)));
            let fragments = Frame { payload: vec![7; 24], ..udp.clone() }.fragments(1, 16);
            all.extend([
                [at(place, &syn), answers.concat()].concat(),
                [at(place, &syn), record(ANSWER, &[RST | ACK])].concat(),
                [at(place, &udp), record(ANSWER, &[0]), at(place, &error)].concat(),
                fragments.map(|fragment| record(place, &fragment)).concat(),
                at(place, &Frame::ping(from, to.0)),
            ]);
        }
        let wrapped = |vni, inner: &Frame| at(TUNNEL, &Frame::geneve(other, node, vni, inner));
        let (syn, reply) = (Frame::syn(client, port, 1_460), Frame::tcp(port, client));
        all.push([wrapped(2, &syn), record(ANSWER, &[SYN | ACK])].concat());
        all.extend(
            [5, 7].map(|task| [at(UPLINK, &syn), wrapped(FROM_TASK | task, &reply)].concat()),
        );
    }
    all
}
