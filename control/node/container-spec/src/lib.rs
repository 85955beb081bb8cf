//! Validates Docker's types and converts them into parts of a container's specification. The leader
//! calls the checks, and the agent and `shoal-standalone` call the conversions. It must not apply
//! new checks while converting, or a stored service could fail after an upgrade.
//!
//! A task and a single container have different life cycles and different requests, but the same
//! mounts, health checks, limits, logs and files in `/etc`. Each of these is read here, once, for
//! the manager, the agent and single containers. The interpreter of templates is the crate
//! `shoal-template`.
//!
//! All is pure but [`expand_log_tag`], which asks the runtime for the container's image. The crate
//! runs no tokio task.

mod error;
mod health;
mod hosts;
mod log;
mod mounts;
mod privileges;
mod resolv;
mod templates;
mod ulimit;

pub use error::SpecError;
pub use health::{check_health, health};
pub use hosts::{HostEntry, check_service_host, extra_hosts, own_hosts, service_host};
pub use log::{expand_log_tag, service_log};
pub use mounts::{check_mount, check_mount_target, mount, tmpfs};
pub use privileges::give_privileges;
pub use resolv::{DnsSettings, Reach, needs_upstream_file, resolv_conf};
pub use templates::{check_service, expand_container, task_context};
pub use ulimit::ulimit;
