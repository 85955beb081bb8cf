//! Seeded bugs: switches in the state and the cores that let the simulator prove that it finds such
//! bugs.
//!
//! In the product [`active`] is `false` at compile time, and nothing can change that: shoal-model
//! does not have the feature `seeded-bugs`. The simulator builds this source once more as a package
//! of its own (`tests/simulator/model`), which has the feature.

macro_rules! bugs {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A bug that can be switched on.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Bug { $($(#[$doc])* $name,)* }

        impl Bug {
            /// All bugs.
            pub const ALL: &[Bug] = &[$(Bug::$name,)*];

            /// Its name, as in this list.
            pub fn name(self) -> &'static str {
                match self { $(Bug::$name => stringify!($name),)* }
            }
        }
    };
}

bugs! {
    // The state.
    /// A change is applied whatever version it was made from.
    IgnoreVersion,
    /// A secret in use is removed.
    RemoveUsed,

    // The cores.
    /// The address of a stopping task is reused at once.
    ReuseAddress,
    /// The address of an ended task is reused while nodes still have it in their tables.
    ReuseBeforeRelease,
    /// A freed address counts as one that was never used.
    ReuseCachedAddress,
    /// A service that is created again gets another VIP.
    ForgetFormerVip,
    /// Two services get one published port.
    SharePort,
    /// A service that publishes another port keeps the old one, too.
    KeepPort,
    /// The maximum of replicas per node is ignored.
    ForgetMaxReplicas,
    /// The reservations of a stopping task count as free.
    FreeReservationsEarly,
    /// Placement constraints are ignored.
    SkipConstraints,
    /// A task stays on a node whose labels no longer match.
    KeepUnsuitable,
    /// A drained node gets tasks.
    IgnoreDrain,
    /// A replacement starts while its predecessor still runs.
    StartBeforeStop,
    /// An update replaces more slots at a time than allowed.
    ExceedParallelism,
    /// With `start-first` the old task is stopped before the new one runs.
    StopFirstAlways,
    /// The old task is stopped before its successor is prepared.
    StopUnprepared,
    /// A failed task gets a successor without the restart delay.
    RestartAtOnce,
    /// The task of a node that is down gets no successor.
    LoseTask,
    /// A slot with a task gets a second one.
    DoubleSlot,
    /// A global service keeps its task on a drained node.
    KeepOnDrained,
    /// A global service makes no task on a node without one.
    SkipNode,
    /// A job has more active tasks than allowed.
    ExceedConcurrent,
    /// A completed task of a job is run again.
    RunAgain,
    /// An update continues after any number of failures.
    IgnoreFailures,
    /// Too many failures always cause a rollback, even of a rollback.
    RollBackTwice,
    /// Two tasks of a node get one host port.
    ShareHostPort,
    /// More of a generic resource is assigned than a node has.
    OvercommitGeneric,
    /// Ended tasks are never removed.
    KeepHistory,
    /// A stopping task stays in the tables as a backend.
    KeepBackend,
    /// A report can set a task's state back.
    RevertState,
    /// A report about another node's task is accepted.
    ForeignReport,
    /// A node gets networks on which it has no task.
    SendAllNetworks,
    /// A node gets all nodes as peers, although only those on its networks send to it.
    SendAllPeers,
    /// A node is removed as a peer from a network when its first task there ends, although it has a
    /// second one.
    RemoveSharedPeer,
    /// Changes are skipped while a new leader reads its tables.
    SkipChangesWhileReading,
    /// A new leader's orchestrator queues only the first nodes and services.
    QueueFirstOnly,
    /// A node gets secrets that tasks of other nodes use.
    SendAllSecrets,
    /// A node keeps a secret after the last of its tasks that used it has ended.
    KeepSecret,
    /// A secret is removed from a node with the first task that used it, although a second one uses
    /// it.
    RemoveSharedSecret,
    /// A node that reconnects does not get its tasks' secrets again.
    OmitSecretsOnReconnect,
    /// A task is moved between nodes that differ by one task.
    MoveNeedlessly,
    /// A rotation of the root ends although a node that is down has not renewed.
    EndRotationEarly,
    /// A change that the state refused is not tried again.
    DropRefusedChanges,
    /// A changed node does not queue the services that have tasks on it.
    IgnoreNodeChanges,
    /// A node without heartbeats is never marked down.
    IgnoreMissedHeartbeats,
    /// A task starts while one that is to stop writes its volume.
    StartBesideWriter,
    /// A container that is being started does not count as a writer.
    OverlookStartingWriter,
    /// A task starts although its service is removed, so that its own volumes are unknown.
    StartWithoutService,
    /// A task leaves its volume behind when the node is down.
    LeaveVolume,
    /// A move to a node with an old copy makes that one current.
    KeepTargetCopy,
    /// A restored state is trusted, whatever marks the copies have.
    IgnoreMarks,
    /// A standby takes over without waiting for the writer's lease.
    SkipFence,
    /// A standby grants leases while it takes over.
    GrantWhileFencing,
    /// A lease counts from the arrival of its grant, however late that is.
    CountLeaseFromGrant,
    /// A standby takes over from a writer that has not heard of its lease.
    TakeOverWithoutLease,
    /// A node needs no lease after a takeover, before its copy is marked as superseded.
    ReleaseOldWriter,
    /// A node without a manager starts a writer that has a standby and no lease.
    RestartDespiteStandby,
    /// A node without a leader keeps a floating address that another one has taken over.
    KeepMovedAddress,
    /// A standby follows a volume whose content was replaced, as by a restore.
    FollowReplacedContent,
    /// A deployment drops the standby and backup labels that its file lacks, without a message.
    DropProtection,
    /// A standby copies only the volumes of the labelled service.
    CopyOneService,
    /// Old copies are pruned whatever they have.
    PruneNewerCopy,
}

/// Whether the bug is switched on.
#[cfg(not(feature = "seeded-bugs"))]
#[inline(always)]
pub const fn active(_: Bug) -> bool {
    false
}

#[cfg(feature = "seeded-bugs")]
pub use switch::{active, with};

#[cfg(feature = "seeded-bugs")]
mod switch {
    use super::Bug;
    use std::cell::Cell;

    thread_local! {
        // One for each thread, so that a bug of one simulation does not reach another.
        static ACTIVE: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Whether the bug is switched on in this thread.
    pub fn active(bug: Bug) -> bool {
        ACTIVE.get() == Some(bug)
    }

    /// Runs `f` with one bug switched on.
    pub fn with<R>(bug: Bug, f: impl FnOnce() -> R) -> R {
        /// Switches the bug off when `f` returns or panics.
        struct Off;
        impl Drop for Off {
            fn drop(&mut self) {
                ACTIVE.set(None);
            }
        }
        ACTIVE.set(Some(bug));
        let _off = Off;
        f()
    }
}
