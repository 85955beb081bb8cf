//! Makes the cluster's decisions, such as which tasks exist and where they run, as pure functions.
//! The leader is its main caller, and nodes, the API server and the simulator use the same rules.
//! It must not do I/O, read a clock or start a thread.
//!
//! Each core reads a [`shoal_model::State`] and returns changes. The manager proposes them to the
//! store, and calls the core again with the new state until it returns none. No core has a clock, a
//! thread or random numbers: the present time and new ids are arguments.
//!
//! Each transition of a task has one owner. [`orchestrate`] makes a task (`New`) and sets its
//! desired state. [`allocate`] moves `New` → `Pending`, [`schedule`] moves `Pending` → `Assigned`,
//! and the node's agent does all later ones. [`orchestrate`] sets `Orphaned` when the node is gone.

mod addresses;
mod allocator;
mod assignment;
pub mod backups;
mod budget;
pub mod calls;
mod constraints;
pub mod copies;
mod dependencies;
mod diagnosis;
mod drain_outage;
mod drains;
pub mod exits;
mod filters;
mod fixed_addresses;
pub mod floating;
mod frontends;
mod generic;
mod groups;
mod images;
mod ipam;
mod liveness;
mod needs;
mod networks;
mod orchestrator;
mod own_ports;
mod policy_gaps;
mod port_swaps;
mod ports;
pub mod protection;
#[cfg(test)]
mod random_events;
mod registrations;
mod relays;
mod reports;
mod rollbacks;
mod rotation;
mod scaler;
mod scheduler;
mod schedules;
mod serving;
mod sites;
mod slow_start;
mod spec;
mod stale_nodes;
pub mod standby;
mod strays;
mod subnets;
mod tables;
mod task_counts;
#[cfg(test)]
mod testing;
pub mod too_old;
pub mod traffic;
mod verdict;
mod volumes;

pub use addresses::next_release;
pub use allocator::{Allocator, allocate};
pub use assignment::assignment;
pub use budget::{OverBudget, TableBudget};
pub use constraints::{Constraint, ConstraintError};
pub use dependencies::{
    DependencyError, check_existence, check_references, dependency_object, new_dependency, relabel,
};
pub use diagnosis::{
    Clones, DockerPresence, FailingRequests, HealthReports, HostFacts, LeaderClock, ManagerContact,
    ManagerProbe, NODE_LEFT, OwnCopies, OwnMembership, OwnNode, OwnStandby, RejectedRequests,
    Returns, WslNetwork, check_host, cluster_status, cluster_status_at, explain_service,
    node_status, quorum_lost, versions_in_use, without_leader,
};
pub use drain_outage::drain_outage_warning;
pub use drains::Drains;
pub use fixed_addresses::{FixedAddressError, check_fixed_addresses};
pub use frontends::{Frontend, frontends, hidden_domains, requested_name};
pub use images::{HeldImage, ImageAnswer, ImageDirectory, ImageSource, MAX_UPLOADS};
pub use ipam::{check_ipam, check_without_settings, ipam_config};
pub use liveness::{Clocks, HEARTBEAT, HOST_SHUT_DOWN, Silence, daemon_ends};
pub use needs::{Needs, needs};
pub use networks::{NetworkUser, network_user};
pub use orchestrator::{
    Orchestrator, REBALANCE_LABEL, Revision, continued_tasks, finished_at, next_due, offline,
    orchestrate, revise, roll_back, take_rebalance_once,
};
pub use own_ports::OwnPort;
pub use policy_gaps::{PolicyGap, check_policy_gaps, unfiltered_network};
pub use ports::{
    PortError, changed_addresses, check_ports, hidden_host_servers, ports_kept, ports_left_out,
    ports_unreachable,
};
pub use protection::{utc, wants_protection};
pub use registrations::RegistrationWindow;
pub use reports::{Report, accept};
pub use rollbacks::{
    NeededForRollback, check_dependency_unneeded, check_network_unneeded, check_ports_unneeded,
};
pub use rotation::{
    CrossSigner, MAX_RENEWING, RENEWAL_TIMEOUT, RenewalStep, Renewals, RequiredCa, RootChange,
    RootChangeRequest, RootPlan, RootRefusal, all_renewed, complete_rotation, is_renewal_due,
    is_valid_at, plan_root, renewal_at, successor_lifetime,
};
pub use scaler::{RequestLoad, SCALE_INTERVAL, Scaler, Sight};
pub use scheduler::{Descriptor as SpreadDescriptor, MAX_PLACED, Scheduler, schedule};
pub use schedules::check_schedule;
pub use shoal_model::{PortRequest, attachments, requested_ports, uses_routing_mesh, uses_vip};
pub use sites::{ObservedCalls, SiteProbe, SiteSurvey};
pub use slow_start::slow_start_warning;
pub use spec::{endpoint_without_allocation, host_ports, network_of};
pub use strays::StrayAddresses;
pub use subnets::{SubnetError, allocate_subnet};
pub use tables::{
    BackendRemoval, CHUNK_SIZE, EncodedDifference, EncodedRows, Subscriber, Tables, Touched,
};
pub use task_counts::task_counts;
pub use verdict::Judge;
pub use volumes::{
    VolumeError, anonymous, choose_copy, conversion, course, current_volumes, dangers, deletion,
    generations, moves, starts, strand_volumes, suitable_nodes, usage, volume_copies,
    volume_standing,
};
