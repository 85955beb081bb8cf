//! Load balancer: from a node's desired state to the contents of the BPF maps.
//!
//! There are three steps. The first two are pure. [`contents`] turns the desired state
//! ([`LbTable`]) into map contents and checks every bound. [`plan`] turns the difference to the
//! current contents into an ordered list of changes. [`Lb`] writes them, attaches the programs, and
//! reads the counters.
//!
//! The programs choose backends themselves: `ebpf/programs`, `balance.rs` and `choice.rs`. Here
//! [`model`] does the same in plain Rust.
//!
//! Maps and links are pinned in a BPF file system, so that traffic continues while no daemon runs.
//! A restarted daemon reads the maps once and replaces the programs atomically. From then on it
//! writes only what differs.
mod answers;
mod arrival;
mod attach;
mod attempts;
mod batch;
mod bpffs;
mod callers;
mod calls;
mod clients;
mod conflicts;
mod contents;
mod counters;
mod destinations;
mod direct;
mod error;
mod events;
mod exits;
mod filter;
mod firewall;
mod flows;
mod groups;
mod heap;
mod held_pins;
mod host;
mod ids;
mod incremental;
mod kernel;
mod lb;
mod loopback;
mod maps;
pub mod model;
pub mod offloads;
mod options;
mod plain;
mod plan;
mod port_shares;
mod port_tasks;
mod program_maps;
mod programs;
mod raw_map;
mod requests;
mod resize;
mod responses;
mod segment_maps;
mod segments;
mod services;
mod shares;
mod sizes;
mod stats_memory;
mod table;
mod table_memory;
mod task_indexes;
mod trial;
mod vips;
mod xdp;

pub use answers::{AnswerMaps, AnsweredName};
pub use arrival::host_admits;
pub use calls::{CallCounter, ConnectionCounts, CountedConnections};
pub use clients::{BanMap, ClientLists, ClientRules};
pub use contents::{Contents, Prefix, contents};
pub use counters::Counters;
pub use destinations::{DestinationLists, DestinationMaps, EgressTable};
pub use direct::{DirectTable, Hop};
pub use error::{LbError, TableError};
pub use events::{Event, EventSource, Events, monotonic_now};
pub use exits::{ExitLists, ExitTable};
pub use firewall::{has_kill_switch, probe_firewall};
pub use flows::{
    FlowKind, FlowSettings, FlowSweeper, FlowTimeout, FlowUsage, TrackedFlow, parse_flows,
};
pub use groups::ProgramGroup;
pub use heap::trim_heap;
pub use host::{Hook, HostProbe, Problem, cgroup_root, check_host, probe_host, problems};
pub use ids::service_hashes;
pub use incremental::incremental;
pub use lb::{
    EndedFlow, Lb, LbConfig, LoadedGroup, PlannedGroup, Post, Role, Seen, Survey, Wakes, verdict_of,
};
pub use loopback::attach_to_loopback;
pub use maps::Maps;
pub use options::{Algorithm, AllowedPort, CanaryEntry, PolicyEntry, ServiceEntry};
pub use plain::{PlainMaps, PlainReading};
pub use plan::{Change, plan};
pub use port_shares::PortShares;
pub use port_tasks::port_task;
pub use program_maps::ProgramMaps;
pub use requests::{HttpPorts, RequestMaps};
pub use resize::{LoadedResize, Resize};
pub use responses::{Responses, outcomes_between};
pub use segments::{SegmentChange, SegmentEntry, SegmentKind, Segments};
pub use table::{
    BackendEntry, Caller, EgressInterfaceEntry, EndpointEntry, HostPortEntry, IngressTaskEntry,
    LbTable, LocalVeth, MasqueradeSettings, NodeSettings, PortEntry, Protocol, ProxyTable,
    SourceEntry, Subnet, VipEntry,
};
pub use task_indexes::TaskIndexes;
pub use xdp::{XdpPlace, XdpUplink};

pub use shoal_maps::{
    Address, AnswerKey, BackendStats, CONTROL_PORT, DROP_REASONS, EgressPolicy, Ejection, Endpoint,
    EventHook, EventVerdict, Exit, ExitCaller, HANDSHAKE_FIRST, HOST_VETH_MACS, INTERNAL,
    MAX_HOST_PORTS, MAX_HTTP_PORTS, MAX_WATCHED_NAMES, RESPONSE_FIRST_US, Reach, ResponseKey,
    ResponseStats, SeenKey, SeenKind, TcpSide, TcpStats, Traffic, Watch, exit_way,
    firewall as firewall_tags, id, plain as plain_packets, port_address, relay_stand_in,
};
