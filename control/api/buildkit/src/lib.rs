//! The daemon's side of BuildKit's client protocol, which buildx and Compose speak. It builds nothing
//! itself: buildx sends the options of a Dockerfile build, and a [`Backend`] runs that build.
//!
//! A client opens two kinds of connections, both with gRPC:
//!
//! | connection | who calls | for what |
//! |---|---|---|
//! | `POST /grpc` | the client | starts a build (`job`), follows its [`Progress`], prunes the cache |
//! | `POST /session` | the daemon | fetches files, secrets and logins from a [`Session`] |
//!
//! The pure cores are `request`, `steps`, and `listing`, `download`, `archive` and `ignore` in `files`.
//!
//! **Tasks.** Each connection has a task, and so has each call. A build runs in the task of its
//! `Control.Solve`, and ends when the client cancels that call or disconnects.

mod backend;
mod endpoint;
mod error;
mod files;
mod grpc;
mod job;
mod messages;
mod progress;
mod registry;
mod request;
mod session;
mod steps;
#[cfg(test)]
mod tests;

pub use backend::{Backend, CacheEntry, PruneOptions, Worker};
pub use endpoint::{Client, Endpoint};
pub use error::Error;
pub use files::{
    Entry, ExtraFile, Filter, Kind, Packing, Resized, Sizes, Transfer, ignore_patterns,
};
pub use progress::Progress;
pub use request::{BuildRequest, Directory, Source};
pub use session::{Login, Session, Sessions, Upload};
