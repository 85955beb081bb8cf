//! Tests of the simulator: it finds each seeded bug with a matching invariant, within a number of
//! seeds. Without the bugs, the same seeds find nothing.
use parking_lot::Mutex;
use shoal_common::effort::short_or_long;
use shoal_model::bugs::{Bug, with};
use shoal_simulator::{
    FAILOVER, OPERATOR, Outcome, REBOOTS, VOLUMES, report, simulate, simulate_many,
};
use std::{
    collections::BTreeSet,
    io::{Write as _, stderr},
    thread,
};

/// Number of simultaneous simulations.
const THREADS: usize = 2;

/// A bug, the invariants that may find it first, the maximum number of seeds, from 1 on, and one of
/// them that has found it. All are of the kind of that one.
struct Proof(Bug, &'static [&'static str], u64, u64);

const PROOFS: &[Proof] = &[
    Proof(Bug::IgnoreVersion, &["versions"], 60, 1),
    Proof(Bug::RemoveUsed, &["versions", "secrets"], 60, 23),
    Proof(Bug::ReuseAddress, &["addresses"], 60, 2),
    Proof(Bug::ReuseBeforeRelease, &["addresses"], 60, 2),
    Proof(Bug::ReuseCachedAddress, &["cached_addresses"], 60, 2),
    Proof(Bug::ForgetFormerVip, &["cached_addresses"], 60, 22),
    Proof(Bug::SharePort, &["ports"], 60, 34),
    Proof(Bug::KeepPort, &["ports"], 60, 3),
    Proof(Bug::ForgetMaxReplicas, &["capacity"], 60, 2),
    Proof(Bug::FreeReservationsEarly, &["capacity"], 60, 2),
    Proof(Bug::SkipConstraints, &["capacity"], 60, 2),
    Proof(Bug::KeepUnsuitable, &["enforced"], 60, 17),
    Proof(Bug::IgnoreDrain, &["capacity"], 60, 3),
    Proof(Bug::StartBeforeStop, &["replacement"], 60, 2),
    Proof(Bug::ExceedParallelism, &["updates"], 60, 3),
    Proof(Bug::StopFirstAlways, &["updates", "rebalance"], 60, 9),
    Proof(Bug::StopUnprepared, &["updates"], 60, 3),
    Proof(Bug::RestartAtOnce, &["restarts"], 60, 12),
    Proof(Bug::LoseTask, &["slots"], 60, 2),
    Proof(Bug::DoubleSlot, &["slots"], 60, 3),
    Proof(Bug::KeepOnDrained, &["global"], 60, 6),
    Proof(Bug::SkipNode, &["global"], 60, 4),
    Proof(Bug::ExceedConcurrent, &["jobs"], 60, 12),
    Proof(Bug::RunAgain, &["jobs"], 60, 1),
    Proof(Bug::IgnoreFailures, &["failures"], 60, 15),
    Proof(Bug::RollBackTwice, &["failures"], 60, 22),
    Proof(Bug::ShareHostPort, &["host_ports"], 60, 11),
    Proof(Bug::OvercommitGeneric, &["generic"], 60, 2),
    Proof(Bug::KeepHistory, &["history"], 60, 2),
    Proof(Bug::KeepBackend, &["backends"], 60, 2),
    Proof(Bug::RevertState, &["transitions"], 60, 4),
    Proof(Bug::ForeignReport, &["transitions"], 60, 2),
    Proof(Bug::SendAllNetworks, &["needed"], 60, 2),
    Proof(Bug::SendAllPeers, &["needed"], 60, 1),
    Proof(Bug::RemoveSharedPeer, &["tables"], 60, 2),
    Proof(Bug::SkipChangesWhileReading, &["tables", "backends", "convergence"], 250, 72),
    Proof(Bug::QueueFirstOnly, &["overlooked"], 60, 6),
    Proof(Bug::SendAllSecrets, &["secrets"], 60, 10),
    Proof(Bug::KeepSecret, &["secrets"], 60, 10),
    Proof(Bug::RemoveSharedSecret, &["secrets", "held"], 60, 10),
    Proof(Bug::OmitSecretsOnReconnect, &["secrets"], 60, 10),
    Proof(Bug::MoveNeedlessly, &["rebalance"], 60, 9),
    Proof(Bug::EndRotationEarly, &["certificates"], 60, 1),
    Proof(Bug::DropRefusedChanges, &["overlooked"], 250, 101),
    Proof(Bug::IgnoreNodeChanges, &["overlooked"], 60, 2),
    Proof(Bug::IgnoreMissedHeartbeats, &["liveness", "convergence"], 60, 2),
    Proof(Bug::StartBesideWriter, &["writers"], 60, VOLUMES | 1),
    Proof(Bug::OverlookStartingWriter, &["writers"], 60, VOLUMES | 3),
    Proof(Bug::StartWithoutService, &["writers", "newest"], 60, VOLUMES | 31),
    Proof(Bug::LeaveVolume, &["newest", "writers"], 60, VOLUMES | 1),
    Proof(Bug::KeepTargetCopy, &["newest"], 60, VOLUMES | 1),
    Proof(Bug::IgnoreMarks, &["newest", "writers"], 60, VOLUMES | 5),
    Proof(Bug::SkipFence, &["leases"], 60, FAILOVER | 1),
    Proof(Bug::GrantWhileFencing, &["leases"], 60, FAILOVER | 1),
    Proof(Bug::CountLeaseFromGrant, &["leases"], 60, FAILOVER | 1),
    Proof(Bug::TakeOverWithoutLease, &["leases"], 60, FAILOVER | 1),
    Proof(Bug::ReleaseOldWriter, &["leases"], 60, FAILOVER | 1),
    Proof(Bug::RestartDespiteStandby, &["leases"], 60, REBOOTS | 1),
    Proof(Bug::KeepMovedAddress, &["holders"], 60, FAILOVER | 1),
    Proof(Bug::FollowReplacedContent, &["copies"], 60, OPERATOR | 11),
    Proof(Bug::DropProtection, &["protection"], 60, OPERATOR | 1),
    Proof(Bug::CopyOneService, &["together"], 60, OPERATOR | 1),
    Proof(Bug::PruneNewerCopy, &["copies"], 60, OPERATOR | 1),
];

/// The recorded seed if it still finds the bug, else the first one that does. A long run always
/// searches.
fn find(Proof(bug, invariants, budget, recorded): &Proof) -> Option<Outcome> {
    let is_due = |outcome: &Outcome| {
        outcome.violation.as_ref().is_some_and(|found| invariants.contains(&found.invariant))
    };
    let run = |seed: u64| simulate(seed | (recorded & (VOLUMES | REBOOTS | OPERATOR)), false);
    with(*bug, || {
        let recorded = short_or_long(Some(*recorded), None).map(run).filter(is_due);
        recorded.or_else(|| (1..=*budget).map(run).find(|outcome| outcome.violation.is_some()))
    })
}

#[test]
fn every_seeded_bug_is_found_by_its_invariant_within_its_budget_and_nothing_is_without_it() {
    assert!(PROOFS.iter().map(|p| p.0).eq(Bug::ALL.iter().copied()), "every bug has its proof");
    let left = Mutex::new(PROOFS.iter());
    let missed = Mutex::new(Vec::new());
    let seeds = Mutex::new(BTreeSet::new());
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                loop {
                    let next = left.lock().next();
                    let Some(proof) = next else { return };
                    let Proof(bug, invariants, budget, recorded) = proof;
                    let found = find(proof);
                    let wrong = match &found {
                        None => Some(format!("{bug:?} is not found within {budget} seeds")),
                        Some(outcome) => {
                            let violation = outcome.violation.as_ref().unwrap();
                            let (seed, by) = (outcome.seed, violation.invariant);
                            println!("{:24} seed {seed:3}  {by}: {}", bug.name(), violation.text);
                            if seed != *recorded {
                                // Unlike `eprintln!`, this shows although the test passes.
                                let line = format!("{bug:?}: record seed {seed}\n");
                                stderr().write_all(line.as_bytes()).unwrap();
                            }
                            seeds.lock().insert(seed);
                            let due = invariants.contains(&by);
                            (!due).then(|| format!("{bug:?} is found by {by}"))
                        }
                    };
                    missed.lock().extend(wrong);
                }
            });
        }
    });
    let missed = missed.into_inner();
    assert!(missed.is_empty(), "{}", missed.join("\n"));

    let most = PROOFS.iter().map(|p| p.2).max().unwrap_or(0);
    let seeds = short_or_long(
        seeds.into_inner(),
        (1..=most).flat_map(|n| [n, n | VOLUMES, n | FAILOVER, n | OPERATOR]).collect(),
    );
    let campaign = simulate_many(seeds.into_iter(), THREADS, usize::MAX, |_| true);
    let reports: Vec<String> = campaign.failures.iter().map(report).collect();
    assert!(reports.is_empty(), "{}", reports.join("\n"));
}
