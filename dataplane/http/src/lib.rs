//! The HTTP proxy: its process ([`serve`]), and the daemon's handle on it ([`Proxy`]).
//!
//! The main thread of the process accepts connections, obeys the daemon and checks servers' health.
//! It gives each connection to one of the workers. These are threads with a runtime, connections to
//! tasks and counters of their own. One more thread writes the access log. See
//! `docs/design/proxy.md`, which also covers the process that serves the requests between
//! services.
#[cfg(test)]
mod assumptions;
mod body;
mod caller;
mod cores;
mod handle;
mod in_thread;
mod journal;
mod ledger;
mod mesh;
mod meters;
mod outbox;
mod probe;
mod process;
mod protocol;
mod serving;
mod spool;
mod steps;
mod tuning;
mod upstream;
mod worker;

pub use cores::bans::BanEnds;
pub use handle::{Launch, Proxy, Status};
pub use in_thread::InThread;
pub use meters::{MESH_METRICS, METRICS};
pub use probe::probe_task;
pub use process::{serve, serve_with};
pub use tuning::Tuning;
