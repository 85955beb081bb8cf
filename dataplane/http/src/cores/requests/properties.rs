//! Holds the writer of requests against hyper's server.
use super::*;
use crate::cores::cases::config;
use bytes::Bytes;
use http::{Request, Response, request::Parts};
use http_body_util::{BodyExt, Empty};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use proptest::{collection::vec, prelude::*, sample::select};
use std::cell::RefCell;

/// Texts that look like framing, with a few bytes changed.
fn texts() -> impl Strategy<Value = Vec<u8>> {
    let texts = &["3", "chunked", "x-sum, host", "0\r\n\r\n", "GET / HTTP/1.1\r\n\r\n"][..];
    let changes = vec((any::<prop::sample::Index>(), any::<u8>()), 0..2);
    (select(texts), changes).prop_map(|(text, changes)| {
        let mut bytes = text.as_bytes().to_vec();
        changes.into_iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = byte);
        bytes
    })
}

fn fields() -> impl Strategy<Value = HeaderMap> {
    let names = &["host", "content-length", "transfer-encoding", "trailer", "x-sum"][..];
    vec((select(names), texts()), 0..8).prop_map(|all| {
        let valid = all.into_iter().filter_map(|(name, value)| {
            Some((HeaderName::from_static(name), HeaderValue::from_bytes(value.trim_ascii()).ok()?))
        });
        valid.collect()
    })
}

/// The head, the trailers and the body of each request.
fn read_by_hyper(bytes: &[u8]) -> hyper::Result<Vec<(Parts, HeaderMap, Bytes)>> {
    let all = &RefCell::new(Vec::new());
    let service = service_fn(|request: Request<Incoming>| async move {
        let (head, body) = request.into_parts();
        let body = body.collect().await?;
        let trailers = body.trailers().cloned().unwrap_or_default();
        all.borrow_mut().push((head, trailers, body.to_bytes()));
        hyper::Result::Ok(Response::new(Empty::<Bytes>::new()))
    });
    let stream = TokioIo::new(tokio::io::join(bytes, tokio::io::sink()));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(http1::Builder::new().half_close(true).serve_connection(stream, service))?;
    Ok(all.take())
}

proptest! {
    #![proptest_config(config(2))]

    #[test]
    fn hyper_reads_what_was_meant_whatever_headers_and_body_claim(
        method in select(vec![Method::GET, Method::POST, Method::DELETE]),
        path in "/[a-z%/;]{0,6}(\\?[a=&]{1,4})?",
        headers in fields(),
        trailers in fields(),
        parts in vec(prop_oneof![texts(), vec(any::<u8>(), 0..3)], 0..4),
        has_length in any::<bool>(),
    ) {
        let (host, body) = (&HeaderValue::from_static("a"), parts.concat());
        let mut spelling = Spelling::default();
        spelling.note(b"x-SUM: 1");
        let head = Head {
            method: &method,
            path: path.as_bytes(),
            host,
            headers: &headers,
            spelling: Some(&spelling),
            patience: None,
            length: has_length.then_some(body.len() as u64),
            upgrade: None,
        };
        let (mut bytes, mut framing) = (Vec::new(), head.framing());
        prop_assert!(head.write(&mut bytes));
        parts.iter().for_each(|part| framing.data(part, &mut bytes).unwrap());
        framing.end(Some(&trailers), &mut bytes).unwrap();

        // The second request is whole only if the first ends where it should.
        let read = read_by_hyper(&bytes.repeat(2))?;
        prop_assert_eq!(read.len(), 2);
        for (theirs, their_trailers, their_body) in read {
            prop_assert_eq!((&theirs.method, &theirs.uri.to_string()), (&method, &path));
            prop_assert_eq!(&their_body[..], &body[..]);
            prop_assert!(theirs.headers.get_all(HOST).iter().eq([host]));
            prop_assert_eq!(theirs.headers.get_all("x-sum"), headers.get_all("x-sum"));
            prop_assert!(their_trailers.keys().all(|name| name == "x-sum"));
        }
    }
}
