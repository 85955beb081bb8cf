//! Why a scrape fails.
use std::{io, time::Duration};

/// Why a task's metrics were not delivered. No variant holds text from the task, because the
/// messages reach terminals and alerts.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScrapeError {
    /// The task has ended, or its service has no metrics label.
    #[error("the node runs no such task with a metrics label")]
    NoTarget,
    /// The task has reached its limit of concurrent scrapes.
    #[error("too many scrapes of this task are in progress")]
    Busy,
    /// The client left or stopped reading.
    #[error("the client did not read the page")]
    Abandoned,
    /// The namespace is gone, or the kernel lacks socket diagnostics.
    #[error("the task's sockets cannot be listed")]
    Sockets,
    /// The port is closed, or it belongs to another process.
    #[error("the task does not listen on port {0}")]
    NotListening(u16),
    /// The task listens, but accepts no connection.
    #[error("the connection failed: {0}")]
    Connect(io::ErrorKind),
    /// The endpoint hangs.
    #[error("the response took longer than {:.1} s", .0.as_secs_f64())]
    Timeout(Duration),
    /// The endpoint speaks another protocol, or closed the connection early.
    #[error("the response is incomplete or is not plain HTTP")]
    Malformed,
    /// The status is 3xx.
    #[error("the response is a redirect, which is not followed")]
    Redirect,
    /// Any other status than 200.
    #[error("the response has status {0}")]
    Status(u16),
    /// A compressed page could expand far beyond the size limit.
    #[error("the response is compressed, although the request did not allow it")]
    Compressed,
    /// The page exceeds this many bytes.
    #[error("the page is larger than {} MiB", .0 >> 20)]
    TooLarge(usize),
}
