//! Runs the judge: reads the outcomes from the load balancer and both proxies, and gives all three
//! the verdicts. The verdicts expire automatically when this task ends.
use super::Plane;
use crate::{
    judgement::{Judgement, Readings},
    tables::task_states,
};
use rustix::time::{ClockId, clock_gettime};
use shoal_common::{boxed, tick};
use shoal_judge::{ROUND, Report, Verdicts};
use shoal_model::{Timestamp, TrafficTroubles};
use std::{sync::Arc, time::Duration};
use tokio::{
    task::block_in_place,
    time::{Instant, sleep},
};

/// The time between two rounds without traffic.
const IDLE_ROUND: Duration = Duration::from_secs(1);
/// Reading the responses scans a large hash table, which would add a fifth to an idle node's CPU time. So
/// without a sign of traffic a round waits this long. Only kept connections give no such sign.
const QUIET_ROUND: Duration = Duration::from_secs(10);
/// With very many tasks, judging them uses at most this fraction (1/n) of one CPU's time.
const CPU_SHARE: u32 = 50;

/// A round that has found no traffic and no trouble.
#[derive(Clone, Copy)]
struct QuietRound {
    at: Instant,
    connections: u64,
}

impl QuietRound {
    fn holds(self, connections: u64, now: Instant) -> bool {
        self.connections == connections && now < self.at + QUIET_ROUND
    }
}

fn cpu_time_of_thread() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

impl Plane {
    /// Returns when the node has left the cluster.
    #[boxed]
    pub async fn judge_tasks(self: Arc<Self>) {
        self.opened().await;
        let origin = Instant::now();
        let mut judgement = Judgement::default();
        let mut verdicts = Verdicts::new();
        let mut reports = Vec::new();
        let mut last_round: Option<QuietRound> = None;
        while let Ok(connections) = self.with_lb(|lb| Ok(lb.connections_to_all())) {
            reports.extend(self.exchange_with_proxies(&verdicts).await);
            let start = Instant::now();
            if reports.is_empty() && last_round.is_some_and(|last| last.holds(connections, start)) {
                tick(IDLE_ROUND).await;
                continue;
            }
            let now = start - origin;
            let before = std::mem::take(&mut verdicts);
            let reported = std::mem::take(&mut reports);
            // Time spent waiting for a CPU is no reason to judge less often.
            let used_before = cpu_time_of_thread();
            let decided = block_in_place(|| self.judge_once(&mut judgement, &reported, now));
            let used = cpu_time_of_thread().saturating_sub(used_before);
            match decided {
                Ok(decided) => {
                    self.errors.clear("judge");
                    verdicts = decided;
                }
                Err(error) if self.errors.is_new("judge", &error.to_string()) => {
                    tracing::warn!("tasks are not judged by their traffic: {error:#}");
                }
                Err(_) => {}
            }
            let least_pause = (used * CPU_SHARE).min(IDLE_ROUND);
            if verdicts != before {
                reports = self.exchange_with_proxies(&verdicts).await;
            }
            let is_quiet = verdicts.is_empty()
                && !judgement.is_busy(now)
                && self.core.read().troubles.is_empty();
            last_round = is_quiet.then_some(QuietRound { at: start, connections });
            let period = if judgement.is_busy(now) { ROUND } else { IDLE_ROUND };
            if least_pause > period { sleep(least_pause) } else { tick(period) }.await;
        }
    }

    fn judge_once(
        &self,
        judgement: &mut Judgement,
        reports: &[Report],
        now: Duration,
    ) -> anyhow::Result<Verdicts> {
        let responses = self.with_lb(|lb| lb.responses())?;
        let verdicts = {
            let state = self.core.read();
            let states = &task_states(&state.table, &state.node, &state.local);
            judgement.handle_round(&state.table, Readings { responses, reports, states }, now)
        };
        let by_hash = verdicts.iter().map(|(task, verdict)| (shoal_lb::id(task), *verdict));
        self.with_lb(|lb| lb.set_verdicts(&by_hash.collect()))?;
        let time = Timestamp::from(std::time::SystemTime::now());
        let troubles = judgement.troubles(now, time);
        self.core.change(|state| state.handle_troubles(troubles));
        Ok(verdicts)
    }

    async fn exchange_with_proxies(&self, verdicts: &Verdicts) -> Vec<Report> {
        let mut reports = Vec::new();
        for proxy in [self.proxy.handle(), self.requests.handle()].into_iter().flatten() {
            reports.extend(proxy.judge(verdicts).await);
        }
        reports
    }

    /// What this node's traffic shows to be wrong with the services that it calls.
    pub fn traffic_troubles(&self) -> TrafficTroubles {
        self.core.read().troubles.clone()
    }
}
