//! Translates between the node's table and counters, and the judge. Pure.
use shoal_decisions::traffic::{TaskStates, TrafficState};
use shoal_judge::{
    Channel, Judge, Lineup, Outcomes, Report, Source, Symptom, TroubleKind, Verdicts,
};
use shoal_lb::{Reach, Responses, id, outcomes_between};
use shoal_model::{
    Algorithm, AvoidedFor, AvoidedTask, IdleTasks, NodeHealth, NodeTable, OverloadedPort,
    Timestamp, TrafficTroubles,
};
use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

/// What was read for one round.
pub(crate) struct Readings<'a> {
    /// The programs' totals.
    pub(crate) responses: Responses,
    /// What the proxies have seen since the last round.
    pub(crate) reports: &'a [Report],
    pub(crate) states: &'a TaskStates<'a>,
}

#[derive(Default)]
pub(crate) struct Judgement {
    judge: Judge,
    /// `None` before the first round, whose totals may be old.
    before: Option<Responses>,
    /// The tasks of `indexed` by their hashes. Built only when there is traffic.
    tasks: HashMap<u64, TaskOf>,
    indexed: Weak<NodeTable>,
}

struct TaskOf {
    service: String,
    task: String,
}

/// What has happened at one port of the task with this hash.
struct News {
    task: u64,
    channel: Channel,
    outcomes: Outcomes,
}

impl Judgement {
    pub(crate) fn handle_round(
        &mut self,
        table: &Arc<NodeTable>,
        readings: Readings<'_>,
        now: Duration,
    ) -> Verdicts {
        let mut news = self.news_of_programs(readings.responses);
        news.extend(readings.reports.iter().map(|report| News {
            task: id(&report.task),
            channel: Channel { port: report.port, source: Source::Requests },
            outcomes: report.outcomes,
        }));
        // While a large deployment changes the table, only unknown tasks need a new index.
        let has_unknown = news.iter().any(|one| !self.tasks.contains_key(&one.task));
        if has_unknown && !self.indexed.ptr_eq(&Arc::downgrade(table)) {
            self.index(table);
        }
        for News { task, channel, outcomes } in news {
            if let Some(TaskOf { service, task }) = self.tasks.get(&task) {
                self.judge.handle_outcomes(service, task, channel, &outcomes, now);
            }
        }
        self.judge.handle_round(|service| lineup(table, readings.states, service), now);
        self.judge.verdicts()
    }

    fn news_of_programs(&mut self, responses: Responses) -> Vec<News> {
        let before = self.before.as_ref().unwrap_or(&responses);
        let changed = responses.iter().filter(|(key, stats)| before.get(key) != Some(stats));
        let news = changed.filter_map(|(key, stats)| {
            // Shoal does not choose the task of other connections, or counts their requests.
            let source = match key.reach {
                reach if reach == Reach::Balanced as u8 => Source::Connections,
                reach if reach == Reach::Datagrams as u8 => Source::Datagrams,
                _ => return None,
            };
            let earlier = before.get(key).copied().unwrap_or_default();
            let channel = Channel { port: u16::from_be_bytes(key.port), source };
            Some(News { task: key.task, channel, outcomes: outcomes_between(&earlier, stats) })
        });
        let news = news.collect();
        self.before = Some(responses);
        news
    }

    fn index(&mut self, table: &Arc<NodeTable>) {
        let services = table.services.iter().filter(|service| !service.is_container());
        let tasks = services.flat_map(|service| {
            service.tasks.iter().map(|task| {
                (id(&task.id), TaskOf { service: service.id.clone(), task: task.id.clone() })
            })
        });
        self.tasks = tasks.collect();
        self.indexed = Arc::downgrade(table);
    }

    pub(crate) fn is_busy(&self, now: Duration) -> bool {
        self.judge.is_busy(now)
    }

    /// `time` is the time of day at `now`.
    pub(crate) fn troubles(&self, now: Duration, time: Timestamp) -> TrafficTroubles {
        let mut all = TrafficTroubles::default();
        for trouble in self.judge.troubles().into_iter().take(NodeHealth::MAX_ENTRIES) {
            let age = now.saturating_sub(trouble.since).as_nanos();
            let since = Timestamp(time.0.saturating_sub(age.try_into().unwrap_or(i64::MAX)));
            let service = trouble.service;
            match trouble.kind {
                TroubleKind::Avoided { task, symptom } => {
                    all.avoided.push(AvoidedTask { task, reason: reason(symptom), since });
                }
                TroubleKind::Overloaded { channel: Channel { port, source } } => {
                    let is_proxied = source == Source::Requests;
                    all.overloaded.push(OverloadedPort { service, port, is_proxied, since });
                }
                TroubleKind::Idle { mut tasks } => {
                    tasks.truncate(NodeHealth::MAX_ENTRIES);
                    all.idle.push(IdleTasks { service, tasks, since });
                }
            }
        }
        all
    }
}

fn lineup<'a>(table: &'a NodeTable, states: &TaskStates<'_>, service: &str) -> Option<Lineup<'a>> {
    let service = table.services.get(service)?;
    let options = &service.options;
    let serving = states.of(service).with_state(TrafficState::Serving);
    Some(Lineup {
        tasks: serving.map(|task| task.id.as_str()).collect(),
        is_sticky: options.affinity.is_some() || options.algorithm == Algorithm::Hash,
        prefers_some: options.prefer_local || options.near_limit.is_some(),
    })
}

fn reason(symptom: Symptom) -> AvoidedFor {
    match symptom {
        Symptom::Silent => AvoidedFor::Silence,
        Symptom::Failing => AvoidedFor::Failures,
        Symptom::Lossy => AvoidedFor::Loss,
        Symptom::Slow => AvoidedFor::Slowness,
        Symptom::Hasty => AvoidedFor::Other,
    }
}

#[cfg(test)]
mod tests;
