//! Makes the replicas of services follow their load.
//!
//! A service *needs* as many replicas as bring each task to its target. It gets more as soon as it needs a
//! tenth more than it has. It gets fewer when it has not needed them for its whole waiting time, and only
//! if nothing was missing of that time. The scaler changes nothing but the number.
mod explanation;
mod load;
mod sight;

pub use load::RequestLoad;
pub use sight::Sight;

use crate::serving::{Serving, is_backend};
use load::{CpuUse, InProgress, REQUEST_HORIZON};
use shoal_labels::name;
use shoal_model::{
    Change, Fault, Finding, Object, ObjectKind, Scaling, Service, Severity, State, Task, Timestamp,
    UpdateState, replicas_of, set_replicas,
};
use sight::{Gap, SilentNodes};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

/// How often [`Scaler::scale`] is to be called.
pub const SCALE_INTERVAL: Duration = Duration::from_secs(1);
/// Load up to this multiple of the target adds no replica.
const TOLERANCE: f64 = 1.1;
/// The replicas rise to twice the running tasks, or by this many. Requests pile up while tasks start, and
/// would ask for far more than is needed afterwards.
const MIN_STEP: u64 = 4;
/// Too much load, or requests that cannot be counted, are a fault after this time. A withdrawn task
/// no longer counts as warming up after it.
const PATIENCE: Duration = Duration::from_secs(15);

/// The load of all services that are scaled. It lasts for one term, and is bounded by their number and
/// that of their tasks.
///
/// `follow` and `handle_*` take input; call `follow` before the others. `poll_wakes` and `scale` return
/// changes. Times are those of a monotonic clock.
#[derive(Debug, Default)]
pub struct Scaler {
    /// The version of the state that was followed last.
    version: Option<u64>,
    services: BTreeMap<String, Scaled>,
    /// Services that may sleep, and have had a request since the last `poll_wakes`.
    called: BTreeSet<String>,
}

#[derive(Debug)]
struct Scaled {
    scaling: Scaling,
    requests: InProgress,
    cpu: CpuUse,
    /// What it has needed within its waiting time. An entry is dropped when a later one is as high, so the
    /// first is the highest.
    needs: VecDeque<(Timestamp, u64)>,
    /// When something was last missing, or forbade fewer replicas.
    held: Timestamp,
    /// When it last had a request, or was starting for one.
    used: Option<Timestamp>,
    /// Since when it needs more than its maximum, and how many now.
    overload: Option<(Timestamp, u64)>,
    /// Since when some of its requests cannot be counted, and why.
    gap: Option<(Timestamp, Gap)>,
    /// What its load needed at the last decision, if all of that was known.
    need: Option<u64>,
    /// Since when each running task passes no readiness check, by its ID.
    withdrawn_since: BTreeMap<String, Timestamp>,
}

impl Scaler {
    /// Reads the labels of services that have changed.
    pub fn follow(&mut self, state: &State, now: Timestamp) {
        let touched = self.version.replace(state.version).and_then(|at| state.touched_since(at));
        match touched {
            Some(touched) => touched
                .filter(|(kind, _)| *kind == ObjectKind::Service)
                .for_each(|(_, id)| self.follow_service(state, id, now)),
            None => {
                self.services.retain(|id, _| state.services.contains_key(id));
                state.services.keys().for_each(|id| self.follow_service(state, id, now));
            }
        }
    }

    fn follow_service(&mut self, state: &State, id: &str, now: Timestamp) {
        let Some(scaling) = state.service_config(id).scaling else {
            self.services.remove(id);
            return;
        };
        let scaled = self.services.entry(id.to_owned()).or_insert_with(|| Scaled {
            scaling,
            requests: InProgress::default(),
            cpu: CpuUse::default(),
            needs: VecDeque::new(),
            held: now,
            used: None,
            overload: None,
            gap: None,
            need: None,
            withdrawn_since: BTreeMap::new(),
        });
        if scaled.scaling != scaling {
            (scaled.scaling, scaled.held) = (scaling, now);
            scaled.needs.clear();
        }
    }

    /// Whether no service is scaled.
    pub fn is_idle(&self) -> bool {
        self.services.is_empty()
    }

    /// Takes what a proxy has counted of a service.
    pub fn handle_requests(&mut self, service: &str, load: RequestLoad, now: Timestamp) {
        let Some(scaled) = self.services.get_mut(service) else { return };
        scaled.requests.add(load, now);
        if load.is_used {
            scaled.used = Some(now);
            self.called.extend((scaled.scaling.min == 0).then(|| service.to_owned()));
        }
    }

    /// Takes a task's use of CPU, in thousandths.
    pub fn handle_cpu(&mut self, task: &Task, millicores: u64, now: Timestamp) {
        if let Some(scaled) = self.services.get_mut(&task.service_id).filter(|_| task.is_wanted()) {
            scaled.cpu.add(&task.id, millicores, now);
        }
    }

    /// Takes note that reports were lost.
    pub fn handle_loss(&mut self, now: Timestamp) {
        self.services.values_mut().for_each(|scaled| scaled.held = now);
    }

    /// A first replica for each service without one that has just been called. If the state refuses it,
    /// [`Scaler::scale`] returns it again.
    pub fn poll_wakes(&mut self, state: &State) -> Vec<Change> {
        let called = std::mem::take(&mut self.called);
        let called = called.iter().filter(|id| self.services.contains_key(*id));
        let asleep = called.filter_map(|id| state.services.get(id));
        asleep.filter(|one| replicas_of(&one.spec) == 0).map(|one| with_replicas(one, 1)).collect()
    }

    /// The services whose replicas have to change.
    pub fn scale(&mut self, state: &State, sight: &Sight, now: Timestamp) -> Vec<Change> {
        let silent = SilentNodes::of(state, sight);
        let changes = self.services.iter_mut().filter_map(|(id, scaled)| {
            let service = state.services.get(id)?;
            let gap = scaled
                .scaling
                .counts_requests()
                .then(|| silent.gap(service, &scaled.scaling))
                .flatten();
            scaled.gap = gap.map(|gap| (scaled.gap.as_ref().map_or(now, |(since, _)| *since), gap));
            let replicas = scaled.replicas(state, service, now);
            (replicas != replicas_of(&service.spec)).then(|| with_replicas(service, replicas))
        });
        changes.collect()
    }

    /// Services that cannot follow their load. `wall` is the time of day.
    pub fn findings(&self, state: &State, now: Timestamp, wall: Timestamp) -> Vec<Finding> {
        let mut all = Vec::new();
        for (id, scaled) in &self.services {
            let Some(service) = state.services.get(id) else { continue };
            let mut note = |fault, since: Timestamp, what, remedy: &str| {
                all.extend((now.since(since) >= PATIENCE).then(|| Finding {
                    severity: Severity::Warning,
                    fault,
                    object: format!("service {}", service.name()),
                    what,
                    since: Some(Timestamp(wall.0 - (now.0 - since.0))),
                    remedy: remedy.to_owned(),
                }));
            };
            if let Some((since, need)) = scaled.overload {
                let max = scaled.scaling.max;
                let what =
                    format!("the service's load needs {need} replicas, and its maximum is {max}");
                let remedy = concat!(
                    "raise its label ",
                    name!(SCALE_MAX),
                    ", or find out what slows its tasks"
                );
                note(Fault::AtMaximum, since, what, remedy);
            }
            if let Some((since, gap)) = &scaled.gap {
                let (cause, remedy) = gap.words();
                let what = format!("the service is not scaled down, because {cause}");
                note(Fault::LoadUnknown, *since, what, remedy);
            }
        }
        all
    }
}

impl Scaled {
    /// The replicas that the service is to have now.
    fn replicas(&mut self, state: &State, service: &Service, now: Timestamp) -> u64 {
        let Scaling { max, down_after, .. } = self.scaling;
        let present = replicas_of(&service.spec);
        let tasks = state.tasks_of_service(&service.id);
        let running: Vec<&Task> = tasks.filter(|task| is_backend(state, task)).collect();
        let lost = self.lost_capacity(state, service, &running, now);
        let (least, most) = self.load(&running, now);
        let least = least + lost;
        let most = most.map(|most| most + lost);
        self.need = most.filter(|_| self.gap.is_none()).map(|most| most.ceil() as u64);
        let exceeds = |replicas: u64| least > replicas as f64 * TOLERANCE;
        let since = self.overload.map_or(now, |(since, _)| since);
        self.overload = (present >= max && exceeds(max)).then_some((since, least.ceil() as u64));
        let update = service.update_status.as_ref();
        if most.is_none()
            || self.gap.is_some()
            || update.is_some_and(|update| update.in_progress() || update.is_paused())
        {
            self.held = now;
        }
        // Otherwise a task whose image takes long to arrive would never start.
        if present > 0 && running.is_empty() {
            self.used = Some(now);
        }
        let highest = self.note_need(most.unwrap_or(least).ceil() as u64, now);
        let wanted = if present > 0 && exceeds(present) && may_grow(service, &running) {
            let running = running.len() as u64;
            (least.ceil() as u64).min(running + running.max(MIN_STEP)).max(present)
        } else if now.since(self.held) >= down_after.max(REQUEST_HORIZON) {
            highest.min(present)
        } else {
            present
        };
        let is_used = self.used.is_some_and(|used| now.since(used) < down_after);
        let cannot_be_woken = (self.gap.as_ref())
            .is_some_and(|(since, gap)| gap.loses_requests() && now.since(*since) >= PATIENCE);
        self.scaling.bounded(wanted.max(u64::from(is_used || cannot_be_woken)))
    }

    /// The number of replicas that run, but take no load because they stay withdrawn. It is at most
    /// the number of ready ones, since more tasks do not help if none becomes ready.
    fn lost_capacity(
        &mut self,
        state: &State,
        service: &Service,
        running: &[&Task],
        now: Timestamp,
    ) -> f64 {
        let before = std::mem::take(&mut self.withdrawn_since);
        let mut ready = 0;
        for task in running {
            match Serving::of(state, task) {
                Serving::Withdrawn => {
                    let since = before.get(&task.id).copied().unwrap_or(now);
                    self.withdrawn_since.insert(task.id.clone(), since);
                }
                Serving::Ready => ready += 1,
                Serving::SecondName | Serving::No => {}
            }
        }
        let lasting = self.withdrawn_since.values().filter(|since| now.since(**since) >= PATIENCE);
        let lost = lasting.count().min(ready);
        if lost > 0 && state.service_config(&service.id).traffic.is_single() {
            0.0
        } else {
            lost as f64
        }
    }

    /// The load as a number of replicas: at least, and at most, if that is known.
    fn load(&mut self, running: &[&Task], now: Timestamp) -> (f64, Option<f64>) {
        let by_requests = self.scaling.requests.map_or(0.0, |each| self.requests.mean(now) / each);
        let (least, most) = self.cpu.sum(running, now);
        let Some(each) = self.scaling.millicores else { return (by_requests, Some(by_requests)) };
        let replicas = |millicores: f64| by_requests.max(millicores / each as f64);
        (replicas(least), most.map(replicas))
    }

    /// Returns the highest need within the waiting time. Whether the last replica is needed depends on
    /// requests alone, since no task is without any use of CPU.
    fn note_need(&mut self, need: u64, now: Timestamp) -> u64 {
        let Scaling { max, down_after, .. } = self.scaling;
        let need = if need > 1 { need.min(max) } else { 0 };
        self.needs.retain(|(at, earlier)| *earlier > need && now.since(*at) < down_after);
        self.needs.push_back((now, need));
        self.needs.front().map_or(need, |(_, highest)| *highest)
    }
}

/// New tasks have the present specification, and no update watches them. So a release gets more of them
/// only when it has most of the tasks already. A bad release is often what makes the load rise.
fn may_grow(service: &Service, running: &[&Task]) -> bool {
    let is_new = |task: &&&Task| {
        task.spec_version == service.spec_version
            || service.placement_versions.contains(&task.spec_version)
    };
    match service.update_status.as_ref().map(|update| update.state) {
        Some(UpdateState::Paused | UpdateState::RollbackPaused) => false,
        Some(UpdateState::Updating) => running.iter().filter(is_new).count() * 2 > running.len(),
        _ => true,
    }
}

/// It is no new specification: the previous one and the update's status stay, and clients that have read
/// the service before may still update it.
fn with_replicas(present: &Service, replicas: u64) -> Change {
    let mut service = present.clone();
    set_replicas(&mut service.spec, replicas);
    service.replaced_version.get_or_insert(present.meta.version.saturating_sub(1));
    Change::Put(Object::Service(Arc::new(service)))
}

#[cfg(test)]
mod tests;
