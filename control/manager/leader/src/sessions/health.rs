//! Health that the nodes report of themselves. It is not stored: a new leader gets new reports with
//! the nodes' sessions.
use crate::clock;
use parking_lot::Mutex;
use shoal_decisions::{HealthReports as Reports, Returns};
use shoal_model::{NodeHealth, NodeState, State};
use std::sync::Arc;
use tonic::Status;

/// Longest report, bytes. A healthy node's has some hundred.
const MAX_REPORT: usize = 64 << 10;

/// The last report of each node in this term.
#[derive(Default)]
pub(crate) struct HealthReports {
    last: Mutex<Reports>,
    returns: Mutex<Returns>,
}

impl HealthReports {
    /// Receives a node's report.
    pub(crate) fn receive(&self, node: &str, report: &[u8]) -> Result<(), Status> {
        if report.len() > MAX_REPORT {
            return Err(Status::invalid_argument("the report of the node's health is too long"));
        }
        let health: NodeHealth = serde_json::from_slice(report).map_err(|e| {
            Status::invalid_argument(format!("cannot read the report of the node's health: {e}"))
        })?;
        self.last.lock().insert(node.to_owned(), Arc::new(health));
        Ok(())
    }

    /// Notes that a node begins a session.
    pub(crate) fn handle_session(&self, state: &State, node: &str) {
        if state.nodes.get(node).is_some_and(|node| node.status.state == NodeState::Down) {
            self.returns.lock().handle_return(node, clock::now());
        }
    }

    /// The reports of all nodes that are in the cluster, without what a node's absence has left in them.
    pub(crate) fn of_members(&self, state: &State) -> Reports {
        let mut reports = self.last.lock();
        reports.retain(|node, _| state.nodes.contains_key(node));
        let mut reports = reports.clone();
        self.returns.lock().excuse(state, &mut reports, clock::now());
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_readable_reports_of_members_are_kept() {
        let reports = HealthReports::default();
        assert!(reports.receive("n", b"{}").is_ok());
        assert!(reports.receive("n", b"nothing").is_err());
        assert!(reports.receive("n", &vec![b' '; MAX_REPORT + 1]).is_err());
        assert_eq!(reports.last.lock().len(), 1);
        assert!(reports.of_members(&State::default()).is_empty());
        assert!(reports.last.lock().is_empty());
    }
}
