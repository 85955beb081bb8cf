//! Which directions a node follows, and when it grants a lease. Times are those of a clock that never
//! goes back.
use shoal_model::{
    Timestamp,
    bugs::{self, Bug},
    standby::{Duties, PairId},
};
use std::{collections::BTreeMap, time::Duration};

/// How long a writer may run after it has asked.
pub const LEASE: Duration = Duration::from_secs(30);
/// How long a standby waits. The rest is for the writer's node to notice, and for clocks that drift.
const FENCE: Duration = Duration::from_secs(35);

/// One node's side of its pairs, while its daemon runs.
#[derive(Default)]
pub struct StandbyNode {
    duties: Duties,
    /// The ticket of its last report, and the time of that.
    ticket: Option<(u64, Duration)>,
    /// When it has learnt of each takeover.
    fences: BTreeMap<(PairId, Timestamp), Duration>,
}

impl StandbyNode {
    /// The present duties.
    pub fn duties(&self) -> &Duties {
        &self.duties
    }

    /// Takes the ticket of directions, and that of the report which responds to them. Returns when the
    /// leases that they grant end, or `None` if they must be ignored.
    pub fn handle_ticket(
        &mut self,
        given: Option<u64>,
        next: u64,
        now: Duration,
    ) -> Option<Duration> {
        let (last, reported) = self.ticket.replace((next, now))?;
        let asked = if bugs::active(Bug::CountLeaseFromGrant) { now } else { reported };
        (given == Some(last)).then_some(asked + LEASE)
    }

    /// Takes duties that are on the disk.
    pub fn handle_saved(&mut self, duties: Duties, now: Duration) {
        let fences = duties.keeps.iter().filter_map(|(id, duty)| {
            let key = (*id, duty.pair.takeover.as_ref()?.began);
            Some((key, self.fences.get(&key).copied().unwrap_or(now)))
        });
        self.fences = fences.collect();
        self.duties = duties;
    }

    /// Whether this node, as the standby, grants a lease to the node that asks.
    pub fn grants(&self, pair: PairId, caller: &str) -> bool {
        self.duties.keeps.get(&pair).is_some_and(|duty| {
            duty.pair.writer == caller
                && (duty.pair.takeover.is_none() || bugs::active(Bug::GrantWhileFencing))
        })
    }

    /// The beginning of the pair's takeover, once all leases from before it have ended.
    pub fn fenced(&self, pair: PairId, now: Duration) -> Option<Timestamp> {
        let ((_, began), learnt) = self.fences.iter().find(|((id, _), _)| *id == pair)?;
        (now >= *learnt + FENCE || bugs::active(Bug::SkipFence)).then_some(*began)
    }
}
