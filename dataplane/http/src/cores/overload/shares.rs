//! Divides a limit's places between clients, and keeps the brief queue for them.
use super::{Pass, Ticket};
use std::{
    collections::BTreeMap,
    task::{Poll, Waker},
};

/// One in this many places is reserved for clients that have less than an equal share.
const RESERVE: u32 = 8;
/// The queue is as long as the reserve, within these bounds. A longer one would only delay rejections.
const MIN_QUEUE: u32 = 2;
const MAX_QUEUE: u32 = 64;

#[derive(Default)]
pub(super) struct Shares {
    /// Pending requests by client. Clients without any are left out.
    pending: BTreeMap<u32, u32>,
    /// The oldest first.
    queue: Vec<Waiter>,
    /// Requests whose turn has come, until they notice it.
    called: BTreeMap<u64, Pass>,
    tickets: u64,
}

struct Waiter {
    ticket: Ticket,
    client: u32,
    waker: Waker,
}

impl Shares {
    /// The number of requests, of all clients together, below which this client gets a place.
    pub(super) fn ceiling(&self, client: u32, places: u32) -> u32 {
        let own = self.pending_of(client);
        let clients = self.pending.len() as u32;
        if own > 0 && own >= places / clients && clients > 1 {
            places - places.div_ceil(RESERVE)
        } else {
            places
        }
    }

    pub(super) fn handle_admitted(&mut self, client: u32) {
        *self.pending.entry(client).or_default() += 1;
    }

    pub(super) fn handle_end(&mut self, client: u32) {
        if let Some(count @ 2..) = self.pending.remove(&client) {
            self.pending.insert(client, count - 1);
        }
    }

    /// In a full queue, the request takes the place of one whose client has more. `None`: there is none.
    pub(super) fn enqueue(&mut self, client: u32, places: u32) -> Option<Ticket> {
        if self.queue.len() >= (places / RESERVE).clamp(MIN_QUEUE, MAX_QUEUE) as usize {
            let pending = |index: &usize| self.pending_of(self.queue[*index].client);
            let greediest = (0..self.queue.len()).max_by_key(pending)?;
            if pending(&greediest) <= self.pending_of(client) {
                return None;
            }
            self.queue.remove(greediest).waker.wake();
        }
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.queue.push(Waiter { ticket, client, waker: Waker::noop().clone() });
        Some(ticket)
    }

    /// The waiting client that has the fewest pending requests.
    pub(super) fn next_in_queue(&self) -> Option<u32> {
        self.queue.iter().map(|waiter| waiter.client).min_by_key(|client| self.pending_of(*client))
    }

    /// Gives the pass to the oldest request of its client.
    pub(super) fn handle_turn(&mut self, pass: Pass) {
        if let Some(index) = self.queue.iter().position(|waiter| waiter.client == pass.client) {
            let waiter = self.queue.remove(index);
            self.called.insert(waiter.ticket.0, pass);
            waiter.waker.wake();
        }
    }

    pub(super) fn poll_turn(&mut self, ticket: Ticket, waker: &Waker) -> Poll<Option<Pass>> {
        let Some(waiter) = self.queue.iter_mut().find(|waiter| waiter.ticket == ticket) else {
            return Poll::Ready(self.called.remove(&ticket.0));
        };
        waiter.waker.clone_from(waker);
        Poll::Pending
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<Pass> {
        self.queue.retain(|waiter| waiter.ticket != ticket);
        self.called.remove(&ticket.0)
    }

    fn pending_of(&self, client: u32) -> u32 {
        self.pending.get(&client).copied().unwrap_or(0)
    }
}
