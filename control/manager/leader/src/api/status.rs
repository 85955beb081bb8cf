//! What is wrong with the cluster, and what a service waits for. The leader knows both, because the
//! nodes report their health to it.
use crate::{
    Control, Manager, api::forward::ManagerCall, clock, cluster::node_validity, error::not_found,
    leader::Term,
};
use futures_util::future::join_all;
use shoal_common::boxed;
use shoal_decisions::{
    HealthReports, LeaderClock, ManagerContact, cluster_status_at, explain_service, too_old,
};
use shoal_model::{
    ClusterStatus, ControlError, Fault, Finding, Node, ObjectKind, ServiceExplanation, Severity,
    State, Timestamp,
};
use shoal_routes::CertificateStatus;
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// In a small cluster, each node has connected to a new leader or is down after this time.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);
const RETURN_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Manager {
    /// The cluster's status by the nodes' last reports. `None` on a manager that does not lead.
    pub fn cluster_status(&self) -> Option<ClusterStatus> {
        let term = self.0.term.borrow().clone()?;
        let status = self.store().read(|state| {
            let reports = term.health_reports.of_members(state);
            term.image_sources.complete(state, self.status_of(state, &reports))
        });
        Some(status.with_findings(self.findings_of(&term, clock::now())))
    }

    /// The findings that need more than the state and the nodes' health.
    fn findings_of(&self, term: &Term, now: Timestamp) -> Vec<Finding> {
        let all = [
            term.http.findings(&term.requests, now),
            term.scaler.findings(),
            self.store().read(|state| term.session_context.registrations.findings(state)),
            Vec::from_iter(self.store().read(|state| self.wrong_clock(state, term, now))),
            self.store().read(shoal_decisions::protection::findings),
            self.store().read(shoal_decisions::copies::findings),
            term.features.iter().flat_map(|part| part.findings(self, now)).collect(),
        ];
        all.concat()
    }

    fn wrong_clock(&self, state: &State, term: &Term, now: Timestamp) -> Option<Finding> {
        let clock = LeaderClock {
            hostname: state.nodes.get(self.node_id())?.hostname(),
            now,
            led_for: term.session_context.heartbeats.led_for(),
            lifetime: node_validity(&state.cluster.as_ref()?.spec),
        };
        clock.finding(state)
    }

    fn status_of(&self, state: &State, reports: &HealthReports) -> ClusterStatus {
        let wall = clock::now();
        cluster_status_at(state, reports, self.store().time(state, wall), wall)
    }

    /// The certificates of the HTTP proxy. Only the leader has them.
    pub fn proxy_certificates(&self) -> Vec<CertificateStatus> {
        let Some(term) = self.0.term.borrow().clone() else { return Vec::new() };
        term.http.overview().certificates
    }

    /// The cluster's status, on the leader. With `probe` the nodes first probe their paths.
    pub(crate) async fn fresh_status(&self, probe: bool) -> Result<ClusterStatus, ControlError> {
        let deadline = Instant::now() + RETURN_TIMEOUT;
        let probed = if probe { self.probe_paths().await? } else { Default::default() };
        let awaited = self.wait_for_nodes(deadline).await?;
        let (term, now) = (self.term()?, clock::now());
        let others = [self.findings_of(&term, now), awaited].concat();
        Ok(self.store().read(|state| {
            let mut reports = term.health_reports.of_members(state);
            let probed = probed.into_iter().filter(|(_, overlay)| overlay.error.is_empty());
            for (node, overlay) in probed {
                let report = reports.entry(node).or_default();
                Arc::make_mut(report).set_overlay(&overlay, now);
            }
            term.image_sources
                .complete(state, self.status_of(state, &reports).with_findings(others))
        }))
    }

    /// A new leader's state lists nodes as ready that may have died while there was no quorum. Waits
    /// until each has returned or is down, and returns a finding if some are left.
    async fn wait_for_nodes(&self, deadline: Instant) -> Result<Vec<Finding>, ControlError> {
        loop {
            let term = self.term()?;
            let left =
                self.store().read(|state| term.session_context.heartbeats.unconfirmed(state));
            let Some(first) = left.first() else { return Ok(Vec::new()) };
            if Instant::now() >= deadline {
                return Ok(vec![not_returned(first, left.len() - 1)]);
            }
            sleep(RETURN_POLL_INTERVAL).await;
        }
    }

    pub(crate) fn explain_service(&self, id: &str) -> Result<ServiceExplanation, ControlError> {
        let term = self.term()?;
        let explanation = self.store().read(|state| {
            let reports = term.health_reports.of_members(state);
            let now = self.store().time(state, clock::now());
            let mut explained = explain_service(state, &reports, id, now)?;
            let object = format!("service {}", explained.name);
            let failing = term.requests.findings(state, &Default::default()).into_iter();
            explained.findings.extend(failing.filter(|finding| finding.object == object));
            Some(explained)
        });
        let explanation = explanation.map(|service| term.scaler.explain(service));
        explanation.ok_or_else(|| not_found(ObjectKind::Service, id))
    }
}

fn not_returned(node: &str, others: usize) -> Finding {
    let others = if others == 0 { String::new() } else { format!(", like {others} more") };
    Finding {
        severity: Severity::Warning,
        fault: Fault::NodeDown,
        object: format!("node {node}"),
        what: format!("the node has not connected to the new leader yet{others}"),
        remedy:
            "try again in a few seconds: by then the node will have connected or be marked down"
                .to_owned(),
        since: None,
    }
}

impl Control {
    /// The cluster's status. With `probe` the nodes first probe their paths to each other, which
    /// takes some seconds. Fails without a leader.
    #[boxed]
    pub async fn status(&self, probe: bool) -> Result<ClusterStatus, ControlError> {
        let status = self.0.call_leader(ManagerCall::Status { probe }.into()).await?;
        let leader = self.0.leader().filter(|leader| leader != self.0.node_id());
        let Some(leader) = leader else { return Ok(status) };
        Ok(self.0.store().read(|state| too_old::check_leader(state, &leader, status)))
    }

    /// Explains what a service waits for.
    #[boxed]
    pub async fn explain_service(&self, id: &str) -> Result<ServiceExplanation, ControlError> {
        self.0.call_leader(ManagerCall::ExplainService { id: id.to_owned() }.into()).await
    }

    /// Since when this manager knows no leader. `None`: there is one.
    pub fn leaderless_since(&self) -> Option<Timestamp> {
        self.0.0.leaderless_since()
    }

    /// Tries to connect to the other managers, for a few seconds at most.
    #[boxed]
    pub async fn contact_managers(&self) -> Vec<ManagerContact> {
        let manager = &self.0;
        let others = manager.store().members().into_iter();
        let others = others.filter(|member| member.node_id != manager.node_id());
        let contacts = others.map(|member| async move {
            let error = match member.addr.parse::<SocketAddr>() {
                Ok(addr) => manager.0.peers.check_reachable(&member.node_id, addr).await.err(),
                Err(error) => Some(error.to_string()),
            };
            let hostname = manager.store().read(|state| {
                state.nodes.get(&member.node_id).map(|node: &Node| node.hostname().to_owned())
            });
            let hostname = hostname.unwrap_or(member.node_id);
            ManagerContact { hostname, addr: member.addr, error }
        });
        join_all(contacts).await
    }
}
