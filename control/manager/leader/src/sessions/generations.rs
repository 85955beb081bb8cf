//! Numbers the assignments that a node gets. Pure.
//!
//! A generation is normally the version of the state. After a restore from a backup, the state has
//! lower versions than the generations that nodes remember, and nodes would ignore all assignments
//! until the versions have caught up. So such a node gets generations that continue from the one it
//! remembers.

/// Converts between the state's versions and one node's generations, for one session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Generations {
    /// Newest generation that the node has from before the restore; 0 without a restore.
    earlier: u64,
    /// Generation minus version.
    offset: u64,
}

impl Generations {
    /// `newest` is the newest generation that the node ever received from any manager. `version` is
    /// the version of the state, with all acknowledged entries applied.
    pub(crate) fn after(newest: u64, version: u64) -> Generations {
        match newest.checked_sub(version) {
            None | Some(0) => Generations::default(),
            Some(ahead) => Generations { earlier: newest, offset: ahead.saturating_add(1) },
        }
    }

    /// The generation to send for a version.
    pub(crate) fn generation_of(&self, version: u64) -> u64 {
        version.saturating_add(self.offset)
    }

    /// The version for a generation that the node has applied; 0 for a generation from before the
    /// restore.
    pub(crate) fn version_of(&self, generation: u64) -> u64 {
        if generation > self.earlier { generation.saturating_sub(self.offset) } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_remembers_a_newer_state_gets_generations_after_that() {
        let generations = Generations::after(17_255, 9_000);
        assert_eq!(generations.generation_of(9_000), 17_256);
        assert_eq!(generations.version_of(17_256), 9_000);
        assert_eq!(generations.version_of(generations.generation_of(9_400)), 9_400);
        assert_eq!(generations.version_of(17_255), 0, "this state has no such version");
    }

    #[test]
    fn any_other_node_gets_the_state_s_versions() {
        for newest in [0, 8_999, 9_000] {
            let generations = Generations::after(newest, 9_000);
            let both = (generations.generation_of(9_001), generations.version_of(8_000));
            assert_eq!(both, (9_001, 8_000));
        }
    }

    #[test]
    fn an_impossible_generation_harms_only_the_node_that_reports_it() {
        let generations = Generations::after(u64::MAX, 0);
        let both = (generations.generation_of(5), generations.version_of(u64::MAX));
        assert_eq!(both, (u64::MAX, 0));
    }
}
