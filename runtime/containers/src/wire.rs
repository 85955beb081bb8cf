//! The protocol between daemon and shim on the shim's socket. A frame has a kind byte, a length
//! (u32, big-endian) and a payload. A connection has one request. After a request to execute or to
//! attach, the streams of the process follow on the same connection.

use std::io::{self, Read, Write};

use serde::{Deserialize, Serialize};

use crate::error::FailedStep;
use crate::spec::TerminalSize;

/// Length of a frame's header in bytes.
pub(crate) const HEADER: usize = 5;
/// Maximum payload of a frame in bytes. It must fit a request with a large environment: the
/// kernel's default limit for arguments and environment is 2 MiB.
pub(crate) const MAX_FRAME: usize = 4 << 20;
/// Maximum number of stream bytes per frame.
pub(crate) const CHUNK: usize = 32 << 10;
/// Maximum number of clients that are attached to a container at a time.
pub(crate) const MAX_CLIENTS: usize = 256;
/// Key in the `process` of an [`ExecRequest`] that marks a health probe. All that a probe has started
/// ends with it, and the probe ends with its connection. Shims of earlier versions ignore the key.
pub(crate) const PROBE: &str = "probe";

/// The kind of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// Daemon → shim, once: a [`Request`] as JSON.
    Request = 0,
    /// Shim → daemon, once: a [`Reply`] as JSON.
    Reply = 1,
    /// Daemon → shim: input for the process; empty at the end of input.
    Stdin = 2,
    /// Daemon → shim: a [`TerminalSize`] as JSON.
    Resize = 3,
    /// Shim → daemon: standard output of the process.
    Stdout = 4,
    /// Shim → daemon: standard error of the process.
    Stderr = 5,
    /// Shim → daemon, last: the exit code as decimal text. Empty for an attached client: its
    /// container has ended.
    Exit = 6,
    /// Daemon → shim: kill the process.
    Kill = 7,
}

impl Kind {
    fn from_byte(byte: u8) -> io::Result<Self> {
        [
            Self::Request,
            Self::Reply,
            Self::Stdin,
            Self::Resize,
            Self::Stdout,
            Self::Stderr,
            Self::Exit,
            Self::Kill,
        ]
        .into_iter()
        .find(|k| *k as u8 == byte)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "unknown kind of frame"))
    }
}

/// A request of the daemon to a shim.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Send a signal to the container's first process.
    Signal(i32),
    /// Confirm that the container has started, and close the connection when it has ended.
    Wait,
    /// Set the size of the container's terminal.
    Resize(TerminalSize),
    /// Start an additional process.
    Exec(ExecRequest),
    /// Attach a client to the container's first process.
    Attach(AttachRequest),
    /// Put back the files that were deleted from the bundle. Shims of earlier versions close the
    /// connection.
    RestoreFiles,
}

/// The streams to which a client attaches.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct AttachRequest {
    pub(crate) stdin: bool,
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
    /// Whether this client was attached before the start, so that the shim waits for it.
    pub(crate) awaited: bool,
}

/// An additional process: an OCI `process` object, and whether it gets a terminal and standard
/// input.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ExecRequest {
    pub(crate) process: serde_json::Value,
    pub(crate) tty: bool,
    pub(crate) stdin: bool,
    /// Always true. Shims up to 0.7.0 send [`Reply::Running`] only then.
    #[serde(default)]
    pub(crate) wants_pid: bool,
}

/// A shim's reply.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The request succeeded.
    Ok,
    /// The process of an exec is running, with this process id on the host.
    Running(i32),
    /// The request failed.
    Failed(Failure),
}

/// Why a process did not start: the reason in Docker's wording, and the exit code of Docker's
/// client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) reason: String,
    pub(crate) code: i32,
}

impl Failure {
    /// A failure that is not due to the program: Docker's client ends with 125.
    pub(crate) fn of_setup(reason: impl Into<String>) -> Failure {
        Failure { reason: reason.into(), code: 125 }
    }

    /// What the process failed at. Shims of all versions say that only by their words, which are
    /// read here and nowhere else.
    pub(crate) fn step(&self) -> FailedStep {
        if self.reason.starts_with("exec: ") { FailedStep::Program } else { FailedStep::Setup }
    }
}

/// Encodes a frame's header.
pub(crate) fn header(kind: Kind, len: usize) -> [u8; HEADER] {
    let len = u32::try_from(len).expect("frames are cut at CHUNK or checked against MAX_FRAME");
    let [a, b, c, d] = len.to_be_bytes();
    [kind as u8, a, b, c, d]
}

/// Decodes a frame's header into kind and length.
pub(crate) fn parse_header(bytes: [u8; HEADER]) -> io::Result<(Kind, usize)> {
    let [kind, a, b, c, d] = bytes;
    let len = u32::from_be_bytes([a, b, c, d]) as usize;
    if len > MAX_FRAME {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "frame too large"));
    }
    Ok((Kind::from_byte(kind)?, len))
}

/// Reads one frame; `None` if the stream ended between frames.
pub(crate) fn read_frame(from: &mut impl Read) -> io::Result<Option<(Kind, Vec<u8>)>> {
    let mut bytes = [0; HEADER];
    match from.read_exact(&mut bytes) {
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    }
    let (kind, len) = parse_header(bytes)?;
    let mut payload = vec![0; len];
    from.read_exact(&mut payload)?;
    Ok(Some((kind, payload)))
}

/// Writes one frame.
pub(crate) fn write_frame(to: &mut impl Write, kind: Kind, payload: &[u8]) -> io::Result<()> {
    to.write_all(&header(kind, payload.len()))?;
    to.write_all(payload)
}

/// Writes a reply.
pub(crate) fn write_reply(to: &mut impl Write, reply: &Reply) -> io::Result<()> {
    write_frame(to, Kind::Reply, &serde_json::to_vec(reply)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_comes_back_as_it_was_sent_and_a_huge_or_unknown_one_is_refused() {
        let mut bytes = Vec::new();
        write_frame(&mut bytes, Kind::Stderr, b"hello").unwrap();
        let frame = read_frame(&mut bytes.as_slice()).unwrap();
        assert_eq!(frame, Some((Kind::Stderr, b"hello".to_vec())));
        assert_eq!(read_frame(&mut [].as_slice()).unwrap(), None);
        assert!(read_frame(&mut [4, 0xff, 0, 0, 0].as_slice()).is_err());
        assert!(read_frame(&mut [99, 0, 0, 0, 0].as_slice()).is_err());
        assert!(read_frame(&mut [4, 0, 0, 0, 9, 1].as_slice()).is_err());
    }
}
