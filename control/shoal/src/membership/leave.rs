//! Ending a membership.

use super::{
    Membership,
    errors::{NO_MEMBER, unavailable, unknown},
};
use crate::{record::Record, role};
use anyhow::{Context as _, Result};
use shoal_identity::CertificateDir;
use shoal_model::{ControlError, Node, NodeState, Role, State};
use std::{fs::File, io::ErrorKind, path::Path, time::Duration};

/// How long a leaving manager waits until the others have removed it from the Raft cluster.
const DEMOTE_TIMEOUT: Duration = Duration::from_secs(10);

const LOCKED: &str = "Swarm is encrypted and locked. Please unlock it first or use `--force` to \
     ignore this message.";
const LEAVING: &str = "You are attempting to leave the swarm on a node that is participating as a \
     manager. ";
const LAST_MANAGER: &str = "Removing the last manager erases all current state of the swarm. Use \
     `--force` to ignore this message. ";
const STOPPED_MANAGER: &str = "Its manager does not run at the moment, and leaving erases its state. \
     Use `--force` to ignore this message.";
const RESTORE_HINT: &str = "The only way to restore a swarm that has lost consensus is to reinitialize \
     it with `--force-new-cluster`. Use `--force` to suppress this message.";

impl Membership {
    /// Leaves the cluster, or ends a join that is not complete. A manager needs `force`.
    pub(super) async fn leave_cluster(&self, force: bool) -> Result<(), ControlError> {
        let _changing = self.changing.lock().await;
        if force && (self.locked().is_some() || self.suspended().is_some()) {
            self.remove_state().map_err(unknown)?;
            *self.locked() = None;
            *self.suspended.lock() = None;
            let host = &self.host;
            shoal_agent::leave_without_agent(&host.runtime, &host.plane, &host.state_dir).await;
            return Ok(());
        }
        if self.locked().is_some() {
            return Err(unavailable(LOCKED));
        }
        let join_task = self.join_task.lock().take();
        if let Some(join_task) = join_task {
            join_task.stop().await;
            if self.member().is_none() {
                return self.remove_state().map_err(unknown);
            }
        }
        let member = self.member().ok_or_else(|| self.absent(NO_MEMBER))?;
        if !force && member.manager().is_none() && member.start_error().is_some() {
            return Err(unavailable(&format!("{LEAVING}{STOPPED_MANAGER}")));
        }
        if let Some(manager) = member.manager() {
            if !force {
                return Err(unavailable(&manager.store().read(|s| warning(s, manager.node_id()))));
            }
            member.stop_role_task().await;
            // Otherwise the others would count this manager in their quorum.
            let retired = tokio::time::timeout(DEMOTE_TIMEOUT, manager.control().retire()).await;
            if !matches!(retired, Ok(Ok(()))) {
                tracing::warn!(
                    ?retired,
                    "this manager leaves, but may still be a member of the Raft cluster: demote \
                     it on another manager"
                );
            }
        }
        member.stop_role_task().await;
        self.member.write().take();
        member.agent.leave().await;
        if let Some(manager) = member.manager() {
            manager.shutdown().await;
        }
        self.remove_state().map_err(unknown)
    }

    /// Removes the cluster's state from this node.
    pub(super) fn remove_state(&self) -> Result<()> {
        Record::remove(&self.host.state_dir)?;
        // After a power cut the node must not be a member again, nor have a record without its keys.
        sync_removals(&self.host.state_dir)?;
        CertificateDir::new(&self.host.data_root).remove()?;
        role::remove_store(&self.host.state_dir)?;
        sync_removals(&self.host.state_dir)
    }
}

fn sync_removals(directory: &Path) -> Result<()> {
    match File::open(directory).and_then(|opened| opened.sync_all()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        synced => synced.with_context(|| format!("sync {}", directory.display())),
    }
}

/// The error for a manager that leaves without force, in Docker's words.
fn warning(state: &State, own: &str) -> String {
    let managers = state.nodes.values().filter(|n| n.role == Role::Manager);
    let all = managers.clone().count();
    let answers = |n: &&Node| n.id == own || n.status.state == NodeState::Ready;
    let reachable = managers.filter(answers).count();
    let unreachable = all - reachable;
    if all <= 1 {
        return format!("{LEAVING}{LAST_MANAGER}");
    }
    let lost = reachable <= unreachable + 2;
    let warning = match lost {
        true => format!(
            "Removing this node leaves {} managers out of {all}. Without a Raft quorum your swarm \
             will be inaccessible. ",
            reachable - 1
        ),
        false => String::new(),
    };
    format!("{LEAVING}{warning}{RESTORE_HINT}")
}
