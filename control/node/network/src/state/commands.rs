//! What the node's state asks its executor to do.
use super::{Flaw, Object, Reading};
use crate::{input::Input, policies::PolicyTables};
use shoal_lb::{ClientRules, EgressPolicy};
use shoal_links::Uplink;
use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

pub(crate) enum Command {
    /// Its outcome is [`Outcome::Read`].
    Read(Depth),
    /// Makes an object what it should be. `is_repair`: it has been so before.
    Restore {
        object: Object,
        flaw: Flaw,
        is_repair: bool,
    },
    /// Removes an object that the node no longer needs.
    Remove(Object),
    /// Attaches the XDP program, or detaches it where it is not wanted.
    AttachXdp {
        uplink: Uplink,
        address: IpAddr,
    },
    /// Sets the MTU of both ends of a container's veth pair.
    SetMtu {
        container: String,
        mtu: u32,
    },
    /// Writes the record of a container that has changed.
    WriteRecord {
        container: String,
    },
    /// Its outcome is [`Outcome::Policies`].
    ReadPolicies,
    Apply(Step, Arc<Update>),
}

/// How much to read. The greater depth includes the lesser.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Depth {
    Inventory,
    Host,
}

pub(crate) enum Outcome {
    Done,
    Read(Box<Reading>),
    /// The egress policies in force, by the index of their veth.
    Policies(BTreeMap<u32, EgressPolicy>),
    /// A container has a new veth pair, whose host's end is down.
    VethCreated {
        ifindex: u32,
    },
    Failed(String),
}

/// The tables of one version of the state.
pub(crate) struct Update {
    pub(crate) next: Input,
    /// What all tables were built from. `None` if that is not known, as after a failure.
    pub(crate) last: Option<Input>,
    pub(crate) clients: ClientRules,
    pub(crate) policies: PolicyTables,
    /// The version that is in force afterwards.
    pub(super) version: u64,
}

/// One step of an [`Update`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// Finds the part of the tables that has changed.
    FindPart,
    /// Opens what the egress policies newly allow.
    LoosenEgress,
    /// Gives `shoal net` its peers and names.
    Net,
    /// Puts the containers' new egress policies and exits in force.
    EnforceEgress,
    /// Writes the maps of the paths within trusted subnets.
    Plain,
    /// Writes the new lists of clients of published ports.
    AddClientRules,
    /// Writes the load balancer's maps.
    Balance,
    /// Removes the egress policies that no container has any more.
    RetainEgress,
    /// Removes the lists of clients that no port has any more.
    RetainClientRules,
    /// Gives containers the routes and addresses by which they answer the ingress proxies.
    RouteToProxies,
    /// Gives the ingress proxy its tasks.
    IngressProxy,
    /// Gives the mesh proxy its tasks and callers.
    MeshProxy,
    /// Closes the sockets whose peer has left the maps.
    CloseSockets,
}

impl Step {
    /// This order keeps containers apart while the tables change.
    pub(super) const ORDER: [Step; 13] = [
        Self::FindPart,
        // A name server must not answer with an address that is still closed.
        Self::LoosenEgress,
        // The tunnel must reach every endpoint in the maps.
        Self::Net,
        // The next three come before the maps, so that no endpoint or port exists without its rules,
        // or meets what was true of its address before.
        Self::EnforceEgress,
        Self::Plain,
        Self::AddClientRules,
        Self::Balance,
        Self::RetainEgress,
        Self::RetainClientRules,
        Self::RouteToProxies,
        // A stopping task waits for this update, so the proxies must have it, too.
        Self::IngressProxy,
        Self::MeshProxy,
        Self::CloseSockets,
    ];

    /// Whether it would take what a restarted daemon does not know yet for gone. Such a daemon knows
    /// the ports of its tasks before it knows their lists of clients.
    pub(super) fn needs_table(self) -> bool {
        matches!(self, Self::Plain | Self::RetainClientRules | Self::MeshProxy)
    }
}
