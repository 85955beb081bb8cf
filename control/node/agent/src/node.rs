//! Implements the agent's side of a session. It passes assignments to the dispatcher and logs to
//! the manager.
use crate::{
    assembler::{AssignmentAssembler, AssignmentUpdate},
    bans,
    files::Payloads,
    health::HealthMonitor,
    http::HttpCopy,
    logs, paths,
    reports::Reports,
    runner::RunnerContext,
    session::SessionHandler,
    traffic,
};
use anyhow::Result;
use shoal_identity::NodeCertificate;
use shoal_model::{NodeAssignment, WrongBase};
use shoal_network::Bans;
use shoal_rpc::{Assignment, LogSubscription, Section};
use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::watch;
use tonic::transport::Channel;

pub(crate) struct Node {
    pub(crate) context: Arc<RunnerContext>,
    pub(crate) assignments: watch::Sender<Option<Arc<NodeAssignment>>>,
    pub(crate) health: Arc<HealthMonitor>,
    pub(crate) bans: Arc<Bans>,
    pub(crate) http: Arc<HttpCopy>,
}

impl SessionHandler for Node {
    type AssignmentAssembler = AssignmentAssembler;

    fn begin(&self, assembler: &mut AssignmentAssembler) -> Vec<Section> {
        self.context.runtime.volumes().forget_standings();
        assembler.begin()
    }

    fn addresses(&self) -> Vec<std::net::Ipv4Addr> {
        self.context.plane.addresses_in_use()
    }

    fn running_tasks(&self) -> Vec<String> {
        let running = crate::dispatch::running_tasks(&self.context);
        let assignment = self.assignments.borrow();
        let tasks = assignment.iter().flat_map(|all| &all.tasks).map(|assigned| &assigned.task);
        let continuing = tasks.filter(|task| task.is_wanted() && running.contains(&task.id));
        continuing.map(|task| task.id.clone()).collect()
    }

    fn generation(&self) -> u64 {
        let received = self.assignments.borrow().as_ref().map_or(0, |a| a.generation);
        // If the node's files were restored from a backup, the running `shoal net` process has the
        // newer generation.
        received.max(self.context.plane.net_status().generation)
    }

    fn reports(&self) -> &Reports {
        &self.context.reports
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.context.plane.applied()
    }

    fn take(
        &self,
        assembler: &mut AssignmentAssembler,
        part: Assignment,
    ) -> Result<Option<WrongBase>> {
        let known = self.assignments.borrow().as_ref().map_or(0, |a| a.generation);
        match assembler.take(part, known)? {
            Some(AssignmentUpdate::Assignment(assignment)) => {
                // The payloads are set before the tasks that use them.
                self.context.payloads.send_replace(Some(Payloads::of(&assignment)));
                self.assignments.send_replace(Some(Arc::new(assignment)));
                Ok(None)
            }
            Some(AssignmentUpdate::WrongBase(wrong)) => Ok(Some(wrong)),
            None => Ok(None),
        }
    }

    fn release(&self, tasks: Vec<String>) {
        self.context.release(tasks);
    }

    fn publish(
        self: &Arc<Self>,
        channel: Channel,
        subscription: LogSubscription,
    ) -> impl Future<Output = ()> + Send + 'static {
        logs::publish(Arc::clone(&self.context), channel, subscription)
    }

    fn report_paths(
        self: &Arc<Self>,
        channel: Channel,
        probe: shoal_rpc::ProbePaths,
    ) -> impl Future<Output = ()> + Send + 'static {
        paths::report(Arc::clone(&self.context), channel, probe)
    }

    fn silent_peers(&self) -> watch::Receiver<BTreeSet<String>> {
        self.context.plane.silent_peers()
    }

    async fn answering_tunnels(&self, nodes: Vec<String>) -> Vec<String> {
        self.context.plane.answering_tunnels(&nodes).await
    }

    fn report_health(&self, channel: Channel) -> impl Future<Output = ()> + Send {
        Arc::clone(&self.health).report(channel)
    }

    fn follow_bans(&self, channel: Channel) -> impl Future<Output = ()> + Send {
        bans::follow(Arc::clone(&self.bans), channel)
    }

    fn follow_http(&self, channel: Channel) -> impl Future<Output = ()> + Send {
        Arc::clone(&self.http).follow(channel)
    }

    fn report_traffic(&self, channel: Channel) -> impl Future<Output = ()> + Send {
        let context = Arc::clone(&self.context);
        traffic::report(context, self.assignments.subscribe(), self.health.samples_calls(), channel)
    }

    fn share(
        &self,
        channel: Channel,
        certificate: watch::Receiver<Arc<NodeCertificate>>,
    ) -> impl Future<Output = ()> + Send {
        Arc::clone(&self.context.images.exchange).share(channel, certificate)
    }
}
