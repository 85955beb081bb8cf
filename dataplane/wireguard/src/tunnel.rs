//! One peer: its handshakes, its sessions, and their timers.
//!
//! The caller polls [`Tunnel::poll`] some times a second for what is due. The times are those of
//! the paper, section 6, with one difference: when a used session expires, the next one begins at
//! once, and not with the next packet. So that packet need not wait for a handshake.

mod session;

use crate::{
    Initiation,
    cookie::MacWriter,
    curve::{Identity, SharedSecret},
    handshake::{InitiatedHandshake, Tai64n, timestamp_after},
    message::{COOKIE_LEN, INITIATION_LEN, RESPONSE_LEN, read_index},
};
use ring::rand::{SecureRandom as _, SystemRandom};
use session::Session;
use shoal_cipher::{Cipher, Key};
use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

/// Packets that may wait for a session.
/// Further packets are dropped.
pub const MAX_QUEUED: usize = 256;

/// Sessions beside the current one, so that packets in flight of older ones are still accepted.
const MAX_OTHER_SESSIONS: usize = 7;
/// Handshakes whose responses are accepted. The oldest is forgotten.
const MAX_INITIATED: usize = 4;

/// The age at which the initiator renews a session that is in use, so that no packet waits for a
/// handshake. This timer and the next four are WireGuard's own.
const REKEY_AFTER_TIME: Duration = Duration::from_secs(120);
/// The age at which a session expires.
pub const REJECT_AFTER_TIME: Duration = Duration::from_secs(180);
const REKEY_ATTEMPT_TIME: Duration = Duration::from_secs(90);
const REKEY_TIMEOUT: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Milliseconds of random delay before a retry, so that two nodes that begin at the same time do
/// not collide again.
const MAX_JITTER: u64 = 333;

/// Why a message was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refused {
    /// There is no such session or handshake, or it has expired.
    #[error("no such session")]
    UnknownSession,
    /// The message is a replay, or too old to check.
    #[error("it came before")]
    Replayed,
    /// The message was made with another key, or was changed.
    #[error("not authentic")]
    NotAuthentic,
}

/// How to encrypt a message that was [begun](Tunnel::begin_message).
pub struct Sending<'a> {
    /// The key.
    pub key: &'a Key,
    /// The number of the message, which is the nonce.
    pub counter: u64,
}

/// The result of [`Tunnel::accept`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Accepted {
    /// It is the first message of a session that the peer began. The session is confirmed, and
    /// queued packets can be sent.
    pub is_confirmation: bool,
}

/// What is due.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Due {
    /// Nothing.
    Nothing,
    /// Call [`Tunnel::initiate`] with `restart`.
    Handshake,
    /// Send an empty message.
    Keepalive,
    /// Nothing: the peer has not answered for 90 s, and this many queued packets were dropped. The
    /// next packet begins another handshake.
    GaveUp(usize),
}

/// The state of the protocol with one peer.
pub struct Tunnel {
    own: Arc<Identity>,
    peer: [u8; 32],
    shared_secret: SharedSecret,
    /// The upper 24 bits of its session indexes.
    index: u32,
    serial: u8,
    /// For the handshakes that this node begins.
    cipher: Cipher,
    macs: MacWriter,
    attempt: Option<Attempt>,
    /// Oldest first. A busy peer may respond to a handshake after the next one has begun.
    initiated: VecDeque<Initiated>,
    /// Whether the peer follows this implementation's rule for simultaneous handshakes.
    peer_is_shoal: bool,
    /// Of this node's last handshake.
    own_timestamp: Tai64n,
    /// Of the peer's last handshake. Older ones are replays.
    peer_timestamp: Tai64n,
    /// When this node began its last handshake.
    initiated_at: Option<Instant>,
    /// The peer has sent an authentic initiation with an old date. If that is no replay, the peer
    /// has restarted, and its clock was ahead before. It accepts this node's handshake.
    peer_is_behind: bool,
    current: Option<Session>,
    /// Older sessions, and those the peer has begun and not confirmed.
    others: Vec<Session>,
    queue: VecDeque<Vec<u8>>,
    /// When the first packet was sent since the last message from the peer.
    unanswered_since: Option<Instant>,
    /// When the first packet arrived since the last message to the peer.
    keepalive_owed_since: Option<Instant>,
}

/// An initiation without a response.
struct Initiated {
    handshake: InitiatedHandshake,
    sent: Instant,
}

/// This node's effort to get a session, over one or more initiations.
struct Attempt {
    since: Instant,
    retry_at: Instant,
}

impl Tunnel {
    /// `index`: 24 bits that no other tunnel at the same port has.
    #[must_use]
    pub fn new(own: Arc<Identity>, peer: [u8; 32], index: u32) -> Tunnel {
        Tunnel {
            shared_secret: own.add_peer(&peer),
            own,
            peer,
            index: index << 8,
            serial: 0,
            cipher: Cipher::default(),
            macs: MacWriter::new(&peer),
            attempt: None,
            initiated: VecDeque::new(),
            peer_is_shoal: false,
            own_timestamp: [0; 12],
            peer_timestamp: [0; 12],
            initiated_at: None,
            peer_is_behind: false,
            current: None,
            others: Vec::new(),
            queue: VecDeque::new(),
            unanswered_since: None,
            keepalive_owed_since: None,
        }
    }

    /// Sets the cipher of the sessions that this node begins. Only the peer's own sessions may have
    /// another.
    pub fn set_cipher(&mut self, cipher: Cipher) {
        self.cipher = cipher;
    }

    /// Records that the peer runs this implementation. Then, of two simultaneous handshakes, the
    /// node with the lower key abandons the one that it began. Other implementations always abandon
    /// theirs, so this node completes its own.
    pub fn set_peer_is_shoal(&mut self) {
        self.peer_is_shoal = true;
    }

    /// Whether the peer is known to run this implementation. Only that has another cipher.
    #[must_use]
    pub fn is_peer_shoal(&self) -> bool {
        self.peer_is_shoal
            || self.session_cipher().is_some_and(|cipher| cipher != Cipher::default())
    }

    /// Records that the peer needs no checksums in the packets of one session.
    pub fn set_checksums_waived(&mut self, receiver: u32) {
        if let Some(session) = self.session(receiver) {
            session.are_checksums_waived = true;
        }
    }

    /// Whether a message that begins at `now` is in such a session.
    #[must_use]
    pub fn are_checksums_waived(&self, now: Instant) -> bool {
        self.current.as_ref().is_some_and(|session| session.are_checksums_waived)
            && self.age(now).is_some()
    }

    /// The cipher of the current session.
    #[must_use]
    pub fn session_cipher(&self) -> Option<Cipher> {
        self.current.as_ref().map(|session| session.keys.sending.cipher())
    }

    /// Age of the current session; none if nothing can be sent.
    #[must_use]
    pub fn age(&self, now: Instant) -> Option<Duration> {
        let age = now.saturating_duration_since(self.current.as_ref()?.since);
        (age < REJECT_AFTER_TIME).then_some(age)
    }

    /// Sends nothing more in the current session, if it began before `then`. The peer's messages in
    /// it are still accepted.
    pub fn retire_before(&mut self, then: Instant) {
        if let Some(session) = self.current.take_if(|session| session.since < then) {
            self.add_other(session);
        }
    }

    /// Writes the header of the session's next message. None if there is no session. `is_packet`:
    /// the message is not a keepalive.
    pub fn begin_message(
        &mut self,
        is_packet: bool,
        header: &mut [u8; 16],
        now: Instant,
    ) -> Option<Sending<'_>> {
        self.age(now)?;
        let session = self.current.as_mut()?;
        let counter = session.begin_message(is_packet, header)?;
        self.keepalive_owed_since = None;
        if is_packet {
            self.unanswered_since.get_or_insert(now);
        }
        Some(Sending { key: &session.keys.sending, counter })
    }

    /// Queues a packet until there is a session, padded with zeros to `length`. False if the queue
    /// is full.
    pub fn enqueue(&mut self, packet: &[u8], length: usize) -> bool {
        let has_room = self.queue.len() < MAX_QUEUED;
        if has_room {
            let mut padded = Vec::with_capacity(length);
            padded.extend_from_slice(packet);
            padded.resize(length.max(packet.len()), 0);
            self.queue.push_back(padded);
        }
        has_room
    }

    /// Whether a handshake of this node is in progress, or packets are queued.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.attempt.is_some() || !self.queue.is_empty()
    }

    /// The first queued packet.
    pub fn dequeue(&mut self) -> Option<Vec<u8>> {
        self.queue.pop_front()
    }

    /// Begins a handshake. While one is in progress, returns false and writes no message, unless
    /// `restart` is set.
    pub fn initiate(
        &mut self,
        restart: bool,
        message: &mut [u8; INITIATION_LEN],
        now: Instant,
    ) -> bool {
        let before = self.attempt.as_ref().map(|attempt| attempt.since);
        if before.is_some() && !restart {
            return false;
        }
        let index = self.free_index();
        self.own_timestamp = timestamp_after(&self.own_timestamp);
        let (own, timestamp) = (&self.own, &self.own_timestamp);
        let handshake =
            InitiatedHandshake::new(own, &self.peer, self.cipher, (index, timestamp), message);
        self.macs.write(message, now);
        self.initiated_at = Some(now);
        if self.initiated.len() == MAX_INITIATED {
            self.initiated.pop_front();
        }
        self.initiated.push_back(Initiated { handshake, sent: now });
        self.attempt = Some(Attempt {
            since: before.unwrap_or(now),
            retry_at: now + REKEY_TIMEOUT + jitter(),
        });
        true
    }

    /// Answers a handshake that the peer has begun. The session can be used after the peer's first
    /// message in it.
    ///
    /// # Errors
    /// [`Refused::Replayed`] when the peer has begun a later one.
    pub fn handle_initiation(
        &mut self,
        initiation: Initiation,
        message: &mut [u8; RESPONSE_LEN],
        now: Instant,
    ) -> Result<(), Refused> {
        if initiation.timestamp <= self.peer_timestamp {
            let age = self.initiated_at.map(|then| now.saturating_duration_since(then));
            // Replays should not cause more handshakes than lost messages do.
            self.peer_is_behind |= initiation.timestamp < self.peer_timestamp
                && age.is_none_or(|age| age >= REKEY_TIMEOUT);
            return Err(Refused::Replayed);
        }
        let (timestamp, index) = (initiation.timestamp, self.free_index());
        let is_recent = initiation.is_recent();
        // Only this implementation has another cipher.
        self.peer_is_shoal |= initiation.cipher() != Cipher::default();
        let keys = initiation.answer(index, message).ok_or(Refused::NotAuthentic)?;
        self.macs.write(message, now);
        self.peer_timestamp = timestamp;
        if self.peer_is_shoal && is_recent && self.own.public() < &self.peer {
            // If both handshakes were completed, each node would renew the session it began, and
            // both would collide again at the same time. An old initiation is no reason to abandon
            // this node's handshake: it may be a replay, which a restarted node cannot recognise.
            self.initiated.clear();
        }
        self.add_other(Session::new(keys, index, false, now));
        Ok(())
    }

    /// Completes a handshake of this node. The peer waits for the session's first message.
    ///
    /// # Errors
    /// When it does not answer one of the last initiations.
    pub fn handle_response(
        &mut self,
        message: &[u8; RESPONSE_LEN],
        now: Instant,
    ) -> Result<(), Refused> {
        let position = self.position_of(message).ok_or(Refused::UnknownSession)?;
        let handshake = &mut self.initiated[position].handshake;
        let keys = handshake.finish(message).ok_or(Refused::NotAuthentic)?;
        let session = Session::new(keys, handshake.index, true, now);
        // Later ones stay, because other implementations keep only their last response's keys.
        self.initiated.drain(..=position);
        self.attempt = None;
        self.unanswered_since = None;
        self.make_current(session);
        Ok(())
    }

    /// When the initiation left that this response claims to answer.
    #[must_use]
    pub fn initiation_time(&self, response: &[u8; RESPONSE_LEN]) -> Option<Instant> {
        Some(self.initiated[self.position_of(response)?].sent)
    }

    fn position_of(&self, response: &[u8; RESPONSE_LEN]) -> Option<usize> {
        let index = read_index(response, 8);
        self.initiated.iter().position(|initiated| initiated.handshake.index == index)
    }

    /// Whether a handshake of this node is in progress.
    #[must_use]
    pub fn is_initiating(&self) -> bool {
        self.attempt.is_some()
    }

    /// Stops repeating the handshake, unless packets are queued. A late response still counts.
    pub fn stop_initiating(&mut self) {
        if self.queue.is_empty() {
            self.attempt = None;
        }
    }

    /// Lets the session expire without a successor, unless it carries another packet.
    pub fn let_expire(&mut self) {
        self.unanswered_since = None;
        if let Some(session) = &mut self.current {
            session.forget_packets();
        }
    }

    /// Keeps a cookie for the next handshake message.
    ///
    /// # Errors
    /// When it does not answer this node's last handshake message.
    pub fn handle_cookie(
        &mut self,
        message: &[u8; COOKIE_LEN],
        now: Instant,
    ) -> Result<(), Refused> {
        self.macs.handle_cookie(message, now).then_some(()).ok_or(Refused::NotAuthentic)
    }

    /// The key to decrypt a message.
    ///
    /// # Errors
    /// When there is no such session, or the message is a replay.
    pub fn receiving_key(
        &mut self,
        receiver: u32,
        counter: u64,
        now: Instant,
    ) -> Result<&Key, Refused> {
        let session = self.session(receiver).ok_or(Refused::UnknownSession)?;
        session.check(counter, now)?;
        Ok(&session.keys.receiving)
    }

    /// Registers an authentic message, so that it is not accepted again. `is_packet`: the message
    /// was not a keepalive.
    ///
    /// # Errors
    /// As [`Tunnel::receiving_key`]: the same message may have been accepted in between.
    pub fn accept(
        &mut self,
        receiver: u32,
        counter: u64,
        is_packet: bool,
        now: Instant,
    ) -> Result<Accepted, Refused> {
        let session = self.session(receiver).ok_or(Refused::UnknownSession)?;
        let is_confirmation = session.accept(counter, is_packet)?;
        self.unanswered_since = None;
        if is_packet {
            self.keepalive_owed_since.get_or_insert(now);
        }
        if is_confirmation && self.initiated.is_empty() {
            // It was abandoned for the handshake that the peer began at the same time.
            self.attempt = None;
        }
        if is_confirmation
            && let Some(at) = self.others.iter().position(|session| session.index == receiver)
            && self.current.as_ref().is_none_or(|last| last.since <= self.others[at].since)
        {
            let session = self.others.remove(at);
            self.make_current(session);
        }
        Ok(Accepted { is_confirmation })
    }

    /// Returns what is due. Call it some times a second.
    pub fn poll(&mut self, now: Instant) -> Due {
        let age = |then: Instant| now.saturating_duration_since(then);
        self.initiated.retain(|initiated| age(initiated.sent) < REKEY_ATTEMPT_TIME);
        // Dropping a session overwrites its keys.
        self.others.retain(|session| age(session.since) < REJECT_AFTER_TIME);
        if self.current.as_ref().is_some_and(|session| age(session.since) >= REJECT_AFTER_TIME) {
            self.current = None;
        }
        if let Some(Attempt { since, retry_at, .. }) = self.attempt {
            if age(since) >= REKEY_ATTEMPT_TIME {
                self.attempt = None;
                self.unanswered_since = None;
                return Due::GaveUp(std::mem::take(&mut self.queue).len());
            }
            return if now >= retry_at { Due::Handshake } else { Due::Nothing };
        }
        let current = self.current.as_ref();
        let needs_renewal =
            current.is_some_and(|session| session.needs_renewal(age(session.since)));
        let timeout = KEEPALIVE_TIMEOUT + REKEY_TIMEOUT;
        let is_unanswered = self.unanswered_since.take_if(|then| age(*then) >= timeout).is_some();
        if std::mem::take(&mut self.peer_is_behind) || needs_renewal || is_unanswered {
            return Due::Handshake;
        }
        let owed = self.keepalive_owed_since.take_if(|then| age(*then) >= KEEPALIVE_TIMEOUT);
        if owed.is_some() && self.current.is_some() { Due::Keepalive } else { Due::Nothing }
    }

    /// When [`Tunnel::poll`] has something to do next, unless a message is sent or received first.
    /// Call it after a poll.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let sessions = self.current.iter().chain(&self.others);
        let expiries = sessions.map(|session| session.since + REJECT_AFTER_TIME);
        let timers = [
            self.attempt.as_ref().map(|attempt| attempt.retry_at),
            self.initiated.front().map(|initiated| initiated.sent + REKEY_ATTEMPT_TIME),
            self.current.as_ref().and_then(|session| Some(session.since + session.renewal_age()?)),
            self.unanswered_since.map(|since| since + KEEPALIVE_TIMEOUT + REKEY_TIMEOUT),
            self.keepalive_owed_since.map(|since| since + KEEPALIVE_TIMEOUT),
        ];
        timers.into_iter().flatten().chain(expiries).min()
    }

    fn session(&mut self, index: u32) -> Option<&mut Session> {
        self.current.iter_mut().chain(&mut self.others).find(|session| session.index == index)
    }

    fn make_current(&mut self, session: Session) {
        if let Some(last) = self.current.replace(session) {
            self.add_other(last);
        }
    }

    fn add_other(&mut self, session: Session) {
        if self.others.len() == MAX_OTHER_SESSIONS {
            self.others.remove(0);
        }
        self.others.push(session);
    }

    fn free_index(&mut self) -> u32 {
        loop {
            self.serial = self.serial.wrapping_add(1);
            let index = self.index | u32::from(self.serial);
            // The loop ends: there are far fewer sessions than serial numbers.
            let is_initiated =
                self.initiated.iter().any(|initiated| initiated.handshake.index == index);
            if !is_initiated && self.session(index).is_none() {
                return index;
            }
        }
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.own.remove_peer(&self.peer, &self.shared_secret);
    }
}

fn jitter() -> Duration {
    let mut random = [0; 2];
    // If there are no random numbers, two nodes may collide once more.
    let _ = SystemRandom::new().fill(&mut random);
    Duration::from_millis(u64::from(u16::from_le_bytes(random)) % (MAX_JITTER + 1))
}

#[cfg(test)]
mod tests;
