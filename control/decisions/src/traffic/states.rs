//! Gives each task one state, from the leader's table and from what one node observes. Plans, names,
//! reports and metrics all read that state. Pure.
use super::pooled_with;
use shoal_model::{NodeTable, TableService, TableTask};
use std::collections::{BTreeMap, BTreeSet};

/// What a task is to the traffic of one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrafficState {
    /// It gets new connections.
    Serving,
    /// It runs, but its readiness check keeps new connections away.
    Withdrawn,
    /// Its container has ended on this node, and the leader has yet to hear of that.
    Exited,
    /// Its container is started, but does not serve yet.
    Starting,
    /// It would serve, but its node is silent and the service has other tasks.
    Unreachable,
    /// Its node has been silent for long, and it has been replaced. Such a task never reports its
    /// end, so the leader lists it for a day. The node leaves it out of every table.
    Lost,
    /// It waits to start, is unhealthy, or stops.
    Out,
}

impl TrafficState {
    /// Whether the service's names list the task. Clients cache answers, so the names do not follow
    /// readiness checks, and wait for the leader's word on an exit.
    pub fn is_named(self) -> bool {
        matches!(self, Self::Serving | Self::Withdrawn | Self::Exited)
    }
}

/// How long another node has not responded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Silence {
    /// A link may have failed for a moment, which must not end connections.
    Brief,
    /// Long enough for the leader to mark the node as down.
    Lasting,
}

/// What a node knows before the leader does. The default is the leader's own view.
#[derive(Default)]
pub struct Observations<'a> {
    /// The node's ID.
    pub own_node: Option<&'a str>,
    /// IDs of the tasks whose containers run on the node.
    pub running: BTreeSet<&'a str>,
    /// The peers that do not respond, by their IDs.
    pub silent: BTreeMap<&'a str, Silence>,
}

impl Observations<'_> {
    fn may_run(&self, task: &TableTask) -> bool {
        self.own_node != Some(&task.node_id) || self.running.contains(task.id.as_str())
    }

    fn silence_of(&self, task: &TableTask) -> Option<Silence> {
        self.silent.get(task.node_id.as_str()).copied()
    }

    fn is_usable(&self, task: &TableTask) -> bool {
        task.serving
            && !task.admission.is_withdrawn
            && self.may_run(task)
            && self.silence_of(task).is_none()
    }
}

/// The states of all tasks in a table.
#[derive(Default)]
pub struct TaskStates<'a> {
    observed: Observations<'a>,
    /// IDs of the checked services whose pool has a usable task. Empty without silent nodes.
    pooled_with_usable: BTreeSet<String>,
    /// The same for a task that serves by the leader's word.
    pooled_with_serving: BTreeSet<String>,
}

impl<'a> TaskStates<'a> {
    /// Reads the table only if a node is silent.
    pub fn new(table: &NodeTable, observed: Observations<'a>) -> TaskStates<'a> {
        if observed.silent.is_empty() {
            return TaskStates { observed, ..TaskStates::default() };
        }
        TaskStates {
            pooled_with_usable: pooled_with(table, |task| observed.is_usable(task)),
            pooled_with_serving: pooled_with(table, |task| task.serving),
            observed,
        }
    }

    /// The states of one service's tasks.
    pub fn of<'s>(&self, service: &'s TableService) -> ServiceStates<'s, '_> {
        let observed = &self.observed;
        let has_silence = !observed.silent.is_empty();
        let has_usable = has_silence
            && (self.pooled_with_usable.contains(&service.id)
                || service.tasks.iter().any(|task| observed.is_usable(task)));
        let has_serving = has_silence
            && (self.pooled_with_serving.contains(&service.id)
                || service.tasks.iter().any(|task| task.serving));
        let mut states =
            ServiceStates { service, observed, has_usable, has_serving, is_starting: false };
        // The task of a node that is down looks like a starting one.
        let rules_out_start = |(task, state): (&TableTask, TrafficState)| {
            state.is_named() || task.is_starting() && observed.silence_of(task).is_some()
        };
        let is_starting =
            !service.options.stack_networks.is_empty() && !states.listed().any(rules_out_start);
        states.is_starting = is_starting;
        states
    }
}

/// The states of one service's tasks.
#[derive(Clone, Copy)]
pub struct ServiceStates<'s, 'a> {
    service: &'s TableService,
    observed: &'a Observations<'a>,
    /// Whether clients can avoid the silent nodes. If not, a connection to them may still succeed.
    has_usable: bool,
    /// Whether clients have anywhere else to go. If not, their connections may outlast the silence.
    has_serving: bool,
    /// Whether it belongs to a stack, and no task serves yet.
    is_starting: bool,
}

impl<'s, 'a> ServiceStates<'s, 'a> {
    /// The state of one of the service's tasks.
    pub fn state(self, task: &TableTask) -> TrafficState {
        let silence = self.observed.silence_of(task);
        let may_run = self.observed.may_run(task);
        // Without a quorum no leader removes a dead primary, but its successor withdraws it.
        let is_unused = task.admission.is_withdrawn && !task.admission.serves_second_name;
        if silence == Some(Silence::Lasting) && self.has_serving && (!task.serving || is_unused) {
            TrafficState::Lost
        } else if task.is_starting() && may_run {
            TrafficState::Starting
        } else if !task.serving {
            TrafficState::Out
        } else if silence.is_some() && self.has_usable {
            TrafficState::Unreachable
        } else if !may_run {
            TrafficState::Exited
        } else if task.admission.is_withdrawn {
            TrafficState::Withdrawn
        } else {
            TrafficState::Serving
        }
    }

    /// The tasks that are not lost, with their states.
    pub fn listed(self) -> impl Iterator<Item = (&'s TableTask, TrafficState)> + Clone {
        let all = self.service.tasks.iter().map(move |task| (task, self.state(task)));
        all.filter(|(_, state)| *state != TrafficState::Lost)
    }

    /// The tasks that are not lost.
    pub fn tasks(self) -> impl Iterator<Item = &'s TableTask> + Clone {
        self.listed().map(|(task, _)| task)
    }

    /// The tasks in one state.
    pub fn with_state(self, wanted: TrafficState) -> impl Iterator<Item = &'s TableTask> + Clone {
        self.service.tasks.iter().filter(move |task| self.state(task) == wanted)
    }

    /// Whether the task's node does not respond.
    pub fn is_silent(self, task: &TableTask) -> bool {
        self.observed.silence_of(task).is_some()
    }

    /// Whether callers on the stack's own networks get the starting tasks, because a task may become
    /// healthy only after another service has set it up. The callers of a canary have other tasks to
    /// go to, and a check or a wait asks for a ready task.
    pub fn offers_starting_tasks(self) -> bool {
        let options = &self.service.options;
        self.is_starting
            && options.canary.is_none()
            && !options.is_checked
            && options.wait_seconds.is_none()
    }

    /// The tasks behind the own name and address of a group's member, within its stack and while none
    /// serves. Members must find each other before they are healthy, and such a name has nowhere
    /// else to lead.
    pub fn unready_members(self) -> Vec<&'s TableTask> {
        if !self.is_starting || self.service.options.group().is_none() {
            return Vec::new();
        }
        let unready = self.listed().filter(|(_, state)| {
            matches!(state, TrafficState::Starting | TrafficState::Unreachable)
        });
        unready.map(|(task, _)| task).collect()
    }

    /// Whether the service's VIPs or names send new connections to the task.
    pub fn gets_connections(self, task: &TableTask) -> bool {
        match self.state(task) {
            TrafficState::Serving => true,
            TrafficState::Starting => self.offers_starting_tasks(),
            _ => false,
        }
    }
}
