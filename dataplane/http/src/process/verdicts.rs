//! The exchange with the node's judge: verdicts in, outcomes out. Verdicts go to memory that the
//! workers share, so an idle worker is not woken.
use super::Process;
use crate::worker::Order;
use shoal_judge::{Outcomes, Report, Verdicts};
use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct TaskPort {
    task: String,
    port: u16,
}

impl Process {
    pub(super) async fn judge(&self, verdicts: &Verdicts) -> Vec<Report> {
        let has_stranded_requests = self.apply_verdicts(verdicts);
        if !self.shared.has_outcomes.swap(false, Relaxed) && !has_stranded_requests {
            return Vec::new();
        }
        let mut sums = BTreeMap::<TaskPort, Outcomes>::new();
        let reports = self.ask_workers(Order::Judge).await.into_iter().flatten();
        for Report { task, port, outcomes } in reports {
            sums.entry(TaskPort { task, port }).or_default().add(&outcomes);
        }
        let report = |(TaskPort { task, port }, outcomes)| Report { task, port, outcomes };
        sums.into_iter().map(report).collect()
    }

    /// Returns whether requests wait at a task that has been given up.
    fn apply_verdicts(&self, verdicts: &Verdicts) -> bool {
        let had_verdicts = self.has_verdicts.replace(!verdicts.is_empty());
        if verdicts.is_empty() && !had_verdicts {
            return false;
        }
        let now = self.shared.started.elapsed();
        let snapshot = self.snapshot.borrow();
        let mut has_stranded_requests = false;
        for (target, common) in snapshot.targets.all().filter(|(target, _)| target.is_task()) {
            let verdict = verdicts.get(target.name()).copied();
            if verdict != common.verdict(now) {
                tracing::debug!(
                    task = target.name(),
                    port = target.port,
                    reason = ?verdict,
                    "a task's share of requests has changed"
                );
            }
            common.handle_verdict(verdict, now);
            has_stranded_requests |= common.is_given_up(now) && common.load() > 0;
        }
        has_stranded_requests
    }
}
