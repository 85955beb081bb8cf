//! What the hosts do, like `control/node/volume-copies` and `control/features/floating-addresses`.
use super::{HOSTS, Night, VOLUME};
use crate::volumes::VolumeCopy;
use shoal_decisions::{
    floating::{Conduct, conduct},
    standby::{LEASE, StandbyNode},
};
use shoal_model::{
    CopyStanding, Timestamp,
    floating::Floating,
    standby::{ContentId, Directions, PairId, Report, Round, StandbyCopy, Step},
};
use std::{collections::BTreeMap, time::Duration};

#[derive(Default)]
pub(super) struct Host {
    /// Ticks until which it has no power, no link, and no path to the managers.
    pub(super) off_until: u64,
    pub(super) cut_until: u64,
    pub(super) unled_until: u64,
    pub(super) node: StandbyNode,
    lease: Duration,
    pub(super) volume: Option<VolumeCopy>,
    pub(super) copies: BTreeMap<PairId, StandbyCopy>,
    /// Whether the last assignment that it has heard of has the database.
    pub(super) has_task: bool,
    /// Whether that task has ended with the power, and nothing has started it again.
    pub(super) is_stopped: bool,
    /// The address that it was told to hold, and when.
    pub(super) order: Option<(Floating, Duration)>,
    pub(super) holds: bool,
}

impl Host {
    pub(super) fn is_linked(&self, tick: u64) -> bool {
        tick >= self.off_until.max(self.cut_until)
    }

    pub(super) fn is_led(&self, tick: u64) -> bool {
        self.is_linked(tick) && tick >= self.unled_until
    }

    pub(super) fn has_duties(&self) -> bool {
        !self.copies.is_empty() || *self.node.duties() != Default::default()
    }

    /// The shim notices the end of a lease a second late.
    pub(super) fn writes(&self, tick: u64) -> bool {
        let has_lease = self.node.duties().leased.is_empty() || tick <= self.lease.as_secs() + 1;
        tick >= self.off_until
            && self.has_task
            && !self.is_stopped
            && has_lease
            && self.volume.is_some_and(|it| !it.mark.superseded)
    }

    pub(super) fn lose_power(&mut self, until: u64) {
        (self.off_until, self.lease, self.order, self.holds) = (until, Duration::ZERO, None, false);
        self.restart_daemon(Duration::from_secs(until));
    }

    pub(super) fn restart_daemon(&mut self, now: Duration) {
        let duties = std::mem::take(&mut self.node).duties().clone();
        self.node.handle_saved(duties, now);
    }

    pub(super) fn follow(&mut self, directions: Directions, ticket: u64, now: Duration) -> Report {
        if let Some(until) = self.node.handle_ticket(directions.ticket, ticket, now) {
            if directions.granted.contains(VOLUME) {
                self.lease = self.lease.max(until);
            }
            self.copies.retain(|id, _| {
                !directions.discard.contains(id) && !directions.retire.contains(id)
            });
            self.node.handle_saved(directions.duties, now);
        }
        self.copies.iter_mut().for_each(|(id, copy)| copy.fenced = self.node.fenced(*id, now));
        // No volume is ever replaced here.
        let content = ContentId { inode: 1, created: Timestamp(0), sent: None };
        Report {
            ticket,
            leased: self.node.duties().leased.clone(),
            with_standby: self.node.duties().with_standby(),
            copies: self.copies.clone(),
            contents: [(VOLUME.to_owned(), Some(content))].into(),
            ..Report::default()
        }
    }
}

impl Night {
    pub(super) fn run_hosts(&mut self) {
        let (tick, now) = (self.tick, self.uptime());
        for (_, host, directions) in self.late.extract_if(.., |late| late.0 <= tick) {
            self.hosts[host].follow(directions, self.rng.next(), now);
        }
        for host in 0..HOSTS {
            self.restart_offline(host);
            self.keep(host);
            let answers = |other: &usize| {
                *other != host
                    && self.hosts[*other].holds
                    && [host, *other].iter().all(|it| self.hosts[*it].is_linked(tick))
            };
            let rival = (0..HOSTS).find(answers).map(|other| [other as u8; 6]);
            let Host { order, holds, .. } = &mut self.hosts[host];
            *holds = order.as_ref().is_some_and(|(one, given)| {
                conduct(one, *holds, now - *given, rival) != Conduct::GiveWay
            });
        }
    }

    /// A standby's grants, rounds and installations.
    fn keep(&mut self, host: usize) {
        for (id, duty) in self.hosts[host].node.duties().keeps.clone() {
            let (pair, time, now) = (duty.pair, self.now(), self.uptime());
            let writer = pair.writer.parse().expect("ids are numbers");
            let [standby, writer] =
                self.hosts.get_disjoint_mut([host, writer]).expect("they differ");
            let copy = standby.copies.entry(id).or_default();
            if let Some(Step::Installing(generations)) = pair.takeover.map(|takeover| takeover.step)
            {
                let volume = standby.volume.get_or_insert_default();
                copy.installed = copy.installed
                    || volume.set_mark(CopyStanding::Superseded, generations[VOLUME]);
                continue;
            }
            let are_linked = standby.is_linked(self.tick) && writer.is_linked(self.tick);
            let Some(own) = writer.node.duties().writes.get(&id).filter(|_| are_linked) else {
                continue;
            };
            if standby.node.grants(id, &pair.writer) {
                writer.lease = now + LEASE;
            }
            if self.rng.chance(200) {
                let round = Round {
                    time,
                    writer: pair.writer,
                    volumes: pair.volumes,
                    lease: own.pair.lease,
                    ..Round::default()
                };
                standby.copies.entry(id).or_default().round = Some(round);
            }
        }
    }
}
