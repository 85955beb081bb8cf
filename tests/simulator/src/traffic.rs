//! Requests to services, the proxies that balance them, and their reports to the leader.
//!
//! Only a [`crate::Script`] has traffic. Each host sends an equal part of a service's requests. Its proxy ejects a
//! task after errors in a row, never the last one, and gives little to a new task and to a slow one. What a host counts while it
//! has no session is lost.
use crate::{
    event::Event,
    node::{ContainerState, Up},
    rng::Rng,
    time::{MS, Ns, SEC, ns},
    world::World,
};
use shoal_model::{
    CallCounts, CallReport, CallTarget, OutgoingCalls, Service, State, Task, TaskState,
    checks::Readiness,
};
use shoal_routes::{OUTSIDE_CALLER, ServiceTraffic, Traffic};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Time between two reports of a host.
const INTERVAL: Ns = SEC;
/// Errors in a row after which a proxy ejects a task.
const EJECTING_ERRORS: u32 = 5;
/// The first ejection lasts this long. Each further one doubles it.
const FIRST_EJECTION: Ns = 2 * SEC;
const LONGEST_EJECTION: Ns = 32 * SEC;
/// A new task's share grows from a tenth to all in this time.
const SLOW_START: Ns = 2 * SEC;
/// A task that is much slower than another gets one in so many of its turns,
const SHUNNED: u64 = 128;
/// after this many slow answers in a row.
const SLOW_ANSWERS: u32 = 8;

/// The requests to a service.
#[derive(Clone, Debug, Default)]
pub struct Load {
    /// Connections that each task opens in a second. They fail as often as its responses.
    pub calls: u64,
    /// The names of the services that each task keeps a connection to.
    pub callees: Vec<String>,
    /// Requests a second, from all hosts together.
    pub rate: u64,
    /// How the tasks of each image answer. Those of others have [`Answers::default`].
    pub images: BTreeMap<String, Answers>,
    /// Requests out of a thousand that fail at every task, as by a database.
    pub common_errors: u64,
    /// What such a cause adds to every answer's time.
    pub common_delay: Duration,
    /// New tasks in these slots fail a readiness check, as do those that fail all requests.
    pub withdrawn_slots: BTreeSet<u64>,
}

/// How a task answers.
#[derive(Clone, Copy, Debug)]
pub struct Answers {
    /// Errors out of a thousand.
    pub errors: u64,
    /// The mean time of an answer. Each takes from a half to one and a half of it.
    pub time: Duration,
    /// CPU time of a request.
    pub cpu: Duration,
    /// For this long after its start it refuses connections.
    pub deaf: Duration,
    /// For this long after its start it is ten times slower.
    pub cold: Duration,
}

impl Default for Answers {
    fn default() -> Answers {
        let (time, cpu) = (Duration::from_millis(20), Duration::from_millis(2));
        Answers { errors: 0, time, cpu, deaf: Duration::ZERO, cold: Duration::ZERO }
    }
}

/// Requests as their callers saw them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Served {
    /// All of them.
    pub requests: u64,
    /// Those with an error.
    pub failed: u64,
    /// Those that found no task. The proxy reports them as waiting.
    pub without_task: u64,
}

/// What a host sends to the leader.
#[derive(Default)]
pub(crate) struct TrafficReport {
    pub(crate) traffic: Traffic,
    /// Millicores of the host's own tasks, by their ids.
    pub(crate) cpu: BTreeMap<String, u64>,
    pub(crate) calls: CallReport,
    pub(crate) sampled_calls: CallReport,
}

/// All traffic of a simulation.
pub(crate) struct Requests {
    rng: Rng,
    /// By the names of the services.
    pub(crate) loads: BTreeMap<String, Load>,
    pub(crate) served: BTreeMap<String, Served>,
    /// What each host's proxy knows, by the ids of the tasks.
    proxies: Vec<BTreeMap<String, Backend>>,
    /// CPU time of each task since its host's last report.
    cpu: BTreeMap<String, Ns>,
}

/// A task as one proxy knows it.
#[derive(Clone, Copy, Default)]
struct Backend {
    known_since: Ns,
    errors_in_a_row: u32,
    slow_in_a_row: u32,
    ejection: Ns,
    ejected_until: Ns,
}

impl Backend {
    fn weight(&self, now: Ns) -> u64 {
        let age = now.saturating_sub(self.known_since);
        let turns = if self.slow_in_a_row < SLOW_ANSWERS { SHUNNED } else { 1 };
        if self.ejected_until > now { 0 } else { turns * (100 * age / SLOW_START).clamp(10, 100) }
    }

    fn note(&mut self, is_error: bool, is_last: bool, now: Ns) {
        self.errors_in_a_row = if is_error { self.errors_in_a_row + 1 } else { 0 };
        if self.errors_in_a_row >= EJECTING_ERRORS && !is_last {
            self.ejection = (self.ejection * 2).clamp(FIRST_EJECTION, LONGEST_EJECTION);
            self.ejected_until = now + self.ejection;
        }
    }
}

impl Requests {
    /// One task's own connections during an interval.
    fn connect(&mut self, state: &State, task: &str) -> Option<Vec<OutgoingCalls>> {
        let task = state.tasks.get(task)?;
        let service = state.services.get(&task.service_id)?;
        let load = self.loads.get(service.name()).filter(|load| load.calls > 0)?;
        let errors = load.images.get(image(task))?.errors;
        let failed = (0..load.calls).filter(|_| self.rng.chance(errors)).count() as u64;
        let counts = CallCounts { succeeded: load.calls - failed, failed, denied: 0 };
        Some(vec![OutgoingCalls { target: CallTarget::Internet { port: 443 }, counts }])
    }

    /// One task's open connections to other services.
    fn open_connections(&self, state: &State, task: &str) -> Option<Vec<OutgoingCalls>> {
        let service = state.services.get(&state.tasks.get(task)?.service_id)?;
        let load = self.loads.get(service.name()).filter(|load| !load.callees.is_empty())?;
        let open = load.callees.iter().map(|name| OutgoingCalls {
            target: CallTarget::Service { name: name.clone(), port: 5432 },
            counts: CallCounts { succeeded: 1, ..CallCounts::default() },
        });
        Some(open.collect())
    }

    /// One host's requests to a service during the interval that ends at `now`.
    fn send(&mut self, host: usize, name: &str, tasks: &[&Task], now: Ns) -> ServiceTraffic {
        let mut traffic = ServiceTraffic { name: name.to_owned(), ..ServiceTraffic::default() };
        let (load, hosts) = (&self.loads[name], self.proxies.len() as u64);
        let count = (load.rate + self.rng.below(hosts)) / hosts;
        let served = self.served.entry(name.to_owned()).or_default();
        let proxy = &mut self.proxies[host];
        let new = Backend { known_since: now - INTERVAL, ..Backend::default() };
        let mut backends: Vec<Backend> =
            tasks.iter().map(|task| proxy.get(&task.id).copied().unwrap_or(new)).collect();
        let answers_of = |task: &Task| load.images.get(image(task)).copied().unwrap_or_default();
        let fastest = tasks.iter().map(|task| ns(answers_of(task).time)).min().unwrap_or(0);
        for n in 0..count {
            let at = now - INTERVAL + n * INTERVAL / count;
            served.requests += 1;
            let mut weights: Vec<u64> = backends.iter().map(|backend| backend.weight(at)).collect();
            if weights.iter().all(|weight| *weight == 0) {
                weights.fill(1);
            }
            let is_last = weights.iter().filter(|weight| **weight > 0).count() == 1;
            // A request whose connection is refused goes to another task.
            let chosen = loop {
                if weights.iter().all(|weight| *weight == 0) {
                    break None;
                }
                let index = self.rng.weighted(&weights);
                let answers = answers_of(tasks[index]);
                let age = at.saturating_sub(backends[index].known_since);
                let tally = traffic.tasks.entry(tasks[index].id.clone()).or_default();
                if age >= ns(answers.deaf) {
                    break Some((index, answers, age < ns(answers.cold)));
                }
                tally.record_refusal(Duration::ZERO);
                backends[index].note(true, is_last, at);
                weights[index] = 0;
            };
            let Some((index, answers, is_cold)) = chosen else {
                served.without_task += 1;
                traffic.waiting += 1;
                traffic.busy_micros += (now - at) / 1_000;
                continue;
            };
            let mean = ns(answers.time) * if is_cold { 10 } else { 1 };
            let slow = &mut backends[index].slow_in_a_row;
            *slow = if mean > 2 * fastest { *slow + 1 } else { 0 };
            let took = Duration::from_nanos(self.rng.between(mean / 2, mean * 3 / 2));
            let took = took + load.common_delay;
            let is_error = self.rng.chance(answers.errors) || self.rng.chance(load.common_errors);
            let id = &tasks[index].id;
            traffic.tasks.entry(id.clone()).or_default().record(took, is_error);
            traffic.callers.entry(OUTSIDE_CALLER.to_owned()).or_default().record(took, is_error);
            traffic.busy_micros += ns(took) / 1_000;
            *self.cpu.entry(id.clone()).or_default() += ns(answers.cpu);
            backends[index].note(is_error, is_last, at);
            served.failed += u64::from(is_error);
        }
        proxy.extend(tasks.iter().map(|task| task.id.clone()).zip(backends));
        traffic
    }
}

pub(crate) fn image(task: &Task) -> &str {
    task.spec.container_spec.as_ref().and_then(|c| c.image.as_deref()).unwrap_or_default()
}

impl World {
    /// Starts the hosts' reports, each at another time of the interval.
    pub(crate) fn begin_traffic(&mut self) {
        let (mut rng, hosts) = (self.rng.fork(), self.config.hosts);
        for host in 0..hosts {
            self.after(INTERVAL + rng.below(INTERVAL), Event::Traffic { host });
        }
        self.requests = Some(Requests {
            rng,
            loads: BTreeMap::new(),
            served: BTreeMap::new(),
            proxies: vec![BTreeMap::new(); hosts],
            cpu: BTreeMap::new(),
        });
    }

    /// A host makes an interval's requests and reports them.
    pub(crate) fn report_traffic(&mut self, host: usize) {
        self.after(INTERVAL, Event::Traffic { host });
        let has_power = self.hosts[host].power;
        let Some(mut requests) = self.requests.take_if(|_| has_power) else { return };
        let (state, mut report) = (self.checks.state(), TrafficReport::default());
        report.traffic.micros = INTERVAL / 1_000;
        for service in state.services.values() {
            if requests.loads.contains_key(service.name()) {
                let tasks = self.serving(state, service);
                let traffic = requests.send(host, service.name(), &tasks, self.now);
                if !traffic.tasks.is_empty() || traffic.waiting > 0 {
                    report.traffic.services.insert(service.id.clone(), traffic);
                }
            }
        }
        for (task, container) in &self.agents[host].containers {
            if container.state == ContainerState::Running {
                let used = requests.cpu.remove(&**task).unwrap_or(0);
                report.cpu.insert(task.to_string(), used / (INTERVAL / SEC) / MS);
                if let Some(calls) = requests.connect(state, task) {
                    report.calls.insert(task.to_string(), calls);
                }
                if let Some(calls) = requests.open_connections(state, task) {
                    report.sampled_calls.insert(task.to_string(), calls);
                }
            }
        }
        self.requests = Some(requests);
        if let Some(conn) = self.agents[host].session() {
            self.send_up(conn, Up::Traffic(Box::new(report)));
        }
    }

    /// The result of a running task's readiness check, if its service has one.
    pub(crate) fn readiness(&self, task: &str) -> Option<Readiness> {
        let state = self.checks.state();
        let task = state.tasks.get(task)?;
        let service = state.services.get(&task.service_id)?;
        let load = self.requests.as_ref().and_then(|requests| requests.loads.get(service.name()));
        let is_unlucky =
            self.config.has_checks && task.id.bytes().map(u32::from).sum::<u32>() % 3 == 0;
        let fails = is_unlucky
            || load.is_some_and(|load| {
                let is_broken = load.images.get(image(task)).is_some_and(|own| own.errors >= 1_000);
                is_broken || load.withdrawn_slots.contains(&task.slot)
            });
        let result = if fails { Readiness::Withdrawn } else { Readiness::Ready };
        state.service_config(&service.id).traffic.is_checked.then_some(result)
    }

    /// The tasks of a service that get requests.
    fn serving<'a>(&self, state: &'a State, service: &Service) -> Vec<&'a Task> {
        let runs = |task: &Task| {
            let mut containers = self.agents.iter().filter_map(|a| a.containers.get(&*task.id));
            containers.any(|container| container.state == ContainerState::Running)
        };
        let serves = |task: &&Task| {
            task.desired == TaskState::Running
                && task.status.state == TaskState::Running
                && runs(task)
                && self.readiness(&task.id) != Some(Readiness::Withdrawn)
        };
        state.tasks_of_service(&service.id).filter(serves).collect()
    }
}
