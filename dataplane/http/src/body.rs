//! The bodies of requests and responses.
use crate::{
    cores::{grpc, requests::WrongLength, responses::Malformed},
    upstream::{Lease, is_rejection},
};
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::{
    pin::Pin,
    task::{Context, Poll},
};

pub(crate) type Polled = Poll<Option<Result<Frame<Bytes>, BodyError>>>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("the body was interrupted")]
    Broken(#[from] hyper::Error),
    #[error("the server closed the connection in the middle of the body")]
    Closed(#[source] std::io::Error),
    #[error("the server's body is malformed")]
    Malformed(#[from] Malformed),
    #[error("the body does not have the length that was announced")]
    WrongLength,
    #[error("the body is larger than its route allows")]
    TooLarge,
    #[error("the body has gone to another task")]
    Moved,
    #[error("cannot keep the body on the disk")]
    Spool(#[source] std::io::Error),
    #[error("cannot compress the body")]
    Compression(#[from] std::io::Error),
}

impl From<WrongLength> for BodyError {
    fn from(_: WrongLength) -> BodyError {
        BodyError::WrongLength
    }
}

pub(crate) enum Body {
    Whole(Bytes),
    /// A task's. Its connection serves other requests when this is dropped.
    Task(Lease),
    /// None, but a task's connection that has switched to another protocol.
    Switched(Lease),
    Other(Box<dyn HttpBody<Data = Bytes, Error = BodyError> + Unpin>),
}

impl Body {
    pub(crate) const EMPTY: Body = Body::Whole(Bytes::new());

    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Polled {
        match self {
            Body::Whole(bytes) if !bytes.is_empty() => {
                Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes)))))
            }
            Body::Whole(_) | Body::Switched(..) => Poll::Ready(None),
            Body::Task(lease) => match lease.poll_body(context) {
                Poll::Pending if lease.must_give_way() => {
                    let last = lease.farewell();
                    *self = Body::EMPTY;
                    Poll::Ready(last.map(Ok))
                }
                polled => polled,
            },
            Body::Other(body) => Pin::new(&mut **body).poll_frame(context),
        }
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        self.get_mut().poll(context)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Body::Whole(bytes) => bytes.is_empty(),
            Body::Task(lease) => lease.is_end_stream(),
            Body::Switched(..) => true,
            Body::Other(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Body::Task(lease) => lease.size_hint(),
            Body::Switched(..) => SizeHint::with_exact(0),
            Body::Other(body) => body.size_hint(),
        }
    }
}

/// A response of the proxy's own. It repeats nothing of the request.
pub(crate) fn plain(status: StatusCode) -> Response<Body> {
    let text = match status {
        StatusCode::NOT_FOUND => "404 page not found\n",
        _ => status.canonical_reason().unwrap_or_default(),
    };
    let mut response = Response::new(Body::Whole(text.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// One without a body.
pub(crate) fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::EMPTY);
    *response.status_mut() = status;
    response
}

/// Turns a failure of the proxy's own into a status of gRPC. Other responses stay as they are.
pub(crate) fn in_grpc_form(response: Response<Body>) -> Response<Body> {
    // Only the proxy's own responses are whole. A rejection for overload has gRPC's form already.
    if !matches!(response.body(), Body::Whole(_)) || is_rejection(response.headers()) {
        return response;
    }
    let message = match response.status() {
        StatusCode::FORBIDDEN => "shoal: the service's policy does not allow this call",
        StatusCode::GATEWAY_TIMEOUT => "shoal: the task has not responded in time",
        StatusCode::BAD_GATEWAY => "shoal: the task has not responded",
        StatusCode::SERVICE_UNAVAILABLE => "shoal: no task serves, or there are too many calls",
        _ => "shoal: the call is malformed",
    };
    let mut failure = empty(StatusCode::OK);
    *failure.headers_mut() = grpc::failure(response.status(), message);
    failure
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    failure
}
