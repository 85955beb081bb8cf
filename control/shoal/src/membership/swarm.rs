//! The API's access to this node's membership. Requests about the cluster go to its managers.

use super::{
    JoinTask, Membership,
    errors::{is_wrong_key, not_resumed, unavailable, unknown},
};
use parking_lot::Mutex;
use shoal_api::{LocalState, LogStream, Swarm, SwarmInfo};
use shoal_common::boxed;
use shoal_decisions::{Allocator, TableBudget};
use shoal_manager::Manager;
use shoal_model::{
    Availability, ControlCall, ControlError, ErrorKind, Holdings, LogOptions, LogSelector, Role,
    State, docker,
};
use tokio::sync::watch;

/// Advice for a failed manager part.
const REMEDY: &str = "fix this, and the manager starts again automatically, or immediately if you restart the \
     daemon";

impl Membership {
    /// A failed manager still has its state in memory, but misses all that the others change.
    fn working_manager(&self) -> Result<Manager, ControlError> {
        let manager = self.manager()?;
        match manager.failure() {
            Some(reason) => Err(unavailable(&format!("{reason}; {REMEDY}"))),
            None => Ok(manager),
        }
    }
}

#[boxed]
impl Swarm for Membership {
    fn info(&self) -> SwarmInfo {
        let joining = self.join_task.lock().as_ref().and_then(JoinTask::info);
        let Some(member) = self.member() else {
            let error = self.suspended().map(|reason| not_resumed(&reason)).unwrap_or_default();
            let local_state = match self.locked().is_some() {
                true => LocalState::Locked,
                false if error.is_empty() => LocalState::Inactive,
                false => LocalState::Error,
            };
            return joining.unwrap_or(SwarmInfo { local_state, error, ..SwarmInfo::default() });
        };
        let identity = member.certificate.borrow().identity().clone();
        let session = member.agent.session();
        let manager = member.manager();
        let remote_managers = match &manager {
            Some(manager) => manager.store().read(|state| {
                let managers = state.nodes.values().filter(|n| n.role == Role::Manager);
                managers.filter_map(|n| Some((n.id.clone(), n.manager_addr.clone()?))).collect()
            }),
            None => {
                let known = member.agent.managers().into_iter();
                known.map(|(id, addr)| (id, addr.to_string())).collect()
            }
        };
        let failed = match &manager {
            Some(manager) => manager.failure(),
            None => member.start_error(),
        };
        let failed = failed.map(|reason| format!("{reason}; {REMEDY}"));
        SwarmInfo {
            node_id: identity.node_id,
            node_addr: member.record.advertise.ip().to_string(),
            local_state: match (&failed, joining) {
                (Some(_), _) => LocalState::Error,
                (None, Some(joining)) => joining.local_state,
                (None, None) => LocalState::Active,
            },
            control_available: manager.is_some() && failed.is_none(),
            error: match failed.or_else(|| member.join_error()) {
                Some(failed) => failed,
                None if session.connected => String::new(),
                None => session.error,
            },
            remote_managers,
            leader: manager.and_then(|manager| manager.leader()),
        }
    }

    fn read(&self, look: &mut dyn FnMut(&State)) -> Result<(), ControlError> {
        self.working_manager()?.store().read(look);
        Ok(())
    }

    async fn catch_up(&self) -> Result<(), ControlError> {
        self.working_manager()?.control().catch_up().await
    }

    async fn find_unneeded(&self, held: Holdings) -> Result<Holdings, ControlError> {
        let Some(member) = self.member() else {
            if self.locked().is_some() || self.suspended().is_some() {
                return Err(unavailable("this node has not resumed its membership"));
            }
            return Ok(held);
        };
        match member.manager() {
            Some(manager)
                if manager.failure().is_none() || manager.store().members().len() == 1 =>
            {
                manager.find_unneeded(held).await
            }
            _ => member.agent.find_unneeded(held).await.map_err(unknown),
        }
    }

    fn progress(&self) -> Option<(watch::Receiver<u64>, Option<String>)> {
        let manager = self.manager().ok()?;
        Some((manager.store().watch(), manager.leader()))
    }

    async fn init(
        &self,
        request: docker::SwarmInitRequest,
        availability: Availability,
    ) -> Result<String, ControlError> {
        let node_id = self.init_cluster(request, availability).await?;
        self.wait_for_unlock_key().await;
        Ok(node_id)
    }

    async fn join(
        &self,
        request: docker::SwarmJoinRequest,
        availability: Availability,
    ) -> Result<(), ControlError> {
        self.join_cluster(request, availability).await
    }

    async fn leave(&self, force: bool) -> Result<(), ControlError> {
        self.leave_cluster(force).await
    }

    async fn unlock(&self, key: &str) -> Result<(), ControlError> {
        let _changing = self.changing.lock().await;
        let record = self.locked().clone();
        let Some(record) = record else {
            self.manager()?;
            return Err(ControlError::new(ErrorKind::AlreadyExists, "swarm is not locked"));
        };
        match self.start_member(record, Some(key.trim().to_owned())).await {
            Ok(()) => {
                self.locked().take();
                Ok(())
            }
            Err(error) if is_wrong_key(&error) => {
                let text = "swarm could not be unlocked: invalid key provided";
                Err(ControlError::new(ErrorKind::Unauthenticated, text))
            }
            Err(error) => Err(unknown(error)),
        }
    }

    async fn backup(&self) -> Result<Vec<u8>, ControlError> {
        self.manager()?.backup().await
    }

    async fn call(&self, call: ControlCall) -> Result<String, ControlError> {
        let manager = self.manager()?;
        let may_change_key = matches!(call, ControlCall::UpdateSwarm { .. });
        let created = manager.control().call(call).await.map_err(|mut refusal| {
            // The first part stays, since it says whether the change may have been made.
            if let Some(reason) = manager.failure() {
                refusal.message = format!("{} On this node, {reason}; {REMEDY}", refusal.message);
            }
            refusal
        })?;
        if may_change_key {
            self.wait_for_unlock_key().await;
        }
        Ok(created)
    }

    fn rehearse(
        &self,
        copy: &mut State,
        budget: &Mutex<TableBudget>,
        allocator: &mut Allocator,
        call: ControlCall,
    ) -> Result<(), ControlError> {
        self.working_manager()?.rehearse(copy, budget, allocator, call)
    }

    fn rehearse_routes(&self, copy: &State) -> shoal_routes::RouteTable {
        Manager::rehearse_routes(copy)
    }

    async fn service_logs(
        &self,
        of: LogSelector,
        options: LogOptions,
    ) -> Result<LogStream, ControlError> {
        self.control()?.service_logs(of, options).await
    }
}
