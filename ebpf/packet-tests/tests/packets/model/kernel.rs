//! The kernel's side of the comparison: the programs on real devices, with access to their maps.
use std::time::Duration;

use shoal_lb::{
    Contents, LbTable, Maps, contents,
    model::{Memory, Program, Verdict},
    plan,
};
use shoal_maps::{
    ANY_PORT, CONNECTION_STATES, DROP_REASONS, DropReason, RESOLVED_LIFETIME, Resolved,
    ResolvedKey, id,
};
use shoal_packet_tests::{Node, PASS, Port, REDIRECT, SHOT, monotonic, test_run};

use super::table::{FAMILIES, Links, RandomTable, SERVICES};

/// How long to wait for a packet that must come.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The outcome of a packet, as far as the kernel shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Seen {
    /// Left to the host, with these bytes.
    Passed(Vec<u8>),
    /// Dropped.
    Dropped,
    /// Really sent, neither captured nor counted as dropped: the host may have it.
    Nothing,
    /// Redirected; a test run does not show where to.
    Redirected(Vec<u8>),
    /// Captured at this port.
    CameOut(Port, Vec<u8>),
}

/// The programs and their tables.
pub(crate) struct Kernel {
    pub(crate) node: Node,
    pub(crate) maps: Maps,
    pub(crate) contents: Contents,
}

impl Kernel {
    pub(crate) fn new() -> Kernel {
        let mut node = Node::new();
        node.route_outside();
        shoal_packet_tests::ip(&format!("link set uplink mtu {}", super::table::UPLINK_MTU));
        node.tables.program("from_host");
        node.tables.load_exit_programs();
        let mut maps = Maps::take(&node.tables.object).expect("all maps");
        for (state, _, seconds) in CONNECTION_STATES {
            let timeout = u64::from(seconds) * 1_000_000_000;
            maps.program_maps.timeouts.set(state as u32, &timeout, 0).expect("written");
        }
        let contents = maps.read().expect("readable");
        Kernel { node, maps, contents }
    }

    /// Empties the programs' own maps.
    pub(crate) fn clear(&mut self) {
        self.load(&LbTable::default());
        self.maps.program_maps.attempts.clear();
        self.maps.destinations.clear().expect("written");
        self.forget_flows();
    }

    /// Empties those that are quick to empty: all but the attempts.
    pub(crate) fn forget_flows(&mut self) {
        let program_maps = &mut self.maps.program_maps;
        macro_rules! clear {
            ($($map:ident)*) => {
                $(for key in program_maps.$map.keys().collect::<Vec<_>>().into_iter().flatten() {
                    let _ = program_maps.$map.remove(&key);
                })*
            };
        }
        clear!(flows half_open fragments udp_forward udp_reverse affinities round_robin expected_replies waiting);
        program_maps.ejected_until.set(0, &0, 0).expect("written");
        for key in self.maps.ejected.keys().collect::<Vec<_>>().into_iter().flatten() {
            let _ = self.maps.ejected.remove(&key);
        }
    }

    /// Writes the tables as the daemon does.
    pub(crate) fn load(&mut self, table: &LbTable) {
        let new = contents(table, &self.contents).expect("a table without contradictions");
        for change in plan(&self.contents, &new) {
            self.maps.write(&change).expect("written");
        }
        self.contents = new;
    }

    /// Writes a random table with its containers' policies. All services were told one address outside.
    pub(crate) fn load_random(&mut self, world: &RandomTable) {
        self.load(&world.table(&self.links()));
        let (table, maps) = (world.egress(&self.links()), &mut self.maps.destinations);
        maps.loosen(&table).and_then(|()| maps.tighten(&table)).expect("written");
        maps.set_exits(&table.exits).expect("written");
        let value = Resolved { until: monotonic() + RESOLVED_LIFETIME / 2, name: 1 };
        for (service, family) in SERVICES.iter().flat_map(|s| FAMILIES.map(|f| (id(s), f))) {
            for address in [family.outside(1).into(), family.outside(9).into()] {
                let open = ResolvedKey::at(service, address, ANY_PORT);
                for key in [open, ResolvedKey::of_name(service, address)] {
                    maps.resolved.insert(&key, &value, 0).expect("written");
                }
            }
        }
    }

    pub(crate) fn links(&self) -> Links {
        let Node { a, b, uplink, tunnel, .. } = self.node;
        Links { containers: [a, b], uplink, tunnel }
    }

    /// Reads the programs' own maps.
    pub(crate) fn memory(&self) -> Memory {
        self.maps.memory(&self.contents).expect("readable")
    }

    fn drops(&mut self) -> u64 {
        let real = DROP_REASONS.iter().filter(|(reason, _)| *reason != DropReason::Retried);
        real.map(|(reason, _)| self.node.tables.dropped(*reason)).sum()
    }

    /// Runs a program on a packet. `None` when the kernel refuses the run.
    pub(crate) fn run(&mut self, program: Program, ifindex: u32, bytes: &[u8]) -> Option<Seen> {
        if program == Program::FromOverlay {
            return Some(self.through_tunnel(bytes));
        }
        let verdict = test_run(&self.node.tables.object, program.name(), ifindex, bytes).ok()?;
        Some(match verdict.action {
            PASS => Seen::Passed(verdict.bytes),
            SHOT => Seen::Dropped,
            REDIRECT => Seen::Redirected(verdict.bytes),
            other => panic!("{program:?} returned {other}, which is no verdict"),
        })
    }

    /// Sends the packet through the tunnel device: a test run always gives an Ethernet header,
    /// which packets of this program do not have.
    fn through_tunnel(&mut self, bytes: &[u8]) -> Seen {
        let before = self.drops();
        self.node.send_bytes(Port::Tunnel, bytes);
        let mut seen = self.node.seen_bytes(Duration::ZERO);
        if seen.is_empty() && self.drops() == before {
            seen = self.node.seen_bytes(TIMEOUT);
        }
        match seen.len() {
            0 if self.drops() == before => Seen::Nothing,
            0 => Seen::Dropped,
            1 => {
                let (port, bytes) = seen.remove(0);
                Seen::CameOut(port, bytes)
            }
            _ => panic!("one packet became several: {seen:?}"),
        }
    }
}

/// Whether the kernel's outcome is the model's, with the same bytes.
pub(crate) fn agrees(node: &Node, verdict: Verdict, expected: &[u8], seen: &Seen) -> bool {
    let port = match verdict {
        Verdict::Back(index) if index == node.uplink => Port::Outside,
        Verdict::Container(index) | Verdict::Back(index) if index == node.a => Port::ContainerA,
        Verdict::Container(_) | Verdict::Back(_) => Port::ContainerB,
        Verdict::Uplink => Port::Outside,
        _ => Port::Tunnel,
    };
    match (verdict, seen) {
        (Verdict::Pass, Seen::Passed(bytes)) => bytes == expected,
        (Verdict::Drop(_), Seen::Dropped) => true,
        (Verdict::Drop(_) | Verdict::Pass, Seen::Nothing) => true,
        (Verdict::Pass | Verdict::Drop(_), _) => false,
        (_, Seen::Redirected(bytes)) => bytes == expected,
        // The host completes the Ethernet header.
        (Verdict::Uplink, Seen::CameOut(at, bytes)) => *at == port && bytes[14..] == expected[14..],
        // The tunnel's device removes the blank Ethernet header of a packet that the node has made.
        (Verdict::Tunnel, Seen::CameOut(at, bytes)) if expected.starts_with(&[0; 12]) => {
            *at == port && bytes[..] == expected[14..]
        }
        (_, Seen::CameOut(at, bytes)) => *at == port && bytes == expected,
        _ => false,
    }
}
