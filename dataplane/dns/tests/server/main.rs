//! Tests of the name server on loopback sockets. Messages are read and written by another
//! implementation, hickory.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod answers;
mod changes;
mod fixture;
mod forwarding;
mod outside;
