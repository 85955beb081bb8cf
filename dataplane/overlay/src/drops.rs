//! Why packets were dropped.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

/// Adds to a counter that only one thread writes. This is cheaper than an atomic addition.
pub(crate) fn add(counter: &AtomicU64, n: u64) {
    counter.store(counter.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
}

macro_rules! reasons {
    ($($(#[doc = $doc:literal])+ $name:ident = $text:literal,)+) => {
        /// Why the engine dropped a packet.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum DropReason { $($(#[doc = $doc])+ $name,)+ }

        impl DropReason {
            /// Every reason, in the order of declaration.
            pub const ALL: &[DropReason] = &[$(DropReason::$name,)+];

            /// The name under which it is counted.
            pub fn name(self) -> &'static str {
                match self { $(DropReason::$name => $text,)+ }
            }
        }
    };
}

reasons! {
    /// To the network: the destination is in no peer's allowed IPs.
    NoPeer = "no_peer",
    /// To the network: the peer's address is not known.
    NoEndpoint = "no_endpoint",
    /// To the network: too many packets were waiting for the handshake, or for the first worker.
    QueueFull = "queue_full",
    /// To the network: its flow sends more than its share of a shaped path.
    LineFull = "line_full",
    /// To the network: the packet waited for a handshake that the peer never answered.
    NoAnswer = "no_answer",
    /// To the network: the kernel refused the datagram (no route, full buffer, …).
    SendFailed = "send_failed",
    /// From the network: the inner source address is not among the sending peer's allowed IPs.
    SourceNotAllowed = "source_not_allowed",
    /// In either direction: not a valid IP packet, WireGuard message or virtio header.
    Malformed = "malformed",
    /// From the network: a handshake with a key that no peer has.
    UnknownPeer = "unknown_peer",
    /// From the network: for an unknown session, for instance one from before a restart.
    UnknownSession = "unknown_session",
    /// From the network: the cryptographic check failed.
    NotAuthentic = "not_authentic",
    /// From the network: a replay, or too old to check.
    Replayed = "replayed",
    /// From the network: too many handshakes at once, whose senders got a cookie reply. Or the
    /// queue of the thread or process that the message was forwarded to was full.
    UnderLoad = "under_load",
    /// From the network: a datagram to or from a relay whose sender is not a proven member. Or this
    /// node does not relay, or has no link to the destination.
    RelayDenied = "relay_denied",
    /// From the network: it exceeds the rate at which this node relays.
    RelayLimit = "relay_limit",
    /// To the kernel: it refused the packet, for instance because the link is down.
    DeviceRefused = "device_refused",
}

/// One counter for each reason, written by one thread.
#[derive(Default)]
pub(crate) struct Drops([AtomicU64; DropReason::ALL.len()]);

impl Drops {
    pub(crate) fn count(&self, reason: DropReason, packets: u64) {
        add(&self.0[reason as usize], packets);
    }

    /// Adds the counts to `totals`, by name.
    pub(crate) fn add_to(&self, totals: &mut BTreeMap<&'static str, u64>) {
        for &reason in DropReason::ALL {
            *totals.entry(reason.name()).or_default() +=
                self.0[reason as usize].load(Ordering::Relaxed);
        }
    }
}
