//! The node's agent. It keeps a session with the leading manager, from which it receives the node's
//! assignment. It runs the assigned tasks, attaches their containers to networks, and reports the
//! tasks' states. The module `plane` applies the assignment's table to the data plane.
//! [`NodePlane`] has the data plane also while the node is in no cluster, for single containers.

mod agent;
mod assembler;
mod attachable;
mod container;
mod direct;
mod dispatch;
mod files;
mod handshakes;
mod health;
mod images;
mod incremental;
mod inspect;
mod inventory;
mod join;
mod log_driver;
mod logs;
mod manager_timeout;
mod managers;
mod mounts;
mod node;
mod node_plane;
mod oom_kills;
mod paths;
mod plane;
mod ports;
mod pulse;
mod repeated_errors;
mod reports;
mod runner;
mod services;
mod session;
mod supervised;
mod supervisor;
mod tables;
mod teardown;

pub use agent::{Agent, AgentConfig};
pub use assembler::{AssignmentAssembler, AssignmentUpdate};
pub use health::nearly_full_disk;
pub use join::{Joined, join, renew};
pub use node_plane::{NodePlane, NodePlaneConfig};
pub use oom_kills::oom_kills;
pub use pulse::Pulse;
pub use reports::Reports;
pub use session::{DesiredTls, Farewell, Session, SessionConfig, SessionHandler, SessionState};
pub use supervised::supervised;
pub use teardown::tear_down;
