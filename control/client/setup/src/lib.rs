//! Installs Shoal on hosts over SSH, joins them into a cluster, and upgrades them. The command line
//! calls it for `init`, `node add`, `upgrade` and every `ssh://` connection. It must not keep state
//! between runs, because a repeated command continues from what it finds on the hosts.
//!
//! `plan` makes the decisions without I/O, `remote` talks to one host, and `run` connects the two.
//!
//! Tokio tasks: one for each API connection. Dropping a command's future kills its `ssh` processes,
//! but an installation that has started still finishes on its host.

mod error;
mod plan;
mod remote;
mod run;
mod ssh;

pub use error::{HostError, Problem, SetupError};
pub use plan::cluster::Role;
pub use remote::Api;
pub use run::{
    AskPassword, Options,
    form::{Joining, add, init},
    upgrade::upgrade,
};
pub use ssh::{SshHost, SshStream};
