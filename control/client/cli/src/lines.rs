//! Responses that continue: one JSON value a line.
use crate::error::{CliError, CliResult};
use http_body_util::BodyExt;
use hyper::{Response, body::Incoming};
use serde_json::Value;

/// Maximum line, bytes. The longest are statistics of containers with many networks or disks.
const MAX_LINE: usize = 1 << 20;

/// The lines of a response.
pub(crate) struct Lines {
    body: Incoming,
    /// What was received and not returned yet.
    rest: Vec<u8>,
}

impl Lines {
    pub(crate) fn new(answer: Response<Incoming>) -> Lines {
        Lines { body: answer.into_body(), rest: Vec::new() }
    }

    /// Waits for the next line. Returns `None` at the end of the response.
    pub(crate) async fn next(&mut self) -> CliResult<Option<Vec<u8>>> {
        loop {
            if let Some(end) = self.rest.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.rest.drain(..=end).collect();
                if !line.trim_ascii().is_empty() {
                    return Ok(Some(line));
                }
                continue;
            }
            if self.rest.len() > MAX_LINE {
                let reason = format!("a line has more than {MAX_LINE} bytes");
                return Err(CliError::bad_response(reason));
            }
            let Some(frame) = self.body.frame().await else {
                let last = std::mem::take(&mut self.rest);
                return Ok(Some(last).filter(|line| !line.trim_ascii().is_empty()));
            };
            if let Ok(data) = frame.map_err(CliError::connection_lost)?.into_data() {
                self.rest.extend_from_slice(&data);
            }
        }
    }

    /// The next line's value.
    pub(crate) async fn next_value(&mut self) -> CliResult<Option<Value>> {
        let line = self.next().await?;
        let value = line.map(|line| serde_json::from_slice(&line)).transpose();
        value.map_err(CliError::bad_response)
    }
}
