//! Tests of the command line against a cluster in memory, beside docker's client.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod balancer;
mod bundle;
mod compose_files;
mod connections;
mod fixture;
mod migrate;
mod other_daemons;
mod overlay;
mod recorder;
mod registry;
mod same_as_docker;
mod same_requests;
mod setup;
mod status;
mod two_clients;
