//! Findings of the real cores about the cluster in memory. Its nodes report nothing, and its host
//! has all ports free but one.
use super::{MemorySwarm, now};
use crate::Diagnosis;
use shoal_common::boxed;
use shoal_decisions::{
    HealthReports, HostFacts, OwnMembership, OwnNode, check_host, cluster_status, explain_service,
    node_status,
};
use shoal_model::{
    ClusterStatus, ControlError, ErrorKind, HostCheckRequest, LogLevelRequest, LogLevels,
    ServiceExplanation,
};
use shoal_routes::{RequestHistory, RequestOverview, ServiceTraffic, Tally, Traffic};
use std::time::Duration;

/// The UDP port that another program uses.
const BUSY_PORT: u16 = 1_024;

#[boxed]
impl Diagnosis for MemorySwarm {
    async fn status(&self, _probe: bool) -> ClusterStatus {
        match self.manager() {
            Ok(inner) => cluster_status(&inner.state, &HealthReports::new(), now()),
            Err(_) => {
                let node = OwnNode {
                    hostname: "alpha",
                    membership: OwnMembership::None,
                    session_error: "",
                    managers_are_slow: false,
                    disconnected_since: None,
                    copies: Default::default(),
                    manager_error: "",
                    health: None,
                };
                node_status(&node, now())
            }
        }
    }

    async fn explain_service(&self, id: &str) -> Result<ServiceExplanation, ControlError> {
        let inner = self.manager()?;
        let explanation = explain_service(&inner.state, &HealthReports::new(), id, now());
        explanation.ok_or_else(|| ControlError::new(ErrorKind::NotFound, "service not found"))
    }

    /// Within a second `probe` has asked `web` four times, once in vain.
    async fn requests(
        &self,
        service: Option<String>,
        history: bool,
    ) -> Result<RequestOverview, ControlError> {
        drop(self.manager()?);
        let (mut tally, mut all) = (Tally::default(), RequestHistory::default());
        (0..4).for_each(|number| tally.record(Duration::from_millis(3), number == 0));
        let callers = [("probe".to_owned(), tally)].into();
        let web = ServiceTraffic { name: "web".to_owned(), callers, ..ServiceTraffic::default() };
        let services = [("webid".to_owned(), web)].into();
        all.handle_report(&Traffic { services, ..Traffic::default() }, Duration::ZERO);
        Ok(all.overview(service.as_deref(), history, Duration::from_secs(1)))
    }

    /// A swarm in memory has no processes.
    async fn log_level(&self, _request: LogLevelRequest) -> Result<LogLevels, ControlError> {
        Ok(LogLevels::default())
    }

    async fn docker_user_rules(&self) -> Result<Vec<String>, ControlError> {
        Ok(Vec::new())
    }

    async fn check_host(&self, request: HostCheckRequest) -> Result<ClusterStatus, ControlError> {
        let busy = (request.data_path_port == BUSY_PORT).then(|| format!("{BUSY_PORT}/udp"));
        let facts = HostFacts {
            hostname: "alpha".to_owned(),
            busy_ports: busy.into_iter().collect(),
            ..HostFacts::default()
        };
        Ok(check_host(&facts, now()))
    }
}
