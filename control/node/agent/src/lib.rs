//! Keeps the node's session with the leader, runs the assigned tasks and passes the network table
//! to `shoal_network`. The daemon starts it on every cluster member, including managers. It must
//! not decide which tasks run, or stop them because the leader is unreachable.
//!
//! **Tasks.** [`Agent`] owns the session, the dispatcher of assignments with one runner for each
//! task, the monitor of the node's health, its inventory, and the loops of the cluster's data plane.
//! They end with it; containers and traffic continue. Until the next agent, a [`Follower`] runs those loops.

mod agent;
mod assembler;
mod bans;
mod callers;
mod checks;
mod cluster_networks;
mod container;
mod dispatch;
mod failure;
mod files;
mod follower;
mod grants;
mod handshakes;
mod health;
mod http;
mod images;
mod inventory;
mod join;
mod leaving;
mod logs;
mod manager_timeout;
mod managers;
mod node;
mod oom_kills;
mod owner_watch;
mod paths;
mod prober;
mod pulse;
mod readiness;
mod removed;
mod reports;
mod requests;
mod runner;
mod saved;
mod saved_secrets;
mod scrapes;
mod session;
mod starts;
mod task_socket;
mod traffic;
mod tunnel;
mod unneeded;

pub use agent::{Agent, AgentConfig, uplink};
pub use assembler::{AssignmentAssembler, AssignmentUpdate};
pub use follower::{Follower, FollowerConfig};
pub use health::{nearly_full_disk, recent_repairs};
pub use join::{JoinChecks, Joined, join, renew};
pub use leaving::leave_without_agent;
pub use oom_kills::oom_kills;
pub use pulse::Pulse;
pub use reports::Reports;
pub use scrapes::{ScrapeError, Scraper};
pub use session::{DesiredTls, Farewell, Session, SessionConfig, SessionHandler, SessionState};
