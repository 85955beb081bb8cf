//! The program's log, on standard error.
use std::io::{IsTerminal as _, stderr};
use tracing_subscriber::EnvFilter;

/// Changes the level of the log.
pub(crate) type SetLevel = Box<dyn Fn(&str) + Send + Sync>;

/// Logs from now on, at this level and above. `SHOAL_LOG` sets tracing's filter instead, which is
/// then not changed any more. With `raw`, a terminal gets no colors.
pub(crate) fn to_stderr(level: &str, raw: bool) -> SetLevel {
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter(level))
        .with_ansi(!raw && stderr().is_terminal())
        .with_writer(stderr)
        .with_filter_reloading();
    let handle = log.reload_handle();
    log.init();
    Box::new(move |level| {
        if let Err(error) = handle.reload(filter(level)) {
            tracing::warn!(%error, "cannot change the level of the log");
        }
    })
}

fn filter(level: &str) -> EnvFilter {
    EnvFilter::try_from_env("SHOAL_LOG").unwrap_or_else(|_| EnvFilter::new(directives(level)))
}

/// The level is that of Shoal's own messages. Libraries log no details: one of them alone has
/// thousands of lines about each BPF object. OpenRaft reports each of its steps as information, and
/// each failed call as several errors. The store itself says when a manager does not answer, and
/// why it has failed. hickory has a line for each malformed query, by which any container could fill
/// the log.
fn directives(level: &str) -> String {
    let libraries = if matches!(level, "trace" | "debug") { "info" } else { level };
    format!("{libraries},openraft=off,hickory=off,shoal={level}")
}

#[cfg(test)]
mod tests;
