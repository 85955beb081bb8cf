//! The leader's side of call-backs: it joins the caller's connection to the called node's.

use super::ticket::{Ticket, splice};
use crate::{CONNECT_TIMEOUT, Identity};
use parking_lot::Mutex;
use shoal_model::Role;
use std::{collections::HashMap, io, sync::Arc};
use tokio::{net::TcpStream, sync::oneshot, time::timeout};

/// Call-backs that may be waiting or open. Each has two sockets and 64 KiB of buffers.
const MAX_CALL_BACKS: usize = 2_048;

/// Call-backs that one worker may have requested. Managers need more, for their API's clients.
const MAX_PER_WORKER: usize = 64;

/// A call-back was rejected because of a limit.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the leader's limit of {0} call-backs is reached")]
pub struct TooManyCallBacks(usize);

/// A manager's call-backs. Clones share them.
#[derive(Clone, Default)]
pub struct Switchboard(Arc<Mutex<Calls>>);

#[derive(Default)]
struct Calls {
    awaited: HashMap<Ticket, oneshot::Sender<TcpStream>>,
    /// Number of bookings by the caller's node id.
    booked: HashMap<String, usize>,
}

impl Switchboard {
    /// Issues the tickets for one call-back.
    pub fn book(&self, caller: &Identity) -> Result<Booking, TooManyCallBacks> {
        let mut calls = self.0.lock();
        if calls.booked.values().sum::<usize>() >= MAX_CALL_BACKS {
            return Err(TooManyCallBacks(MAX_CALL_BACKS));
        }
        let count = calls.booked.entry(caller.node_id.clone()).or_default();
        if caller.role == Role::Worker && *count >= MAX_PER_WORKER {
            return Err(TooManyCallBacks(MAX_PER_WORKER));
        }
        *count += 1;
        Ok(Booking {
            switchboard: self.clone(),
            caller_id: caller.node_id.clone(),
            caller: calls.issue(),
            called: calls.issue(),
        })
    }

    /// Passes a connection to the booking that its ticket belongs to.
    pub(crate) async fn admit(&self, mut tcp: TcpStream) -> io::Result<()> {
        let ticket = Ticket::read(&mut tcp).await?;
        let booking = self.0.lock().awaited.remove(&ticket);
        booking.and_then(|booking| booking.send(tcp).ok()).ok_or_else(|| {
            let text = "its call-back ticket is unknown, used or expired";
            io::Error::new(io::ErrorKind::PermissionDenied, text)
        })
    }
}

impl Calls {
    fn issue(&mut self) -> Side {
        let ticket = Ticket::random();
        let (sender, arrival) = oneshot::channel();
        self.awaited.insert(ticket, sender);
        Side { ticket, arrival }
    }
}

/// One call-back. Dropping it revokes its tickets.
pub struct Booking {
    switchboard: Switchboard,
    caller_id: String,
    caller: Side,
    called: Side,
}

struct Side {
    ticket: Ticket,
    arrival: oneshot::Receiver<TcpStream>,
}

impl Booking {
    /// The ticket for the node that requested the call-back.
    pub fn caller_ticket(&self) -> Ticket {
        self.caller.ticket
    }

    /// The ticket for the node that is to call back.
    pub fn called_ticket(&self) -> Ticket {
        self.called.ticket
    }

    /// Waits for both nodes, and copies their bytes until the connection ends.
    #[shoal_common::boxed]
    pub async fn run(&mut self) -> io::Result<()> {
        let both = async { tokio::try_join!(&mut self.caller.arrival, &mut self.called.arrival) };
        let (caller, called) = timeout(CONNECT_TIMEOUT, both).await?.map_err(io::Error::other)?;
        splice(caller, called).await
    }
}

impl Drop for Booking {
    fn drop(&mut self) {
        let mut calls = self.switchboard.0.lock();
        calls.awaited.remove(&self.caller.ticket);
        calls.awaited.remove(&self.called.ticket);
        match calls.booked.get_mut(&self.caller_id) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(calls.booked.remove(&self.caller_id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rendezvous;
    use std::iter::from_fn;
    use tokio::net::TcpListener;

    fn node(id: &str, role: Role) -> Identity {
        Identity { node_id: id.into(), role, cluster_id: "c".into() }
    }

    #[test]
    fn a_worker_cannot_use_up_the_call_backs() {
        let switchboard = Switchboard::default();
        let book_all = |caller| Vec::from_iter(from_fn(|| switchboard.book(&caller).ok()));
        let of_worker = book_all(node("w", Role::Worker));
        let of_manager = book_all(node("m", Role::Manager));
        assert_eq!(of_worker.len(), MAX_PER_WORKER);
        assert_eq!(of_manager.len(), MAX_CALL_BACKS - MAX_PER_WORKER);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unanswered_call_back_expires_and_leaves_nothing() {
        let switchboard = Switchboard::default();
        let ended = switchboard.book(&node("w", Role::Worker)).unwrap().run().await;
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let calls = switchboard.0.lock();
        assert!(calls.awaited.is_empty() && calls.booked.is_empty());
    }

    #[tokio::test]
    async fn only_an_issued_ticket_is_admitted_and_only_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let manager = listener.local_addr().unwrap();
        let switchboard = Switchboard::default();
        let booking = switchboard.book(&node("w", Role::Worker)).unwrap();
        let issued = booking.caller_ticket();
        for (ticket, is_admitted) in [(Ticket::random(), false), (issued, true), (issued, false)] {
            let _client = Rendezvous { manager, ticket }.connect().await.unwrap();
            let (tcp, _) = listener.accept().await.unwrap();
            assert_eq!(switchboard.admit(tcp).await.is_ok(), is_admitted);
        }
    }
}
