//! A caller's connection and its requests. They reach a task as they have come.
use super::{
    Client, HTTP2_PREFACE, http1, http2,
    wire::{Wire, read_some},
};
use crate::{
    body::{Body, empty, plain},
    caller::Permit,
    cores::{grpc, headers},
    mesh::Link,
    meters::Refusal,
    upstream::{self, Sending, Session},
    worker::{Seat, Worker},
};
use http::{HeaderValue, Method, Response, StatusCode, header::CONTENT_TYPE, request::Parts};
use std::{cell::Cell, io, net::Ipv4Addr, rc::Rc};
use tokio::{net::TcpStream, time::timeout};

pub(crate) async fn serve_caller(
    worker: &'static Worker,
    stream: std::net::TcpStream,
    link: Rc<Link>,
    _place: (Permit, Seat),
) {
    let Ok(mut stream) = TcpStream::from_std(stream) else { return };
    let first = async {
        let mut start = read_some(&mut stream).await?;
        while start.len() < HTTP2_PREFACE.len() && HTTP2_PREFACE.starts_with(&start) {
            start = [start, read_some(&mut stream).await?].concat().into();
        }
        io::Result::Ok(start)
    };
    // Pools open connections before they need them, so this one is as any that is idle.
    let start = tokio::select! {
        biased;
        start = timeout(worker.shared.tuning.keep_alive, first) => start,
        () = http1::farewell(worker.shared) => return,
    };
    let Ok(Ok(start)) = start else { return };
    let client = Rc::new(Client {
        worker,
        address: Ipv4Addr::LOCALHOST.into(),
        address_text: HeaderValue::from_static(""),
        is_tls: false,
        port: 0,
        front: Default::default(),
        link: Some(link),
        switched: Cell::new(None),
        session: Session::default(),
    });
    let (is_http2, wire) = (start.starts_with(HTTP2_PREFACE), Wire::new(Box::new(stream), start));
    if is_http2 {
        Box::pin(http2::serve(client, wire)).await;
    } else {
        http1::serve(client, wire).await;
    }
}

/// Checks a request. Returns how it is sent, or the status that takes its place.
fn admit<'a>(
    link: &'a Link,
    session: &'a Session,
    head: &mut Parts,
) -> Result<Sending<'a>, StatusCode> {
    let admitted = match head.method {
        Method::CONNECT => Err(StatusCode::METHOD_NOT_ALLOWED),
        _ => headers::admit_from_caller(head),
    };
    let upgrade = admitted.inspect_err(|_| link.caller.refused.count(Refusal::Malformed))?;
    Ok(Sending { upgrade, session: Some(session), link: Some(link), ..Sending::default() })
}

pub(super) async fn respond(
    worker: &'static Worker,
    link: &Link,
    session: &Session,
    head: &mut Parts,
    body: Body,
    has_room: bool,
) -> Response<Body> {
    let way = admit(link, session, head).and_then(|sending| {
        if !has_room {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }
        let Some(pool) = link.pool(worker, head) else {
            link.caller.refused.count(Refusal::Policy);
            return Err(StatusCode::FORBIDDEN);
        };
        Ok((pool, sending))
    });
    let response = match way {
        Ok((pool, sending)) => upstream::forward(worker, pool, head, body, &sending).await,
        Err(status) => plain(status),
    };
    // Only the proxy's own responses are whole. A rejection for overload has gRPC's form already.
    if !matches!(response.body(), Body::Whole(_))
        || !grpc::is_call(head)
        || upstream::is_rejection(response.headers())
    {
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
    failure.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    failure
}
