//! What an exit and its callers' nodes let through. Each packet is also compared with the model.
use std::net::IpAddr;

use shoal_lb::model::{Trace, Verdict};
use shoal_maps::{DropReason, FROM_EXIT_VNI};
use shoal_packet_tests::{ACK, Family, Frame, Kind, Port, RST, SYN, isolated};

use super::{
    comparison::Comparison,
    kernel::Kernel,
    plain_table,
    table::{ExitOption, FAMILIES, NODES, RandomTable},
};
use crate::link_mtu::sized;

/// Both belong to the same service. The first runs on this node, the other on the second node.
const LOCAL_TASK: u8 = 2;
const REMOTE_TASK: u8 = 5;

fn with_exit(exit: ExitOption) -> RandomTable {
    let mut table = plain_table();
    table.second_address = true;
    table.options[usize::from(LOCAL_TASK) % 3].exit = Some(exit);
    table
}

fn exit_at(node: u8) -> ExitOption {
    ExitOption { node: Some(node), is_silent: false, is_floating: false, has_prefixes: false }
}

fn send(comparison: &mut Comparison<'_>, port: Port, frame: &Frame) -> Trace {
    comparison
        .bytes(port, &frame.ethernet())
        .expect("the model agrees")
        .expect("the kernel runs it")
}

fn from_node(comparison: &mut Comparison<'_>, node: u8, vni: u32, inner: &Frame) -> Trace {
    let [from, to] = [node, NODES[0]].map(|node| Family::V4.ingress(node));
    send(comparison, Port::Tunnel, &Frame::geneve(from, to, vni, inner))
}

fn segment(from: (IpAddr, u16), to: (IpAddr, u16), flags: u8) -> Frame {
    Frame::new(from, to, Kind::Tcp { flags, options: vec![] })
}

fn reply_to(frame: &Frame) -> Frame {
    let kind = match frame.kind {
        Kind::Tcp { .. } => Kind::Tcp { flags: SYN | ACK, options: vec![] },
        Kind::Icmp { .. } => Kind::Icmp { kind: [if frame.source.is_ipv4() { 0 } else { 129 }, 0] },
        _ => Kind::Udp,
    };
    let mut source = frame.destination;
    if matches!(kind, Kind::Icmp { .. }) {
        // A frame takes the identifier of an echo from there.
        source.set_port(frame.source.port());
    }
    Frame { source, destination: frame.source, kind, ..frame.clone() }
}

/// The first packets of a TCP connection, a UDP flow and a ping.
fn openings(from: IpAddr, to: IpAddr) -> [Frame; 3] {
    [
        segment((from, 4_000), (to, 443), SYN),
        Frame::udp((from, 4_000), (to, 443)),
        Frame::ping(from, to),
    ]
}

fn is_reset(trace: &Trace) -> bool {
    matches!(Frame::from_ethernet(&trace.bytes).kind, Kind::Tcp { flags, .. } if flags & RST != 0)
}

#[test]
fn a_task_reaches_the_outside_only_through_its_exit_and_gets_only_its_replies() {
    isolated(|| {
        let mut kernel = Kernel::new();
        let container = kernel.node.a;
        let mut comparison = Comparison::new(&mut kernel, &with_exit(exit_at(NODES[1])));
        for family in FAMILIES {
            for opening in openings(family.app(LOCAL_TASK), family.outside(9)) {
                let reply = reply_to(&opening);
                let unasked = from_node(&mut comparison, NODES[1], FROM_EXIT_VNI, &reply);
                assert_eq!(unasked.verdict, Verdict::Drop(DropReason::NoFlow));
                let sent = send(&mut comparison, Port::ContainerA, &opening);
                assert_eq!(sent.verdict, Verdict::Tunnel);
                let outer = Frame::from_ethernet(&sent.bytes);
                assert_eq!(outer.destination.ip(), Family::V4.ingress(NODES[1]));
                let forged = from_node(&mut comparison, NODES[2], FROM_EXIT_VNI, &reply);
                assert_eq!(forged.verdict, Verdict::Drop(DropReason::NoFlow));
                assert_eq!(send(&mut comparison, Port::Outside, &reply).verdict, Verdict::Pass);
                let real = from_node(&mut comparison, NODES[1], FROM_EXIT_VNI, &reply);
                assert_eq!(real.verdict, Verdict::Container(container));
            }
            let neighbour = Frame::udp((family.app(3), 4_000), (family.outside(9), 443));
            assert_eq!(
                send(&mut comparison, Port::ContainerA, &neighbour).verdict,
                Verdict::Uplink
            );
        }
    });
}

#[test]
fn without_a_working_exit_new_flows_are_rejected_and_other_destinations_are_not() {
    isolated(|| {
        let mut kernel = Kernel::new();
        let back = Verdict::Back(kernel.node.a);
        let missing = ExitOption { node: None, ..exit_at(0) };
        let silent = ExitOption { is_silent: true, ..exit_at(NODES[1]) };
        for exit in [missing, silent] {
            let table = with_exit(ExitOption { has_prefixes: true, ..exit });
            let mut comparison = Comparison::new(&mut kernel, &table);
            for family in FAMILIES {
                for listed in openings(family.app(LOCAL_TASK), family.outside(9)) {
                    let trace = send(&mut comparison, Port::ContainerA, &listed);
                    assert_eq!(trace.verdict, back, "{:?}", trace.steps);
                    assert_eq!(is_reset(&trace), matches!(listed.kind, Kind::Tcp { .. }));
                }
                let other = Frame::udp((family.app(LOCAL_TASK), 4_000), (family.outside(8), 443));
                assert_eq!(
                    send(&mut comparison, Port::ContainerA, &other).verdict,
                    Verdict::Uplink
                );
            }
        }
    });
}

#[test]
fn a_connection_outlasts_its_exits_silence_and_is_reset_when_the_exit_moves() {
    isolated(|| {
        let mut kernel = Kernel::new();
        let mut comparison = Comparison::new(&mut kernel, &with_exit(exit_at(NODES[1])));
        let task = (Family::V4.app(LOCAL_TASK), 4_000);
        let server = (Family::V4.outside(9), 443);
        send(&mut comparison, Port::ContainerA, &segment(task, server, SYN));
        let data = segment(task, server, ACK);
        comparison.load(&with_exit(ExitOption { is_silent: true, ..exit_at(NODES[1]) }));
        assert_eq!(send(&mut comparison, Port::ContainerA, &data).verdict, Verdict::Tunnel);
        comparison.load(&with_exit(exit_at(NODES[2])));
        assert!(is_reset(&send(&mut comparison, Port::ContainerA, &data)));
    });
}

#[test]
fn a_floating_ip_is_the_only_source_also_for_a_task_on_its_holder() {
    isolated(|| {
        let mut kernel = Kernel::new();
        let back = Verdict::Back(kernel.node.a);
        let mut table = with_exit(ExitOption { is_floating: true, ..exit_at(NODES[0]) });
        let mut comparison = Comparison::new(&mut kernel, &table);
        let datagram =
            |family: Family| Frame::udp((family.app(LOCAL_TASK), 4_000), (family.outside(9), 443));
        let sent = send(&mut comparison, Port::ContainerA, &datagram(Family::V4));
        assert_eq!(Frame::from_ethernet(&sent.bytes).source.ip(), Family::V4.outside(2));
        assert_eq!(send(&mut comparison, Port::ContainerA, &datagram(Family::V6)).verdict, back);
        table.second_address = false;
        comparison.load(&table);
        assert_eq!(send(&mut comparison, Port::ContainerA, &datagram(Family::V4)).verdict, back);
    });
}

#[test]
fn an_exit_masquerades_for_its_callers_and_returns_replies_and_errors() {
    isolated(|| {
        let mut kernel = Kernel::new();
        let mut comparison = Comparison::new(&mut kernel, &with_exit(exit_at(NODES[0])));
        let key = u32::from(REMOTE_TASK);
        for family in FAMILIES {
            let task = family.app(REMOTE_TASK);
            for opening in openings(task, family.outside(9)) {
                let sent = from_node(&mut comparison, NODES[1], key, &opening);
                assert_eq!(sent.verdict, Verdict::Uplink, "{:?}", sent.steps);
                let left = Frame::from_ethernet(&sent.bytes);
                assert_eq!(left.source.ip(), family.outside(1));
                for answer in [reply_to(&left), super::comparison::error(&left)] {
                    let returned = send(&mut comparison, Port::Outside, &answer);
                    assert_eq!(returned.verdict, Verdict::Tunnel);
                    let (vni, inner) = Frame::from_ethernet(&returned.bytes).inner();
                    assert_eq!((vni, inner.destination.ip()), (FROM_EXIT_VNI, task));
                }
            }
            let long = Frame::udp((task, 4_000), (family.outside(9), 443));
            let long = sized(family, &long, super::table::UPLINK_MTU + 1);
            let notice = from_node(&mut comparison, NODES[1], key, &long);
            let (_, inner) = Frame::from_ethernet(&notice.bytes).inner();
            assert!(matches!(inner.kind, Kind::Icmp { kind: [3, 4] | [2, 0] }), "{inner:?}");
        }
    });
}

#[test]
fn an_exit_opens_nothing_else() {
    isolated(|| {
        let mut kernel = Kernel::new();
        let mut comparison = Comparison::new(&mut kernel, &with_exit(exit_at(NODES[0])));
        let family = Family::V4;
        let key = u32::from(REMOTE_TASK);
        let to = |destination| Frame::udp((family.app(REMOTE_TASK), 4_000), (destination, 80));
        let allowed = to(family.outside(9));
        let mut verdict =
            |node, vni, frame: &Frame| from_node(&mut comparison, node, vni, frame).verdict;
        assert_eq!(verdict(NODES[1], key, &allowed), Verdict::Uplink);
        let spoofed = Verdict::Drop(DropReason::SpoofedSource);
        assert_eq!(verdict(NODES[2], key, &allowed), spoofed, "from another node");
        for source in [family.app(LOCAL_TASK), family.outside(1)] {
            let frame = Frame::udp((source, 4_000), (family.outside(9), 80));
            assert_eq!(verdict(NODES[1], key, &frame), spoofed, "from {source}");
        }
        let without_label = verdict(NODES[1], key + 1, &allowed);
        assert_eq!(without_label, Verdict::Drop(DropReason::BadEncapsulation));
        // The tunnel carries the error back.
        for closed in [family.outside(1), family.outside(2), [169, 254, 77, 8].into()] {
            assert_eq!(verdict(NODES[1], key, &to(closed)), Verdict::Tunnel, "{closed}");
        }
        let loopback = verdict(NODES[1], key, &to(family.loopback()));
        assert_eq!(loopback, Verdict::Drop(DropReason::Unroutable));
        comparison.load(&with_exit(ExitOption { has_prefixes: true, ..exit_at(NODES[0]) }));
        let unlisted = from_node(&mut comparison, NODES[1], key, &to(family.outside(8)));
        assert_eq!(unlisted.verdict, Verdict::Tunnel);
        assert_eq!(from_node(&mut comparison, NODES[1], key, &allowed).verdict, Verdict::Uplink);
    });
}
