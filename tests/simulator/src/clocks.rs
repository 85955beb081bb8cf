//! An operator sets clocks wrong by hours and years, and later corrects them.
//!
//! Only such a world models what the product does about it: the state's own time, and certificates
//! outside their validity. That keeps the events of saved seeds as they are.
use crate::{rng::Rng, time::SEC, world::World};
use shoal_model::Timestamp;

const HOUR: i64 = 3_600_000_000_000;
pub(crate) const DAY: i64 = 24 * HOUR;
/// Beyond a certificate's backdating, its renewal and its end.
const ERRORS: [i64; 4] = [3 * HOUR, 75 * DAY, 400 * DAY, 3_650 * DAY];

/// How far a wrong clock is ahead, or behind if negative.
pub(crate) fn random_error(rng: &mut Rng) -> i64 {
    let error = ERRORS[rng.index(ERRORS.len())];
    if rng.chance(500) { error } else { -error }
}

#[derive(Default)]
pub(crate) struct WrongClocks {
    /// How far the state's time is ahead of the true time.
    lead: i64,
}

impl World {
    /// The time of the cores, which never goes back (`control/manager/store/src/clock.rs`).
    pub(crate) fn state_time(&mut self, manager: usize) -> Timestamp {
        let wall = self.wall(manager);
        let skew = self.hosts[manager].skew;
        let Some(clocks) = &mut self.wrong_clocks else { return wall };
        clocks.lead = clocks.lead.max(skew);
        Timestamp(wall.0 - skew + clocks.lead)
    }

    /// Gives about half of the hosts the same error, and restarts some of their daemons.
    pub(crate) fn move_clocks(&mut self) {
        let error = random_error(&mut self.rng);
        for host in 0..self.config.hosts {
            if self.rng.chance(500) {
                self.set_error(host, error);
                if self.hosts[host].up && self.rng.chance(500) {
                    self.crash_for(host, SEC);
                }
            }
        }
    }

    pub(crate) fn correct_clocks(&mut self) {
        (0..self.config.hosts).for_each(|host| self.set_error(host, 0));
    }

    fn set_error(&mut self, host: usize, error: i64) {
        self.hosts[host].skew = error;
        self.reconciler_sees_clock(host);
        self.arm(host);
    }
}
