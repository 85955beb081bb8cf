//! Rates per second, from two states of the nodes' load balancers. Pure.
use shoal_model::{BackendState, BalancedTask, Balancer, api::Balancers};
use std::{collections::BTreeMap, ops::AddAssign};

/// Rates of a task or a service.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) struct Rate {
    /// Open connections.
    pub(super) active: u64,
    /// New connections per second.
    pub(super) connections: f64,
    /// Bytes per second, in both directions.
    pub(super) bytes: f64,
    /// Failed connections per second.
    pub(super) errors: f64,
    /// Retransmitted segments per second.
    pub(super) retransmits: f64,
    /// Connections per second that were accepted, and ended without a response.
    pub(super) broken: f64,
    /// Responses per second whose time was measured.
    responses: f64,
    /// The sum of their times, in microseconds per second.
    response_micros: f64,
}

impl Rate {
    /// The mean time until a response begins. `None`: no response was measured.
    pub(super) fn mean_response_micros(&self) -> Option<u32> {
        (self.responses > 0.0).then(|| (self.response_micros / self.responses).round() as u32)
    }
}

impl AddAssign for Rate {
    fn add_assign(&mut self, other: Rate) {
        self.active += other.active;
        self.connections += other.connections;
        self.bytes += other.bytes;
        self.errors += other.errors;
        self.retransmits += other.retransmits;
        self.broken += other.broken;
        self.responses += other.responses;
        self.response_micros += other.response_micros;
    }
}

/// A task.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct TaskRate {
    pub(super) name: String,
    pub(super) node: String,
    pub(super) state: BackendState,
    pub(super) rate: Rate,
}

/// A service.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct ServiceRate {
    pub(super) name: String,
    pub(super) rate: Rate,
    pub(super) tasks: Vec<TaskRate>,
}

/// All rates that are shown.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Rates {
    /// Host name of the node, or the number of the nodes.
    pub(super) node: String,
    /// Host names of the nodes that have not answered.
    pub(super) missing: Vec<String>,
    pub(super) total: Rate,
    pub(super) services: Vec<ServiceRate>,
    /// Dropped packets per second, by reason, without those that are 0.
    pub(super) drops: BTreeMap<String, f64>,
}

impl Rates {
    /// The sum of all nodes. Each has its own counters and its own clock.
    pub(super) fn of_all(before: &Balancers, now: &Balancers) -> Rates {
        let missing = now.missing.iter().map(|missing| missing.node.clone()).collect();
        let mut sum = Rates { missing, ..Rates::default() };
        let mut services = BTreeMap::<String, (Rate, BTreeMap<String, TaskRate>)>::new();
        for (id, state) in &now.balancers {
            let rates = Rates::between(before.balancers.get(id).unwrap_or(state), state);
            sum.node = rates.node;
            sum.total += rates.total;
            for (reason, rate) in rates.drops {
                *sum.drops.entry(reason).or_default() += rate;
            }
            for service in rates.services {
                let (rate, tasks) = services.entry(service.name).or_default();
                *rate += service.rate;
                for task in service.tasks {
                    let first = TaskRate { rate: Rate::default(), ..task.clone() };
                    let known = tasks.entry(task.name).or_insert(first);
                    known.rate += task.rate;
                    // That one node avoids a task is worth seeing, though the others use it.
                    known.state = match (known.state, task.state) {
                        (BackendState::Ejected, _) | (_, BackendState::Ejected) => {
                            BackendState::Ejected
                        }
                        (one, other) => one.min(other),
                    };
                }
            }
        }
        let (answered, all) = (now.balancers.len(), now.balancers.len() + now.missing.len());
        if answered < all {
            sum.node = format!("{answered} of {all} nodes");
        } else if all > 1 {
            sum.node = format!("{all} nodes");
        }
        for (name, (rate, tasks)) in services {
            sum.services.push(ServiceRate { name, rate, tasks: tasks.into_values().collect() });
        }
        sum
    }

    /// Compares two states. If no time has passed between them, all rates are 0.
    pub(super) fn between(before: &Balancer, now: &Balancer) -> Rates {
        let seconds = now.time_nano.since(before.time_nano).as_secs_f64();
        // A counter that has decreased was reset.
        let rate = |old: u64, new: u64| match seconds > 0.0 {
            true => new.saturating_sub(old) as f64 / seconds,
            false => 0.0,
        };
        let old: BTreeMap<&str, &BalancedTask> =
            before.services.iter().flat_map(|s| &s.backends).map(|t| (t.id.as_str(), t)).collect();
        let none = BalancedTask::default();
        let of = |task: &BalancedTask| {
            // The counts of a new task began at 0.
            let old = old.get(task.id.as_str()).copied().unwrap_or(&none);
            let old_responses = old.responses.unwrap_or_default();
            let responses = task.responses.unwrap_or_default();
            Rate {
                active: task.active,
                connections: rate(old.connections, task.connections),
                bytes: rate(bytes(old), bytes(task)),
                errors: rate(old.refused + old.unanswered, task.refused + task.unanswered),
                retransmits: rate(old.retransmits, task.retransmits),
                broken: rate(old_responses.broken(), responses.broken()),
                responses: rate(old_responses.timed(), responses.timed()),
                response_micros: rate(old_responses.micros(), responses.micros()),
            }
        };
        let mut rates = Rates { node: now.node.clone(), ..Rates::default() };
        for service in &now.services {
            let mut sum = Rate::default();
            let tasks = service.backends.iter().map(|task| {
                let rate = of(task);
                sum += rate;
                TaskRate {
                    name: task.name.clone(),
                    node: task.node.clone(),
                    state: task.state,
                    rate,
                }
            });
            let tasks = tasks.collect();
            rates.total += sum;
            rates.services.push(ServiceRate { name: service.name.clone(), rate: sum, tasks });
        }
        let drops = now.drops.iter().map(|(reason, new)| {
            (reason.clone(), rate(before.drops.get(reason).copied().unwrap_or(0), *new))
        });
        rates.drops = drops.filter(|(_, rate)| *rate > 0.0).collect();
        rates
    }
}

fn bytes(task: &BalancedTask) -> u64 {
    task.traffic.map_or(0, |t| t.received_bytes.saturating_add(t.sent_bytes))
}
