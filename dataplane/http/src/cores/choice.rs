//! Which server gets a request: the next in turn, unless one of two random others is clearly better.
use super::standing::Standing;
use shoal_judge::Share;
use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

/// The servers of a pool at one time.
pub(crate) struct Choice<F> {
    count: usize,
    standing: F,
    now: Duration,
    /// The servers that have been ejected in the course of this choice.
    pub(crate) ejections: Cell<u64>,
}

impl<'a, F: Fn(usize) -> &'a RefCell<Standing>> Choice<F> {
    pub(crate) fn new(count: usize, standing: F, now: Duration) -> Choice<F> {
        Choice { count, standing, now, ejections: Cell::new(0) }
    }

    /// Whether a server neither rests nor is ejected. It is ejected here, and only while half of the
    /// pool works. If more fail, the cause is likely one that they share, such as a database.
    pub(crate) fn is_fit(&self, index: usize) -> bool {
        let (own, now) = ((self.standing)(index), self.now);
        if own.borrow().deserves_ejection() {
            let mut working = (0..self.count)
                .filter(|at| (self.standing)(*at).borrow().works_unlike(&own.borrow(), now));
            if working.nth(self.count.div_ceil(2) - 1).is_some() {
                own.borrow_mut().eject(now);
                self.ejections.update(|count| count + 1);
            }
        }
        let own = own.borrow();
        !own.is_resting(now) && !own.is_ejected(now)
    }

    /// Whether the node's verdict leaves a server the turn for which `lot` is drawn. Without a lot the
    /// client has an affinity, which ends only if the server has no share at all.
    pub(crate) fn is_admitted(&self, index: usize, lot: Option<u64>) -> bool {
        let share = (self.standing)(index).borrow().kept_share(self.now);
        lot.map_or(share > Share::NONE, |lot| share.admits(lot))
    }

    /// Chooses one of the candidates and advances `turn`.
    pub(crate) fn by_turn(
        &self,
        turn: &Cell<usize>,
        random: impl FnOnce() -> u64,
        is_candidate: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let (count, now) = (self.count, self.now);
        let first =
            (0..count).map(|step| (turn.get() + step) % count).find(|at| is_candidate(*at))?;
        turn.set(first + 1);
        if count == 1 {
            return Some(first);
        }
        let random = random();
        let (others, lot) = (count - 1, u32::from(random as u8));
        let may_win = |at: usize| (self.standing)(at).borrow().may_win(random >> 56, now);
        let rival = |start: u64| {
            let start = (start & 0xff_ffff) as usize;
            let mut all = (0..others).map(|step| (first + 1 + (start + step) % others) % count);
            all.find(|at| is_candidate(*at) && may_win(*at))
        };
        let Some(one) = rival(random >> 8) else { return Some(first) };
        let two = rival(random >> 32).unwrap_or(one);
        let is_two_better = {
            let [one, two] = [one, two].map(|at| (self.standing)(at).borrow());
            is_clearly_better(&two, &one, now)
        };
        let second = if is_two_better { two } else { one };
        let mut own = (self.standing)(first).borrow_mut();
        let mut other = (self.standing)(second).borrow_mut();
        let keeps_turn = if !is_clearly_better(&other, &own, now) {
            own.handle_won_turn();
            let gives_back = own.leads(&other) && is_as_good(&other, &own, now);
            lot < own.share_beside(&other, now) && !gives_back || other.handicap(&own) > 1
        } else {
            own.handicap(&other) > 1 && own.handle_lost_turn(now)
        };
        if keeps_turn {
            return Some(first);
        }
        // A new or slow server is meant to get less, and has nothing to make up for.
        if own.share_beside(&other, now) == 256 && own.handicap(&other) == 1 {
            own.pass_turn_to(&mut other);
        }
        Some(second)
    }
}

/// A quarter more load counts, and so does one request while there are few: a replica with two workers
/// makes the third request wait. A new server's lack of load is no merit, or it would get a flood.
fn is_clearly_better(one: &Standing, other: &Standing, now: Duration) -> bool {
    let cost = |own: &Standing, beside| (u64::from(own.common.load()) + 1) * own.handicap(beside);
    cost(other, one) > cost(one, other) * 5 / 4 && one.share_beside(other, now) == 256
}

/// Whether a request loses nothing by going to `one`.
fn is_as_good(one: &Standing, other: &Standing, now: Duration) -> bool {
    one.common.load() <= other.common.load() && one.share_beside(other, now) == 256
}

#[cfg(test)]
mod tests;
