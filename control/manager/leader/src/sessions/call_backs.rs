//! Asks a node in its session to call back, for another node that cannot connect to it.
//!
//! Each call-back has a tokio task. It belongs to the manager and not to the term, so that an
//! election interrupts no transfer and no lease.
use super::QUEUE;
use crate::manager::Shared;
use shoal_common::boxed;
use shoal_identity::Identity;
use shoal_rpc::{CallBackTicket, manager_message::Kind};
use tonic::Status;
use tracing::Instrument as _;

/// Places in a session's queue that call-backs leave free, so that a caller cannot end the session.
const RESERVED_PLACES: usize = QUEUE / 2;

/// Sends `node` its ticket, and returns the caller's.
pub(super) fn request(
    manager: &Shared,
    caller: &Identity,
    node: &str,
) -> Result<CallBackTicket, Status> {
    let Some(session) = manager.term()?.sessions.get(node) else {
        return Err(Status::failed_precondition("the node is not connected to the leader"));
    };
    let booking = manager.switchboard.book(caller);
    let mut booking = booking.map_err(|limit| Status::failed_precondition(limit.to_string()))?;
    let order = Kind::CallBack(booking.called_ticket().to_message());
    if session.messages.capacity() <= RESERVED_PLACES || !session.send(order) {
        return Err(Status::unavailable("the node's session is busy"));
    }
    let ticket = booking.caller_ticket().to_message();
    let stop = manager.stop.clone();
    let call = async move {
        tracing::debug!("asked a node to call back");
        let result = stop.run_until_cancelled(booking.run()).await;
        tracing::debug!(?result, "the call-back has ended");
    };
    let span = tracing::debug_span!("call_back", caller = caller.node_id, node);
    manager.tasks.spawn(boxed(call.instrument(span)));
    Ok(ticket)
}
