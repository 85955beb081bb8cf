//! This process's log on standard error, and its filter.
//!
//! A filter here is a list of `tracing` directives. A new process inherits its parent's filter
//! through [`VARIABLE`], and a running process gets changes through its control socket.
mod bounded;
mod recent;
pub mod remote;

pub use recent::recent_lines;

use parking_lot::Mutex;
use tracing_subscriber::{EnvFilter, fmt::writer::BoxMakeWriter, reload};

/// The environment variable with the filter that a process starts with.
pub const VARIABLE: &str = "SHOAL_LOG";

static LOG: Mutex<Option<Log>> = Mutex::new(None);

type Reload = Box<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send>;

struct Log {
    filter: String,
    reload: Reload,
}

/// What standard error is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Output {
    /// A terminal, which gets colors.
    Terminal,
    /// Something that the operator or the service manager limits in size.
    Plain,
    /// The file from [`crate::spawn_detached`], which this process keeps at about 8 MiB or less.
    OwnFile,
}

/// Starts logging. It starts no thread and opens no file, so the process can confine itself later.
///
/// # Panics
/// If it is called twice.
pub fn init(filter: String, output: Output) {
    let writer = match output {
        Output::Terminal | Output::Plain => BoxMakeWriter::new(|| recent::RecordedStderr),
        Output::OwnFile => BoxMakeWriter::new(|| bounded::BoundedStderr),
    };
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(&filter))
        .with_ansi(output == Output::Terminal)
        // It would report a failed write with `eprintln!`, which panics on a full disk.
        .log_internal_errors(false)
        .with_writer(writer)
        .with_filter_reloading();
    let handle = subscriber.reload_handle();
    subscriber.init();
    let reload: Reload = Box::new(move |filter: EnvFilter| handle.reload(filter));
    *LOG.lock() = Some(Log { filter, reload });
}

/// The value of [`VARIABLE`], if it is set and valid.
pub fn inherited_filter() -> Option<String> {
    std::env::var(VARIABLE).ok().filter(|filter| EnvFilter::try_new(filter).is_ok())
}

/// The filter in use. `None` before [`init`].
pub fn filter() -> Option<String> {
    LOG.lock().as_ref().map(|log| log.filter.clone())
}

/// Replaces the filter. An invalid one is logged, and the old one stays.
pub fn set_filter(filter: &str) {
    let mut log = LOG.lock();
    let Some(log) = log.as_mut().filter(|log| log.filter != filter) else { return };
    match EnvFilter::try_new(filter).map(&log.reload) {
        Ok(Ok(())) => filter.clone_into(&mut log.filter),
        Ok(Err(error)) => tracing::warn!(%error, "cannot change the log filter"),
        Err(error) => tracing::warn!(%error, "the new log filter is invalid"),
    }
    tracing::debug!(filter = log.filter.as_str(), "now using this log filter");
}
