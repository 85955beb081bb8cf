//! Bodies of which the start is read ahead, and which have a greatest length.
use crate::body::{Body, BodyError, Polled};
use bytes::{Bytes, BytesMut};
use http::StatusCode;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
};

/// Bytes of a body of unknown length that are read before any is passed on. A longer one that
/// exceeds its limit is cut off.
const MAX_AHEAD: u64 = 1 << 20;

/// Makes sure that no more than `max` bytes are passed on, unless that is 0.
pub(super) async fn limit(body: &mut Body, max: u64) -> Result<(), StatusCode> {
    match body.size_hint().exact() {
        _ if max == 0 => Ok(()),
        Some(length) if length <= max => Ok(()),
        Some(_) => Err(StatusCode::PAYLOAD_TOO_LARGE),
        None => {
            let mut ahead = Ahead::new(body, max);
            match ahead.fill(MAX_AHEAD.min(max.saturating_add(1))).await {
                Ok(()) => *body = Body::Other(Box::new(ahead)),
                Err(BodyError::TooLarge) => return Err(StatusCode::PAYLOAD_TOO_LARGE),
                Err(_) => return Err(StatusCode::BAD_REQUEST),
            }
            Ok(())
        }
    }
}

pub(super) struct Ahead {
    start: BytesMut,
    trailers: Option<Frame<Bytes>>,
    /// `None` after its end.
    rest: Option<Body>,
    allowed: u64,
}

impl Ahead {
    pub(super) fn new(body: &mut Body, allowed: u64) -> Ahead {
        let rest = Some(std::mem::replace(body, Body::EMPTY));
        Ahead { start: BytesMut::new(), trailers: None, rest, allowed }
    }

    /// Reads until it has so many bytes, or all. Nothing is lost if this is cancelled.
    pub(super) async fn fill(&mut self, wanted: u64) -> Result<(), BodyError> {
        while (self.start.len() as u64) < wanted && self.rest.is_some() {
            match poll_fn(|context| self.poll_rest(context))
                .await
                .transpose()?
                .map(Frame::into_data)
            {
                Some(Ok(data)) => self.start.extend_from_slice(&data),
                Some(Err(trailers)) => (self.trailers, self.rest) = (Some(trailers), None),
                None => {}
            }
        }
        Ok(())
    }

    fn poll_rest(&mut self, context: &mut Context<'_>) -> Polled {
        let Some(rest) = &mut self.rest else { return Poll::Ready(self.trailers.take().map(Ok)) };
        let frame = ready!(rest.poll(context)).transpose()?;
        match &frame {
            Some(frame) => {
                let length = frame.data_ref().map_or(0, Bytes::len) as u64;
                self.allowed = self.allowed.checked_sub(length).ok_or(BodyError::TooLarge)?;
            }
            None => self.rest = None,
        }
        Poll::Ready(frame.map(Ok))
    }
}

impl HttpBody for Ahead {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        if self.start.is_empty() {
            return self.poll_rest(context);
        }
        Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.start).freeze()))))
    }

    fn size_hint(&self) -> SizeHint {
        let is_whole = self.rest.is_none() && self.trailers.is_none();
        if is_whole { SizeHint::with_exact(self.start.len() as u64) } else { SizeHint::new() }
    }
}
