//! Comparison of the load balancer's model (`shoal_lb::model`) with the programs: the same tables
//! and packets must have the same outcome.
//!
//! `PROPTEST_CASES` and `PROPTEST_RNG_SEED` apply; a failure prints its seed and the shortest
//! sequence of events found that still fails.
mod comparison;
mod events;
mod exits;
mod kernel;
mod random_sequences;
mod segments;
mod table;
mod waiting;

use shoal_common::effort::short_or_long;
use std::{cell::RefCell, time::Instant};

use proptest::test_runner::{Config, TestRunner};
use shoal_lb::{Algorithm, model::Verdict};
use shoal_maps::DropReason;
use shoal_packet_tests::{Family, Frame, Kind, Node, Port, isolated};

use self::{
    comparison::Comparison,
    events::test_case,
    kernel::Kernel,
    table::{Options, RandomTable},
};

/// Number of test cases of a long run, of up to 40 events each, unless `PROPTEST_CASES` is set.
const CASES: u32 = 300;

#[test]
fn the_programs_do_what_the_model_says() {
    let has_case_count = std::env::var_os("PROPTEST_CASES").is_some();
    let config = Config { failure_persistence: None, ..Config::default() };
    let config =
        if has_case_count { config } else { Config { cases: short_or_long(40, CASES), ..config } };
    // A short run may consist of cases without any packet.
    let min_packets = config.cases.min(CASES) as usize / 3;
    isolated(|| {
        let kernel = RefCell::new(Kernel::new());
        let start = Instant::now();
        let packets = RefCell::new(0);
        let mut runner = TestRunner::new(config);
        let result = runner.run(&test_case(), |(table, events)| {
            *packets.borrow_mut() +=
                Comparison::new(&mut kernel.borrow_mut(), &table).all(&events)?;
            Ok(())
        });
        let packets = packets.into_inner();
        println!("{packets} packets in {:?}", start.elapsed());
        if let Err(failure) = result {
            panic!("{failure}");
        }
        assert!(packets >= min_packets, "{packets} packets were compared, not {min_packets}");
    });
}

/// No random packet is an echo of a node.
#[test]
fn a_node_answers_ping_of_nodes_and_of_no_task() {
    isolated(|| {
        let table = plain_table();
        let mut kernel = Kernel::new();
        let mut comparison = Comparison::new(&mut kernel, &table);
        let request = Frame::ping(Node::other_node(), Node::overlay());
        let reply = Frame { kind: Kind::Icmp { kind: [0, 0] }, ..request.clone() };
        for (frame, verdict) in [
            (
                Frame::ping(Family::V4.ingress(5), Node::overlay()),
                Verdict::Drop(DropReason::BadEncapsulation),
            ),
            (request, Verdict::Tunnel),
            (reply, Verdict::Pass),
        ] {
            let trace = comparison.bytes(Port::Tunnel, &frame.ethernet()).unwrap();
            assert_eq!(trace.map(|trace| trace.verdict), Some(verdict), "{frame:?}");
        }
    });
}

/// Random packets rarely have such a protocol, and never an answer.
#[test]
fn protocols_without_ports_are_modelled() {
    use crate::by_address::{GRE, packet};
    isolated(|| {
        let (mut kernel, table) = (Kernel::new(), plain_table());
        let mut comparison = Comparison::new(&mut kernel, &table);
        for f in table::FAMILIES {
            let mut send = |port, from, to| {
                comparison.bytes(port, &packet(GRE, from, to, 9)).unwrap().unwrap().verdict
            };
            let (node, peer) = (f.outside(1), f.outside(9));
            assert_eq!(send(Port::Outside, peer, node), Verdict::Pass);
            assert_eq!(send(Port::ContainerA, f.app(2), peer), Verdict::Uplink);
            assert_ne!(send(Port::Outside, peer, node), Verdict::Pass);
            assert_eq!(send(Port::ContainerA, f.app(3), peer), Verdict::Drop(DropReason::NoPort));
            assert_eq!(send(Port::ContainerA, f.app(2), peer), Verdict::Uplink);
            assert_eq!(
                send(Port::ContainerA, f.app(2), node),
                Verdict::Drop(DropReason::Unroutable)
            );
        }
    });
}

/// No random packet has such a destination. A container's packets are test runs, and are not sent.
#[test]
fn forbidden_addresses_are_modelled() {
    isolated(|| {
        let mut kernel = Kernel::new();
        let mut comparison = Comparison::new(&mut kernel, &plain_table());
        for (address, port, leaves) in [
            (table::RESOLVER, 53, true),
            (table::RESOLVER, 80, false),
            ([169, 254, 77, 8], 53, false),
            ([100, 100, 100, 200], 80, false),
            ([100, 100, 100, 100], 80, true),
        ] {
            let sent = Frame::udp((Family::V4.app(2), 4_000), (address.into(), port));
            let trace = comparison.bytes(Port::ContainerA, &sent.ethernet()).unwrap().unwrap();
            assert_eq!(trace.verdict == Verdict::Uplink, leaves, "{:?}", trace.steps);
        }
    });
}

/// Random packets are short.
#[test]
fn packets_at_the_uplinks_mtu_are_modelled() {
    use crate::{link_mtu::sized, path_mtu::fragmentable};
    isolated(|| {
        let mut kernel = Kernel::new();
        // The UDP port leads to task 2, which is here, and to task 5 on another node.
        for task in [2, 5] {
            let mut table = plain_table();
            table.attached[0] = vec![2, 5];
            table.ports = vec![None, None, Some(vec![task, 3])];
            let mut comparison = Comparison::new(&mut kernel, &table);
            let mut leaves = |port, bytes: Vec<u8>| {
                comparison.bytes(port, &bytes).unwrap().unwrap().verdict == Verdict::Uplink
            };
            for f in table::FAMILIES {
                let client = (f.outside(9), 40_000);
                let published = (f.outside(1), 8_053);
                leaves(Port::Outside, Frame::udp(client, published).ethernet());
                for size in [table::UPLINK_MTU, table::UPLINK_MTU + 1] {
                    let fits = size == table::UPLINK_MTU;
                    let has_left = if task == 2 {
                        let reply = sized(f, &Frame::udp((f.ingress(2), 53), client), size);
                        leaves(Port::ContainerA, reply.ethernet())
                    } else {
                        let reply = sized(f, &Frame::udp(published, client), size);
                        let outer = Frame::geneve(Node::other_node(), Node::overlay(), 0, &reply);
                        leaves(Port::Tunnel, outer.ethernet())
                    };
                    assert_eq!(has_left, fits, "{size} bytes of task {task}");
                    let outbound = sized(f, &Frame::udp((f.app(2), 4_000), client), size);
                    let bytes =
                        if f == Family::V4 { fragmentable(&outbound) } else { outbound.ethernet() };
                    assert_eq!(leaves(Port::ContainerA, bytes), fits, "{size} bytes outbound");
                }
            }
        }
    });
}

fn plain_table() -> RandomTable {
    let plain = Options {
        has_destinations: false,
        watches: false,
        waits: false,
        algorithm: Algorithm::LeastOfTwo,
        affinity: false,
        prefer_local: false,
        policy: None,
        exit: None,
    };
    RandomTable {
        attached: [vec![5], vec![2, 3], vec![]],
        vips: [vec![], vec![], vec![]],
        ports: vec![],
        second_address: false,
        open: true,
        options: [plain.clone(), plain.clone(), plain],
    }
}
