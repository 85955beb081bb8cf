//! The API's access to what is wrong with the cluster and this node. The leader answers for the
//! cluster. If none does, the status is what this node knows.
use super::{JoinTask, Membership};
use crate::{addresses::remotes, host_check, logging::NodeLog};
use shoal_api::Diagnosis;
use shoal_common::boxed;
use shoal_decisions::{OwnCopies, OwnMembership, OwnNode, check_host, node_status, without_leader};
use shoal_model::{
    ClusterStatus, ControlError, HostCheckRequest, LogLevelRequest, LogLevels, NodeHealth,
    ServiceExplanation, Timestamp,
};
use shoal_routes::RequestOverview;
use std::time::SystemTime;
use tokio::task::block_in_place;

#[boxed]
impl Diagnosis for Membership {
    async fn status(&self, probe: bool) -> ClusterStatus {
        let Ok(control) = self.control() else {
            if let Some(member) = self.member() {
                member.agent.check_session().await;
            }
            return self.own_status();
        };
        let Ok(status) = control.status(probe).await else {
            let (others, since) = (control.contact_managers().await, control.leaderless_since());
            return self.with_own_node(|node| without_leader(node, &others, since, now()));
        };
        // The leader does not know why the manager of this node has failed.
        let manager_error = self.manager_error();
        if manager_error.is_empty() {
            return status;
        }
        let own = self.with_own_node(|node| {
            let only_manager = OwnNode { session_error: "", health: None, ..node.clone() };
            node_status(&only_manager, now())
        });
        status.with_findings(own.findings)
    }

    async fn explain_service(&self, id: &str) -> Result<ServiceExplanation, ControlError> {
        self.control()?.explain_service(id).await
    }

    async fn requests(
        &self,
        service: Option<String>,
        history: bool,
    ) -> Result<RequestOverview, ControlError> {
        self.control()?.requests(service, history).await
    }

    async fn log_level(&self, request: LogLevelRequest) -> Result<LogLevels, ControlError> {
        NodeLog::get().handle(request).await
    }

    async fn docker_user_rules(&self) -> Result<Vec<String>, ControlError> {
        crate::docker_user::rules().await.map_err(super::errors::unknown)
    }

    async fn check_host(&self, request: HostCheckRequest) -> Result<ClusterStatus, ControlError> {
        self.not_member()?;
        let text = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        let managers = remotes(&request.remote_addrs).await?;
        let record = self.new_record(
            text(&request.listen_addr),
            text(&request.advertise_addr),
            text(&request.data_path_addr),
            &managers,
        );
        let record = record.await?;
        let (host, hostname) = (&self.host, self.host.daemon.hostname.clone());
        let machine = block_in_place(|| {
            host_check::of_machine(hostname, &shoal_lb::probe_host(), &host.data_root)
        });
        let mut facts =
            host_check::with_network(machine, &host.links, &request, &managers, &record).await;
        facts.wsl = crate::wsl::network(&host.links).await;
        Ok(check_host(&facts, now()))
    }
}

impl Membership {
    /// The status for metrics: that of the cluster on its leader, of this node elsewhere. Waits for
    /// no other node.
    pub(crate) fn local_status(&self) -> ClusterStatus {
        let of_cluster = self.with_manager(|manager| manager.cluster_status()).flatten();
        of_cluster.unwrap_or_else(|| {
            let since = self.with_manager(|manager| manager.control().leaderless_since()).flatten();
            match since {
                Some(since) => {
                    self.with_own_node(|node| without_leader(node, &[], Some(since), now()))
                }
                None => self.own_status(),
            }
        })
    }

    fn own_status(&self) -> ClusterStatus {
        self.with_own_node(|node| node_status(node, now()))
    }

    /// Why the manager part of this node does not run; empty if it runs, or on a worker.
    fn manager_error(&self) -> String {
        let Some(member) = self.member() else { return String::new() };
        let failure = match member.manager() {
            Some(manager) => manager.failure(),
            None => member.start_error(),
        };
        failure.or_else(|| member.join_error()).unwrap_or_default()
    }

    fn with_own_node<R>(&self, look: impl FnOnce(&OwnNode<'_>) -> R) -> R {
        let member = self.member();
        let joining = self.join_task.lock().as_ref().and_then(JoinTask::info);
        let session = member.as_ref().map(|member| member.agent.session());
        let session_error = match (&session, &joining) {
            (Some(session), _) if session.connected => String::new(),
            (Some(session), _) if session.error.is_empty() => "still connecting".to_owned(),
            (Some(session), _) => session.error.clone(),
            (None, Some(joining)) => joining.error.clone(),
            (None, None) => self.suspended().unwrap_or_default(),
        };
        let membership = match (&member, &joining) {
            (Some(_), _) => OwnMembership::Member,
            (None, Some(_)) => OwnMembership::Joining,
            (None, None) if self.locked().is_some() => OwnMembership::Locked,
            (None, None) if self.suspended().is_some() => OwnMembership::Suspended,
            (None, None) => OwnMembership::None,
        };
        // A host in no cluster has no agent, but may have containers.
        let alone = || NodeHealth {
            api_certificate_ends: block_in_place(|| self.api_tls()?.near_end(now())),
            oom_kills: shoal_agent::oom_kills(&self.host.runtime, now()),
            firewall: self.host.plane.firewall_health(),
            repairs: shoal_agent::recent_repairs(),
            unrepaired: self.host.plane.unrepaired(),
            ..NodeHealth::default()
        };
        let health = member.as_ref().map_or_else(alone, |member| member.agent.health());
        let copies = if session_error.is_empty() {
            OwnCopies::default()
        } else {
            block_in_place(|| shoal_volume_copies::own_copies(self.host.runtime.volumes()))
        };
        look(&OwnNode {
            hostname: &self.host.daemon.hostname,
            membership,
            session_error: &session_error,
            managers_are_slow: session.as_ref().is_some_and(|session| session.is_overloaded),
            disconnected_since: session.and_then(|it| it.disconnected_since).map(Timestamp::from),
            copies,
            manager_error: &self.manager_error(),
            health: Some(&health),
        })
    }
}

fn now() -> Timestamp {
    SystemTime::now().into()
}
