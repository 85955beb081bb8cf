//! The real process on loopback, between clients and tasks that the tests play.
#![expect(clippy::unwrap_used, reason = "helpers of tests")]
mod bad_input;
mod between;
mod clients;
mod fixture;
mod grpc;
mod kept;
mod life;
mod middlewares;
mod options;
mod protocols;
mod succession;
mod tasks;
