//! Directs the standby copies of volumes, and answers users' calls about them.
use super::polls::{Polls, Subject};
use crate::{clock, edit};
use serde_json::json;
use shoal_common::{Boxed, boxed};
use shoal_decisions::{
    copies, protection,
    standby::{self, Reports},
};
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
        [standby::plan(state, reports, clock::now()), protection::plan(state, reports)].concat()
    }

    fn nodes(state: &State, reports: &Reports) -> BTreeSet<String> {
        standby::directed_nodes(state, reports)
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
        match call {
            StandbyCall::List => {}
            StandbyCall::Copies(volume) => {
                let list =
                    self.read(|state, reports| copies::list(state, reports, volume.as_deref()));
                return Ok(json!(list).to_string());
            }
            StandbyCall::TakeOver(volume) => {
                let step = |state: &State| {
                    standby::take_over(state, &self.reports.lock(), &volume, clock::now())
                };
                edit::step(&self.store, step).await?;
                tracing::warn!(volume, "an operator lets a standby take over");
            }
            StandbyCall::Unprotect(volume) => {
                let step = |state: &State| {
                    protection::unprotect(state, &volume).map_err(|error| error.to_string())
                };
                edit::step(&self.store, step).await?;
                tracing::warn!(volume, "an operator has ended the protection of a volume");
            }
        }
        Ok(json!(self.statuses()).to_string())
    }
}
