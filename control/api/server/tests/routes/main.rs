//! Tests of the API over a cluster in memory.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod authorization;
mod clients;
mod docker_29;
mod docker_client;
#[path = "../fixture/mod.rs"]
mod fixture;
mod half_close;
mod images;
mod layers;
mod networks;
mod router;
mod specification;
mod ui;
