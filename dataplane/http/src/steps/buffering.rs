//! Bodies that are read ahead, and which have a greatest length.
use crate::{
    body::{Body, BodyError, Polled},
    cores::grpc,
    spool::Spool,
    upstream::Sending,
    worker::Worker,
};
use bytes::{Bytes, BytesMut};
use http::{StatusCode, header::TRAILER, request::Parts};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

/// Bytes of a body of unknown length that are kept in memory. A longer request goes to the disk. A longer
/// response is passed on, and cut off if it exceeds its limit.
const MAX_AHEAD: u64 = 1 << 20;

/// As [`limit`], and reads the whole body of a request that does not say its length.
pub(super) async fn measure(
    worker: &Worker,
    head: &mut Parts,
    body: &mut Body,
    sending: &mut Sending<'_>,
    max: u64,
) -> Result<(), StatusCode> {
    // A stream of gRPC needs no length, and may wait for an answer before it ends.
    if body.size_hint().exact().is_some() || grpc::is_call(head) {
        return limit(body, max).await;
    }
    let ahead = Ahead::new(body, if max == 0 { u64::MAX } else { max });
    *body = Box::pin(ahead.into_whole(worker.shared.spool.as_ref())).await.map_err(status)?;
    // Only chunks can have trailers.
    head.headers.remove(TRAILER);
    sending.has_read_body = true;
    Ok(())
}

fn status(error: BodyError) -> StatusCode {
    match error {
        BodyError::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        BodyError::Spool(error) => {
            tracing::warn!(%error, "cannot keep the body of a request on the disk");
            StatusCode::INSUFFICIENT_STORAGE
        }
        _ => StatusCode::BAD_REQUEST,
    }
}

/// Makes sure that no more than `max` bytes are passed on, unless that is 0.
pub(super) async fn limit(body: &mut Body, max: u64) -> Result<(), StatusCode> {
    match body.size_hint().exact() {
        _ if max == 0 => Ok(()),
        Some(length) if length <= max => Ok(()),
        Some(_) => Err(StatusCode::PAYLOAD_TOO_LARGE),
        None => {
            let mut ahead = Ahead::new(body, max);
            ahead.fill(MAX_AHEAD.min(max.saturating_add(1))).await.map_err(status)?;
            *body = Body::Other(Box::new(ahead));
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

    async fn into_whole(mut self, spool: Option<&'static Spool>) -> Result<Body, BodyError> {
        let mut kept = None;
        loop {
            self.fill(MAX_AHEAD).await?;
            let (part, is_last) = (self.start.split().freeze(), self.rest.is_none());
            if is_last && kept.is_none() {
                return Ok(Body::Whole(part));
            }
            let spool = spool.ok_or_else(|| BodyError::Spool(io::ErrorKind::NotFound.into()))?;
            let all = spool.add(kept, part).await.map_err(BodyError::Spool)?;
            if is_last {
                return Ok(Body::Other(Box::new(all)));
            }
            kept = Some(all);
        }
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
