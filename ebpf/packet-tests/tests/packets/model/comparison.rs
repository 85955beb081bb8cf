//! Runs a sequence of events on the model and the kernel, and compares the results.
use std::{collections::BTreeMap, fmt::Debug, net::IpAddr};

use aya::maps::Array;
use proptest::{prelude::*, sample::Index};
use shoal_lb::model::{Arrival, Memory, Names, Program, Route, RunContext, Trace, Verdict, handle};
use shoal_maps::{
    Address, Affinity, Attempt, CountedTask, EjectedKey, Ejection, FROM_EXIT_VNI, FROM_TASK, Flow,
    FlowKey, FragmentPorts, GENEVE_PORT, LOOPBACK_IFINDEX, Resolved,
};
use shoal_packet_tests::{ACK, Family, Frame, Kind, Port, SYN, monotonic};

use super::{
    events::{Event, Packet, Reply},
    kernel::{Kernel, agrees},
    random_sequences::RandomSequences,
    table::{FAMILIES, NODES, RandomTable, TASKS, VIPS, address},
};

/// Maximum difference between the kernel's clock and the one read here: a timer tick, ns.
const TICK: u64 = 10_000_000;
/// Maximum number of random sequences tried for one packet and clock value.
const MAX_RUNS: usize = 10_000;
/// Number of later clock values tried for one packet.
const CLOCK_STEPS: u64 = 16;
/// First source port of retried connections.
const FIRST_PORT: u16 = 61_000;

/// A comparison in progress.
pub(crate) struct Comparison<'a> {
    kernel: &'a mut Kernel,
    /// Packets that were sent.
    arrived: Vec<(Port, Packet)>,
    /// Valid packets that came out.
    out: Vec<(Port, Frame)>,
    packets: usize,
}

impl Comparison<'_> {
    /// Starts with these tables and without state of earlier cases.
    pub(crate) fn new<'a>(kernel: &'a mut Kernel, world: &RandomTable) -> Comparison<'a> {
        kernel.clear();
        kernel.load_random(world);
        Comparison { kernel, arrived: vec![], out: vec![], packets: 0 }
    }

    /// Runs all events; returns the number of packets.
    pub(crate) fn all(mut self, events: &[Event]) -> Result<usize, TestCaseError> {
        for event in events {
            match event {
                Event::Table(world) => self.kernel.load_random(world),
                Event::Packet(port, packet) => self.packet(*port, packet.clone())?,
                Event::Host(packet) => self.host(&packet.bytes())?,
                Event::Again(of) => {
                    if let Some((port, packet)) = pick(&self.arrived, of).cloned() {
                        self.packet(port, packet)?;
                    }
                }
                Event::Answer(of, how) => {
                    if let Some((port, frame)) = pick(&self.out, of).cloned()
                        && let Some(answer) = answer(port, &frame, *how)
                    {
                        self.packet(port, answer.into())?;
                    }
                }
                Event::Attempt(of, vip) => self.attempt(of, *vip),
                Event::Verdict(of, share, symptom) => self.verdict(of, *share, *symptom),
                Event::Load(of, load) => self.report_load(of, *load),
                Event::Wait(time) => self.wait(*time),
            }
        }
        Ok(self.packets)
    }

    /// Changes the tables, and keeps the connections.
    pub(crate) fn load(&mut self, world: &RandomTable) {
        self.kernel.load_random(world);
    }

    /// Sends a packet from the node to itself.
    fn host(&mut self, bytes: &[u8]) -> Result<(), TestCaseError> {
        let trace = self.run(Program::FromHost, LOOPBACK_IFINDEX, bytes.to_vec())?;
        trace.map_or(Ok(()), |trace| self.receive_on_uplink(trace).map(drop))
    }

    /// Runs `from_uplink` on packets that are received on the uplink.
    fn receive_on_uplink(&mut self, mut trace: Trace) -> Result<Trace, TestCaseError> {
        let uplink = self.kernel.node.uplink;
        while trace.verdict == Verdict::In(uplink) {
            match self.run(Program::FromUplink, uplink, trace.bytes.clone())? {
                Some(next) => trace = next,
                None => break,
            }
        }
        Ok(trace)
    }

    /// Sends a packet, which later events may repeat or answer.
    fn packet(&mut self, port: Port, packet: Packet) -> Result<(), TestCaseError> {
        if let Some(trace) = self.bytes(port, &packet.bytes())? {
            let trace = self.receive_on_uplink(trace)?;
            self.note(port, packet, &trace);
        }
        Ok(())
    }

    /// Runs a packet, given from the Ethernet header on, on both sides. `None` when the kernel
    /// refuses it.
    pub(crate) fn bytes(
        &mut self,
        port: Port,
        bytes: &[u8],
    ) -> Result<Option<Trace>, TestCaseError> {
        let (program, ifindex) = match port {
            Port::ContainerA => (Program::FromContainer, self.kernel.node.a),
            Port::ContainerB => (Program::FromContainer, self.kernel.node.b),
            Port::Outside => (Program::FromUplink, self.kernel.node.uplink),
            Port::Tunnel => (Program::FromOverlay, self.kernel.node.tunnel),
        };
        let bytes = match program {
            Program::FromOverlay => bytes[14..].to_vec(),
            _ => bytes.to_vec(),
        };
        self.run(program, ifindex, bytes)
    }

    /// Runs a program on both sides.
    fn run(
        &mut self,
        program: Program,
        ifindex: u32,
        bytes: Vec<u8>,
    ) -> Result<Option<Trace>, TestCaseError> {
        let before = self.kernel.memory();
        let start = monotonic();
        let Some(seen) = self.kernel.run(program, ifindex, &bytes) else { return Ok(None) };
        let after = self.kernel.memory();
        let end = monotonic();
        let tolerance = end - start + TICK;
        self.packets += 1;

        let ports = after.flows.keys().map(|key| u16::from_be_bytes(key.destination_port));
        let hints = ports.filter(|port| *port >= FIRST_PORT).map(|p| u32::from(p - FIRST_PORT));
        let hints: Vec<u32> = hints.collect();
        let mut random = RandomSequences::new(hints.clone());
        let arrival = Arrival { program, ifindex, bytes, vlan: None, socket: None };
        let uplink = self.kernel.node.uplink;
        let mut now = start;
        let mut runs = 0;
        loop {
            let mut memory = before.clone();
            let names = Names::default();
            let mut simulate = |arrival| {
                let context = RunContext {
                    now,
                    random: &mut |bound| random.draw(bound),
                    route: &route,
                    names: &names,
                };
                handle(&self.kernel.contents, &mut memory, context, arrival)
            };
            let mut trace = simulate(arrival.clone());
            // A packet that is really sent continues by itself where a test run ends.
            while program == Program::FromOverlay && trace.verdict == Verdict::In(uplink) {
                let (program, bytes) = (Program::FromUplink, trace.bytes);
                let next = Arrival { program, ifindex: uplink, bytes, vlan: None, socket: None };
                trace = simulate(next);
            }
            let same = agrees(&self.kernel.node, trace.verdict, &trace.bytes, &seen);
            let difference = difference(&memory, &after, tolerance);
            if same && difference.is_none() {
                return Ok(Some(trace));
            }
            runs += 1;
            if random.another() && runs < MAX_RUNS {
                continue;
            }
            if now == end {
                return Err(TestCaseError::fail(format!(
                    "{program:?} got\n{:02x?}\nthe kernel: {seen:02x?}\n the model: {:?} {:02x?}\n{}\n{}",
                    arrival.bytes,
                    trace.verdict,
                    trace.bytes,
                    trace.steps.join("\n"),
                    difference.unwrap_or_default(),
                )));
            }
            // The program read the clock between `start` and `end`. A timer may have expired by then.
            now = end.min(now + (end - start).div_ceil(CLOCK_STEPS));
            random = RandomSequences::new(hints.clone());
            runs = 0;
        }
    }

    /// Stores a packet for later events.
    fn note(&mut self, port: Port, packet: Packet, trace: &Trace) {
        let out = match trace.verdict {
            Verdict::Back(index) if index == self.kernel.node.uplink => Some(Port::Outside),
            Verdict::Container(index) | Verdict::Back(index) if index == self.kernel.node.a => {
                Some(Port::ContainerA)
            }
            Verdict::Container(_) | Verdict::Back(_) => Some(Port::ContainerB),
            Verdict::Copies { .. } => None,
            Verdict::Tunnel => Some(Port::Tunnel),
            Verdict::Uplink => Some(Port::Outside),
            Verdict::Pass | Verdict::Drop(_) | Verdict::Host | Verdict::In(_) => None,
        };
        if let Some(out) = out
            && packet.is_intact()
        {
            // Parsing checks every length and checksum.
            self.out.push((out, Frame::from_ethernet(&trace.bytes)));
        }
        self.arrived.push((port, packet));
    }

    /// Records a SYN as if its socket had connected through a VIP.
    fn attempt(&mut self, of: &Index, vip: usize) {
        let syns: Vec<&Frame> = (self.arrived.iter())
            .filter(|(port, _)| matches!(port, Port::ContainerA | Port::ContainerB))
            .map(|(_, packet)| &packet.frame)
            .filter(
                |frame| matches!(frame.kind, Kind::Tcp { flags, .. } if flags & (SYN | ACK) == SYN),
            )
            .collect();
        let Some(syn) = pick(&syns, of) else { return };
        let family = if syn.source.is_ipv4() { Family::V4 } else { Family::V6 };
        let (network, host, _) = VIPS[vip];
        let key = FlowKey {
            source: syn.source.ip().into(),
            destination: syn.destination.ip().into(),
            source_port: syn.source.port().to_be_bytes(),
            destination_port: syn.destination.port().to_be_bytes(),
            protocol: 6,
            pad: [0; 3],
        };
        let vip = Address::from(address(family, network, host));
        let Some(task) = self.kernel.contents.endpoints.get(&key.destination).map(|e| e.task)
        else {
            return;
        };
        let attempt = Attempt {
            vip,
            task,
            since: monotonic(),
            sequence: syn.numbers[0],
            port: key.destination_port,
            ..Attempt::default()
        };
        self.kernel.maps.program_maps.attempts.insert(key, attempt);
    }

    /// Writes a verdict as the daemon does.
    fn verdict(&mut self, of: &Index, share: u8, symptom: u8) {
        let tasks = Vec::from_iter(self.kernel.contents.stats.tasks().values().copied());
        let Some(task) = pick(&tasks, of) else { return };
        let until = monotonic() + 50_000_000_000;
        let verdict = Ejection { until, share, symptom, ..Ejection::default() };
        let maps = &mut self.kernel.maps;
        maps.ejected.insert(&EjectedKey::of_task(*task), &verdict, 0).expect("written");
        let relevant_until = maps.program_maps.ejected_until.get(&0, 0).expect("readable");
        maps.program_maps.ejected_until.set(0, &until.max(relevant_until), 0).expect("written");
    }

    /// Changes the load that other nodes put on a task.
    fn report_load(&mut self, of: &Index, load: u16) {
        let indexes = Vec::from_iter(self.kernel.contents.stats.tasks().keys().copied());
        let Some(index) = pick(&indexes, of) else { return };
        let map = self.kernel.node.tables.object.map_mut("BACKEND_STATS").expect("a map");
        let mut map: Array<_, CountedTask> = Array::try_from(map).expect("an array");
        let mut counted = map.get(index, 0).expect("readable");
        counted.stats.others = load.into();
        map.set(*index, &counted, 0).expect("written");
    }

    /// Makes all entries of the programs' maps older.
    pub(crate) fn wait(&mut self, time: u64) {
        let Memory {
            flows,
            half_open,
            fragments,
            ejected,
            attempts,
            ejected_until,
            affinities,
            expected_replies,
            waiting,
            ..
        } = self.kernel.memory();
        let earlier = |at: u64| if at == 0 { 0 } else { at.saturating_sub(time).max(1) };
        let program_maps = &mut self.kernel.maps.program_maps;
        for (key, flow) in flows {
            let flow = Flow { seen: earlier(flow.seen), ..flow };
            program_maps.flows.insert(&key, &flow, 0).expect("changed");
        }
        for (key, flow) in half_open {
            let flow = Flow { seen: earlier(flow.seen), ..flow };
            program_maps.half_open.insert(&key, &flow, 0).expect("changed");
        }
        for (key, ports) in fragments {
            let ports = FragmentPorts { seen: earlier(ports.seen), ..ports };
            program_maps.fragments.insert(&key, &ports, 0).expect("changed");
        }
        for (key, attempt) in attempts {
            let attempt = Attempt { since: earlier(attempt.since), ..attempt };
            program_maps.attempts.insert(key, attempt);
        }
        for (key, kept) in affinities {
            let kept = Affinity { seen: earlier(kept.seen), ..kept };
            program_maps.affinities.insert(&key, &kept, 0).expect("changed");
        }
        for (key, at) in expected_replies {
            program_maps.expected_replies.insert(&key, &earlier(at), 0).expect("changed");
        }
        for (key, since) in waiting {
            program_maps.waiting.insert(&key, &earlier(since), 0).expect("changed");
        }
        program_maps.ejected_until.set(0, &earlier(ejected_until), 0).expect("changed");
        for (key, e) in ejected {
            let ejection = Ejection { at: earlier(e.at), until: earlier(e.until), ..e };
            self.kernel.maps.ejected.insert(&key, &ejection, 0).expect("changed");
        }
    }
}

/// The kernel's route. The uplink is the only interface that has any.
fn route(from: IpAddr, to: IpAddr) -> Option<Route> {
    shoal_links::route_to(from, to).map(|(ifindex, source)| Route {
        ifindex,
        source,
        mtu: super::table::UPLINK_MTU,
    })
}

fn pick<'a, T>(from: &'a [T], which: &Index) -> Option<&'a T> {
    if from.is_empty() { None } else { Some(which.get(from)) }
}

/// The answer to a packet where it came out; `None` when there would be none.
fn answer(port: Port, frame: &Frame, how: Reply) -> Option<Frame> {
    let node = Family::V4.ingress(NODES[0]);
    // Containers may send to that port, too; only nodes' own packets are encapsulated.
    if port == Port::Tunnel && frame.source.ip() == node && frame.destination.port() == GENEVE_PORT
    {
        // The other node's answer travels the same way, for the client that came in here.
        let (vni, inner) = frame.inner();
        let answer = answer(Port::Outside, &inner, how).filter(|_| vni & !FROM_TASK != 0)?;
        let vni = match answer.kind {
            _ if is_of_task(inner.source.ip()) => FROM_EXIT_VNI,
            // Errors do not name a task.
            Kind::Icmp { .. } => 0,
            _ => FROM_TASK | vni,
        };
        return Some(Frame::geneve(frame.destination.ip(), node, vni, &answer));
    }
    let kind = match (&frame.kind, how) {
        (Kind::Tcp { .. } | Kind::Udp | Kind::UdpUnchecked, Reply::Error) => {
            return Some(error(frame));
        }
        (Kind::Tcp { .. }, Reply::Refusal) => return Some(Frame::refusal(frame)),
        (Kind::Tcp { .. }, Reply::With(flags)) => Kind::Tcp { flags, options: vec![] },
        (Kind::Udp | Kind::UdpUnchecked, _) => Kind::Udp,
        (Kind::Icmp { .. }, _) => return None,
    };
    Some(Frame { source: frame.destination, destination: frame.source, kind, ..frame.clone() })
}

fn is_of_task(source: IpAddr) -> bool {
    let of_task =
        |task| FAMILIES.map(|family| [0, 1, 2].map(|network| address(family, network, task)));
    TASKS.flat_map(of_task).flatten().any(|own| own == source)
}

/// An ICMP error "port unreachable" about a packet.
pub(super) fn error(frame: &Frame) -> Frame {
    let kind = Kind::Icmp { kind: if frame.source.is_ipv4() { [3, 3] } else { [1, 4] } };
    let (from, to) = (frame.destination.ip(), frame.source.ip());
    let ip = frame.ip();
    let end = ip.len().min(if from.is_ipv4() { 28 } else { 48 });
    Frame { payload: ip[..end].to_vec(), ..Frame::new((from, 0), (to, 0), kind) }
}

/// The differences between the model's and the kernel's maps, apart from times.
fn difference(model: &Memory, kernel: &Memory, tolerance: u64) -> Option<String> {
    let mut found = vec![];
    let close = |a: u64, b: u64| a.abs_diff(b) <= tolerance;
    let same_flow = |a: &Flow, b: &Flow| close(a.seen, b.seen) && Flow { seen: b.seen, ..*a } == *b;
    compare("FLOWS", &model.flows, &kernel.flows, same_flow, &mut found);
    compare("HALF_OPEN", &model.half_open, &kernel.half_open, same_flow, &mut found);
    let same_piece = |a: &FragmentPorts, b: &FragmentPorts| {
        close(a.seen, b.seen) && FragmentPorts { seen: b.seen, ..*a } == *b
    };
    compare("FRAGMENTS", &model.fragments, &kernel.fragments, same_piece, &mut found);
    let same_attempt = |a: &Attempt, b: &Attempt| {
        close(a.since, b.since) && Attempt { since: b.since, ..*a } == *b
    };
    compare("ATTEMPTS", &model.attempts, &kernel.attempts, same_attempt, &mut found);
    let same_ejection = |a: &Ejection, b: &Ejection| {
        let same = Ejection { at: b.at, until: b.until, ..*a } == *b;
        close(a.at, b.at) && close(a.until, b.until) && same
    };
    compare("EJECTIONS", &model.ejected, &kernel.ejected, same_ejection, &mut found);
    let same_client = |a: &Affinity, b: &Affinity| a.task == b.task && close(a.seen, b.seen);
    compare("AFFINITIES", &model.affinities, &kernel.affinities, same_client, &mut found);
    compare("WAITING", &model.waiting, &kernel.waiting, |a, b| close(*a, *b), &mut found);
    compare("ROUND_ROBIN", &model.round_robin, &kernel.round_robin, PartialEq::eq, &mut found);
    compare(
        "EXPECTED_REPLY",
        &model.expected_replies,
        &kernel.expected_replies,
        |a, b| close(*a, *b),
        &mut found,
    );
    let (ours, theirs) = (&model.destinations, &kernel.destinations);
    let same_answer = |a: &Resolved, b: &Resolved| a.name == b.name && close(a.until, b.until);
    compare("RESOLVED", &ours.resolved, &theirs.resolved, same_answer, &mut found);
    compare("WATCHES", &ours.watches, &theirs.watches, PartialEq::eq, &mut found);
    compare("SEEN", &ours.seen, &theirs.seen, |a, b| close(*a, *b), &mut found);
    compare("BACKEND_STATS", &model.stats, &kernel.stats, PartialEq::eq, &mut found);
    compare("TRAFFIC", &model.traffic, &kernel.traffic, PartialEq::eq, &mut found);
    compare("DROP_COUNTS", &model.drops, &kernel.drops, PartialEq::eq, &mut found);
    (!found.is_empty()).then(|| found.join("\n"))
}

fn compare<K: Ord + Debug, V: Debug>(
    name: &str,
    model: &BTreeMap<K, V>,
    kernel: &BTreeMap<K, V>,
    same: impl Fn(&V, &V) -> bool,
    found: &mut Vec<String>,
) {
    let keys: std::collections::BTreeSet<&K> = model.keys().chain(kernel.keys()).collect();
    for key in keys {
        let (model, kernel) = (model.get(key), kernel.get(key));
        let equal = match (model, kernel) {
            (Some(a), Some(b)) => same(a, b),
            _ => false,
        };
        if !equal {
            found.push(format!("{name} {key:?}\n  kernel {kernel:?}\n   model {model:?}"));
        }
    }
}
