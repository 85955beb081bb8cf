//! Directs the standby copies of volumes, and answers users' calls about them.
use serde_json::json;
use shoal_common::{Boxed, boxed};
use shoal_decisions::{
    copies, protection,
    standby::{self, Reports},
};
use shoal_manager::{
    Manager, clock, edit,
    feature::{ManagerPart, NewTerm, Polls, Reply, Subject},
};
use shoal_model::{
    Change, ControlCall, Finding, State, Timestamp,
    standby::{Directions, Report, StandbyCall, StandbyStatus},
};
use shoal_rpc::{Json, standby_client::StandbyClient};
use std::{collections::BTreeSet, sync::Arc};
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status, transport::Channel};

/// The standby copies. Empty on a manager that does not lead.
pub fn statuses(manager: &Manager) -> Vec<StandbyStatus> {
    manager.part::<Leader>().map(|leader| leader.statuses()).unwrap_or_default()
}

pub(crate) fn create(term: &NewTerm) -> Arc<dyn ManagerPart> {
    Arc::new(Leader { polls: term.polls(Standby) })
}

struct Leader {
    polls: Arc<Polls<Standby>>,
}

#[boxed]
impl ManagerPart for Leader {
    async fn run(self: Arc<Self>, _manager: Manager, stop: CancellationToken) {
        Arc::clone(&self.polls).run(stop).await;
    }

    async fn call(self: Arc<Self>, manager: &Manager, call: ControlCall) -> Option<Reply> {
        let ControlCall::Standby(call) = call else { return None };
        Some(self.handle(manager, call).await)
    }

    fn findings(&self, _manager: &Manager, now: Timestamp) -> Vec<Finding> {
        self.polls.read(|state, reports| standby::findings(state, reports, now))
    }
}

struct Standby;

impl Subject for Standby {
    type Orders = Directions;
    type Report = Report;

    fn plan(&self, state: &State, reports: &Reports, state_time: Timestamp) -> Vec<Change> {
        [
            standby::plan_at(state, reports, state_time, clock::now()),
            standby::plan_storage_leases(state, reports, clock::now()),
            protection::plan(state, reports),
        ]
        .concat()
    }

    fn nodes(state: &State, reports: &Reports) -> BTreeSet<String> {
        standby::directed_nodes(state, reports)
    }

    fn orders(state: &State, reports: &Reports, node: &str) -> Directions {
        standby::directions(state, reports, node)
    }

    fn is_settled(state: &State, reports: &Reports) -> bool {
        standby::is_settled(state, reports)
    }

    fn call(channel: Channel, orders: Json) -> Boxed<'static, Result<Response<Json>, Status>> {
        boxed(async { StandbyClient::new(channel).direct(orders).await })
    }
}

impl Leader {
    fn statuses(&self) -> Vec<StandbyStatus> {
        self.polls.read(|state, reports| standby::statuses(state, reports, clock::now()))
    }

    async fn handle(&self, manager: &Manager, call: StandbyCall) -> Reply {
        match call {
            StandbyCall::List => {}
            StandbyCall::Copies(volume) => {
                let list = self
                    .polls
                    .read(|state, reports| copies::list(state, reports, volume.as_deref()));
                return Ok(json!(list).to_string());
            }
            StandbyCall::TakeOver(volume) => {
                let step = |state: &State| {
                    self.polls.with_reports(|reports| {
                        standby::take_over(state, reports, &volume, clock::now())
                    })
                };
                edit::step(manager.store(), step).await?;
                tracing::warn!(volume, "an operator lets a standby take over");
            }
            StandbyCall::Unprotect(volume) => {
                let step = |state: &State| {
                    protection::unprotect(state, &volume).map_err(|error| error.to_string())
                };
                edit::step(manager.store(), step).await?;
                tracing::warn!(volume, "an operator has removed the protection of a volume");
            }
        }
        Ok(json!(self.statuses()).to_string())
    }
}
