//! The API's access to this node's load balancer.
use super::{
    Membership,
    errors::{NO_MEMBER, unavailable, unknown},
};
use futures_util::{StreamExt, stream::BoxStream};
use shoal_api::Balancing;
use shoal_common::boxed;
use shoal_model::{
    Balancer, BanOutcome, BanRequest, ControlError, FlowLine, FlowTrace, ListedBan, TraceRequest,
};
use shoal_network::{NodeRecords, OpenConnections, PortBinding};
use shoal_policy::Observation;
use std::sync::Arc;

#[boxed]
impl Balancing for Membership {
    fn flows(&self, one_in: u32) -> Result<BoxStream<'static, Arc<FlowLine>>, ControlError> {
        let flows = self.with_agent(|agent| agent.flows(one_in));
        let flows = flows.ok_or_else(|| unavailable(NO_MEMBER))?;
        Ok(flows.map_err(|full| unavailable(&full.to_string()))?.boxed())
    }

    fn balancer(&self) -> Result<Balancer, ControlError> {
        let balancer = self.with_agent(|agent| agent.balancer());
        balancer.ok_or_else(|| unavailable(NO_MEMBER))?.map_err(unknown)
    }

    fn connections(&self) -> Vec<OpenConnections> {
        self.with_agent(|agent| agent.connections()).unwrap_or_default()
    }

    fn connection_records(&self, watched: &[&str]) -> Result<NodeRecords, ControlError> {
        let records = self.with_agent(|agent| agent.connection_records(watched));
        records.ok_or_else(|| unavailable(NO_MEMBER))?.map_err(unknown)
    }

    fn observation(&self, service: &str) -> Result<Observation, ControlError> {
        let seen = self.with_agent(|agent| agent.observation(service));
        seen.ok_or_else(|| unavailable(NO_MEMBER))?.map_err(unknown)
    }

    fn trace(&self, question: &TraceRequest) -> Result<FlowTrace, ControlError> {
        self.with_agent(|agent| agent.trace(question)).ok_or_else(|| unavailable(NO_MEMBER))?
    }

    fn host_ports(&self, task: &str) -> Vec<PortBinding> {
        self.with_agent(|agent| agent.host_ports(task)).unwrap_or_default()
    }

    fn bans(&self) -> Vec<ListedBan> {
        self.host.plane.bans().list()
    }

    async fn change_bans(&self, request: BanRequest) -> Result<BanOutcome, ControlError> {
        self.ban(request).await
    }
}
