//! What each traffic label does at each kind of frontend. A new kind does not compile until every
//! label says so. `control/node/network/src/combinations.rs` holds the tables against this.
use crate::{
    AFFINITY, ALGORITHM, ALLOW_CLIENTS, ALLOW_FROM, CANARY_OF, CHECK, DENY_CLIENTS, EGRESS_VIA,
    GROUP, HTTP_MAX_REQUESTS, PREFER, PREFER_LOCAL, WAIT,
};
use Effect::{Applies, Exempt, Rejected};

/// A way in which callers reach a service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FrontendKind {
    /// Its virtual IP on a network.
    Vip,
    /// The virtual IP of its second name.
    SecondName,
    /// A task's own address, which is all that a service with `dnsrr` has.
    TaskAddress,
    /// A port in the routing mesh.
    PublishedPort,
    /// A port on a task's own node.
    HostPort,
    /// A port of the VIP whose requests are balanced.
    MeshPort,
    /// An HTTP or TCP route of the proxy.
    Route,
}

impl FrontendKind {
    /// All kinds.
    pub const ALL: [FrontendKind; 7] = [
        FrontendKind::Vip,
        FrontendKind::SecondName,
        FrontendKind::TaskAddress,
        FrontendKind::PublishedPort,
        FrontendKind::HostPort,
        FrontendKind::MeshPort,
        FrontendKind::Route,
    ];

    /// Its name in messages and in the manual.
    pub fn noun(self) -> &'static str {
        match self {
            FrontendKind::Vip => "VIP",
            FrontendKind::SecondName => "second name",
            FrontendKind::TaskAddress => "task address",
            FrontendKind::PublishedPort => "published port",
            FrontendKind::HostPort => "host-mode port",
            FrontendKind::MeshPort => "mesh port",
            FrontendKind::Route => "route",
        }
    }
}

/// What a label does at one kind of frontend.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// It works there.
    Applies,
    /// A service cannot have both.
    Rejected,
    /// It has no effect there, for this reason.
    Exempt(&'static str),
}

/// A label that decides who reaches which task.
#[derive(Debug)]
pub struct TrafficLabel {
    /// Its name.
    pub name: &'static str,
    /// In the order of [`FrontendKind::ALL`].
    effects: [Effect; FrontendKind::ALL.len()],
}

impl TrafficLabel {
    /// What it does at this kind of frontend.
    pub fn effect(&self, kind: FrontendKind) -> Effect {
        self.effects[kind as usize]
    }
}

const ONE_TASK: Effect = Exempt("the caller has already chosen the task");
const BY_HASH: Effect = Exempt("every node must find the same task, so ports use a hash");
const BY_LOAD: Effect = Exempt("the proxy chooses by load and errors");
const OWN_CHECK: Effect = Exempt("the second name leads only to tasks that pass the second check");
const INTERNAL: Effect = Exempt("lists of clients are for callers outside the cluster");
const BY_ROUTE: Effect = Exempt("routes have their own list, `shoal.http.allow`");
const OWN_ROUTE: Effect = Exempt("each member's route leads to its own tasks");
const NO_PROXY: Effect = Exempt("only the HTTP proxies see requests");
const INBOUND: Effect =
    Exempt("replies return the way that the request came; only outbound traffic takes the exit");

/// The columns are VIP, second name, task address, published port, host-mode port, mesh port and route.
pub const TRAFFIC_LABELS: [TrafficLabel; 13] = [
    row(ALGORITHM, [Applies, Applies, ONE_TASK, BY_HASH, ONE_TASK, BY_LOAD, BY_LOAD]),
    row(AFFINITY, [Applies, Applies, ONE_TASK, Applies, ONE_TASK, Applies, Applies]),
    row(PREFER_LOCAL, [Applies, Applies, ONE_TASK, BY_HASH, ONE_TASK, Applies, Applies]),
    row(PREFER, [Applies, Applies, ONE_TASK, Applies, ONE_TASK, Applies, Applies]),
    row(WAIT, [Applies, Applies, ONE_TASK, Applies, ONE_TASK, Applies, Applies]),
    row(CANARY_OF, [Applies, OWN_CHECK, ONE_TASK, Applies, ONE_TASK, Applies, Applies]),
    row(CHECK, [Applies, OWN_CHECK, ONE_TASK, Applies, Applies, Applies, Applies]),
    row(GROUP, [Applies, Applies, ONE_TASK, Applies, ONE_TASK, Rejected, OWN_ROUTE]),
    row(HTTP_MAX_REQUESTS, [NO_PROXY, NO_PROXY, NO_PROXY, NO_PROXY, NO_PROXY, Applies, Applies]),
    row(ALLOW_FROM, [Applies, Applies, Applies, Applies, Applies, Applies, Applies]),
    row(ALLOW_CLIENTS, [INTERNAL, INTERNAL, INTERNAL, Applies, Applies, INTERNAL, BY_ROUTE]),
    row(DENY_CLIENTS, [INTERNAL, INTERNAL, INTERNAL, Applies, Applies, INTERNAL, BY_ROUTE]),
    row(EGRESS_VIA, [INBOUND; FrontendKind::ALL.len()]),
];

const fn row(name: &'static str, effects: [Effect; FrontendKind::ALL.len()]) -> TrafficLabel {
    TrafficLabel { name, effects }
}
