//! Makes the HTTP library notice the end of a streamed response.
//!
//! hyper 1.12 polls a pending body twice in one turn. If the body ends at the second poll, hyper needs
//! another turn to close the connection or to read the next request. It relies on the body's waker for
//! that, but a tokio channel discards the waker with its receiver. The client would wait for ever.
use axum::{
    body::{Body, Bytes, HttpBody},
    response::Response,
};
use hyper::body::{Frame, SizeHint};
use std::{
    pin::Pin,
    task::{Context, Poll},
};

/// Gives the connection another turn after the response has ended.
pub(super) fn wake_at_end(response: Response) -> Response {
    response.map(|body| Body::new(WakingBody { body, was_pending: false }))
}

struct WakingBody {
    body: Body,
    was_pending: bool,
}

impl HttpBody for WakingBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        match &polled {
            Poll::Pending => self.was_pending = true,
            Poll::Ready(frame) => {
                if self.was_pending && (frame.is_none() || self.body.is_end_stream()) {
                    cx.waker().wake_by_ref();
                }
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
