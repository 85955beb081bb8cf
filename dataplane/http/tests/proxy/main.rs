//! The real process on loopback, between clients and tasks that the tests play.
#![expect(clippy::unwrap_used, reason = "helpers of tests")]
mod as_sent;
mod bad_input;
mod beside_traefik;
mod between;
mod clients;
mod echo;
mod fixture;
mod fronts;
mod grpc;
mod kept;
mod key_exchange;
mod life;
mod logins;
mod middlewares;
mod old_tls;
mod options;
mod protocols;
mod succession;
mod tasks;
