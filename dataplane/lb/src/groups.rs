//! Which programs are loaded together. Verifying them is the largest cost of a node's start, so a
//! group is loaded only when the node needs it. It then stays until the host restarts.
use crate::{
    LbError,
    attach::{
        AT_CGROUP, FROM_CONTAINER, FROM_CONTROL, FROM_HOST, FROM_LINK, FROM_NODE, FROM_OVERLAY,
        FROM_PLAIN, FROM_UPLINK, TO_CLUSTER, TO_LINK, TO_NODE,
    },
    maps,
};
use aya::{
    Ebpf,
    maps::ProgramArray,
    programs::{Program, ProgramError},
};
use parking_lot::Mutex;
use shoal_maps::exit_program;
use std::{collections::BTreeSet, num::NonZero, thread};

/// Programs that are attached, with the programs that they reach by tail calls.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ProgramGroup {
    /// Used by the other groups, and always loaded.
    Shared,
    /// For the host's interfaces and the overlay device.
    Host,
    /// For the sockets and veths of containers.
    Containers,
    /// For trusted subnets. Without them, packets take the tunnel and plain ones are dropped.
    Plain,
    /// For transport `direct`.
    Direct,
    /// For calls between nodes through the tunnel.
    Control,
    /// For interfaces without link headers, such as a VPN's.
    BareLinks,
    /// For outbound traffic through another node. Without them, that traffic is dropped.
    Exits,
}

/// Only tail calls reach these. They are pinned like attached programs, to show that their groups are loaded.
const BARE_LINK: &str = "bare_link";
const TO_EXIT: &str = "to_exit";

pub(crate) type Groups = BTreeSet<ProgramGroup>;

/// A program's index in its group's program array, and its name.
type TailCall = (u32, &'static str);

impl ProgramGroup {
    const ALL: [ProgramGroup; 8] = [
        Self::Shared,
        Self::Host,
        Self::Containers,
        Self::Plain,
        Self::Direct,
        Self::Control,
        Self::BareLinks,
        Self::Exits,
    ];

    /// The group of a program that can be attached.
    pub(crate) fn of(program: &str) -> Option<ProgramGroup> {
        Self::ALL.into_iter().find(|group| group.attached().contains(&program))
    }

    /// The further group that a program needs at this interface.
    pub(crate) fn needed_at(program: &str, ifname: &str) -> Option<ProgramGroup> {
        (program == FROM_LINK && ifname != shoal_links::HOST_VETH).then_some(Self::BareLinks)
    }

    pub(crate) fn attached(self) -> Vec<&'static str> {
        match self {
            Self::Shared => vec![TO_CLUSTER],
            Self::Host => vec![FROM_UPLINK, FROM_LINK, TO_LINK, FROM_HOST, FROM_OVERLAY],
            Self::Containers => AT_CGROUP.into_iter().chain([FROM_CONTAINER]).collect(),
            Self::Plain => vec![FROM_PLAIN],
            Self::Direct => vec![FROM_NODE, TO_NODE],
            Self::Control => vec![FROM_CONTROL],
            Self::BareLinks => vec![BARE_LINK],
            Self::Exits => vec![TO_EXIT],
        }
    }

    fn tail_called(self) -> &'static [TailCall] {
        match self {
            Self::Shared => &[(shoal_maps::ANSWER, "answer"), (shoal_maps::FLOOD, "flood")],
            Self::Host => &[
                (shoal_maps::ICMP_UPLINK, "icmp_uplink"),
                (shoal_maps::ICMP_OVERLAY, "icmp_overlay"),
                (shoal_maps::MESH, "mesh"),
                (shoal_maps::GROUP, "group"),
            ],
            Self::Containers => &[
                (shoal_maps::NO_ENDPOINT, "no_endpoint"),
                (shoal_maps::ICMP_CONTAINER, "icmp_container"),
                (shoal_maps::SERVICE, "service"),
                (shoal_maps::EGRESS, "egress"),
                (shoal_maps::SEGMENT, "segment"),
            ],
            Self::Plain => {
                &[(shoal_maps::TO_PLAIN, "to_plain"), (shoal_maps::FROM_PLAIN, FROM_PLAIN)]
            }
            Self::BareLinks => &[(shoal_maps::BARE_LINK, BARE_LINK)],
            Self::Exits => &exit_program::ALL,
            Self::Direct | Self::Control => &[],
        }
    }

    /// Points the group's tail calls at its newly loaded programs. This also affects attached
    /// programs.
    pub(crate) fn set_tail_calls(self, ebpf: &mut Ebpf) -> Result<(), LbError> {
        let array = if self == Self::Exits { "EXIT_PROGRAMS" } else { "PROGRAMS" };
        for &(index, name) in self.tail_called() {
            let refused = |e| LbError::Program { program: name, source: Box::new(e) };
            let program = program(ebpf, name)?.fd().and_then(|fd| Ok(fd.try_clone()?));
            let program = program.map_err(refused)?;
            let map = ebpf.map_mut(array).ok_or(LbError::Missing { kind: "map", name: array })?;
            ProgramArray::try_from(map)
                .and_then(|mut programs| programs.set(index, &program, 0))
                .map_err(maps::failed("write", array))?;
        }
        Ok(())
    }
}

/// Loads the programs of these groups into the kernel.
pub(crate) fn load(ebpf: &mut Ebpf, groups: &Groups) -> Result<(), LbError> {
    let mut names = Vec::new();
    for group in groups {
        tracing::debug!(?group, "loading BPF programs");
        names.extend(group.attached());
        names.extend(group.tail_called().iter().map(|(_, name)| *name));
    }
    for name in &names {
        program(ebpf, name)?;
    }
    let known = |name: &str| names.iter().copied().find(|known| *known == name);
    let waiting = ebpf.programs_mut().filter_map(|(name, program)| Some((known(name)?, program)));
    load_all(waiting.collect())
}

/// Loads programs in parallel. The kernel needs up to half a second to verify each, and a restarted
/// node should send heartbeats soon.
fn load_all(waiting: Vec<(&'static str, &mut Program)>) -> Result<(), LbError> {
    let waiting = Mutex::new(waiting);
    let next = || waiting.lock().pop();
    let work = || {
        while let Some((name, program)) = next() {
            let loaded = shoal_common::without_signals(|| match program {
                Program::CgroupSockAddr(p) => p.load(),
                Program::CgroupSock(p) => p.load(),
                Program::CgroupSockopt(p) => p.load(),
                Program::SockOps(p) => p.load(),
                Program::SchedClassifier(p) => p.load(),
                _ => Err(ProgramError::UnexpectedProgramType),
            });
            loaded.map_err(|e| LbError::Program { program: name, source: Box::new(e) })?;
        }
        Ok(())
    };
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| {
        let others: Vec<_> = (1..threads).map(|_| scope.spawn(work)).collect();
        let own = work();
        let others = others
            .into_iter()
            .map(|other| other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        others.fold(own, Result::and)
    })
}

pub(crate) fn program<'a>(
    ebpf: &'a mut Ebpf,
    name: &'static str,
) -> Result<&'a mut Program, LbError> {
    ebpf.program_mut(name).ok_or(LbError::Missing { kind: "program", name })
}
