//! Whether a task's bad events set it apart from its peers.
use crate::{Symptom, odds::Ratio};

/// Evidence counts if it is less likely than this to be chance, beside the peers' whole history.
const CHANCE: f64 = 2e-6;
/// The same if no peer has had one such event. Several in a row are then rarer than the test can
/// tell, and each further one costs a request.
const CHANCE_IF_UNHEARD_OF: f64 = 5e-5;
const MIN_HISTORY: u64 = 50;
/// The same beside peers that are well in the same window, so that a shared failure blames nobody.
const CHANCE_IN_WINDOW: f64 = 3e-3;
/// For a task on trial, much less evidence is enough.
const CHANCE_ON_TRIAL: f64 = 0.02;
/// Bad events are rare among peers that have at most this share of them, in at least so many.
const RARE_SHARE: f64 = 0.02;
const MIN_EVENTS_FOR_RARITY: u64 = 10;

/// The events of a task in one window, and its peers' events.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Contrast {
    pub(crate) own: Ratio,
    /// The peers' events in the same window.
    pub(crate) meanwhile: Ratio,
    /// The peers' events in the next shorter window, since the task's history may cover little more.
    pub(crate) shorter: Ratio,
    /// The peers' events in their whole history.
    pub(crate) ever: Ratio,
}

/// By how much a task's share of bad events must exceed its peers'.
pub(crate) fn min_excess(symptom: Symptom) -> f64 {
    match symptom {
        Symptom::Failing | Symptom::Lossy => 0.15,
        Symptom::Silent | Symptom::Slow | Symptom::Hasty => 0.5,
    }
}

impl Contrast {
    /// Whether the peers are known to have hardly any bad events. Only such traffic may be added to
    /// other traffic: otherwise a task would stand out for its mix of them.
    pub(crate) fn is_rare_among_peers(self) -> bool {
        self.ever.all >= MIN_EVENTS_FOR_RARITY && self.ever.share() <= RARE_SHARE
    }

    /// Only the peers' bad events, which can excuse the task but never blame it.
    pub(crate) fn bad_among_peers(self) -> Contrast {
        let bad = |events: Ratio| Ratio::new(events.bad, events.bad);
        Contrast {
            own: Ratio::default(),
            meanwhile: bad(self.meanwhile),
            shorter: bad(self.shorter),
            ever: bad(self.ever),
        }
    }

    pub(crate) fn plus(self, other: Contrast) -> Contrast {
        Contrast {
            own: self.own.plus(other.own),
            meanwhile: self.meanwhile.plus(other.meanwhile),
            shorter: self.shorter.plus(other.shorter),
            ever: self.ever.plus(other.ever),
        }
    }

    /// Whether the difference is large, and no chance.
    pub(crate) fn shows(self, symptom: Symptom, is_on_trial: bool) -> bool {
        let Contrast { own, meanwhile, shorter, ever } = self;
        let lately = meanwhile.share().max(shorter.share());
        if own.share() - lately.max(ever.share()) < min_excess(symptom) {
            return false;
        }
        let are_peers_well = lately < min_excess(symptom) / 2.0;
        let is_unheard_of = ever.bad == 0 && ever.all >= MIN_HISTORY && symptom != Symptom::Slow;
        if is_on_trial && are_peers_well {
            // To wait for a second failure would cost another client its request.
            let fails_alone = symptom == Symptom::Failing && is_unheard_of;
            return fails_alone || own.chance_beside(ever) < CHANCE_ON_TRIAL;
        }
        own.chance_beside(ever) < if is_unheard_of { CHANCE_IF_UNHEARD_OF } else { CHANCE }
            && own.chance_beside(meanwhile) < if are_peers_well { CHANCE_IN_WINDOW } else { CHANCE }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failure_among_few_responses_ends_a_trial_only_if_the_peers_have_none() {
        let shows = |own: Ratio, peers_failed: u64, is_on_trial: bool| {
            let ever = Ratio::new(peers_failed, 100);
            Contrast { own, ever, ..Contrast::default() }.shows(Symptom::Failing, is_on_trial)
        };
        assert!(shows(Ratio::new(1, 4), 0, true));
        assert!(!shows(Ratio::new(1, 4), 1, true), "a peer has failed too");
        assert!(!shows(Ratio::new(1, 40), 0, true), "it answers nearly all");
        assert!(!shows(Ratio::new(1, 4), 0, false), "it is not on trial");
    }
}
