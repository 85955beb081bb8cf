//! The leader's loops around the real cores.
use super::{ADDRESS, HOSTS, Night, VOLUME, checks::ensure};
use crate::{Violation, volumes::describe};
use shoal_alert_decisions::Alerter;
use shoal_decisions::{
    Clocks, Silence,
    backups::{self, Work},
    floating, generations, standby,
};
use shoal_model::{
    ClusterStatus, NodeState, Severity, State,
    alerts::{DELIVERED, Receiver, ReceiverKind},
    backups::HISTORIES,
    floating::Fitness,
};
use std::time::Duration;

/// Ticks between two looks at alerts and backups.
const SELDOM: u64 = 5;

/// What a leader has in memory.
pub(super) struct Leader {
    heard: [u64; HOSTS],
    pub(super) standby: standby::Reports,
    addresses: floating::Reports,
    alerter: Alerter,
}

impl Leader {
    pub(super) fn new(state: &State, tick: u64) -> Leader {
        let alerter = Alerter::new(DELIVERED.values(state).concat());
        Leader {
            heard: [tick; HOSTS],
            standby: Default::default(),
            addresses: Default::default(),
            alerter,
        }
    }
}

impl Night {
    pub(super) fn lead(&mut self) -> Result<(), Violation> {
        let Some(mut leader) = self.leader.take() else { return Ok(()) };
        (0..HOSTS).for_each(|host| self.hear(&mut leader, host));
        let writer = self.writer();
        self.apply(standby::plan(&self.state, &leader.standby, self.now()));
        if writer != self.writer() {
            self.note("takeover", self.writer());
        }
        self.apply(floating::plan(&self.state, &leader.addresses, &Default::default()));
        self.poll(&mut leader);
        if self.tick.is_multiple_of(SELDOM) {
            self.back_up()?;
            self.alert(&mut leader)?;
        }
        self.leader = Some(leader);
        Ok(())
    }

    /// Heartbeats, and the assignments and marks, which take their time.
    fn hear(&mut self, leader: &mut Leader, index: usize) {
        let (mut node, writer) = (self.state.nodes[&index.to_string()].clone(), self.writer());
        let host = &mut self.hosts[index];
        if !host.is_led(self.tick) {
            let silence = Silence {
                daemon: Duration::from_secs(self.tick - leader.heard[index]),
                tunnel: None,
            };
            return self.put(Clocks::of(&self.state).judge(&node, silence).unwrap_or(node));
        }
        (leader.heard[index], node.status.state, node.grace) = (self.tick, NodeState::Ready, None);
        if self.rng.chance(300) {
            host.has_task = index == writer;
            host.is_stopped = false;
            let due = generations::due_marks(&self.state, [VOLUME])
                .into_iter()
                .find(|it| it.node == node.id);
            due.zip(host.volume.as_mut())
                .map(|(due, copy)| copy.set_mark(due.standing, due.generation));
        }
        let said = node.description.get_or_insert_default();
        describe(said, &host.volume.iter().map(|copy| (VOLUME, copy.mark)).collect());
        said.has_standby_duties = host.has_duties();
        self.put(node);
    }

    fn poll(&mut self, leader: &mut Leader) {
        let directed = standby::directed_nodes(&self.state, &leader.standby);
        let now = self.uptime();
        leader.standby.retain(|id, _| directed.contains(id));
        let mut orders = floating::orders(&self.state, &leader.addresses);
        for (index, host) in self.hosts.iter_mut().enumerate() {
            let id = index.to_string();
            let directions = directed
                .contains(&id)
                .then(|| standby::directions(&self.state, &leader.standby, &id));
            if !host.is_led(self.tick) {
                // What was under way when the path broke may still arrive.
                let last = directions.filter(|_| leader.heard[index] + 1 == self.tick);
                self.late.extend(last.map(|it| (self.tick + self.rng.below(60), index, it)));
                continue;
            }
            leader.standby.extend(
                directions.map(|it| (id.clone(), Ok(host.follow(it, self.rng.next(), now)))),
            );
            host.order = orders.remove(&id).and_then(|mut it| it.hold.pop()).map(|one| (one, now));
            let fitness =
                if host.holds { Fitness::Holds } else { Fitness::Ready([index as u8; 6]) };
            leader.addresses.insert(id, Ok([(ADDRESS, fitness)].into()));
        }
    }

    fn back_up(&mut self) -> Result<(), Violation> {
        let Some((work, series)) = backups::due(&self.state, self.now()) else { return Ok(()) };
        let test = HISTORIES.get(&self.state, &series.name).ok().flatten().unwrap_or_default().test;
        let is_tested = test.succeeded.is_some() && test.failures == 0;
        ensure(
            work != Work::Forget || is_tested,
            "snapshots",
            "old ones go before a restore has worked",
        )?;
        let is_current = series.node.is_none_or(|node| node == self.writer().to_string());
        ensure(is_current, "snapshots", "an old copy is backed up")?;
        let outcome = if self.is_online { Ok(self.now()) } else { Err(Default::default()) };
        self.apply(backups::record(&self.state, (work, &series.name), outcome, self.now()));
        Ok(())
    }

    pub(super) fn status(&self, leader: &Leader) -> ClusterStatus {
        let findings = [
            standby::findings(&self.state, &leader.standby, self.now()),
            floating::findings(&self.state, &leader.addresses),
            backups::findings(&self.state, self.now()),
        ];
        ClusterStatus::new(self.now(), None, findings.concat())
    }

    fn alert(&mut self, leader: &mut Leader) -> Result<(), Violation> {
        let receiver = Receiver {
            kind: ReceiverKind::Webhook,
            url: Default::default(),
            severity: Severity::Warning,
            delay: 10,
        };
        let (status, elapsed) = (self.status(leader), Duration::from_secs(SELDOM));
        let message =
            leader.alerter.handle_status(&status, elapsed, &receiver, &Default::default());
        let Some(message) = message.filter(|_| self.is_online) else { return Ok(()) };
        for one in &message.resolved {
            ensure(
                self.firing.remove(&(one.fault, one.object.clone())),
                "alerts",
                "an end has no alert",
            )?;
        }
        for one in &message.firing {
            ensure(
                self.firing.insert((one.fault, one.object.clone())),
                "alerts",
                "an alert is sent twice",
            )?;
        }
        leader.alerter.handle_delivered(message, self.now());
        self.apply(
            DELIVERED.put(&self.state, "", &leader.alerter.delivered()).expect("they are few"),
        );
        Ok(())
    }
}
