//! What holds after each tick, and once all is healed.
use super::{HOSTS, Night, OLDEST};
use crate::Violation;
use shoal_decisions::floating::ORDERS_LIFE;
use shoal_model::{
    backups::HISTORIES,
    standby::{PAIRS, Step},
};

pub(super) fn ensure(holds: bool, invariant: &'static str, text: &str) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { invariant, text: text.to_owned() }) }
}

impl Night {
    fn holders(&self) -> usize {
        self.hosts.iter().filter(|host| host.holds && host.is_linked(self.tick)).count()
    }

    pub(super) fn check(&mut self) -> Result<(), Violation> {
        let is_alone =
            (0..HOSTS).all(|host| host == self.writer() || !self.hosts[host].writes(self.tick));
        ensure(is_alone, "leases", "the former writer runs after a takeover")?;
        self.doubled = if self.holders() > 1 { self.doubled + 1 } else { 0 };
        ensure(self.doubled <= ORDERS_LIFE.as_secs() + 2, "holders", "two hosts keep the address")
    }

    pub(super) fn check_end(&self) -> Result<(), Violation> {
        for takeover in PAIRS.values(&self.state).into_iter().filter_map(|pair| pair.takeover) {
            let is_fresh = matches!(takeover.step, Step::Done { copied, .. } if takeover.by_hand || takeover.began.since(copied) <= OLDEST);
            ensure(is_fresh, "losses", "a takeover has not ended, or has used too old a copy")?;
        }
        let status = self.leader.as_ref().map(|leader| self.status(leader)).unwrap_or_default();
        ensure(
            status.is_healthy(),
            "convergence",
            &format!("the status has {:?}", status.findings),
        )?;
        ensure(
            self.hosts[self.writer()].writes(self.tick),
            "convergence",
            "the database does not run",
        )?;
        let copies: usize = self.hosts.iter().map(|host| host.copies.len()).sum();
        ensure(copies == 1, "convergence", &format!("there are {copies} standby copies"))?;
        let saved =
            HISTORIES.values(&self.state).into_iter().filter_map(|one| one.backup.succeeded);
        ensure(
            saved.filter(|time| self.now().since(*time) < OLDEST * 2).count() == 2,
            "snapshots",
            "backups have ceased",
        )?;
        ensure(self.holders() == 1, "holders", "nobody holds the address")?;
        ensure(self.firing.is_empty(), "alerts", &format!("{:?} have no end", self.firing))
    }
}
