//! Functions for all other crates: replacing whole files, texts of errors with their causes,
//! durations, sizes, booleans, short ids, clean paths, the keys that detach a client from a terminal,
//! tasks that panic or fail again and again, verifiers for TLS, deleting deep directories,
//! messages about huge values, the table of mounts, JSON state files, back-off, the progress and
//! resumption of transfers, the round trip and congestion control of TCP connections, and HTTP/1 on an open stream.

mod backoff;
mod booleans;
#[cfg(target_os = "linux")]
pub mod congestion;
mod detach;
pub mod durations;
pub mod effort;
mod files;
#[cfg(feature = "http1")]
pub mod http1;
mod ids;
mod io_errors;
mod journal;
mod json_file;
pub mod kept_volumes;
mod messages;
#[cfg(target_os = "linux")]
mod mounts;
mod panics;
mod paths;
pub mod programs;
pub mod repairs;
mod repeated_errors;
#[cfg(target_os = "linux")]
mod round_trip;
#[cfg(target_os = "linux")]
mod signals;
mod sizes;
mod supervised;
mod tasks;
mod ticks;
mod timers;
#[cfg(feature = "tls")]
pub mod tls;
pub mod transfers;
mod trees;
mod yaml;

pub use backoff::Backoff;
pub use booleans::parse_bool;
pub use detach::DetachKeys;
pub use files::{Durability, replace_file, sync_file};
pub use ids::{SHORT_ID, short_id};
pub use io_errors::{is_disk_full, unless_missing};
pub use journal::Journal;
pub use json_file::{JsonFile, JsonFileError, OnDamage};
pub use messages::shortened;
#[cfg(target_os = "linux")]
pub use mounts::{MountEntry, Mounts, unmount_below};
pub use panics::has_panicked;
pub use paths::clean_path;
pub use repeated_errors::RepeatedErrors;
#[cfg(target_os = "linux")]
pub use round_trip::round_trip;
pub use shoal_boxed::boxed;
#[cfg(target_os = "linux")]
pub use signals::without_signals;
pub use sizes::{DECIMAL_UNITS, parse_size, scaled_size};
pub use supervised::supervised;
pub use tasks::{Boxed, Work, boxed, spawn, spawn_blocking, spawn_to_end};
pub use ticks::{align_ticks, next_tick, tick};
pub use timers::timer;
pub use trees::{remove_directories, remove_tree};
pub use yaml::yaml_limit;

use std::error::Error;

// `#[boxed]` names this crate.
#[cfg(test)]
extern crate self as shoal_common;

/// The text of an error with those of its causes, outermost first.
pub fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}
