//! Sends log entries to another manager over a gRPC stream that stays open. A separate call for
//! each message would cost both managers more than the entries themselves.

use shoal_rpc::{RaftAppend, RaftAppendReply, raft_append_reply::Answer, raft_client::RaftClient};
use tokio::sync::{Mutex, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming, transport::Channel};

use crate::raft::{
    peers::MAX_RAFT_MESSAGE,
    repeats::{self, LastMessage},
};

/// The stream of one connection. The first message opens it.
#[derive(Default)]
pub(crate) struct AppendStream(Mutex<Option<Stream>>);

struct Stream {
    requests: mpsc::Sender<RaftAppend>,
    answers: Streaming<RaftAppendReply>,
    /// `None` if the other manager needs every message in full.
    last: Option<LastMessage>,
}

/// The result of a message.
pub(crate) enum Appended {
    Answered(Answer),
    /// The message was not sent, because another one is still waiting for its answer, which may
    /// take long. Returns the message.
    Busy(Vec<u8>),
}

impl AppendStream {
    /// Closes the stream unless a message is waiting for its response.
    pub(crate) fn close_if_unused(&self) {
        if let Ok(mut open) = self.0.try_lock() {
            *open = None;
        }
    }

    pub(crate) async fn call(&self, channel: Channel, body: Vec<u8>) -> Result<Appended, Status> {
        let Ok(mut open) = self.0.try_lock() else { return Ok(Appended::Busy(body)) };
        // Taken out of the lock, so that the stream is closed if this future is dropped. Otherwise
        // the next message would get the answer to this one.
        let mut stream = match open.take() {
            Some(mut stream) => {
                let body = match &mut stream.last {
                    Some(last) => last.shorten(body),
                    None => body,
                };
                // If the stream has ended, `answers` has the reason.
                let _ = stream.requests.send(RaftAppend { body }).await;
                stream
            }
            None => Stream::open(channel, body).await?,
        };
        let answer = stream.answer().await?;
        *open = Some(stream);
        Ok(Appended::Answered(answer))
    }
}

impl Stream {
    /// The first message is sent with the call, so that opening costs no round trip.
    async fn open(channel: Channel, body: Vec<u8>) -> Result<Stream, Status> {
        let (requests, waiting) = mpsc::channel(1);
        // Cannot fail: the queue is empty, and its receiver is here.
        let _ = requests.try_send(RaftAppend { body });
        let client = RaftClient::new(channel).max_decoding_message_size(MAX_RAFT_MESSAGE);
        let mut client = client.max_encoding_message_size(MAX_RAFT_MESSAGE);
        let response = client.appends(ReceiverStream::new(waiting)).await?;
        let last = response.metadata().contains_key(repeats::HEADER).then(LastMessage::default);
        Ok(Stream { requests, answers: response.into_inner(), last })
    }

    async fn answer(&mut self) -> Result<Answer, Status> {
        let ended = || Status::unavailable("the stream of log entries has ended");
        let answer = self.answers.message().await?.ok_or_else(ended)?;
        answer.answer.ok_or_else(|| Status::internal("a response without content"))
    }
}
