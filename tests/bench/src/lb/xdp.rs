//! Cost of the XDP program per packet, measured by test runs. The unit is the cost of a plain
//! program that parses the packet, looks up one entry and rewrites. Both are measured in turn.
//!
//! A second program restores the packet after each round, with another connection's addresses.
//! Otherwise an encapsulating program would process its own output. The cost of the second program
//! is included in the result.

use crate::report::{Aim, Row, median};
use anyhow::{Context as _, ensure};
use aya::{
    Ebpf, EbpfLoader, Pod,
    maps::{Array, HashMap, MapData, ProgramArray},
    programs::{TestRun as _, TestRunOptions, Xdp},
};
use shoal_maps::{
    Address, CANDIDATES, MAX_SUBSETS, PortKey, PortSubset, PortTasks, PortTasksKey, PublishedPort,
    SUBSET_RANGE, XDP_FLOW_SETS, XDP_PORT_WORDS, XdpConfig, XdpFlowSet, XdpTask, xdp_port_bit,
};
use std::{net::Ipv4Addr, path::Path};

/// `XDP_PASS` and `XDP_TX` (`include/uapi/linux/bpf.h`).
const PASS: u32 = 2;
const SENT: u32 = 3;
const MANY: u32 = 1 << 19;
/// More flows than the table can hold.
const TOO_MANY: u32 = 1 << 24;
/// Number of published ports, at least 10,000. Every 16th port is used.
const SERVICES: u32 = 1 << 14;
const USED: u32 = SERVICES / 16;
const TASKS: u32 = 100;
const PORT: u16 = 20_000;
const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 1);
const NODE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
/// Length of the measured packet: Ethernet, IPv4, TCP and a little data.
const FRAME: usize = 60;
/// Bytes that encapsulation adds.
const OVERHEAD: u32 = 36;
/// TCP flags.
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// Layout of the second program's data.
#[repr(C)]
#[derive(Clone, Copy)]
struct Variation {
    flows: u32,
    services: u32,
    port: u32,
    round: u32,
}

#[expect(unsafe_code, reason = "aya's marker for plain old data is an unsafe trait")]
// SAFETY: repr(C), integers, no padding.
unsafe impl Pod for Variation {}

/// A kind of packet.
struct Case {
    what: &'static str,
    flows: u32,
    services: u32,
    flags: u8,
    /// Maximum cost relative to the plain program. Slightly above the higher result of two runs on
    /// different days.
    most: f64,
}

const CASES: [Case; 9] = [
    Case { what: "established, 1 connection", flows: 1, services: 1, flags: ACK, most: 2.3 },
    Case {
        what: "established, 1,024 connections",
        flows: 1 << 10,
        services: 1,
        flags: ACK,
        most: 2.5,
    },
    Case {
        what: "established, 524,288 connections",
        flows: MANY,
        services: 1,
        flags: ACK,
        most: 4.6,
    },
    Case {
        what: "established, 1,024 connections, 16,384 ports",
        flows: USED,
        services: USED,
        flags: ACK,
        most: 2.5,
    },
    Case {
        what: "established, 524,288 connections, 16,384 ports",
        flows: MANY,
        services: USED,
        flags: ACK,
        most: 4.2,
    },
    Case { what: "first packet, always the same", flows: 1, services: 1, flags: SYN, most: 3.4 },
    Case {
        what: "first packet, 524,288 connections",
        flows: MANY,
        services: 1,
        flags: SYN,
        most: 8.0,
    },
    Case {
        what: "first packet, 16,777,216 connections",
        flows: TOO_MANY,
        services: 1,
        flags: SYN,
        most: 6.7,
    },
    // Ports without a service.
    Case { what: "not ours", flows: 1 << 10, services: 0, flags: ACK, most: 1.0 },
];

impl Case {
    /// Returns the expected action and the expected length of the resulting packet.
    fn expected(&self) -> (u32, u32) {
        let length = FRAME as u32;
        if self.services == 0 { (PASS, length) } else { (SENT, length + OVERHEAD) }
    }
}

struct Programs {
    xdp: Ebpf,
    baseline: Ebpf,
}

pub(super) fn rows(runs: usize, quick: bool) -> anyhow::Result<Vec<Row>> {
    let rounds = if quick { 200_000 } else { 1_000_000 };
    let mut programs = Programs::load()?;
    let mut rows = Vec::new();
    for case in &CASES {
        let (mut ours, mut plain) = (Vec::new(), Vec::new());
        for run in 0..runs {
            programs.prepare(case, run)?;
            ours.push(programs.measure("vary", case.flags, rounds, case.expected())?);
            plain.push(programs.measure("plain", ACK, rounds, (SENT, FRAME as u32))?);
        }
        rows.push(Row {
            what: format!("XDP, {} (peer: a plain program)", case.what),
            unit: "ns",
            ours: median(ours)?,
            aim: Aim::RatioAtMost { peer: median(plain)?, most: case.most },
        });
    }
    Ok(rows)
}

impl Programs {
    fn load() -> anyhow::Result<Programs> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let load = |loader: &mut EbpfLoader<'_>, name: &str| {
            let path = root.join(name);
            loader.load_file(&path).with_context(|| format!("cannot load {}", path.display()))
        };
        let mut loader = EbpfLoader::new();
        loader.map_max_entries("PORTS", SERVICES * 2);
        let mut programs = Programs {
            xdp: load(&mut loader, "ebpf/objects/built/xdp.bpf.o")?,
            baseline: load(&mut EbpfLoader::new(), "target/bpf/baseline.bpf.o")?,
        };
        programs.fill()?;
        let measured = {
            let program: &mut Xdp = program(&mut programs.xdp, "xdp_uplink")?;
            program.load()?;
            program.fd()?.try_clone()?
        };
        for name in ["vary", "plain"] {
            program(&mut programs.baseline, name)?.load()?;
        }
        let map = programs.baseline.map_mut("MEASURED").context("no MEASURED")?;
        ProgramArray::try_from(map)?.set(0, &measured, 0)?;
        Ok(programs)
    }

    /// Writes the same tables as a node's daemon, for services with 100 tasks on as many nodes.
    fn fill(&mut self) -> anyhow::Result<()> {
        let object = &mut self.xdp;
        for task in 1..=TASKS {
            let entry = XdpTask {
                until: u64::MAX,
                stats: task,
                pad: 0,
                node: [192, 0, 2, 100 + task as u8],
                to: [2, 0, 0, 0, 0, task as u8],
                from: [2, 0, 0, 0, 0, 0],
            };
            array::<XdpTask>(object, "XDP_TASKS")?.set(task, &entry, 0)?;
        }
        let subset = MAX_SUBSETS - 1;
        for group in 0..TASKS.div_ceil(CANDIDATES) {
            let key = PortTasksKey { service: 1, subset: subset as u32, group };
            let tasks = std::array::from_fn(|at| (group * CANDIDATES + at as u32) % TASKS + 1);
            let value = PortTasks { service: 1, tasks };
            hash::<PortTasksKey, PortTasks>(object, "PORT_TASKS")?.insert(&key, &value, 0)?;
        }
        let own = Address::v4(NODE.octets());
        hash::<Address, u8>(object, "NODE_ADDRESSES")?.insert(&own, &1_u8, 0)?;
        let mut bits = vec![0_u64; XDP_PORT_WORDS as usize];
        for port in PORT..PORT + SERVICES as u16 {
            let port = port.to_be_bytes();
            let (word, bit) = xdp_port_bit(6, port);
            bits[word as usize] |= bit;
            let mut value =
                PublishedPort { service: 1, backends: TASKS, ..PublishedPort::default() };
            value.subsets[subset] = PortSubset { until: SUBSET_RANGE, count: TASKS };
            hash::<PortKey, PublishedPort>(object, "PORTS")?.insert(
                &PortKey::new(port, 6),
                &value,
                0,
            )?;
        }
        for (word, bits) in (0..).zip(bits) {
            array::<u64>(object, "XDP_PORTS")?.set(word, &bits, 0)?;
        }
        let key = [
            u32::from_ne_bytes(CLIENT.octets()),
            u32::from_ne_bytes(NODE.octets()),
            u32::from(PORT.to_be()) << 16,
            6,
        ];
        hash::<[u32; 4], u32>(&mut self.baseline, "KNOWN")?.insert(&key, &key[1], 0)?;
        Ok(())
    }

    /// Creates new connections, and makes them known if the case needs that.
    fn prepare(&mut self, case: &Case, run: usize) -> anyhow::Result<()> {
        for set in (0..XDP_FLOW_SETS).filter(|_| case.flags == ACK) {
            array::<XdpFlowSet>(&mut self.xdp, "XDP_FLOWS")?.set(set, &XdpFlowSet::default(), 0)?;
        }
        // A new secret makes all connections unknown. First packets then find a table full of other
        // connections.
        let seed = 0x1234_5678_9abc_def1_u64.wrapping_mul(run as u64 * 2 + 1);
        let config = XdpConfig { seed, address: NODE.octets(), mtu: 1_500 };
        array::<XdpConfig>(&mut self.xdp, "XDP_CONFIG")?.set(0, &config, 0)?;
        let variation = Variation {
            flows: case.flows,
            services: case.services.max(1),
            port: if case.services == 0 { 80 } else { PORT.into() },
            round: 0,
        };
        array::<Variation>(&mut self.baseline, "VARIATION")?.set(0, &variation, 0)?;
        self.measure("vary", case.flags, 1, case.expected()).context(case.what)?;
        if case.flags == ACK {
            self.run("vary", case.flags, case.flows * 2)?;
        }
        Ok(())
    }

    /// Returns the mean duration of a round in nanoseconds. The last round must have the expected
    /// action and length, as a program that wrongly passes packets would be fast.
    fn measure(
        &mut self,
        name: &str,
        flags: u8,
        rounds: u32,
        expected: (u32, u32),
    ) -> anyhow::Result<f64> {
        let (action, length, time) = self.run(name, flags, rounds)?;
        ensure!((action, length) == expected, "{name}: ({action}, {length}), not {expected:?}");
        Ok(time)
    }

    /// Returns action and length of the last round, and the mean duration of a round in
    /// nanoseconds.
    fn run(&mut self, name: &str, flags: u8, rounds: u32) -> anyhow::Result<(u32, u32, f64)> {
        let (frame, mut out) = (frame(flags), [0; 256]);
        let result = program(&mut self.baseline, name)?.test_run(TestRunOptions {
            data_in: Some(&frame),
            data_out: Some(&mut out),
            repeat: rounds,
            ..TestRunOptions::default()
        })?;
        Ok((result.return_value, result.data_size_out, result.duration.as_nanos() as f64))
    }
}

fn frame(flags: u8) -> [u8; FRAME] {
    let mut frame = [0; FRAME];
    frame[12..16].copy_from_slice(&[0x08, 0, 0x45, 0]);
    frame[16..18].copy_from_slice(&(FRAME as u16 - 14).to_be_bytes());
    frame[22..24].copy_from_slice(&[64, 6]);
    frame[26..30].copy_from_slice(&CLIENT.octets());
    frame[30..34].copy_from_slice(&NODE.octets());
    frame[36..38].copy_from_slice(&PORT.to_be_bytes());
    frame[46..48].copy_from_slice(&[5 << 4, flags]);
    frame
}

fn program<'a>(object: &'a mut Ebpf, name: &str) -> anyhow::Result<&'a mut Xdp> {
    Ok(object.program_mut(name).with_context(|| format!("no program {name}"))?.try_into()?)
}

fn array<'a, V: Pod>(
    object: &'a mut Ebpf,
    name: &str,
) -> anyhow::Result<Array<&'a mut MapData, V>> {
    Ok(Array::try_from(object.map_mut(name).with_context(|| format!("no map {name}"))?)?)
}

fn hash<'a, K: Pod, V: Pod>(
    object: &'a mut Ebpf,
    name: &str,
) -> anyhow::Result<HashMap<&'a mut MapData, K, V>> {
    Ok(HashMap::try_from(object.map_mut(name).with_context(|| format!("no map {name}"))?)?)
}
