//! Directs the standby copies of volumes, and answers users' calls about them.
use super::polls::{Polls, Subject};
use crate::{clock, edit};
use serde_json::json;
use shoal_common::{Boxed, boxed};
use shoal_cores::standby::{self, Reports};
use shoal_model::{
    Change, ControlError, State,
    standby::{Directions, Report, StandbyCall, StandbyStatus},
};
use shoal_rpc::{Json, standby_client::StandbyClient};
use std::collections::BTreeSet;
use tonic::{Response, Status, transport::Channel};

pub(crate) struct Standby;

impl Subject for Standby {
    type Orders = Directions;
    type Report = Report;

    fn plan(&self, state: &State, reports: &Reports) -> Vec<Change> {
        standby::plan(state, reports, clock::now())
    }

    fn nodes(state: &State, _: &Reports) -> BTreeSet<String> {
        standby::directed_nodes(state)
    }

    fn orders(state: &State, reports: &Reports, node: &str) -> Directions {
        standby::directions(state, reports, node)
    }

    fn call(channel: Channel, orders: Json) -> Boxed<'static, Result<Response<Json>, Status>> {
        boxed(async { StandbyClient::new(channel).direct(orders).await })
    }
}

impl Polls<Standby> {
    pub(crate) fn statuses(&self) -> Vec<StandbyStatus> {
        self.read(|state, reports| standby::statuses(state, reports, clock::now()))
    }

    pub(crate) async fn call(&self, call: StandbyCall) -> Result<String, ControlError> {
        if let StandbyCall::TakeOver(volume) = call {
            let step = |state: &State| {
                standby::take_over(state, &self.reports.lock(), &volume, clock::now())
            };
            edit::step(&self.store, step).await?;
            tracing::warn!(volume, "an operator lets a standby take over");
        }
        Ok(json!(self.statuses()).to_string())
    }
}
