//! A request to a server of HTTP/2.
use super::Failure;
use crate::{
    body::Body,
    cores::requests::{Head, has_content},
};
use futures_util::TryFutureExt;
use http::{
    Request, Response, Uri, Version,
    header::{CONTENT_LENGTH, Entry, HOST},
    uri::Scheme,
};
use hyper::{
    body::Incoming,
    client::conn::{TrySendError, http2::SendRequest},
};
use std::error::Error;

pub(super) fn send(
    sender: &mut SendRequest<Body>,
    is_tls: bool,
    head: &Head<'_>,
    body: Body,
) -> Result<impl Future<Output = Result<Response<Incoming>, Failure>> + use<>, Failure> {
    let scheme = if is_tls { Scheme::HTTPS } else { Scheme::HTTP };
    let uri = Uri::builder().scheme(scheme).authority(head.host.as_bytes());
    let mut request = Request::new(body);
    *request.uri_mut() = uri.path_and_query(head.path).build().map_err(Failure::Address)?;
    *request.method_mut() = head.method.clone();
    *request.version_mut() = Version::HTTP_2;
    *request.headers_mut() = head.headers.clone();
    request.headers_mut().remove(HOST);
    match (head.length, request.headers_mut().entry(CONTENT_LENGTH)) {
        (None, Entry::Occupied(said)) => drop(said.remove()),
        (Some(length), Entry::Occupied(mut said)) => drop(said.insert(length.into())),
        (Some(length), Entry::Vacant(none)) if has_content(head.method) => {
            none.insert(length.into());
        }
        _ => {}
    }
    Ok(sender.try_send_request(request).map_err(failure))
}

fn failure(error: TrySendError<Request<Body>>) -> Failure {
    let (is_unsent, error) = (error.message().is_some(), error.into_error());
    if is_unsent || is_refused(&error) {
        Failure::Refused(error)
    } else {
        Failure::Closed(std::io::Error::other(error))
    }
}

/// Whether the server says that it has not begun with the stream (RFC 9113, 8.7).
fn is_refused(error: &hyper::Error) -> bool {
    error.source().and_then(|cause| cause.downcast_ref::<h2::Error>()).is_some_and(|error| {
        error.is_remote()
            && (error.reason() == Some(h2::Reason::REFUSED_STREAM)
                || (error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR)))
    })
}
