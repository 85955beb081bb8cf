//! Messages on a control socket: a 32-bit big-endian length, then that many bytes of JSON.
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fmt,
    io::{self, Write},
    mem,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
};
use zeroize::Zeroizing;

const HEADER_BYTES: usize = 4;

/// One end of a control connection.
///
/// It never reads past the end of a message, so descriptors can follow one. Messages may contain
/// private keys, so its buffers are wiped. After a cancelled call, the next call resumes the message.
pub struct Channel {
    stream: UnixStream,
    max_bytes: usize,
    outgoing: WipedBuffer,
    written: usize,
    header: [u8; HEADER_BYTES],
    header_read: usize,
    body: Zeroizing<Vec<u8>>,
    body_read: usize,
}

impl Channel {
    /// A message longer than `max_bytes` is an error in either direction.
    pub fn new(stream: UnixStream, max_bytes: u32) -> Channel {
        Channel {
            stream,
            max_bytes: max_bytes as usize,
            outgoing: WipedBuffer::default(),
            written: 0,
            header: [0; HEADER_BYTES],
            header_read: 0,
            body: Zeroizing::default(),
            body_read: 0,
        }
    }

    /// The socket, for what is sent between two messages.
    pub fn stream(&mut self) -> &mut UnixStream {
        &mut self.stream
    }

    /// The socket, after the last message.
    pub fn into_stream(self) -> UnixStream {
        self.stream
    }

    /// Queues a message and flushes it.
    pub async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.queue(message)?;
        self.flush().await
    }

    /// Adds a message for the next [`Channel::flush`]. After an error, no part of it is sent.
    pub fn queue(&mut self, message: &impl Serialize) -> io::Result<()> {
        let start = self.outgoing.0.len();
        let body_start = start + HEADER_BYTES;
        self.outgoing.write_all(&[0; HEADER_BYTES])?;
        let encoded = serde_json::to_writer(&mut self.outgoing, message).map_err(io::Error::from);
        let length = self.outgoing.0.len() - body_start;
        if let Err(error) = encoded.and(self.check_length(length)) {
            self.outgoing.0.truncate(start);
            return Err(error);
        }
        self.outgoing.0[start..body_start].copy_from_slice(&(length as u32).to_be_bytes());
        Ok(())
    }

    /// Writes all queued messages.
    pub async fn flush(&mut self) -> io::Result<()> {
        while self.written < self.outgoing.0.len() {
            match self.stream.write(&self.outgoing.0[self.written..]).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => self.written += count,
            }
        }
        self.outgoing = WipedBuffer::default();
        self.written = 0;
        Ok(())
    }

    /// Reads the next message. The inner error means that it is not a `T`, for example because a
    /// later version sent it. The connection is still usable then.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<serde_json::Result<T>> {
        fill(&mut self.stream, &mut self.header, &mut self.header_read).await?;
        let length = u32::from_be_bytes(self.header) as usize;
        self.check_length(length)?;
        if self.body.is_empty() {
            self.body = Zeroizing::new(vec![0; length]);
        }
        fill(&mut self.stream, &mut self.body, &mut self.body_read).await?;
        self.header_read = 0;
        self.body_read = 0;
        let body = mem::take(&mut self.body);
        Ok(serde_json::from_slice(&body))
    }

    fn check_length(&self, length: usize) -> io::Result<()> {
        if length > self.max_bytes {
            return Err(io::Error::other(format!("a message of {length} bytes is too long")));
        }
        Ok(())
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Channel").field("stream", &self.stream).finish_non_exhaustive()
    }
}

/// Like `read_exact`, but the progress is kept in `filled` and survives cancellation.
async fn fill(stream: &mut UnixStream, buffer: &mut [u8], filled: &mut usize) -> io::Result<()> {
    while *filled < buffer.len() {
        match stream.read(&mut buffer[*filled..]).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => *filled += count,
        }
    }
    Ok(())
}

/// A buffer that leaves no copy of a key behind when it grows.
#[derive(Default)]
struct WipedBuffer(Zeroizing<Vec<u8>>);

impl Write for WipedBuffer {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.capacity() - self.0.len() < bytes.len() {
            let mut larger = Vec::with_capacity(2 * (self.0.len() + bytes.len()));
            larger.extend_from_slice(&self.0);
            self.0 = Zeroizing::new(larger);
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Channel;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::UnixStream,
    };

    const PING: &[u8] = b"\0\0\0\x06\"Ping\"";

    async fn poll_once_and_cancel(future: impl Future) {
        tokio::select! {
            biased;
            _ = future => panic!("the call has completed"),
            () = std::future::ready(()) => {}
        }
    }

    #[tokio::test]
    async fn the_bytes_on_the_socket_match_released_versions() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let mut channel = Channel::new(ours, 16);
        channel.send(&"Ping").await.unwrap();
        channel.send(&"longer than the limit").await.unwrap_err();
        channel.send(&serde_json::json!({ "Silent": [] })).await.unwrap();
        drop(channel);
        let mut bytes = Vec::new();
        theirs.read_to_end(&mut bytes).await.unwrap();
        assert_eq!(bytes, b"\0\0\0\x06\"Ping\"\0\0\0\x0d{\"Silent\":[]}");
    }

    #[tokio::test]
    async fn an_unknown_message_is_skipped_and_nothing_is_read_ahead() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let mut channel = Channel::new(ours, 16);
        theirs.write_all(b"\0\0\0\x02{}\0\0\0\x06\"Ping\"d").await.unwrap();
        channel.receive::<String>().await.unwrap().unwrap_err();
        assert_eq!(channel.receive::<String>().await.unwrap().unwrap(), "Ping");
        assert_eq!(channel.into_stream().read_u8().await.unwrap(), b'd');
    }

    #[tokio::test]
    async fn a_length_above_the_limit_is_rejected() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        theirs.write_all(PING).await.unwrap();
        let error = Channel::new(ours, 5).receive::<String>().await.unwrap_err();
        assert_eq!(error.to_string(), "a message of 6 bytes is too long");
    }

    #[tokio::test]
    async fn a_cancelled_receive_loses_no_bytes() {
        for split in 1..PING.len() {
            let (ours, mut theirs) = UnixStream::pair().unwrap();
            theirs.write_all(&PING[..split]).await.unwrap();
            ours.readable().await.unwrap();
            let mut channel = Channel::new(ours, 16);
            poll_once_and_cancel(channel.receive::<String>()).await;
            theirs.write_all(&PING[split..]).await.unwrap();
            assert_eq!(channel.receive::<String>().await.unwrap().unwrap(), "Ping");
        }
    }

    #[tokio::test]
    async fn a_cancelled_send_is_completed_before_the_next_message() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        rustix::net::sockopt::set_socket_send_buffer_size(&ours, 4096).unwrap();
        ours.writable().await.unwrap();
        let mut sender = Channel::new(ours, u32::MAX);
        let mut receiver = Channel::new(theirs, u32::MAX);
        let long = "x".repeat(100_000);
        poll_once_and_cancel(sender.send(&long)).await;
        let receive = async {
            assert_eq!(receiver.receive::<String>().await.unwrap().unwrap(), long);
            assert_eq!(receiver.receive::<String>().await.unwrap().unwrap(), "Ping");
        };
        let (sent, ()) = tokio::join!(sender.send(&"Ping"), receive);
        sent.unwrap();
    }
}
