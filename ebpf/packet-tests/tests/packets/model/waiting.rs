//! Connections that wait for a backend, in the programs and in the model.
use aya::maps::RingBuf;
use shoal_lb::model::Verdict;
use shoal_maps::{DropReason, id, waiting::WAKE_INTERVAL};
use shoal_packet_tests::{Family, Frame, Port, SHOT, isolated, monotonic, test_run};
use std::{thread::sleep, time::Duration};

use super::{
    comparison::Comparison,
    kernel::Kernel,
    plain_table,
    table::{FAMILIES, RandomTable, WAIT_SECONDS},
};

const WAITING: Verdict = Verdict::Drop(DropReason::Waiting);
const LIMIT: u64 = WAIT_SECONDS as u64 * 1_000_000_000;

/// Connections wait for `web`, but not for `api`. Task 4 is in container B.
fn table(backends: &[u8]) -> RandomTable {
    let mut table = plain_table();
    table.attached = [vec![4], vec![2, 4], vec![]];
    table.vips[0] = backends.to_vec();
    // With an even number of entries, the port is published on all addresses.
    table.ports = vec![Some(backends.repeat(2)), Some(vec![])];
    table.options[0].waits = true;
    table
}

/// A SYN to each VIP and to the published port of `web` (0) or `api` (1).
fn syns(service: u8) -> impl Iterator<Item = (Port, Frame)> {
    FAMILIES.into_iter().flat_map(move |f| {
        let published = (f.outside(1), 8_080 + u16::from(service));
        [
            (Port::ContainerA, Frame::syn((f.app(2), 40_000), (f.app(100 + service), 80), 1_000)),
            (Port::Outside, Frame::syn((f.outside(9), 40_000), published, 1_000)),
        ]
    })
}

fn send(comparison: &mut Comparison<'_>, port: Port, frame: &Frame) -> Verdict {
    comparison.bytes(port, &frame.ethernet()).expect("both agree").expect("it runs").verdict
}

/// Sends a SYN that reaches the task, and then the task's refusal.
fn refuse(comparison: &mut Comparison<'_>, port: Port, syn: &Frame) -> Verdict {
    let trace = comparison.bytes(port, &syn.ethernet()).expect("both agree").expect("it runs");
    assert!(matches!(trace.verdict, Verdict::Container(_)), "{:?}", trace.steps);
    send(comparison, Port::ContainerB, &Frame::refusal(&Frame::from_ethernet(&trace.bytes)))
}

#[test]
fn a_connection_waits_for_a_task_that_listens_until_its_time_is_over() {
    // No entry can be older than the machine's boot.
    sleep(Duration::from_nanos(LIMIT.saturating_sub(monotonic())));
    isolated(|| {
        let mut kernel = Kernel::new();
        for ((port, syn), (_, to_other)) in syns(0).zip(syns(1)) {
            let comparison = &mut Comparison::new(&mut kernel, &table(&[]));
            assert!(matches!(send(comparison, port, &to_other), Verdict::Back(_)));
            assert_eq!(send(comparison, port, &syn), WAITING);
            assert_eq!(send(comparison, port, &syn), WAITING);
            comparison.load(&table(&[4]));
            assert_eq!(refuse(comparison, port, &syn), WAITING);
            assert_eq!(refuse(comparison, port, &syn), WAITING);
            comparison.wait(LIMIT);
            assert!(!matches!(refuse(comparison, port, &syn), Verdict::Drop(_)));
            comparison.load(&table(&[]));
            comparison.wait(LIMIT);
            assert!(matches!(send(comparison, port, &syn), Verdict::Back(_)));
        }
    });
}

#[test]
fn a_translated_connection_continues_while_the_last_task_drains() {
    isolated(|| {
        let mut kernel = Kernel::new();
        let comparison = &mut Comparison::new(&mut kernel, &table(&[4]));
        let client = (Family::V4.app(2), 40_000);
        let vip = (Family::V4.app(100), 80);
        let delivered = send(comparison, Port::ContainerA, &Frame::syn(client, vip, 1_000));
        comparison.load(&table(&[]));
        assert_eq!(send(comparison, Port::ContainerA, &Frame::tcp(client, vip)), delivered);
    });
}

#[test]
fn a_flood_makes_no_flows_and_wakes_its_service_once_in_each_interval() {
    isolated(|| {
        let mut kernel = Kernel::new();
        kernel.load_random(&table(&[]));
        let began = monotonic();
        for port in 1..=40_000 {
            let syn =
                Frame::syn((Family::V4.outside(9), port), (Family::V4.outside(1), 8_080), 1_000);
            let run = test_run(
                &kernel.node.tables.object,
                "from_uplink",
                kernel.node.uplink,
                &syn.ethernet(),
            );
            assert_eq!(run.unwrap().action, SHOT);
        }
        let intervals = (monotonic() - began).div_ceil(WAKE_INTERVAL);
        let memory = kernel.memory();
        assert!(memory.half_open.is_empty() && memory.attempts.is_empty());
        let mut ring =
            RingBuf::try_from(kernel.node.tables.object.map_mut("WAKES").unwrap()).unwrap();
        let mut wakes = 0;
        while let Some(entry) = ring.next() {
            assert_eq!(*entry, id("web").to_ne_bytes());
            wakes += 1;
        }
        assert!((1..=intervals + 1).contains(&wakes), "{wakes} in {intervals} intervals");
    });
}

#[test]
fn a_caller_that_the_policy_rejects_wakes_nothing() {
    isolated(|| {
        let mut kernel = Kernel::new();
        // The fixture's policies admit some callers at port 80.
        let syn = Frame::syn((Family::V4.app(2), 40_000), (Family::V4.app(100), 81), 1_000);
        for (callers, wakes) in [(vec![], false), (vec![0, 1, 2], true)] {
            let mut table = table(&[]);
            table.options[0].policy = Some((callers, false));
            let trace =
                Comparison::new(&mut kernel, &table).bytes(Port::ContainerA, &syn.ethernet());
            let steps = trace.expect("both agree").expect("it runs").steps;
            assert_eq!(steps.iter().any(|step| step.contains("and wakes")), wakes, "{steps:?}");
            let mut ring =
                RingBuf::try_from(kernel.node.tables.object.map_mut("WAKES").unwrap()).unwrap();
            assert_eq!(ring.next().is_some(), wakes);
        }
    });
}
