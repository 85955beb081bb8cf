//! Tests of the load balancer's tables, programs and attachments.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod bench;
mod containers;
mod flows;
mod host_users;
mod kernel;
mod leaving;
mod loading;
mod model;
mod repairs;
mod tables;
mod xdp;
