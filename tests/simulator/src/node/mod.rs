//! A model of `control/node/agent`: session and runners.
//!
//! The real agent is asynchronous and manages real containers. Its logic is copied state by state
//! from `session.rs`, `agent.rs`, `runner.rs` and `reports.rs`.
mod agent;
mod conn;
mod runner;
mod runtime;

pub(crate) use agent::Agent;
pub(crate) use conn::{Conn, Down, Up};
pub(crate) use runtime::{ContainerState, Image};
