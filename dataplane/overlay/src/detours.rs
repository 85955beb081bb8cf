//! The routes to peers that UDP does not reach directly.
//!
//! The session with such a peer has a [placeholder](placeholder) as its endpoint. When a datagram for
//! it is added to a [`Batch`](crate::worker::batch::Batch), the batch looks up the real route here.
//! Sessions and handshakes therefore need to know nothing about relays or TLS.

pub(crate) mod stream;

use crate::address::OuterHeader;
use parking_lot::RwLock;
use shoal_paths::{FrameHeader, Member};
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};
use stream::StreamQueue;

/// The peer's overlay address with port 0, to which no real datagram can be sent.
pub(crate) fn placeholder(member: Member) -> SocketAddr {
    SocketAddr::new(member.0.into(), 0)
}

pub(crate) fn is_placeholder(endpoint: SocketAddr) -> bool {
    endpoint.port() == 0
}

#[derive(Clone)]
pub(crate) enum Carrier {
    Udp(OuterHeader),
    Stream(Arc<StreamQueue>),
}

#[derive(Clone)]
pub(crate) struct Detour {
    pub(crate) carrier: Carrier,
    /// Set if the next node is a relay.
    pub(crate) header: Option<FrameHeader>,
}

/// The detours by placeholder. The first worker writes them, and all threads read them.
#[derive(Clone, Default)]
pub(crate) struct Detours(Arc<RwLock<BTreeMap<SocketAddr, Detour>>>);

impl Detours {
    pub(crate) fn get(&self, placeholder: SocketAddr) -> Option<Detour> {
        self.0.read().get(&placeholder).cloned()
    }

    pub(crate) fn insert(&self, member: Member, detour: Detour) {
        self.0.write().insert(placeholder(member), detour);
    }

    pub(crate) fn remove(&self, member: Member) {
        self.0.write().remove(&placeholder(member));
    }
}
