//! Gives the floating addresses to nodes, and answers users' calls about them.
use serde_json::json;
use shoal_common::{Boxed, boxed};
use shoal_decisions::floating::{self, Reports};
use shoal_manager::{
    Manager, edit,
    feature::{ManagerPart, NewTerm, Polls, Proxies, Reply, Subject},
};
use shoal_model::{
    Change, ControlCall, Finding, State, Timestamp,
    floating::{AddressCall, AddressOrders, AddressReport, AddressStatus},
};
use shoal_rpc::{Json, addresses_client::AddressesClient};
use std::{collections::BTreeSet, sync::Arc};
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status, transport::Channel};

/// The floating addresses. Empty on a manager that does not lead.
pub fn statuses(manager: &Manager) -> Vec<AddressStatus> {
    manager.part::<Leader>().map(|leader| leader.polls.read(floating::statuses)).unwrap_or_default()
}

pub(crate) fn create(term: &NewTerm) -> Arc<dyn ManagerPart> {
    Arc::new(Leader { polls: term.polls(Addresses(term.proxies())) })
}

struct Leader {
    polls: Arc<Polls<Addresses>>,
}

#[boxed]
impl ManagerPart for Leader {
    async fn run(self: Arc<Self>, _manager: Manager, stop: CancellationToken) {
        Arc::clone(&self.polls).run(stop).await;
    }

    async fn call(self: Arc<Self>, manager: &Manager, call: ControlCall) -> Option<Reply> {
        let ControlCall::Address(call) = call else { return None };
        Some(self.handle(manager, call).await)
    }

    fn findings(&self, _manager: &Manager, _now: Timestamp) -> Vec<Finding> {
        self.polls.read(floating::findings)
    }
}

struct Addresses(Proxies);

impl Subject for Addresses {
    type Orders = AddressOrders;
    type Report = AddressReport;

    fn plan(&self, state: &State, reports: &Reports, _state_time: Timestamp) -> Vec<Change> {
        floating::plan(state, reports, &self.0.missing_on(state, reports.keys()))
    }

    fn nodes(state: &State, reports: &Reports) -> BTreeSet<String> {
        floating::orders(state, reports).into_keys().collect()
    }

    fn orders(state: &State, reports: &Reports, node: &str) -> AddressOrders {
        floating::orders(state, reports).remove(node).unwrap_or_default()
    }

    fn call(channel: Channel, orders: Json) -> Boxed<'static, Result<Response<Json>, Status>> {
        boxed(async { AddressesClient::new(channel).direct(orders).await })
    }
}

impl Leader {
    async fn handle(&self, manager: &Manager, call: AddressCall) -> Reply {
        let step = |state: &State| match &call {
            AddressCall::List => Ok(Vec::new()),
            AddressCall::Create(new) => floating::create(state, new.clone()),
            AddressCall::Remove(address) => floating::remove(state, *address),
        };
        edit::step(manager.store(), step).await?;
        Ok(json!(self.polls.read(floating::statuses)).to_string())
    }
}
