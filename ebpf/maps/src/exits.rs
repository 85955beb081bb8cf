//! Exits: nodes through which the outbound traffic of a service leaves the cluster.
//!
//! A task's packets travel to the exit in the routing mesh's Geneve headers, with the task's ingress key
//! as the VNI. The mesh sends that VNI only *to* the task's node, so the two uses cannot be confused.
use crate::{Address, Endpoint, FROM_TASK, Flow, MAX_CALLERS};

/// Prefixes in one label.
pub const MAX_PREFIXES_OF_EXIT: u32 = 64;
/// Entries of map `EXIT_PREFIXES` (trie, key [`crate::ClientKey`], value `u32` 1): an old and a new list
/// for each container. Only used entries take memory.
pub const MAX_EXIT_PREFIXES: u32 = 2 * MAX_CALLERS * MAX_PREFIXES_OF_EXIT;
/// Entries of map `EXIT_CALLERS`. Every node pays 16 bytes for each, also if it is no exit.
pub const MAX_EXIT_CALLERS: u32 = 16_384;
/// In place of a list of prefixes: every destination.
pub const ALL_DESTINATIONS: u64 = 0;
/// VNI of the packets that an exit returns to a task. No task has the key zero.
pub const FROM_EXIT_VNI: u32 = FROM_TASK;
/// [`Flow::ingress_task`] of a flow that leaves through another node. No interface has this index.
pub const THROUGH_EXIT: u32 = u32::MAX;

/// The values of [`Exit::way`].
pub mod exit_way {
    /// There is no exit, so all packets are rejected.
    pub const CLOSED: u32 = 0;
    /// This node is the exit.
    pub const HERE: u32 = 1;
    /// Another node is the exit.
    pub const REMOTE: u32 = 2;
    /// That node does not respond. Open flows stay with it, and new ones are rejected.
    pub const SILENT: u32 = 3;
}

/// Entries of map `EXIT_PROGRAMS` (program array), and the programs' indexes. `PROGRAMS` has no room for
/// them, and its size is part of the layout.
pub mod exit_program {
    /// Entries of the map.
    pub const COUNT: u32 = 8;
    /// `to_exit`: a task's packet, on the task's node.
    pub const TO_EXIT: u32 = 0;
    /// `at_exit`: the same packet, on the exit.
    pub const AT_EXIT: u32 = 1;
    /// `exit_reply`: a reply from outside, on the exit.
    pub const EXIT_REPLY: u32 = 2;
    /// `to_caller`: a translated reply or an error, on the exit.
    pub const TO_CALLER: u32 = 3;
    /// `from_exit`: the same packet, on the task's node.
    pub const FROM_EXIT: u32 = 4;
    /// Each index with the name of its program.
    pub const ALL: [(u32, &str); 5] = [
        (TO_EXIT, "to_exit"),
        (AT_EXIT, "at_exit"),
        (EXIT_REPLY, "exit_reply"),
        (TO_CALLER, "to_caller"),
        (FROM_EXIT, "from_exit"),
    ];
}

/// Value of map `EXITS` (hash, key a local task): where its outbound packets leave.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Exit {
    /// Overlay address of the exit, if that is another node.
    pub node: Address,
    /// The floating IP that the packets get as their source. None: the exit's routes choose one.
    pub source: Address,
    /// The list in `EXIT_PREFIXES` with the destinations that take the exit, or [`ALL_DESTINATIONS`].
    pub prefixes: u64,
    /// The cgroup of the node's name servers, or 0. They forward the task's queries from its namespace,
    /// and have checked the names already.
    pub name_server_cgroup: u64,
    /// The task's ingress key.
    pub key: u32,
    /// An [`exit_way`].
    pub way: u32,
}

impl Exit {
    /// [`Exit::node`] as [`Flow::sequence`] stores it. That is never zero, so the flow never takes the
    /// fast path of masqueraded flows.
    #[inline(always)]
    pub const fn node_word(&self) -> u32 {
        let node = &self.node.0;
        u32::from_ne_bytes([node[12], node[13], node[14], node[15]])
    }

    /// Whether a task's masqueraded flow leaves where this exit says.
    #[inline(always)]
    pub fn carries(&self, flow: &Flow) -> bool {
        let is_remote = flow.ingress_task == THROUGH_EXIT;
        match self.way {
            exit_way::HERE => {
                !is_remote && (self.source == Address::NONE || flow.address == self.source)
            }
            exit_way::REMOTE | exit_way::SILENT => {
                is_remote && flow.sequence == self.node_word() && flow.address == self.source
            }
            _ => false,
        }
    }
}

/// Value of map `EXIT_CALLERS` (hash, key an ingress key): a task on another node that may leave through
/// this one.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ExitCaller {
    /// The task and its service. The other fields are zero.
    pub sender: Endpoint,
    /// Overlay address of the task's node.
    pub node: Address,
    /// As [`Exit::source`].
    pub source: Address,
    /// As [`Exit::prefixes`].
    pub prefixes: u64,
}
