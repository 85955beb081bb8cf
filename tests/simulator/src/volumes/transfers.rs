//! What nodes do on the leader's calls, like `control/node/volume-copies`.
//!
//! A pass goes on when the leader has left, until the target accepts another transfer.
use super::{Place, VolumeEvent, name_of};
use crate::{
    event::Event,
    time::{MS, Ns, SEC},
    world::World,
};
use shoal_decisions::{course::Outcome, generations::DueMark};
use shoal_model::CopyStanding;

/// One attempt to copy a volume.
#[derive(Clone, Copy)]
pub(crate) struct Transfer {
    pub(super) id: u64,
    pub(super) m: usize,
    pub(super) mover: u64,
    pub(super) source: Place,
    pub(super) target: Place,
    /// Of the two daemons, when it was opened.
    pub(super) boots: [u32; 2],
    pub(super) generation: u64,
}

pub(crate) enum Call {
    Mark(DueMark),
    Transfer(Transfer, Step),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Offer,
    Receive,
    LivePass,
    LastPass,
    /// The source has read this content to its end.
    Read(u64),
    Install(u64),
}

impl World {
    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.hosts[to].up && self.net.clear(from, to)
    }

    pub(super) fn call(&mut self, from: usize, host: usize, call: Call, later: Ns) {
        let delay = later + self.net.delay(from, host);
        self.after(delay, Event::Volume(VolumeEvent::Call { host, call }));
    }

    pub(super) fn next_step(&mut self, transfer: Transfer, step: Step) {
        let (host, takes) = match step {
            Step::Offer | Step::LastPass => (transfer.source.0, 0),
            Step::Read(_) => (transfer.source.0, self.rng.spread(10 * MS, 3 * SEC)),
            Step::LivePass => (transfer.target.0, self.rng.spread(50 * MS, 10 * SEC)),
            Step::Receive | Step::Install(_) => (transfer.target.0, self.rng.spread(MS, SEC)),
        };
        self.call(transfer.m, host, Call::Transfer(transfer, step), takes);
    }

    pub(super) fn handle_call(&mut self, host: usize, call: Call) {
        match call {
            Call::Mark(due) => {
                let place = (host, name_of(&due.volume));
                if self.hosts[host].up && self.volumes.copies.contains_key(&place) {
                    self.edit_copy(place, |copy| copy.set_mark(due.standing, due.generation));
                }
            }
            Call::Transfer(transfer, step) => {
                let (result, Transfer { m, mover, source, .. }) =
                    (self.take_step(transfer, step), transfer);
                self.trace.say(self.now, || format!("{step:?} of {source:?}: {result:?}"));
                let outcome = match result {
                    Ok(Some(next)) => return self.next_step(transfer, next),
                    _ if !self.net.clear(host, m) => Outcome::Broken("no answer".to_owned()),
                    Ok(None) => Outcome::Done,
                    Err(outcome) => outcome,
                };
                let delay = self.net.delay(host, m);
                self.after(delay, Event::Volume(VolumeEvent::Answer { m, mover, outcome }));
            }
        }
    }

    /// Returns the step that follows without a further order.
    fn take_step(&mut self, transfer: Transfer, step: Step) -> Result<Option<Step>, Outcome> {
        let Transfer { id, source, target, boots, generation, .. } = transfer;
        let broken = |why: &str| Err(Outcome::Broken(why.to_owned()));
        let refused = |why: &str| Err(Outcome::Refused(why.to_owned()));
        let has_turn = matches!(step, Step::Offer | Step::Receive)
            || self.volumes.turns.get(&target) == Some(&id);
        let is_linked = self.reaches(source.0, target.0) && self.hosts[source.0].up;
        if !has_turn || !is_linked || [source.0, target.0].map(|h| self.hosts[h].boot) != boots {
            return broken("the transfer has ended");
        }
        let Some(copy) = self.volumes.copies.get(&source).copied() else {
            return refused("no such volume");
        };
        let [at_source, at_target] =
            [source.0, target.0].map(|h| u64::try_from(self.wall(h).0 / 1_000_000).ok());
        match step {
            Step::Offer if copy.mark.superseded => broken("the source's copy is outdated"),
            Step::Offer => Ok(Some(Step::Receive)),
            Step::Receive | Step::Install(_) if !self.writers(target).is_empty() => {
                refused("a container uses it")
            }
            Step::Receive => {
                self.volumes.turns.insert(target, id);
                Ok(None)
            }
            Step::LivePass => Ok(None),
            Step::LastPass if !self.writers(source).is_empty() => refused("a container writes it"),
            Step::LastPass => Ok(Some(Step::Read(copy.content))),
            Step::Read(content) if content != copy.content => broken("a container has used it"),
            Step::Read(content) => {
                self.edit_copy(source, |copy| copy.mark.copied = at_source);
                Ok(Some(Step::Install(content)))
            }
            Step::Install(content) => self.edit_copy(target, |copy| {
                if !copy.set_mark(CopyStanding::Superseded, generation) {
                    return refused("the target's copy is newer");
                }
                (copy.content, copy.mark.copied) = (content, at_target);
                Ok(None)
            }),
        }
    }
}
