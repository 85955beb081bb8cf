//! Bugs that can be switched on. They prove that the tests on a simulated network find such
//! mistakes.
//!
//! In the product [`active`] is `false` at compile time: shoal-store does not have the feature
//! `seeded-bugs`. The tests compile this source a second time, as a package of its own
//! (`tests/raft/store`), which has it.

macro_rules! bugs {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A bug that can be switched on.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        #[cfg_attr(
            not(feature = "seeded-bugs"),
            expect(unreachable_pub, reason = "public in the simulation's build alone")
        )]
        pub enum Bug { $($(#[$doc])* $name,)* }

        /// All of them.
        #[cfg(feature = "seeded-bugs")]
        impl Bug {
            /// In the order of their list.
            pub const ALL: &[Bug] = &[$(Bug::$name,)*];
        }
    };
}

bugs! {
    /// A leader counts a missing answer as consent.
    SkipQuorum,
    /// A follower confirms entries before its own flush.
    AckBeforeFsync,
    /// A leader applies, and so acknowledges, entries before its own flush.
    ApplyBeforeFsync,
    /// A leader sends a commit index before its own flush.
    CommitBeforeFsync,
    /// A manager loses its vote in a restart.
    ForgetVote,
    /// A restarted leader continues its old term.
    LeadOn,
    /// The newest entry is lost in a restart.
    LoseLast,
    /// A batch torn by a power cut counts as whole.
    AcceptTornTail,
    /// The current snapshot is not recorded.
    ForgetSnapshot,
    /// A leader answers reads without asking whether it still leads.
    ReadStale,
    /// Proposals that share an entry are applied in another order than they were made.
    Reorder,
}

/// Whether the bug is switched on.
#[cfg(not(feature = "seeded-bugs"))]
#[inline(always)]
pub(crate) const fn active(_: Bug) -> bool {
    false
}

#[cfg(feature = "seeded-bugs")]
pub(crate) use crate::environment::has as active;
