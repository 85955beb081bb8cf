//! What is wrong with the cluster or a host, for operators, and why a service's tasks do not run.
//! The pure functions of `shoal-decisions` make it from the cluster's state and the nodes' reports.
use crate::Timestamp;
use serde::{Deserialize, Serialize};

/// How much a finding matters; the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// A service does not answer, or the cluster cannot be changed.
    Critical,
    /// Something does not work as it should, or soon will not.
    Warning,
    /// Nothing is wrong, but an operator may have forgotten it.
    #[default]
    Notice,
}

impl Severity {
    /// All severities.
    pub const ALL: [Severity; 3] = [Severity::Critical, Severity::Warning, Severity::Notice];

    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Notice => "notice",
        }
    }
}

/// Kinds of findings. Programs can rely on their names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// Most managers do not answer: the cluster's state can be neither read nor changed.
    QuorumLost,
    /// A manager waits for its unlock key.
    ManagerLocked,
    /// The manager part of this node does not run.
    ManagerFailed,
    /// The other managers get no answer from a manager whose node is ready.
    ManagerUnreachable,
    /// This node has no session with a manager.
    ManagersUnreachable,
    /// A node sends no heartbeats.
    NodeDown,
    /// A node is paused or drained, and has tasks.
    NodeInactive,
    /// A node lacks CPU time or bandwidth, so its overlay packets are late.
    NodeOverloaded,
    /// A node has missed a release, so the leader refuses its session.
    NodeTooOld,
    /// Nodes run different versions.
    VersionsDiffer,
    /// A file system with Shoal's data has no room.
    DiskFull,
    /// A node's clock differs from the others'.
    ClockWrong,
    /// A certificate has expired or soon will.
    CertificateExpires,
    /// The certificate of a node's API has expired or soon will.
    ApiCertificateExpires,
    /// An API token has expired or soon will.
    TokenExpires,
    /// A node cannot apply its table of services and networks.
    DataPlaneFailed,
    /// A node has repaired its interfaces, programs, rules, files or helper processes.
    NodeRepaired,
    /// A node's proxy for requests between services does not work.
    RequestsUnbalanced,
    /// A port between nodes is closed.
    PortBlocked,
    /// The host's firewall closes a published port.
    PortClosed,
    /// Connections to published ports, or from containers, do not meet the host's firewall.
    FirewallBypassed,
    /// A host's table of tracked connections is full.
    ConntrackFull,
    /// A host reaches subnets by policies of IPsec, which its containers cannot use.
    BehindIpsec,
    /// A node's XDP program runs in generic mode, or not at all.
    XdpNotNative,
    /// A node sends packets to others without encryption, within a trusted subnet.
    PlainPaths,
    /// Nodes within a trusted subnet use WireGuard, because plain packets do not arrive.
    PlainPathClosed,
    /// A link between nodes does not pass long packets.
    SmallMtu,
    /// Packets between nodes get lost.
    PacketLoss,
    /// A task refuses connections or does not answer, again and again.
    BackendEjected,
    /// No running task of a service passes its readiness check.
    NoTaskReady,
    /// Several tasks pass a readiness check that only one may pass.
    SeveralPrimaries,
    /// A task's readiness check hangs or flaps.
    CheckUnstable,
    /// A node gets no results of another node's readiness checks.
    CheckUnreachable,
    /// The kernel kills processes of a running container for lack of memory.
    OomKill,
    /// A task's metrics endpoint fails whenever Prometheus scrapes it.
    ScrapeFails,
    /// A network has no free addresses.
    AddressesExhausted,
    /// A service's published traffic bypasses the tunnel, and a node is behind NAT.
    DirectAcrossNat,
    /// A service does not have the fixed address that it requests.
    AddressUnavailable,
    /// A service's outbound traffic cannot leave through the exit that it names.
    ExitUnavailable,
    /// A service refers to a network that does not exist.
    NetworkMissing,
    /// A name leads to services of several stacks.
    NameAmbiguous,
    /// A published port is in use.
    PortConflict,
    /// A node can get an image neither from the registry nor from another node.
    ImageMissing,
    /// A node has more images, or names of one, than it can offer to other nodes.
    TooManyImages,
    /// A secret or a config does not exist.
    SecretMissing,
    /// No suitable node has a driver that a service needs.
    PluginMissing,
    /// A task cannot run where the current copy of its volume is.
    VolumeUnavailable,
    /// A volume could not be moved to another node.
    MoveFailed,
    /// Tasks use different copies of one volume.
    VolumeSplit,
    /// A task writes to a host path, and its successor may start on another node.
    BindNotKept,
    /// An orphaned service, another stack or a standalone container writes the same data as a task.
    SecondWriter,
    /// A copy of a volume is newer than the cluster's state knows.
    VolumeDisputed,
    /// A volume is out of reach, and its standby could take over.
    TakeoverDue,
    /// A standby has taken over, and the last writes are lost.
    VolumeTakenOver,
    /// A volume has no standby that could take over as its labels ask.
    StandbyMissing,
    /// The rounds of a standby copy fail, or take too long.
    StandbyStale,
    /// A scheduled backup has failed, or the test of its restore.
    BackupFailed,
    /// Backups leave out data that a service writes, or an image that it needs.
    BackupIncomplete,
    /// The last backup is empty, or far smaller than the one before.
    BackupShrunk,
    /// A snapshot is dated in the future.
    BackupMisdated,
    /// A service writes data that its standby does not copy.
    StandbyIncomplete,
    /// Scheduled backups are not made.
    BackupOverdue,
    /// Volumes of databases have neither a standby nor backups.
    VolumesUnprotected,
    /// A volume in use had a standby or backups, and nobody has ended them explicitly.
    ProtectionLost,
    /// A standby's former copy may have writes that the current copy lacks.
    CopyKept,
    /// No node holds a floating address.
    AddressDown,
    /// Another host has a floating address.
    AddressTaken,
    /// None of the other nodes that may hold a floating address could take it over.
    AddressAlone,
    /// A receiver does not accept alerts.
    AlertFailed,
    /// No node may take a task, for other reasons.
    NoSuitableNode,
    /// Tasks fail their health check.
    Unhealthy,
    /// Tasks start, and fail again and again.
    RestartLoop,
    /// Tasks fail before they run.
    NeverStarts,
    /// Fewer tasks run than should: the others are on their way, or are not started again.
    TasksMissing,
    /// The processes of a running task have been paused or stopped for long.
    TaskFrozen,
    /// No task of a service accepts connections at one of its ports.
    ConnectionsFail,
    /// All requests of a route fail, or all of one caller to a service.
    RequestsFail,
    /// A service gets more requests or connections than its replicas can serve.
    ServiceOverloaded,
    /// Replicas get no work, because callers keep their connections to others.
    ReplicasIdle,
    /// A service runs at another site than a service that it calls.
    CallerFar,
    /// The last run of a scheduled job has failed, runs are left out, or its schedule is not valid.
    ScheduledRun,
    /// An update or a rollback stopped after a failure.
    UpdatePaused,
    /// An update was rolled back after a failure.
    UpdateRolledBack,
    /// A service's load needs more replicas than its maximum.
    AtMaximum,
    /// A service is not scaled down, because not all of its requests are counted.
    LoadUnknown,
    /// An update went on although its new tasks were worse than the old, or without a verdict.
    UpdateUnverified,
    /// A label that was meant to protect something is misplaced or misspelt.
    GuardIgnored,
    /// Another label is unknown or misplaced.
    LabelIgnored,
    /// A node's HTTP proxy does not work.
    ProxyDown,
    /// A label for the HTTP proxy is not understood, or two services claim one host.
    RouteFaulty,
    /// A certificate of the HTTP proxy cannot be ordered or used.
    OrderFails,
    /// A certificate of the HTTP proxy ends soon.
    SiteCertificateEnds,
    /// A name with a certificate leads to no node with the HTTP proxy.
    NamePointsElsewhere,
    /// The host's kernel or its settings lack something.
    HostUnsuitable,
    /// Addresses of the cluster's networks are in use outside of it.
    AddressConflict,
    /// Docker runs on the same host.
    DockerPresent,
    /// A kind that this version does not know.
    #[default]
    #[serde(other)]
    Other,
}

/// Something that is wrong.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Finding {
    /// How much it matters.
    pub severity: Severity,
    /// Its kind.
    pub fault: Fault,
    /// What it is about: `node beta`, `service web`, `cluster`.
    pub object: String,
    /// What is wrong, in one sentence without a full stop.
    pub what: String,
    /// Since when, as far as that is known.
    #[serde(rename = "SinceNano", skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// What to do. Commands stand between backticks, with capitals for what the operator fills in.
    pub remedy: String,
}

/// Sizes of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClusterCounts {
    /// Nodes.
    pub nodes: u64,
    /// Those that send heartbeats.
    pub ready_nodes: u64,
    /// Managers.
    pub managers: u64,
    /// Services.
    pub services: u64,
    /// Running tasks that are wanted.
    pub running_tasks: u64,
}

/// A version of Shoal, and the nodes that run it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VersionInUse {
    /// The version with its commit, as the nodes report it.
    pub version: String,
    /// Number of its nodes.
    pub count: u64,
    /// Host names of the first [`Self::MAX_NODES`] of them.
    pub nodes: Vec<String>,
}

impl VersionInUse {
    /// Maximum number of versions in a status.
    pub const MAX_VERSIONS: usize = 16;
    /// Maximum number of names for each version.
    pub const MAX_NODES: usize = 1_000;
}

/// Whether all is well, and if not, what is wrong.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ClusterStatus {
    /// Time of this status, by the clock of the node that made it.
    pub time_nano: Timestamp,
    /// The cluster's sizes. `None`: no leader answered, and the status is only what one node knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterCounts>,
    /// The versions of the cluster's nodes, the newest first. Empty without `cluster`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<VersionInUse>,
    /// What is wrong, the worst first.
    pub findings: Vec<Finding>,
    /// Number of further findings, which are left out.
    pub omitted: u64,
}

impl ClusterStatus {
    /// Maximum number of findings.
    /// The least important ones are left out and counted.
    pub const MAX_FINDINGS: usize = 1_000;

    /// Sorts the findings and leaves out what exceeds [`Self::MAX_FINDINGS`].
    pub fn new(
        time_nano: Timestamp,
        cluster: Option<ClusterCounts>,
        mut findings: Vec<Finding>,
    ) -> ClusterStatus {
        findings.sort_by(|a, b| {
            // A full disk causes many of the other problems.
            let key = |f: &Finding| {
                let is_full_disk = f.fault == Fault::DiskFull && f.severity == Severity::Critical;
                (!is_full_disk, f.severity, f.fault)
            };
            key(a).cmp(&key(b)).then_with(|| a.object.cmp(&b.object))
        });
        let omitted = findings.len().saturating_sub(Self::MAX_FINDINGS);
        findings.truncate(Self::MAX_FINDINGS);
        let omitted = u64::try_from(omitted).unwrap_or(u64::MAX);
        ClusterStatus { time_nano, cluster, versions: Vec::new(), findings, omitted }
    }

    /// The same status with further findings.
    #[must_use]
    pub fn with_findings(mut self, more: impl IntoIterator<Item = Finding>) -> ClusterStatus {
        self.findings.extend(more);
        let sorted = ClusterStatus::new(self.time_nano, self.cluster, self.findings);
        ClusterStatus { versions: self.versions, omitted: sorted.omitted + self.omitted, ..sorted }
    }

    /// Whether something has to be done.
    pub fn is_healthy(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity == Severity::Notice)
    }
}

/// A request to check a host before it creates or joins a cluster. The fields are those of Docker's
/// requests to do so, which have others, too.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HostCheckRequest {
    /// Address to listen on.
    pub listen_addr: String,
    /// Address for the other nodes.
    pub advertise_addr: String,
    /// Address of the overlay.
    pub data_path_addr: String,
    /// UDP port of the overlay; 0: the default one.
    pub data_path_port: u16,
    /// Pools for the networks' subnets; empty: the default one.
    pub default_addr_pool: Vec<String>,
    /// Prefix length of the subnets; 0: the default one.
    pub subnet_size: u8,
    /// Managers to join, as `HOST:PORT`; empty for a new cluster.
    pub remote_addrs: Vec<String>,
}

/// Why a service's tasks do not run, where the next one would go, and what an update waits for. Each
/// list has its first [`ServiceExplanation::MAX_ENTRIES`] entries.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceExplanation {
    /// Id of the service.
    #[serde(rename = "ID")]
    pub id: String,
    /// Its name.
    pub name: String,
    /// Running tasks.
    pub running: u64,
    /// Tasks that should run.
    pub desired: u64,
    /// What is wrong with the service.
    pub findings: Vec<Finding>,
    /// Wanted tasks that do not run.
    pub waiting: Vec<ExplainedTask>,
    /// Running tasks that get no connections from some or all nodes.
    pub unused: Vec<ExplainedTask>,
    /// What decides who may connect to the service, if anything does.
    pub access: Vec<String>,
    /// What happens to the traffic at each kind of frontend that the service has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub frontends: Vec<String>,
    /// Sentences on how its replicas follow its load, if they do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scaling: Vec<String>,
    /// What its update or rollback waits for, or why its update was rolled back; else empty.
    pub update: String,
    /// Time of its next run, if it has a schedule.
    #[serde(rename = "NextRunNano", skip_serializing_if = "Option::is_none")]
    pub next_run: Option<Timestamp>,
    /// All nodes. Those that may take another task come first, in the scheduler's order.
    pub nodes: Vec<ExplainedNode>,
}

impl ServiceExplanation {
    /// Maximum length of each list.
    pub const MAX_ENTRIES: usize = 1_000;
}

/// A task with the reason for its state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ExplainedTask {
    /// Name.
    pub name: String,
    /// Host name of its node; empty until it has one.
    pub node: String,
    /// State, as `docker service ps` shows it.
    pub state: String,
    /// The reason.
    pub reason: String,
    /// Since when it has this state.
    #[serde(rename = "SinceNano")]
    pub since: Timestamp,
}

/// A node as a place for another task.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ExplainedNode {
    /// Host name.
    pub node: String,
    /// Tasks of the service on it.
    pub tasks: u64,
    /// Why it cannot take another task; empty if it can.
    pub refusal: String,
}

#[cfg(test)]
mod tests;
