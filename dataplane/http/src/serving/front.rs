//! Connections and requests that come through a CDN or a load balancer.
use super::{Arrival, Client, wire::read_some};
use crate::{
    cores::{
        headers,
        proxy_protocol::{self, Unread},
    },
    meters::Refusal,
    process::snapshot::EntryPoint,
    worker::{Seat, Worker},
};
use bytes::Bytes;
use http::HeaderMap;
use ipnetwork::IpNetwork;
use rustix::time::{ClockId, clock_gettime};
use shoal_routes::{Mismatch, says_https};
use std::{cell::Cell, io, net::IpAddr, time::Duration};
use tokio::net::TcpStream;

const HTTPS_PORT: u16 = 443;

/// What a connection has to do with fronts.
#[derive(Default)]
pub(super) struct Front {
    /// The load balancer that has named the client by the PROXY protocol.
    pub(super) balancer: Option<IpAddr>,
    /// Whether the client has come to that one with TLS.
    had_tls: bool,
    /// The visitor whose WebSocket it carries.
    pub(super) sole_visitor: Cell<Option<IpAddr>>,
}

/// Who has made a request, and how.
#[derive(Clone, Copy)]
pub(crate) struct Visit {
    pub(crate) address: IpAddr,
    /// Whether it is routed as one over TLS.
    pub(crate) is_secure: bool,
    /// Whether a front has ended its TLS, and has sent it on without.
    pub(super) had_tls: bool,
    /// What is amiss if it is redirected to its own URL with HTTPS.
    pub(crate) if_redirected: Option<Mismatch>,
}

impl Visit {
    /// Reads the headers as they have come. `is_trusted` is about the client.
    pub(super) fn new(
        client: &Client,
        at: &EntryPoint,
        is_trusted: bool,
        all: &HeaderMap,
    ) -> Visit {
        let address = at.fronts.visitor(client.address, all);
        if client.is_tls {
            return Visit { address, is_secure: true, had_tls: false, if_redirected: None };
        }
        let said = says_https(all);
        let had_tls = said.filter(|_| is_trusted).unwrap_or(client.front.had_tls);
        let if_redirected = match said {
            _ if had_tls => Some(Mismatch::Redirected),
            Some(true) => Some(Mismatch::Untrusted),
            None if is_trusted && all.contains_key(headers::FOR) => Some(Mismatch::NoScheme),
            _ => None,
        };
        Visit { address, is_secure: false, had_tls, if_redirected }
    }
}

impl Client {
    /// Whether it is a front that a list of allowed clients names as such.
    pub(crate) fn is_listed_front(&self, ranges: &[IpNetwork]) -> bool {
        let view = self.worker.view();
        let entry_point = view.snapshot.routes.entry_points.get(&self.port);
        entry_point.is_some_and(|own| own.fronts.is_listed(self.address, ranges))
    }
}

impl Arrival {
    /// Reads the header of the PROXY protocol. Returns the bytes that have come after it, or `None`
    /// if the client whom it names is kept out.
    pub(super) async fn read_proxy_header(
        &mut self,
        entry_point: &EntryPoint,
        stream: &mut TcpStream,
        Seat(shared, place): &mut Seat,
    ) -> io::Result<Option<Bytes>> {
        let mut received = Vec::new();
        let header = loop {
            match proxy_protocol::read(&received) {
                Ok(header) => break header,
                Err(Unread::Incomplete) => received.extend_from_slice(&read_some(stream).await?),
                Err(Unread::Invalid) => {
                    self.worker.notice(self.address, Mismatch::NoHeader, &entry_point.name);
                    return Err(io::ErrorKind::InvalidData.into());
                }
            }
        };
        if let Some(ends) = header.ends {
            // Version 1 has no word for TLS, but the balancer's port tells of it.
            let is_from_https = ends.destination.port() == HTTPS_PORT && self.port != HTTPS_PORT;
            self.front.had_tls = header.has_ended_tls || is_from_https;
            self.front.balancer = Some(self.address);
            (self.address, self.ends) = (ends.source.ip(), Some(Box::new(ends)));
            if self.worker.refuses_banned(self.address) {
                return Ok(None);
            }
            if !shared.admission.lock().handle_visitor(place, self.address) {
                self.worker.refuse(Refusal::Connections);
                return Ok(None);
            }
        }
        Ok(Some(Bytes::copy_from_slice(&received[header.length..])))
    }
}

impl Worker {
    /// Keeps a mismatch for `shoal status`. `place` is a host or an entry point.
    pub(crate) fn notice(&self, front: IpAddr, mismatch: Mismatch, place: &str) {
        self.view().snapshot.routes.notices.lock().handle(front, mismatch, place, self.now());
    }

    /// Whether a visitor is banned, which is then counted as a refusal.
    pub(super) fn refuses_banned(&self, visitor: IpAddr) -> bool {
        let now = || Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
        let end = self.view().snapshot.bans.end(visitor).map(Duration::from_nanos);
        end.filter(|end| *end > now()).inspect(|_| self.refuse(Refusal::Address)).is_some()
    }
}

/// Serves a front's connection until it ends, or the one visitor whom it carries is banned.
pub(super) async fn unless_banned(client: &Client, serving: impl Future<Output = ()>) {
    let Client { worker, front, .. } = client;
    let banned = async {
        loop {
            worker.bans_changed.notified().await;
            let visitors = [front.balancer.map(|_| client.address), front.sole_visitor.get()];
            if visitors.into_iter().flatten().any(|visitor| worker.refuses_banned(visitor)) {
                break;
            }
        }
    };
    tokio::select! {
        biased;
        () = serving => {}
        () = banned => {}
    }
}
