//! Starts the log of each kind of process. The daemon owns the node's filter ([`NodeLog`]).
mod filter;
mod node;

pub(crate) use node::{NodeLog, forget_saved_filter};

use crate::arguments::DaemonArguments;
use filter::Filter;
use shoal_processes::log::{self, Output};
use std::{
    io::{IsTerminal as _, stderr},
    path::Path,
};

pub(crate) fn start_in_daemon(arguments: &DaemonArguments) {
    let has_colors = !arguments.raw_logs && stderr().is_terminal();
    let output = if has_colors { Output::Terminal } else { Output::Plain };
    let configured = configured(arguments.level());
    log::init(configured.directives.clone(), output);
    NodeLog::install(arguments.exec_root.clone(), configured);
}

/// For `shoal net` and the proxies, which inherit their parent's filter.
pub(crate) fn start_in_child() {
    log::init(configured("info").directives, Output::OwnFile);
}

/// The supervisor starts to log long after it has inherited a filter, which may have changed since.
pub(crate) fn start_in_supervisor(exec_root: &Path) {
    start_in_child();
    if let Some(directives) = node::saved_filter(exec_root) {
        log::set_filter(&directives);
    }
}

/// `SHOAL_LOG` overrides the level. It is used as it is, and so is the only way to debug a library.
fn configured(level: &str) -> Filter {
    match log::inherited_filter() {
        Some(directives) => Filter { text: directives.clone(), directives },
        None => Filter::of_level(level),
    }
}

#[cfg(test)]
mod tests;
