//! A client's connection, from its first byte to the protocol that it speaks. Each has one task,
//! and one more for each stream of HTTP/2.
mod between;
mod exchange;
mod front;
mod gate;
mod http1;
mod http2;
mod progress;
mod tunnel;
mod wire;

pub(crate) use between::serve_caller;
pub(crate) use front::Visit;
#[cfg(test)]
pub(crate) use http1::settings as http1_settings;

use crate::{
    caller::Caller,
    cores::proxy_protocol::{self, Ends},
    mesh::Link,
    meters::Refusal,
    process::{certificates::ACME_PROTOCOL, snapshot::EntryPoint},
    upstream::{Io, Lease, Session},
    worker::{Seat, Worker},
};
use bytes::Bytes;
use front::Front;
use http::HeaderValue;
use rustls::server::{Accepted, Acceptor};
use shoal_routes::{Mismatch, TcpTls};
use std::{cell::Cell, io, net::IpAddr, rc::Rc, sync::Arc};
use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};
use tokio_rustls::server::{StartHandshake, TlsStream};
use wire::{Wire, read_some};

/// The first byte of a handshake (RFC 8446, 5.1).
const TLS_HANDSHAKE: u8 = 22;
/// RFC 9113, 3.4.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";
/// How PostgreSQL's clients ask for TLS. The answer is `S`.
const POSTGRES_TLS: &[u8] = &[0, 0, 0, 8, 4, 210, 22, 47];
/// Bytes up to the end of a `ClientHello`.
const MAX_HELLO: usize = 32 << 10;

/// What a connection's requests have in common.
pub(crate) struct Client {
    pub(crate) worker: &'static Worker,
    pub(crate) address: IpAddr,
    pub(crate) address_text: HeaderValue,
    pub(crate) is_tls: bool,
    port: u16,
    front: Front,
    /// Only if it is a caller's.
    link: Option<Rc<Link>>,
    /// The task's connection, after a response that switches protocols.
    switched: Cell<Option<Lease>>,
    pub(crate) session: Session,
    /// Whether any request has had a valid head.
    has_request: Cell<bool>,
}

impl Client {
    fn caller(&self) -> Option<&Arc<Caller>> {
        self.link.as_ref().map(|link| &link.caller)
    }

    fn refuse(&self, refusal: Refusal) {
        match self.caller() {
            Some(caller) => caller.refused.count(refusal),
            None => self.worker.refuse(refusal),
        }
    }

    /// Whether it is asked to make a new connection for its next request.
    fn is_to_leave(&self) -> bool {
        self.worker.is_finishing.get() || self.link.as_ref().is_some_and(|link| link.has_left())
    }
}

/// What a connection turns out to be.
enum Kind {
    Http1 {
        is_tls: bool,
    },
    Http2 {
        is_tls: bool,
    },
    /// With the name of its pool, and whether the server has to be asked for TLS as PostgreSQL is.
    Tcp(String, bool),
}

pub(crate) async fn serve(
    worker: &'static Worker,
    stream: std::net::TcpStream,
    address: IpAddr,
    mut seat: Seat,
) {
    let Ok(stream) = TcpStream::from_std(stream) else { return };
    shoal_common::congestion::suit_path(&stream);
    let mut arrival = Arrival {
        worker,
        address,
        port: seat.1.port,
        front: Front::default(),
        is_front: false,
        ends: None,
    };
    // The large futures are boxed, so that an idle connection holds none of them.
    let (kind, wire) =
        match Box::pin(timeout(worker.shared.tuning.head, arrival.open(stream, &mut seat))).await {
            Ok(Ok(Some(opened))) => opened,
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                return worker.refuse(Refusal::Handshake);
            }
            Ok(_) => return,
            Err(_) => return worker.refuse(Refusal::Slow),
        };
    let Arrival { address, front, is_front, ends, .. } = arrival;
    let is_tls = matches!(kind, Kind::Http1 { is_tls: true } | Kind::Http2 { is_tls: true });
    let client = {
        let address_text = address.to_string().parse().expect("an address is visible text");
        let switched = Cell::new(None);
        Rc::new(Client {
            worker,
            address,
            address_text,
            is_tls,
            port: seat.1.port,
            front,
            link: None,
            switched,
            session: Session::default(),
            has_request: Cell::new(false),
        })
    };
    if is_front {
        Box::pin(front::unless_banned(&client, speak(client.clone(), kind, wire, ends))).await;
    } else {
        speak(client, kind, wire, ends).await;
    }
    drop(seat);
}

async fn speak(client: Rc<Client>, kind: Kind, wire: Wire, ends: Option<Box<Ends>>) {
    match kind {
        Kind::Http1 { .. } => http1::serve(client, wire).await,
        Kind::Http2 { .. } => Box::pin(http2::serve(client, wire)).await,
        Kind::Tcp(pool, asks) => {
            Box::pin(tunnel::serve(
                client.worker,
                wire,
                client.address,
                ends.as_deref(),
                &pool,
                asks,
            ))
            .await;
        }
    }
}

struct Arrival {
    worker: &'static Worker,
    address: IpAddr,
    port: u16,
    front: Front,
    /// Whether the kernel sees another address than the visitor's.
    is_front: bool,
    /// Known if a router for TCP may need them.
    ends: Option<Box<Ends>>,
}

/// What a router for TCP says of a connection.
struct TcpVerdict {
    tls: TcpTls,
    /// `None`: it is closed.
    pool: Option<String>,
}

impl Arrival {
    /// `None`: there is nothing more to do.
    async fn open(
        &mut self,
        mut stream: TcpStream,
        seat: &mut Seat,
    ) -> io::Result<Option<(Kind, Wire)>> {
        let entry_point = self.worker.view().snapshot.routes.entry_points.get(&self.port).cloned();
        let Some(entry_point) = entry_point else { return Ok(None) };
        let mut start = Bytes::new();
        let has_header = entry_point.proxy_protocol.iter().any(|own| own.contains(self.address));
        self.is_front = has_header || entry_point.fronts.contain(self.address);
        if has_header {
            let rest = self.read_proxy_header(&entry_point, &mut stream, seat).await?;
            let Some(rest) = rest else { return Ok(None) };
            start = rest;
        }
        if entry_point.names_clients && self.ends.is_none() {
            let (source, destination) = (stream.peer_addr()?, stream.local_addr()?);
            self.ends = Some(Box::new(Ends { source, destination }));
        }
        let plain = |verdict: TcpVerdict, stream, unread| {
            Ok(verdict.pool.map(|pool| (Kind::Tcp(pool, false), Wire::new(stream, unread))))
        };
        // The server may be the first to speak.
        if entry_point.is_tcp_only
            && let Some(verdict) = self.tcp(&entry_point, None)
        {
            return plain(verdict, Box::new(stream), start);
        }
        if start.is_empty() {
            start = read_some(&mut stream).await?;
        }
        while [HTTP2_PREFACE, POSTGRES_TLS]
            .iter()
            .any(|s| s.len() > start.len() && s.starts_with(&start))
        {
            start = [start, read_some(&mut stream).await?].concat().into();
        }
        if start == POSTGRES_TLS && entry_point.has_tcp_with_tls {
            stream.write_all(b"S").await?;
            return self.open_tls(&entry_point, stream, Vec::new(), true).await;
        }
        if start[0] == TLS_HANDSHAKE {
            return self.open_tls(&entry_point, stream, start.into(), false).await;
        }
        if let Some(verdict) = self.tcp(&entry_point, None) {
            return plain(verdict, Box::new(stream), start);
        }
        if !has_header && proxy_protocol::begins(&start) {
            self.worker.notice(self.address, Mismatch::Unlisted, &entry_point.name);
        }
        let is_tls = false;
        let is_http2 = start.starts_with(HTTP2_PREFACE);
        let kind = if is_http2 { Kind::Http2 { is_tls } } else { Kind::Http1 { is_tls } };
        Ok(Some((kind, Wire::new(Box::new(stream), start))))
    }

    async fn open_tls(
        &self,
        entry_point: &EntryPoint,
        mut stream: TcpStream,
        mut received: Vec<u8>,
        is_postgres: bool,
    ) -> io::Result<Option<(Kind, Wire)>> {
        let (accepted, taken) = read_hello(&mut stream, &mut received).await?;
        let hello = accepted.client_hello();
        let name = hello.server_name().unwrap_or_default();
        let offers = |wanted: &[u8]| hello.alpn().is_some_and(|mut all| all.any(|p| p == wanted));
        let certificates = self.worker.view().snapshot.certificates.clone();
        // Without a challenge of the cluster's, a task behind a router may be proving the name.
        if offers(ACME_PROTOCOL)
            && let Some(config) = certificates.challenge(&hello)
        {
            handshake(accepted, &received[taken..], stream, config).await?.shutdown().await?;
            return Ok(None);
        }
        let needs_tls13 = self.worker.view().snapshot.routes.needs_tls13(name);
        let (config, pool) = match self.tcp(entry_point, Some(name)) {
            Some(TcpVerdict { pool: None, .. }) => return Ok(None),
            Some(TcpVerdict { tls: TcpTls::Passthrough, pool: Some(pool) }) => {
                let wire = Wire::new(Box::new(stream), received.into());
                return Ok(Some((Kind::Tcp(pool, is_postgres), wire)));
            }
            Some(verdict) => (certificates.for_tcp(needs_tls13, &hello), verdict.pool),
            None if is_postgres => return Ok(None),
            None => (certificates.for_http(needs_tls13, &hello), None),
        };
        drop(certificates);
        let stream = handshake(accepted, &received[taken..], stream, config).await?;
        let kind = match (pool, stream.get_ref().1.alpn_protocol()) {
            (Some(pool), _) => Kind::Tcp(pool, false),
            (None, Some(b"h2")) => Kind::Http2 { is_tls: true },
            (None, _) => Kind::Http1 { is_tls: true },
        };
        let stream: Box<dyn Io> = Box::new(stream);
        Ok(Some((kind, Wire::new(stream, Bytes::new()))))
    }

    fn tcp(&self, entry_point: &EntryPoint, name: Option<&str>) -> Option<TcpVerdict> {
        let routes = &self.worker.view().snapshot.routes;
        let router =
            &routes.tcp_routers[routes.matcher.tcp(&entry_point.name, name, self.address)?];
        let is_allowed = router.allowed.iter().all(|l| l.iter().any(|n| n.contains(self.address)));
        if !is_allowed {
            self.worker.refuse(Refusal::Address);
        }
        Some(TcpVerdict { tls: router.tls, pool: router.pool.clone().filter(|_| is_allowed) })
    }
}

/// Reads into `received` until it has a `ClientHello`. Also returns how much of it rustls has.
async fn read_hello(
    stream: &mut TcpStream,
    received: &mut Vec<u8>,
) -> io::Result<(Accepted, usize)> {
    let (mut acceptor, mut taken) = (Acceptor::default(), 0);
    while taken < MAX_HELLO {
        if taken == received.len() {
            received.extend_from_slice(&read_some(stream).await?);
        }
        taken += acceptor.read_tls(&mut &received[taken..])?;
        match acceptor.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => return Ok((accepted, taken)),
            Err((_, mut alert)) => {
                let mut bytes = Vec::new();
                alert.write_all(&mut bytes)?;
                stream.write_all(&bytes).await?;
                break;
            }
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}

/// `early`: what has been read of the stream, and rustls does not have yet.
async fn handshake(
    accepted: Accepted,
    mut early: &[u8],
    stream: TcpStream,
    config: Arc<rustls::ServerConfig>,
) -> io::Result<TlsStream<TcpStream>> {
    let start = StartHandshake::from_parts(accepted, stream);
    let accept = start.into_stream_with(config, |connection| {
        while !early.is_empty() && connection.read_tls(&mut early).is_ok_and(|count| count > 0) {}
    });
    accept.await
}
