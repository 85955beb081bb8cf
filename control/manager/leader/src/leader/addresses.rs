//! Gives the floating addresses to nodes, and answers users' calls about them.
use super::polls::{Polls, Subject};
use crate::{edit, http::Http};
use serde_json::json;
use shoal_common::{Boxed, boxed};
use shoal_decisions::floating::{self, Reports};
use shoal_model::{
    Change, ControlError, State,
    floating::{ADDRESSES, AddressCall, AddressOrders, AddressReport},
};
use shoal_rpc::{Json, addresses_client::AddressesClient};
use std::{collections::BTreeSet, sync::Arc};
use tonic::{Response, Status, transport::Channel};

pub(crate) struct Addresses(pub(crate) Arc<Http>);

impl Subject for Addresses {
    type Orders = AddressOrders;
    type Report = AddressReport;

    fn plan(&self, state: &State, reports: &Reports) -> Vec<Change> {
        floating::plan(state, reports, &self.0.without_proxy(state, reports.keys()))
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

impl Polls<Addresses> {
    pub(crate) async fn call(&self, call: AddressCall) -> Result<String, ControlError> {
        let step = |state: &State| match &call {
            AddressCall::List => Ok(Vec::new()),
            AddressCall::Create(new) => floating::create(state, new.clone()),
            AddressCall::Remove(address) => Some(ADDRESSES.remove(state, &address.to_string()))
                .filter(|changes| !changes.is_empty())
                .ok_or_else(|| format!("{address} is no floating address")),
        };
        edit::step(&self.store, step).await?;
        Ok(json!(self.read(floating::statuses)).to_string())
    }
}
