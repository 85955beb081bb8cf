//! Requests call-backs from the leader, and calls back when the leader asks.
//!
//! Each answer has a tokio task. It outlasts the session, and ends when the caller or this node's
//! server closes the connection.
use super::{SessionConfig, config::find_and_call_leader};
use shoal_common::{boxed, spawn};
use shoal_identity::{CallBackBroker, Rendezvous, Ticket};
use shoal_rpc::{CallBackRequest, CallBackTicket};
use std::{io, net::SocketAddr, time::Duration};
use tokio::sync::Semaphore;

/// Time to find the leader and get a ticket. It covers one manager that does not respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Call-backs that this process has open at a time. Further callers time out.
const MAX_ANSWERS: usize = 1_024;
static ANSWERS: Semaphore = Semaphore::const_new(MAX_ANSWERS);

#[boxed]
impl CallBackBroker for SessionConfig {
    async fn request(&self, node_id: &str) -> io::Result<Rendezvous> {
        let limit = self.stretch(REQUEST_TIMEOUT);
        let answer = find_and_call_leader(self, limit, |mut leader| async move {
            leader.request_call_back(CallBackRequest { node_id: node_id.to_owned() }).await
        });
        let answer = answer.await.map_err(io::Error::other)?;
        let ticket = Ticket::from_message(&answer.reply);
        let ticket = ticket.ok_or_else(|| io::Error::other("the leader's ticket is malformed"))?;
        Ok(Rendezvous { manager: self.dialed_addr(answer.leader), ticket })
    }
}

/// Connects the caller that waits at `manager` to this node's control port.
pub(super) fn answer(config: &SessionConfig, manager: SocketAddr, ticket: &CallBackTicket) {
    let Some((_, server)) = config.own_manager else { return };
    let Some(ticket) = Ticket::from_message(ticket) else {
        return tracing::debug!("ignored a call-back with a malformed ticket");
    };
    let Ok(permit) = ANSWERS.try_acquire() else {
        return tracing::warn!("ignored a call-back: the limit of {MAX_ANSWERS} is reached");
    };
    let rendezvous = Rendezvous { manager: config.dialed_addr(manager), ticket };
    tracing::debug!("calling back");
    spawn(async move {
        let result = rendezvous.call_back(server).await;
        tracing::debug!(?result, "the call-back has ended");
        drop(permit);
    });
}
