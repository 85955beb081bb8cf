//! Tests of the name server on loopback sockets. Clients and resolvers use hickory's messages.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod answers;
mod bounds;
mod changes;
mod derived;
mod fixture;
mod forwarding;
mod outside;
mod policies;
mod trouble;
mod wildcards;
