//! The hosts' disks, like `runtime/volumes` and `control/node/volume-copies`, and the tasks that write to them.
use super::{Site, index_of, routine::is_mistyped};
use crate::volumes::VolumeCopy;
use shoal_common::kept_volumes::{KeptName, Reason, TIME_FORMAT};
use shoal_decisions::standby::{StandbyNode, is_replaced};
use shoal_model::{
    Change, CopyStanding, NodeDescription, Object, Task, TaskState, Timestamp,
    binds::mounts_of,
    standby::{ContentId, Directions, Pair, PairId, Report, Round, StandbyCopy, Step},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The content of a copy. No two writes have the same time.
pub(super) type Writes = BTreeSet<Timestamp>;

#[derive(Default)]
pub(super) struct Host {
    /// The tick until which it has no power.
    pub(super) off_until: u64,
    pub(super) volumes: BTreeMap<String, Volume>,
    pub(super) replicas: BTreeMap<PairId, Replica>,
    node: StandbyNode,
}

pub(super) struct Volume {
    id: ContentId,
    pub(super) writes: Writes,
    pub(super) marked: VolumeCopy,
}

pub(super) struct Replica {
    round: Round,
    /// By volume. Empty once it is installed.
    pub(super) writes: BTreeMap<String, Writes>,
}

impl Host {
    pub(super) fn describe(&self, said: &mut NodeDescription) {
        said.volumes = self.volumes.keys().cloned().collect();
        said.volume_marks = Some(self.volumes.values().map(|it| it.marked.mark).collect());
        said.has_standby_duties =
            !self.replicas.is_empty() || *self.node.duties() != Default::default();
    }
}

fn kept_name(volume: &str, reason: Reason, time: Timestamp) -> String {
    let time = jiff::Timestamp::from_nanosecond(time.0.into()).expect("it is in this century");
    KeptName { volume, reason, time: &time.strftime(TIME_FORMAT).to_string() }.to_string()
}

impl Site {
    /// Gives a volume other content, and keeps what it had.
    pub(super) fn install(&mut self, host: usize, name: &str, writes: Writes) -> &mut Volume {
        let id = ContentId { inode: 0, created: self.moment(), sent: None };
        let volumes = &mut self.hosts[host].volumes;
        let mut marked = VolumeCopy::default();
        if let Some(mut former) = volumes.remove(name) {
            marked = std::mem::take(&mut former.marked);
            marked.mark.copied = None;
            if !former.writes.is_empty() {
                volumes.insert(kept_name(name, Reason::Replaced, id.created), former);
            }
        }
        volumes.entry(name.to_owned()).or_insert(Volume { id, writes, marked })
    }

    pub(super) fn follow(
        &mut self,
        host: usize,
        directions: Directions,
        uptime: Duration,
    ) -> Report {
        let ticket = self.rng.next();
        if self.hosts[host].node.handle_ticket(directions.ticket, ticket, uptime).is_some() {
            directions.retire.iter().for_each(|id| self.retire(host, *id));
            for id in &directions.discard {
                let discarded = self.hosts[host].replicas.remove(id);
                self.drop_replica(discarded, "the removal of a standby's copy");
            }
            self.hosts[host].node.handle_saved(directions.duties, uptime);
        }
        let Host { volumes, replicas, node, .. } = &self.hosts[host];
        let reported = |id: PairId, replica: &Replica| StandbyCopy {
            round: Some(replica.round.clone()),
            fenced: node.fenced(id, uptime),
            installed: replica.writes.is_empty(),
            ..StandbyCopy::default()
        };
        let content = |name: &String| (name.clone(), volumes.get(name).map(|volume| volume.id));
        Report {
            ticket,
            leased: node.duties().leased.clone(),
            copies: replicas.iter().map(|(id, replica)| (*id, reported(*id, replica))).collect(),
            contents: directions.inquired.iter().map(content).collect(),
            ..Report::default()
        }
    }

    fn retire(&mut self, host: usize, id: PairId) {
        let Some(Replica { round, writes }) = self.hosts[host].replicas.remove(&id) else { return };
        for (name, writes) in writes {
            self.install(host, &kept_name(&name, Reason::Standby, round.time), writes);
        }
    }

    fn drop_replica(&mut self, replica: Option<Replica>, cause: &str) {
        for (name, writes) in replica.into_iter().flat_map(|replica| replica.writes) {
            self.check_destroyed(&name, &writes, cause);
        }
    }

    pub(super) fn run_hosts(&mut self) {
        for host in 0..self.hosts.len() {
            if !self.is_up(host) {
                continue;
            }
            self.tasks_on(host).into_iter().for_each(|task| self.run_task(host, task));
            for duty in self.hosts[host].node.duties().keeps.clone().into_values() {
                match duty.pair.takeover.as_ref().map(|takeover| &takeover.step) {
                    Some(Step::Installing(generations)) => {
                        self.take_over(host, duty.pair.id, generations)
                    }
                    _ => drop(self.round(host, duty.pair)),
                }
            }
        }
        self.hear();
    }

    fn take_over(&mut self, host: usize, id: PairId, generations: &BTreeMap<String, u64>) {
        let Some(replica) = self.hosts[host].replicas.get_mut(&id) else { return };
        for (name, writes) in std::mem::take(&mut replica.writes) {
            self.install(host, &name, writes)
                .marked
                .set_mark(CopyStanding::Superseded, generations[&name]);
        }
    }

    /// `None` if there is no round now.
    fn round(&mut self, host: usize, pair: Pair) -> Option<()> {
        let index = index_of(&pair.writer);
        if !self.is_up(index) || self.rng.chance(500) {
            return None;
        }
        let mut round = Round { time: self.moment(), writer: pair.writer, ..Round::default() };
        let mut writes = BTreeMap::new();
        let writer = &self.hosts[index];
        round.lease = writer.node.duties().writes.get(&pair.id)?.pair.lease;
        for name in pair.volumes {
            let volume = writer.volumes.get(&name).filter(|it| !it.marked.mark.superseded)?;
            writes.insert(name.clone(), volume.writes.clone());
            round.contents.push(volume.id);
            round.volumes.push(name);
        }
        let last = self.hosts[host].replicas.get(&pair.id);
        if last.is_some_and(|last| is_replaced(&last.round, &round.contents)) {
            self.retire(host, pair.id);
        }
        self.hosts[index].volumes.get_mut(&round.volumes[0])?.id.sent = Some(round.time);
        let overwritten = self.hosts[host].replicas.insert(pair.id, Replica { round, writes });
        self.drop_replica(overwritten, "a standby's round");
        Some(())
    }

    pub(super) fn tasks_on(&self, host: usize) -> Vec<Task> {
        let all = self.state.tasks_of_node(&host.to_string());
        all.filter(|task| task.is_assigned() && !task.status.state.is_terminal()).cloned().collect()
    }

    pub(super) fn end_tasks(&mut self, host: usize) {
        self.tasks_on(host).into_iter().for_each(|task| self.report(task, TaskState::Failed));
    }

    fn run_task(&mut self, host: usize, task: Task) {
        let names = Vec::from_iter(mounts_of(&task.spec).iter().filter_map(|it| it.source.clone()));
        let volumes = &self.hosts[host].volumes;
        let is_held =
            names.iter().filter_map(|it| volumes.get(it)).any(|it| it.marked.mark.superseded);
        match task.desired {
            _ if is_mistyped(&task.spec) => return self.report(task, TaskState::Rejected),
            TaskState::Ready => return self.report(task, TaskState::Ready),
            TaskState::Running if is_held => return,
            TaskState::Running => self.report(task, TaskState::Running),
            _ => return self.report(task, TaskState::Shutdown),
        }
        for name in names {
            self.check_mount(host, &name);
            let time = self.moment();
            let is_written = self.rng.chance(400);
            let volume = match self.hosts[host].volumes.get_mut(&name) {
                Some(volume) => volume,
                None => self.install(host, &name, Writes::new()),
            };
            volume.marked.mark.copied = None;
            volume.writes.extend(is_written.then_some(time));
        }
    }

    fn report(&mut self, mut task: Task, state: TaskState) {
        if task.status.state < state {
            task.status.state = state;
            task.status.since = self.now;
            self.apply(vec![Change::Put(Object::Task(task.into()))]);
        }
    }
}
