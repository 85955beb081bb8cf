//! Finds the worker and the sender of a handshake initiation. So initiations with unknown keys cost
//! the workers no time. No sockets, no threads.

use crate::{
    address::OuterHeader,
    drops::DropReason,
    peers::{HANDSHAKES_PER_SECOND, admit},
    worker::batch::Batch,
};
use shoal_wireguard::{Cipher, HandshakeLimiter, Identity, Initiation, Message};
use std::{sync::Arc, time::Instant};

pub(crate) struct HandshakeDemux {
    workers: Vec<WorkerEntry>,
    /// Ciphers that peers may use. The most probable one comes first.
    ciphers: &'static [Cipher],
}

struct WorkerEntry {
    identity: Arc<Identity>,
    limiter: HandshakeLimiter,
}

impl HandshakeDemux {
    /// `identities`: the workers' keys, in the workers' order. `accepts_aes`: whether peers may use
    /// AES-256-GCM.
    pub(crate) fn new(
        identities: &[Arc<Identity>],
        accepts_aes: bool,
        now: Instant,
    ) -> HandshakeDemux {
        let entry = |identity: &Arc<Identity>| WorkerEntry {
            identity: identity.clone(),
            limiter: HandshakeLimiter::new(identity.public(), HANDSHAKES_PER_SECOND, now),
        };
        let ciphers: &[Cipher] = match accepts_aes {
            true => &[Cipher::Aes256Gcm, Cipher::ChaCha20Poly1305],
            false => &[Cipher::ChaCha20Poly1305],
        };
        HandshakeDemux { workers: identities.iter().map(entry).collect(), ciphers }
    }

    /// The worker's number, and the handshake with its sender's key.
    pub(crate) fn admit(
        &mut self,
        from: OuterHeader,
        message: &[u8],
        out: &mut Batch,
    ) -> Result<(usize, Initiation), DropReason> {
        let Some(Message::Initiation(initiation)) = Message::parse(message) else {
            return Err(DropReason::Malformed);
        };
        let find = |(number, worker): (usize, &mut WorkerEntry)| {
            match admit(&mut worker.limiter, from, message, out) {
                // The message is for another worker's key.
                Err(DropReason::NotAuthentic) => None,
                result => Some(result.map(|()| number)),
            }
        };
        let number = self.workers.iter_mut().enumerate().find_map(find);
        let number = number.ok_or(DropReason::NotAuthentic)??;
        let read = Initiation::read(&self.workers[number].identity, self.ciphers, initiation);
        Ok((number, read.ok_or(DropReason::NotAuthentic)?))
    }

    /// Renews the limits and cookie secrets that have expired. Call it before handshakes are admitted.
    pub(crate) fn tick(&mut self, now: Instant) {
        self.workers.iter_mut().for_each(|worker| worker.limiter.tick(now));
    }
}
