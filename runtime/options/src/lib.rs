//! Options of a container as users write them: capabilities, devices, signals, limits, kernel
//! parameters, system call filters, log drivers.
//!
//! No I/O. The manager validates a service with these functions when it is created, and the node
//! applies its options with the same functions, so a node does not refuse what the manager
//! accepted. If a function refuses an option, the error is the reason, in Docker's words where
//! Docker has some.

mod attributes;
mod capabilities;
mod cpuset;
mod device;
mod fluentd;
mod gelf;
mod image;
mod log;
mod seccomp;
mod server;
mod signal;
mod size;
mod subpath;
mod sysctl;
mod syslog;
mod target;
mod texts;
mod ulimit;

pub use attributes::Attributes;
pub use capabilities::capabilities;
pub use cpuset::{format_cpuset, parse_cpuset};
pub use device::{
    DeviceRule, check_device_rule, is_device_access, parse_device, parse_device_rule,
};
pub use fluentd::{Fluentd, FluentdAddress};
pub use gelf::{Gelf, GelfCompression};
pub use image::check_image;
pub use log::{LOG_DRIVERS, LogConfig, LogDriver};
pub use seccomp::{Host, encode_seccomp, seccomp};
pub use signal::parse_signal;
pub use size::size as parse_size;
pub use subpath::check_subpath;
pub use sysctl::check_sysctl;
pub use syslog::{Syslog, SyslogAddress, SyslogFormat, SyslogTls};
pub use target::check_file_target;
pub use texts::check_process_texts;
pub use ulimit::Ulimit;
