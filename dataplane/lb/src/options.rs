//! Options of services for the load balancer, in the cluster's terms.
pub use shoal_maps::Algorithm;
use std::collections::BTreeSet;

/// A service with options, or one that a policy needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceEntry {
    /// Its id.
    pub id: String,
    /// Ids of its tasks, serving or not.
    pub tasks: Vec<String>,
    /// How a VIP's backend is chosen. Published ports always start from a hash, since every node has
    /// to find the same task. With [`Algorithm::Hash`] they do not leave it for a task's load.
    pub algorithm: Algorithm,
    /// Seconds for which a client keeps its backend after its last new connection; 0: no affinity.
    /// For published ports the client's address decides, as long as the tasks are the same.
    pub affinity: u32,
    /// Whether connections through VIPs go to tasks of this node while one of them is healthy.
    pub prefer_local: bool,
    /// Ids of further tasks that are preferred in the same way.
    pub preferred: BTreeSet<String>,
    /// How long a new TCP connection waits for a backend; 0: it is refused.
    pub wait_seconds: u8,
    /// Whether the XDP program, which knows only the hash, may forward its published ports.
    pub is_direct: bool,
    /// Services that get a share of its connections.
    pub canaries: Vec<CanaryEntry>,
    /// Which clients may open connections to it; `None`: all on a common network.
    pub policy: Option<PolicyEntry>,
}

/// A service that gets a share of another's connections, with its tasks on the VIP's network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CanaryEntry {
    /// Id of the service.
    pub service: String,
    /// Its share, per cent. If the canary has no serving task, the others get this share.
    pub weight: u8,
    /// Keys of its serving ingress tasks.
    pub ingress_tasks: Vec<u32>,
}

/// Which clients may open connections to a service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PolicyEntry {
    /// Ids of the services whose tasks are allowed.
    pub services: Vec<String>,
    /// Whether clients of published ports are allowed.
    pub outside: bool,
    /// Services that are allowed at single ports.
    pub ports: Vec<AllowedPort>,
    /// Whether all other services are allowed, too, and recorded.
    pub watches: bool,
}

/// A port that a policy opens to the tasks of one service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AllowedPort {
    /// Id of that service.
    pub from: String,
    /// The port, of TCP and UDP.
    pub port: u16,
    /// Whether only some requests are allowed, so that the proxy alone may connect.
    pub by_proxy: bool,
}

impl ServiceEntry {
    /// Whether its policy rejects the clients of published ports and routes.
    pub(crate) fn is_closed(&self) -> bool {
        self.policy.as_ref().is_some_and(|policy| !policy.outside)
    }

    /// Whether its published ports keep the hash's first choice, however loaded that is.
    pub(crate) fn ignores_load(&self) -> bool {
        self.algorithm == Algorithm::Hash || self.affinity != 0 || self.is_direct
    }

    /// Whether its backends are chosen by other rules than the default.
    pub fn has_options(&self) -> bool {
        self.algorithm != Algorithm::LeastOfTwo
            || self.affinity != 0
            || self.prefer_local
            || !self.preferred.is_empty()
            || !self.canaries.is_empty()
    }

    /// A service without options.
    pub fn plain(id: &str) -> ServiceEntry {
        ServiceEntry {
            id: id.to_owned(),
            tasks: Vec::new(),
            algorithm: Algorithm::LeastOfTwo,
            affinity: 0,
            prefer_local: false,
            preferred: BTreeSet::new(),
            wait_seconds: 0,
            is_direct: false,
            canaries: Vec::new(),
            policy: None,
        }
    }
}
