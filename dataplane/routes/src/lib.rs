//! What the HTTP proxy routes by: the cluster's settings, the routes that services' labels ask for, and
//! the rules that select one. Pure.
mod access;
mod compile;
mod constraints;
mod containers;
mod document;
mod encoded;
mod entries;
mod explanation;
mod figures;
mod fronts;
mod guards;
mod matcher;
mod mesh;
mod options;
mod overview;
mod patterns;
mod request;
mod rule;
mod settings;
mod succession;
mod table;
mod traffic;
mod values;

pub use compile::{
    HostError, ServiceLabels, ServiceNetwork, check_hosts, check_own_labels, compile, compile_with,
};
pub use compile::{
    Reach, TaskCheck, TaskPort, check_changed_rules, check_config, host_name, label_warnings,
    task_checks, task_ports,
};
pub use containers::*;
pub use document::{DocumentError, read_document};
pub use encoded::find_encoded;
pub use entries::*;
pub use explanation::*;
pub use figures::*;
pub use fronts::*;
pub use matcher::Matcher;
pub use mesh::*;
pub use options::*;
pub use overview::*;
pub use request::{BadPath, Request, clean_host, clean_path};
pub use settings::*;
pub use succession::{Succession, successions};
pub use table::*;
pub use traffic::*;
