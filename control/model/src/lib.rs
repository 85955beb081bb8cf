//! Defines the cluster's objects, the state that they form, its changes and the nodes' assignments.
//! Nearly every crate in `control/` uses these types. It must not do I/O, read a clock or start a
//! thread.
//!
//! Specifications from users are kept in the types of
//! Docker's Engine API ([`docker`]), so that `inspect` returns what was requested. Everything that
//! the cluster derives has its own types here.

pub mod access;
pub mod alerts;
pub mod api;
mod assignment;
pub mod backups;
mod balancer;
mod bans;
pub mod binds;
pub mod bugs;
mod call;
mod call_graph;
pub mod checks;
mod claims;
mod clients;
mod comparable;
mod control;
pub mod copies;
mod cron;
pub mod data;
mod dependency;
pub mod engines;
mod error_code;
pub mod exits;
mod failure;
mod failures;
mod findings;
mod firewall;
mod fixed_addresses;
pub mod floating;
mod freed;
mod frontends;
mod generic;
pub mod gojson;
mod guests;
mod holdings;
pub mod hooks;
mod host_networks;
mod http;
mod index;
mod journal;
mod key;
mod labels;
mod load;
mod log_level;
mod moves;
mod multicast;
mod network_requests;
mod node_health;
mod objects;
mod oom_kills;
mod options;
mod outgoing;
mod overlay;
pub mod pointers;
mod port_addresses;
mod port_ranges;
pub mod previews;
mod privileges;
mod progress;
pub mod protection;
mod protocol;
mod readiness;
mod reconnect;
mod rows;
mod scaling;
mod schedule;
pub mod scrapes;
mod service_config;
mod shared;
mod sharing;
mod sites;
pub mod stacks;
pub mod standby;
mod state;
mod table_list;
mod task;
mod task_config;
mod templates;
mod time;
mod trace;
mod traffic_troubles;
mod trust;
mod verification;
mod volumes;
mod xdp;

pub use assignment::{
    AssignedTask, NodeAssignment, NodeTable, TableNetwork, TablePeer, TableService, TableTask,
};
pub use balancer::{
    BackendState, BalancedPort, BalancedResponses, BalancedService, BalancedTask, BalancedTraffic,
    BalancedVip, Balancer, Flow, FlowEnd, FlowFilter, FlowLine, Verdict,
};
pub use bans::{
    Ban, BanAction, BanChange, BanList, BanOutcome, BanRequest, BanUpdate, ClusterBans, ListedBan,
    MAX_BANS, MAX_BANS_AT_ONCE, some_of,
};
pub use call::ControlCall;
pub use call_graph::CallGraph;
pub use claims::{AddressHolders, PortKey};
pub use clients::{ALLOW_CLIENTS, ClientPolicy, ClientPrefix, DENY_CLIENTS, PrefixError};
pub use comparable::{USER_MAPS, comparable};
pub use control::{ControlError, ErrorKind, LogLine, LogOptions, LogSelector, Rotations};
pub use cron::{Times, TimesError};
pub use dependency::{
    Content, Dependency, DependencyKind, DependencySpec, MAX_CONFIG_SIZE, MAX_SECRET_SIZE, Payload,
    Reference, container_references, file_references, needs, references,
};
pub use error_code::{ERROR_HEADER, ErrorCode, ReceivedError, UnfitResolver, exit_code_of_start};
pub use failure::{FETCHING_IMAGE, FailureCause, NODE_RESTARTED};
pub use failures::{FAILURE_WINDOW, Failures, MAX_FAILURES};
pub use findings::{
    ClusterCounts, ClusterStatus, ExplainedNode, ExplainedTask, Fault, Finding, HostCheckRequest,
    ServiceExplanation, Severity, VersionInUse,
};
pub use firewall::{FirewallBypass, FirewallHealth, FirewallProgram, PortRange};
pub use fixed_addresses::{FixedAddresses, InvalidFixedAddresses};
pub use freed::{ADDRESS_CACHE_TIME, AddressOwner, Freed, FreedAddress, FreedSubnets};
pub use frontends::{AddedName, has_frontend};
pub use generic::GenericResource;
pub use guests::{GUEST_PREFIX, GUEST_SUFFIX, Guest, GuestRequest, is_guest};
pub use holdings::{Holdings, VolumeStanding};
pub use host_networks::HostNetworks;
pub use http::{HTTP_HOST_LABEL, HTTP_SETTINGS, HttpCall, is_proxy, proxy_id};
pub use index::WaitingTask;
pub use key::IdKey;
pub use labels::{admit_labels, borrowed_labels, label_problems};
pub use load::Load;
pub use log_level::{LogLevelRequest, LogLevels, ProcessLog};
pub use moves::{DRAIN_MOVES_LABEL, MovePhase, MoveRequest, MoveStatus, VolumeCall, VolumeMove};
pub use multicast::multicast_rate;
pub use network_requests::{
    NETWORK_DRIVERS, NodeNetwork, PortRequest, attachments, cluster_attachments, config_from,
    host_mode_ports, is_node_local, is_proxied, network_plugin, protocol_number, publishes_ports,
    requested_ports, uses_routing_mesh, uses_vip,
};
pub use node_health::{
    EjectedTask, FailingPort, FaultyPath, FrozenBy, FrozenTask, KeptPort, NearlyFullDisk,
    NodeHealth, Overload, PathFault, RepairedObject, UnrepairedObject,
};
pub use objects::{
    AttachmentRequest, Availability, Cluster, ContainerAttachment, EndpointState, Grace,
    INTERFACE_OPTIONS, JoinTokens, MTU_OPTION, Meta, NetAddresses, Network, Node, NodeDescription,
    NodeOverlay, NodeState, NodeStatus, NodeTls, Plugin, PluginKind, RegistryAuth, Role,
    RootRotation, Service, placeholder_subnet,
};
pub use oom_kills::OomKilledContainer;
pub use options::{
    Algorithm, Canary, HTTP_PORTS_LABEL, Limited, MAX_ALLOWED_SERVICES, MAX_CANARIES, OUTSIDE,
    OptionError, PortName, STACK_NETWORKS_OPTION, ServiceOptions, Transport, has_egress_policy,
    node_options, option_labels, own_resolvers, stack_in,
};
pub use outgoing::{CallCounts, CallReport, CallTarget, MAX_CALL_TARGETS, OutgoingCalls};
pub use overlay::{Overlay, OverlayPeer};
pub use port_addresses::{
    BoundPorts, MeshPorts, PUBLISH_ADDRESSES_LABEL, PortAddressError, PortAddresses,
    address_before_port, all_requests, single_address,
};
pub use port_ranges::{MAX_LISTED_PORTS, is_in_range, packed_spec, sort_ports};
pub use privileges::{Gpus, PRIVILEGE_LABELS, Privileges, parse_allowance};
pub use progress::{
    JobStatus, Mode, ScheduleStatus, ServiceTaskCounts, UpdateFailure, UpdateState, UpdateStatus,
};
pub use protocol::{PROTOCOL_HEADER, ProtocolLevel};
pub use readiness::{Expectation, MAX_AWAITED_PORTS, START_TIMEOUT_LABEL};
pub use reconnect::{manager_timeout, max_reconnect_interval, reconnect_spread};
pub use rows::{
    ALL_NODES, Difference, MemberRow, PeerRow, Row, RowKey, Rows, ServiceRow, UnreadableRow,
    WrongBase, row_digest,
};
pub use scaling::{
    MAX_REPLICAS, SCALE_CPU_LABEL, Scaling, ScalingError, connections_wait, replicas_of,
    scaling_warnings, set_replicas, with_scaled_replicas,
};
pub use schedule::{Schedule, ScheduleError, ScheduleRequest};
pub use service_config::{ConfigError, ServiceConfig};
pub use shared::{Services, SharedMap, Tasks};
pub use sharing::{NodeAbilities, PlacementGroup, SharedNetwork};
pub use sites::{MAX_SITES, NodeSite, SAME_SITE, SiteDistance, SiteId, Sites};
pub use state::{
    ApplyError, Change, DataFormat, MAX_NAMED_SERVICES, MAX_RECORD_SIZE, Object, ObjectKind,
    Record, RecordError, RecordKind, State, StateSnapshot,
};
pub use table_list::{TableEntry, TableList};
pub use task::{
    ContainerStatus, HostPort, KeptFiles, MadeBy, PublishedPort, Task, TaskState, TaskStatus,
    TaskTimes,
};
pub use task_config::{AssignedLabels, TaskConfig};
pub use time::Timestamp;
pub use trace::{FlowTrace, TraceProtocol, TraceRequest, TraceStage};
pub use traffic_troubles::{AvoidedFor, AvoidedTask, IdleTasks, OverloadedPort, TrafficTroubles};
pub use trust::{PlainHealth, TableTrust, TrustError, TrustedSubnets};
pub use verification::{Tolerance, VERIFY_LABEL, Verification};
pub use volumes::{
    CopyMark, CopyStanding, CurrentVolume, DISPOSABLE_LABEL, MAX_REPORTED_VOLUMES, VolumeClaim,
    VolumeCopy,
};
pub use xdp::XdpProblem;

/// The Engine API's own types, for specifications and answers.
pub use bollard_stubs::models as docker;

/// Most images that a node offers to others. Those without a name are left out first, then the oldest.
pub const MAX_OFFERED_IMAGES: usize = 1_000;
