//! The log filter of another process. Every control protocol has the same request and reply for it.
use crate::Channel;
use serde::{Deserialize, Serialize};
use std::{io, path::Path, time::Duration};
use tokio::{net::UnixStream, time::timeout};

/// Far more than a filter that names every module.
const MAX_MESSAGE: u32 = 1 << 20;
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize)]
enum Request<'a> {
    LogFilter(Option<&'a str>),
}

#[derive(Deserialize)]
enum Reply {
    LogFilter(String),
}

/// Why a process did not report its filter.
#[derive(Debug, thiserror::Error)]
pub enum RemoteError {
    /// Nothing listens on the socket.
    #[error("the process is not running")]
    NotRunning,
    /// It hangs, or gets no CPU time.
    #[error("the process did not respond within {} s", REPLY_TIMEOUT.as_secs())]
    Timeout,
    /// The connection failed, or the reply was invalid.
    #[error("cannot talk to the process")]
    Io(#[from] io::Error),
}

/// Handles a `LogFilter` request: applies `new` if there is one, and returns the filter in use.
pub fn respond(new: Option<&str>) -> String {
    if let Some(new) = new {
        super::set_filter(new);
    }
    super::filter().unwrap_or_default()
}

/// Calls [`respond`] in the process that listens on `socket`.
pub async fn request(socket: &Path, new: Option<&str>) -> Result<String, RemoteError> {
    let stream = UnixStream::connect(socket).await.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => RemoteError::NotRunning,
        _ => RemoteError::Io(error),
    })?;
    timeout(REPLY_TIMEOUT, exchange(stream, new)).await.map_err(|_| RemoteError::Timeout)?
}

/// Gives this process's filter to the one on `socket`, which was just started or adopted. A failure
/// is not reported here: `shoal log-level` shows it.
pub async fn share_filter(socket: &Path) {
    // A change during the request may have reached the process first, and was then overwritten.
    while let Some(sent) = super::filter() {
        if request(socket, Some(&sent)).await.is_err() || super::filter() == Some(sent) {
            return;
        }
    }
}

async fn exchange(stream: UnixStream, new: Option<&str>) -> Result<String, RemoteError> {
    let mut channel = Channel::new(stream, MAX_MESSAGE);
    channel.queue(&Request::LogFilter(new))?;
    channel.flush().await?;
    match channel.receive::<Reply>().await? {
        Ok(Reply::LogFilter(filter)) => Ok(filter),
        // The parser's message would quote a process that handles hostile input.
        Err(_) => Err(RemoteError::Io(io::ErrorKind::InvalidData.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    async fn answered_with(reply: Value) -> Result<String, RemoteError> {
        let (ours, theirs) = UnixStream::pair()?;
        let mut process = Channel::new(theirs, MAX_MESSAGE);
        process.send(&reply).await?;
        let result = exchange(ours, Some("warn")).await;
        assert_eq!(process.receive::<Value>().await?.ok(), Some(json!({ "LogFilter": "warn" })));
        result
    }

    #[tokio::test]
    async fn a_reply_other_than_the_filter_is_an_error() {
        assert_eq!(answered_with(json!({ "LogFilter": "warn" })).await.unwrap(), "warn");
        let refused = answered_with(json!({ "Refused": "byte 12 is not understood" })).await;
        assert!(matches!(refused, Err(RemoteError::Io(_))), "{refused:?}");
    }

    #[tokio::test]
    async fn a_process_without_a_socket_is_not_running() {
        let directory = tempfile::tempdir().unwrap();
        let result = request(&directory.path().join("socket"), None).await;
        assert!(matches!(result, Err(RemoteError::NotRunning)), "{result:?}");
    }
}
