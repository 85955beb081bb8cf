//! A session: the keys of one handshake, and the numbers of its messages.

use super::{KEEPALIVE_TIMEOUT, REJECT_AFTER_TIME, REKEY_AFTER_TIME, REKEY_TIMEOUT, Refused};
use crate::{handshake::Keys, message::DATA, window::ReplayWindow};
use shoal_cipher::Cipher;
use std::time::{Duration, Instant};

/// Counters from here on are not used: 2⁶⁴ − 2¹³ − 1.
const REJECT_AFTER_MESSAGES: u64 = u64::MAX - (1 << 13);

/// Messages after which a session is renewed.
fn rekey_after_messages(cipher: Cipher) -> u64 {
    match cipher {
        Cipher::ChaCha20Poly1305 => 1 << 60,
        // TLS renews a key after 2^24.5 records of 16 KiB (RFC 8446, 5.5). These are as many bytes
        // in full packets: more than 25 Gbit/s for two minutes.
        Cipher::Aes256Gcm => 1 << 28,
    }
}

pub(super) struct Session {
    pub(super) keys: Keys,
    /// Its index at this node.
    pub(super) index: u32,
    /// Whether this node began it. The node that began a session renews it.
    is_initiator: bool,
    pub(super) since: Instant,
    pub(super) counter: u64,
    window: ReplayWindow,
    /// Whether packets were sent and received in it. Keepalives do not count.
    has_sent: bool,
    has_received: bool,
    /// The peer has begun it and has sent nothing in it yet.
    is_unconfirmed: bool,
    pub(super) are_checksums_waived: bool,
}

impl Session {
    pub(super) fn new(keys: Keys, index: u32, is_initiator: bool, now: Instant) -> Session {
        Session {
            keys,
            index,
            is_initiator,
            since: now,
            counter: 0,
            window: ReplayWindow::new(),
            has_sent: false,
            has_received: false,
            is_unconfirmed: !is_initiator,
            are_checksums_waived: false,
        }
    }

    /// Whether this node should begin the next session now.
    pub(super) fn needs_renewal(&self, age: Duration) -> bool {
        let is_worn = self.counter >= rekey_after_messages(self.keys.sending.cipher());
        is_worn || self.renewal_age().is_some_and(|renewal| age >= renewal)
    }

    pub(super) fn renewal_age(&self) -> Option<Duration> {
        if !self.is_initiator {
            None
        } else if self.has_sent {
            Some(REKEY_AFTER_TIME)
        } else {
            self.has_received.then(|| REJECT_AFTER_TIME - KEEPALIVE_TIMEOUT - REKEY_TIMEOUT)
        }
    }

    pub(super) fn forget_packets(&mut self) {
        self.has_sent = false;
        self.has_received = false;
    }

    pub(super) fn begin_message(&mut self, is_packet: bool, header: &mut [u8; 16]) -> Option<u64> {
        let counter = self.counter;
        if counter >= REJECT_AFTER_MESSAGES {
            return None;
        }
        self.counter += 1;
        self.has_sent |= is_packet;
        header[..4].copy_from_slice(&DATA);
        header[4..8].copy_from_slice(&self.keys.peer_index.to_le_bytes());
        header[8..].copy_from_slice(&counter.to_le_bytes());
        Some(counter)
    }

    /// Checks that a message may be accepted.
    pub(super) fn check(&self, counter: u64, now: Instant) -> Result<(), Refused> {
        if now.saturating_duration_since(self.since) >= REJECT_AFTER_TIME {
            return Err(Refused::UnknownSession);
        }
        let is_new = counter < REJECT_AFTER_MESSAGES && self.window.is_new(counter);
        is_new.then_some(()).ok_or(Refused::Replayed)
    }

    /// Registers an authentic message. Returns whether it confirms the session.
    pub(super) fn accept(&mut self, counter: u64, is_packet: bool) -> Result<bool, Refused> {
        if !self.window.accept(counter) {
            return Err(Refused::Replayed);
        }
        self.has_received |= is_packet;
        Ok(std::mem::take(&mut self.is_unconfirmed))
    }
}
