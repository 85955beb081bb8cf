//! A caller's connection and its requests. They reach a task as they have come.
use super::{
    Client, HTTP2_PREFACE, http1, http2,
    wire::{Wire, read_some},
};
use crate::{
    body::{Body, in_grpc_form, plain},
    caller::Permit,
    cores::{grpc, headers},
    mesh::Link,
    meters::Refusal,
    process::destinations::{NO_FORWARD_PROXY, NoRequest},
    upstream::{self, Sending, Session},
    worker::{Seat, Worker},
};
use http::{HeaderValue, Method, Response, StatusCode, Version, request::Parts};
use hyper::ext::ReasonPhrase;
use std::{cell::Cell, io, net::Ipv4Addr, rc::Rc, time::Duration};
use tokio::{net::TcpStream, time::timeout};

/// HTTP clients send as soon as they have connected, and port checks leave at once. A client that waits
/// for the server's greeting may give up after a second.
const FIRST_BYTES: Duration = Duration::from_millis(500);

pub(crate) async fn serve_caller(
    worker: &'static Worker,
    stream: std::net::TcpStream,
    link: Rc<Link>,
    _place: (Permit, Seat),
) {
    let Ok(mut stream) = TcpStream::from_std(stream) else { return };
    let first = async {
        let mut start = match timeout(FIRST_BYTES, read_some(&mut stream)).await {
            Ok(read) => read?,
            Err(_) => {
                link.handle_no_request(NoRequest::Silence);
                read_some(&mut stream).await?
            }
        };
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
        link: Some(link.clone()),
        switched: Cell::new(None),
        session: Session::default(),
        has_request: Cell::new(false),
    });
    let (is_http2, wire) = (start.starts_with(HTTP2_PREFACE), Wire::new(Box::new(stream), start));
    if is_http2 {
        Box::pin(http2::serve(client, wire)).await;
    } else {
        http1::serve(client.clone(), wire).await;
        if !client.has_request.get() {
            link.handle_no_request(NoRequest::OtherData);
        }
    }
}

/// Checks a request. Returns how it is sent, or the status that takes its place.
fn admit<'a>(
    link: &'a Link,
    session: &'a Session,
    head: &mut Parts,
) -> Result<Sending<'a>, StatusCode> {
    // In HTTP/1, only clients of a forward proxy put a host in the request line (RFC 9112, 3.2).
    if head.version < Version::HTTP_2 && head.uri.authority().is_some() {
        link.handle_proxy_request();
    }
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
        Err(status) if head.method == Method::CONNECT => tunnel_refusal(status),
        Err(status) => plain(status),
    };
    if matches!(response.body(), Body::Task(_) | Body::Switched(_)) {
        link.handle_response();
    }
    if grpc::is_call(head) { in_grpc_form(response) } else { response }
}

/// Most clients discard the body of a refused `CONNECT`, and many quote its status line instead.
fn tunnel_refusal(status: StatusCode) -> Response<Body> {
    let mut response = plain(status);
    *response.body_mut() = Body::Whole(format!("shoal: {}\n", *NO_FORWARD_PROXY).into());
    response.extensions_mut().insert(ReasonPhrase::from_static(NO_FORWARD_PROXY.as_bytes()));
    response
}
