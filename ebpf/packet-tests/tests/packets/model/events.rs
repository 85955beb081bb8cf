//! Random events on a node.
use std::net::IpAddr;

use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select, subsequence},
};
use shoal_lb::Algorithm;
use shoal_maps::symptom;
use shoal_packet_tests::{ACK, FIN, Family, Frame, Kind, Port, RST, SYN};

use super::table::{
    ExitOption, FAMILIES, NODES, Options, PORTS, RandomTable, TASKS, VIPS, address,
};

/// An event.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// The tables change.
    Table(RandomTable),
    /// A packet arrives.
    Packet(Port, Packet),
    /// The node sends a packet to itself.
    Host(Packet),
    /// An earlier packet arrives again.
    Again(Index),
    /// A packet that came out is answered.
    Answer(Index, Reply),
    /// The socket of an earlier SYN was connected through a VIP.
    Attempt(Index, usize),
    /// The daemon judges a task: its share and symptom.
    Verdict(Index, u8, u8),
    /// Another node has reported this load of a task.
    Load(Index, u16),
    /// Time passes, ns.
    Wait(u64),
}

/// How a packet is answered.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reply {
    /// By TCP with these flags, or by UDP.
    With(u8),
    /// By a reset, like a closed port.
    Refusal,
    /// By an ICMP error about it.
    Error,
}

/// A packet with its defects.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) frame: Frame,
    defects: Vec<Defect>,
}

#[derive(Clone, Debug)]
enum Defect {
    /// Bytes are missing at the end.
    Cut(Index),
    /// There are more bytes than the header says.
    Padded(u8),
    /// A byte of the first 64 from the IP header on differs.
    Changed(Index, u8),
    /// Everything behind the first byte of the IP header is replaced by these bytes.
    Noise(Vec<u8>),
}

impl Packet {
    /// Whether the packet has no defects.
    pub(crate) fn is_intact(&self) -> bool {
        self.defects.is_empty()
    }

    /// From the Ethernet header on.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut bytes = self.frame.ethernet();
        for defect in &self.defects {
            match defect {
                Defect::Cut(at) => bytes.truncate(14 + 20 + at.index(bytes.len().max(35) - 34)),
                Defect::Noise(noise) => {
                    bytes.truncate(15);
                    bytes.extend(noise);
                }
                Defect::Padded(more) => bytes.extend(vec![0xee; usize::from(*more)]),
                Defect::Changed(at, value) => {
                    let end = bytes.len().min(14 + 64);
                    // Not the version, which the kernel itself checks before it runs a program.
                    bytes[15 + at.index(end - 15)] = *value;
                }
            }
        }
        bytes
    }
}

impl From<Frame> for Packet {
    fn from(frame: Frame) -> Packet {
        Packet { frame, defects: vec![] }
    }
}

pub(crate) fn test_case() -> impl Strategy<Value = (RandomTable, Vec<Event>)> {
    let event = prop_oneof![
        // Boxed, since they are large: without optimisation the tests' threads have too little
        // stack.
        12 => packet().prop_map(|(port, packet)| Event::Packet(port, packet)).boxed(),
        2 => host().prop_map(Event::Host).boxed(),
        6 => any::<Index>().prop_map(Event::Again),
        8 => (any::<Index>(), reply()).prop_map(|(of, how)| Event::Answer(of, how)),
        1 => random_table().prop_map(Event::Table).boxed(),
        2 => (any::<Index>(), 0..VIPS.len()).prop_map(|(of, vip)| Event::Attempt(of, vip)),
        2 => (any::<Index>(), select(vec![0, 0, 2, 8]), symptom::SILENT..=symptom::HASTY)
            .prop_map(|(of, share, symptom)| Event::Verdict(of, share, symptom)),
        2 => (any::<Index>(), 0..9_u16).prop_map(|(of, load)| Event::Load(of, load)),
        1 => select(vec![1_500_000_000, 100_000_000_000]).prop_map(Event::Wait),
    ];
    (random_table().boxed(), vec(event.boxed(), 1..40))
}

fn reply() -> impl Strategy<Value = Reply> {
    prop_oneof![
        4 => select(vec![SYN | ACK, ACK, FIN | ACK, RST, RST | ACK]).prop_map(Reply::With),
        2 => Just(Reply::Refusal),
        1 => Just(Reply::Error),
    ]
}

/// A packet from a process of the node to the node.
fn host() -> impl Strategy<Value = Packet> {
    let ends = select(FAMILIES.to_vec()).prop_flat_map(|family| {
        let own = select(vec![family.loopback(), family.outside(1), family.outside(2)]);
        let ports = (select(vec![4_000_u16, 4_001]), select(vec![8_080_u16, 8_081, 8_053, 80]));
        (own, ports, kind(family))
    });
    ends.prop_map(|(own, (from, to), kind)| Frame::new((own, from), (own, to), kind).into())
}

fn packet() -> impl Strategy<Value = (Port, Packet)> {
    let defects = prop_oneof![4 => Just(vec![]), 1 => vec(defect(), 1..3)];
    (select(FAMILIES.to_vec()), defects)
        .prop_flat_map(|(family, defects)| (ends(family), kind(family), payload(), Just(defects)))
        .prop_map(|((port, source, destination, encapsulation), kind, payload, defects)| {
            let frame = Frame { payload, ..Frame::new(source, destination, kind) };
            let frame = match encapsulation {
                Some((from, vni)) => {
                    let [from, to] = [from, NODES[0]].map(|node| Family::V4.ingress(node));
                    Frame::geneve(from, to, vni, &frame)
                }
                None => frame,
            };
            (port, Packet { frame, defects })
        })
}

type End = (IpAddr, u16);

/// Where a packet arrives, its addresses, and whether it is encapsulated: from which node, with
/// which VNI.
fn ends(family: Family) -> impl Strategy<Value = (Port, End, End, Option<(u8, u32)>)> {
    let task = || select(TASKS.collect::<Vec<_>>());
    let network = || prop_oneof![1 => Just(0_usize), 4 => Just(1), 1 => Just(2)];
    // Tasks, VIPs, nodes and unknown addresses.
    let host = || {
        prop_oneof![
            6 => task(),
            6 => select(vec![100_u8, 101]),
            1 => select(vec![99, NODES[0], NODES[1]]),
        ]
    };
    let low = || select(vec![80_u16, 53, 8_080, 8_081, 8_053, 6_081, 0]);
    let high = || select(vec![4_000_u16, 4_001, 80, 61_000, 0]);
    let of = move |tasks: Vec<u8>| {
        let own = prop_oneof![12 => select(tasks), 1 => task()];
        (own, network(), host(), prop_oneof![8 => Just(None), 1 => network().prop_map(Some)])
            .prop_flat_map(move |(own, network, host, other)| {
                let inside = address(family, other.unwrap_or(network), host);
                let to = prop_oneof![
                    9 => Just(inside),
                    2 => select(vec![family.outside(9), family.outside(8), family.outside(1), family.loopback()]),
                ];
                (Just(address(family, network, own)), to)
            })
    };
    let outside = || prop_oneof![9 => Just(9_u8), 1 => Just(8)];
    let node = || prop_oneof![8 => Just(1_u8), 1 => Just(2), 1 => Just(5)];
    let addresses = prop_oneof![
        5 => of(vec![2, 3]).prop_map(|(a, b)| (Port::ContainerA, a, b, None)),
        2 => of(vec![4]).prop_map(|(a, b)| (Port::ContainerB, a, b, None)),
        2 => of(vec![5, 6, 7]).prop_map(|(a, b)| (Port::Tunnel, a, b, None)),
        4 => (outside(), node()).prop_map(move |(a, b)| {
            (Port::Outside, family.outside(a), family.outside(b), None)
        }),
        2 => (outside(), node(), select(NODES.to_vec()), 0_u32..8).prop_map(
            move |(a, b, from, vni)| {
                (Port::Tunnel, family.outside(a), family.outside(b), Some((from, vni)))
            }
        ),
        // To this node as an exit. The first three keys are those of other nodes' tasks.
        2 => (select(vec![5_u8, 6, 7, 2]), select(vec![9_u8, 9, 8, 1]), select(vec![NODES[1], NODES[2]]))
            .prop_map(move |(task, to, from)| {
                (Port::Tunnel, family.app(task), family.outside(to), Some((from, task.into())))
            }),
    ];
    (addresses, high(), low()).prop_map(|((port, a, b, encapsulation), high, low)| {
        (port, (a, high), (b, low), encapsulation)
    })
}

fn kind(family: Family) -> impl Strategy<Value = Kind> {
    let flags = prop_oneof![
        4 => Just(SYN),
        6 => select(vec![ACK, SYN | ACK, FIN | ACK, RST, RST | ACK]),
        1 => any::<u8>(),
    ];
    let options = select(vec![
        vec![],
        vec![2, 4, 0x05, 0xb4],
        vec![1, 2, 4, 0x05, 0xb4, 0, 0, 0],
        vec![3, 3, 7, 2, 4, 0xff, 0xff, 0],
        vec![1; 20],
        vec![5, 0, 2, 4],
    ]);
    let echo = if family == Family::V4 { [8, 0] } else { [128, 0] };
    let unchecked = if family == Family::V4 { Kind::UdpUnchecked } else { Kind::Udp };
    prop_oneof![
        10 => (flags, options).prop_map(|(flags, options)| Kind::Tcp { flags, options }),
        4 => Just(Kind::Udp),
        1 => Just(unchecked),
        1 => Just(Kind::Icmp { kind: echo }),
        1 => any::<[u8; 2]>().prop_map(|kind| Kind::Icmp { kind }),
    ]
}

fn payload() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![Just(vec![]), vec(any::<u8>(), 1..30)]
}

fn defect() -> impl Strategy<Value = Defect> {
    prop_oneof![
        any::<Index>().prop_map(Defect::Cut),
        (1..60_u8).prop_map(Defect::Padded),
        (any::<Index>(), any::<u8>()).prop_map(|(at, value)| Defect::Changed(at, value)),
        vec(any::<u8>(), 19..120).prop_map(Defect::Noise),
    ]
}

/// Mostly all tasks, sometimes a few.
fn some_tasks() -> impl Strategy<Value = Vec<u8>> {
    let all: Vec<u8> = TASKS.collect();
    prop_oneof![2 => Just(all.clone()), 3 => subsequence(all, 0..=6)]
}

fn options() -> impl Strategy<Value = Options> {
    let algorithms =
        [Algorithm::LeastOfTwo, Algorithm::RoundRobin, Algorithm::Random, Algorithm::Hash];
    let algorithm = prop_oneof![3 => Just(algorithms[0]), 1 => select(algorithms.to_vec())];
    let policy = (subsequence(vec![0, 1, 2], 0..=3), any::<bool>());
    let (rarely, policy) =
        (|| proptest::bool::weighted(0.2), proptest::option::weighted(0.15, policy));
    let node =
        proptest::option::weighted(0.9, select(vec![NODES[0], NODES[0], NODES[1], NODES[2]]));
    let exit = (node, rarely(), rarely(), rarely()).prop_map(
        |(node, is_silent, is_floating, has_prefixes)| ExitOption {
            node,
            is_silent,
            is_floating,
            has_prefixes,
        },
    );
    let exit = proptest::option::weighted(0.4, exit);
    (algorithm, rarely(), rarely(), policy, exit, any::<[bool; 3]>()).prop_map(
        |(algorithm, affinity, prefer_local, policy, exit, [has_destinations, watches, waits])| {
            Options {
                exit,
                algorithm,
                affinity,
                prefer_local,
                policy,
                has_destinations,
                watches,
                waits,
            }
        },
    )
}

fn random_table() -> impl Strategy<Value = RandomTable> {
    let port = proptest::option::weighted(0.9, some_tasks());
    (
        [some_tasks(), some_tasks(), some_tasks()],
        [some_tasks(), some_tasks(), some_tasks()],
        vec(port, PORTS.len()),
        any::<bool>(),
        any::<bool>(),
        [options(), options(), options()],
    )
        .prop_map(|(attached, vips, ports, second_address, open, options)| RandomTable {
            attached,
            vips,
            ports,
            second_address,
            open,
            options,
        })
}
