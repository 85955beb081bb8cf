//! Tasks and updates that wait for the daemon of a node.
use super::Case;
use crate::{
    stale_nodes::{reason_in, update_waits},
    too_old::TOO_OLD,
};
use shoal_model::{Fault, Finding};

impl Case<'_> {
    pub(super) fn waits_for_daemon(self) -> Option<Finding> {
        let mut pending = self.live().filter(|task| task.awaits_scheduling());
        let task = pending.find_map(|task| Some((reason_in(&task.status.err)?, task.meta.created)));
        let (what, since) = match task {
            Some((reason, since)) => (format!("new tasks are {reason}"), since),
            None => (
                format!("the update is {}", update_waits(self.service)?),
                self.service.meta.updated,
            ),
        };
        if what.ends_with(TOO_OLD) {
            let remedy = "upgrade that node; if you drain it instead, the update continues, and \
                          that node keeps calling the old tasks";
            return Some(self.finding(Fault::NodeTooOld, Some(since), what, remedy));
        }
        let remedy = "start or unlock that daemon; the wait also ends when the node's tasks are \
                      replaced, two minutes after its last heartbeat";
        Some(self.finding(Fault::NodeDown, Some(since), what, remedy))
    }
}
