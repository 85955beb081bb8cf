//! Elections and heartbeats, with timers of their own.
//!
//! openraft's timers are off. They are coarse (a tick of one and a half heartbeats, one election
//! timeout for the process's life), and they stop while openraft's task waits for a slow disk. So
//! one task here, which ends with openraft's, does two things:
//!
//! - **On a follower** it watches the leader. After [`Pace::election_timeout`] without a heartbeat
//!   it sends the other voters a pre-vote ([`RaftCall::PreVote`]), and calls an election only if
//!   more than half would vote for this manager. So a manager that was cut off and returns does not
//!   depose the leader. Of two simultaneous candidates one gives way, and a voter that grants a
//!   pre-vote delays its own attempt ([`Candidacy`]).
//! - **On the leader** it makes openraft send a heartbeat every [`HEARTBEAT`]. While openraft does
//!   not respond, because the disk is slow, this task sends the heartbeats itself
//!   ([`RaftCall::Heartbeat`]), for [`MAX_DISK_STALL`] at most: a leader whose disk hangs must lose
//!   its leadership. It also sends them to followers that do not answer openraft because their own
//!   disks are slow. A follower refuses them once its disk has hung for [`MAX_DISK_STALL`], so
//!   there is no leader while most disks hang.
//!
//! An idle store ([`crate::idle`]) uses [`IDLE_HEARTBEAT`], with the same timeouts.

use crate::{
    environment::random,
    idle::{Idleness, LONG_PAUSE},
    join_index::JoinIndex,
    leadership::Metrics,
    network::Network,
    pace::{HEARTBEAT, IDLE_HEARTBEAT, MIN_LEASE, OVERDUE, Pace},
    transport::RaftCall,
    types::{LogId, ManagerId, Raft, Vote},
    wire,
};
use openraft::ServerState;
use serde::{Deserialize, Serialize};
use shoal_common::next_tick;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
    time::Duration,
};
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{Instant, MissedTickBehavior},
};

/// How long a leader sends heartbeats while its openraft task does not respond or its disk does not
/// write, and how long a follower with a hanging disk answers them.
pub(crate) const MAX_DISK_STALL: Duration = Duration::from_secs(5);

/// How often a follower checks its election timeout.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A check that is later than this shows that the process did not run.
const MAX_LATENESS: Duration = Duration::from_millis(50);

/// The least time for the second election in a row, and for all late ones. The latter is enough for
/// any disk that does not count as hanging.
const MIN_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = MAX_DISK_STALL.saturating_mul(3);

/// A candidate's pre-vote: asks whether the receiver would vote for it.
#[derive(Serialize, Deserialize)]
pub(crate) struct PreVoteRequest {
    pub(crate) candidate: ManagerId,
    /// The end of the candidate's log.
    pub(crate) last_log_id: Option<LogId>,
}

/// A heartbeat that the leader sends without openraft.
#[derive(Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub(crate) vote: Vote,
}

/// Whether this voter would vote for another candidate. `led` is whether it leads, or has heard
/// from a leader within the lease. `rival` is this manager's id while it is a candidate itself: then
/// only one of the two gives way.
pub(crate) fn grants_pre_vote(
    own_last: Option<LogId>,
    pre_vote: &PreVoteRequest,
    led: bool,
    rival: Option<ManagerId>,
) -> bool {
    let goes_first =
        rival.is_none_or(|own| (pre_vote.last_log_id, pre_vote.candidate) > (own_last, own));
    !led && pre_vote.last_log_id >= own_last && goes_first
}

/// This manager's part in an election. It prevents simultaneous elections, which no candidate wins.
#[derive(Default)]
pub(crate) struct Candidacy {
    /// When its own candidacy ends.
    until: Option<Instant>,
    /// When it last delayed its own candidacy for another candidate.
    yielded_at: Option<Instant>,
}

impl Candidacy {
    fn begin(&mut self, now: Instant, pace: Pace) {
        self.until = Some(now + pace.candidacy());
    }

    /// Too few voters granted the pre-vote, or there is a leader.
    fn end(&mut self) {
        self.until = None;
    }

    pub(crate) fn is_in_progress(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }

    /// Delays this manager's candidacy in favour of another candidate, but not again within
    /// [`Pace::yield_interval`]: a candidate that reaches no voter or never wins must not block this
    /// one.
    pub(crate) fn yield_to_other(&mut self, now: Instant, pace: Pace) {
        if self.yielded_at.is_none_or(|at| now.duration_since(at) > pace.yield_interval()) {
            self.yielded_at = Some(now);
        }
    }

    /// Delays this manager's candidacy because it has given its vote. That candidate has won its
    /// pre-vote, and most likely leads a round trip later.
    pub(crate) fn voted(&mut self, now: Instant) {
        self.yielded_at = Some(now);
    }
}

/// Election timer of a follower. Pure: callers pass the time.
struct Timer {
    /// The last heartbeat, or the last attempt.
    from: Instant,
    /// From 0 to 1: chooses the election timeout.
    random: f64,
    /// The pause after an attempt, which replaces the election timeout until the next heartbeat.
    pause: Option<Duration>,
}

impl Timer {
    fn new(now: Instant, random: f64) -> Timer {
        Timer { from: now, random, pause: None }
    }

    /// Restarts the timer at the time of a heartbeat.
    fn reset(&mut self, at: Instant) {
        if at > self.from {
            (self.from, self.pause) = (at, None);
        }
    }

    /// Does not count a time in which this process did not run. Heartbeats may be waiting to be
    /// read, or the leader on the same machine did not run either.
    fn skip(&mut self, time: Duration) {
        self.from += time;
    }

    fn due(&self, now: Instant, leader: Pace) -> bool {
        let timeout = self.pause.unwrap_or_else(|| leader.election_timeout(self.random));
        now.saturating_duration_since(self.from) >= timeout
    }

    /// Schedules another attempt after a random pause, so that candidates do not collide again.
    /// `vote_write` is how long this manager took to write its vote, if it has called an election.
    /// The voters get as long for theirs, and the time for the way, since another election would
    /// make these worthless. A disk that has hung says nothing about theirs.
    fn retry(&mut self, now: Instant, vote_write: Option<Duration>, pace: Pace, random: f64) {
        let votes = vote_write.map(|write| write.min(MIN_LEASE) + pace.round_trip * 3);
        let pause = votes.unwrap_or_default() + pace.retry_pause(random);
        *self = Timer { from: now, random, pause: Some(pause) };
    }
}

/// Gives each election in a row twice the time of the last. An election needs several writes on
/// several disks, and a new one makes these worthless. Pure.
struct Backoff {
    /// The term at the start of this process. Earlier elections do not count.
    first: u64,
    term: u64,
    since: Instant,
}

impl Backoff {
    fn new(term: u64, now: Instant) -> Backoff {
        Backoff { first: term, term, since: now }
    }

    /// Whether the election of `term` has had its time. `applied` is the last term with an applied
    /// entry. So all managers count the same failures, whoever was the candidate.
    fn is_over(&mut self, term: u64, applied: u64, now: Instant) -> bool {
        if term != self.term {
            (self.term, self.since) = (term, now);
        }
        let elections = term.saturating_sub(applied.max(self.first));
        let Some(doublings) = elections.checked_sub(2) else { return true };
        now - self.since >= (MIN_BACKOFF * (1 << doublings.min(16))).min(MAX_BACKOFF)
    }
}

/// Heartbeats in progress, at most one for each manager.
#[derive(Default)]
struct HeartbeatCalls {
    tasks: JoinSet<()>,
    last: BTreeMap<ManagerId, AbortHandle>,
}

pub(crate) struct Elector {
    pub(crate) join_index: JoinIndex,
    pub(crate) raft: Raft,
    pub(crate) network: Network,
    pub(crate) idleness: Idleness,
}

impl Elector {
    /// Runs until the store is dropped or openraft has ended. Shuts openraft down when the store
    /// has failed.
    pub(crate) async fn run(
        self,
        mut dropped: watch::Receiver<()>,
        mut failed: watch::Receiver<Option<String>>,
    ) {
        let failure = async {
            if failed.wait_for(Option::is_some).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            _ = dropped.changed() => {}
            () = self.elect_and_lead() => {}
            () = failure => drop(self.raft.shutdown().await),
        }
    }

    async fn elect_and_lead(&self) {
        let mut metrics = self.raft.metrics();
        let mut timer = Timer::new(Instant::now(), random());
        // The metrics have the stored term only when openraft's task has begun.
        let stored = self.raft.with_raft_state(|state| state.vote_ref().leader_id.term).await;
        let mut backoff = Backoff::new(stored.unwrap_or_default(), Instant::now());
        while metrics.has_changed().is_ok() {
            let now = metrics.borrow().clone();
            if now.running_state.is_err() {
                return;
            }
            if now.state == ServerState::Leader {
                self.send_while_leading(now.vote).await;
                timer = Timer::new(Instant::now(), random());
                continue;
            }
            timer.skip(self.wait_for_check(&mut metrics).await);
            let voters = now.membership_config.membership().voter_ids().collect::<BTreeSet<_>>();
            if !voters.contains(&now.id) || !self.join_index.is_reached(now.last_log_index) {
                timer.reset(Instant::now());
                continue;
            }
            if let Some(at) = self.network.contacts.last_leader_contact() {
                timer.reset(at);
            }
            if let Some(at) = self.network.contacts.candidacy().yielded_at {
                timer.reset(at);
            }
            // A single voter needs no other's vote.
            let alone = voters.len() == 1 && now.state != ServerState::Candidate;
            let applied = now.last_applied.map_or(0, |id| id.leader_id.term);
            let is_over = backoff.is_over(now.current_term, applied, Instant::now());
            if alone || is_over && timer.due(Instant::now(), self.network.contacts.leader_pace()) {
                let vote_write = match self.wins_pre_vote(&now, &voters).await {
                    true => Some(self.call_election().await),
                    false => None,
                };
                let pace = self.network.contacts.round_trips.farthest();
                timer.retry(Instant::now(), vote_write, pace, random());
            }
        }
    }

    /// Waits until the election timeout must be checked. Returns how long this process may have been
    /// stalled meanwhile.
    async fn wait_for_check(&self, metrics: &mut watch::Receiver<Metrics>) -> Duration {
        let began = Instant::now();
        if self.idleness.is_idle()
            && let Some(contact) = self.network.contacts.last_leader_contact()
            && began < contact + OVERDUE
        {
            // Each heartbeat changes the metrics, so this timer fires only if one is late.
            let check = contact + OVERDUE;
            let _ = tokio::time::timeout_at(check, metrics.changed()).await;
            // A stall may have started at any time during this long wait.
            return if check.elapsed() > MAX_LATENESS { began.elapsed() } else { Duration::ZERO };
        }
        let check = began + POLL_INTERVAL;
        tokio::time::sleep_until(check).await;
        if check.elapsed() > MAX_LATENESS { check.elapsed() } else { Duration::ZERO }
    }

    /// Sends a pre-vote to the other voters. Returns whether enough of them grant it.
    async fn wins_pre_vote(&self, now: &Metrics, voters: &BTreeSet<ManagerId>) -> bool {
        let pace = self.network.contacts.round_trips.farthest();
        self.network.contacts.candidacy().begin(Instant::now(), pace);
        let last_log_id = self.raft.data_metrics().borrow().last_log;
        let pre_vote = PreVoteRequest { candidate: now.id, last_log_id };
        let mut answers = JoinSet::new();
        for (id, peer) in now.membership_config.membership().nodes() {
            if *id == now.id || !voters.contains(id) {
                continue;
            }
            let (network, id, addr) = (self.network.clone(), *id, peer.addr.clone());
            let request = wire::encode(&pre_vote);
            answers.spawn(async move {
                let Ok(request) = request else { return None };
                let answer = network.call(id, &addr, RaftCall::PreVote, request);
                let limit = network.contacts.round_trips.to(id).pre_vote_timeout();
                let answer = tokio::time::timeout(limit, answer).await.ok()?.ok()?;
                wire::decode::<bool>(&answer).ok()?.then_some(id)
            });
        }
        let mut willing = BTreeSet::from([now.id]);
        let membership = now.membership_config.membership();
        let enough = |willing: &BTreeSet<ManagerId>| {
            membership
                .get_joint_config()
                .iter()
                .all(|config| 2 * config.intersection(willing).count() > config.len())
        };
        while !enough(&willing) {
            match answers.join_next().await {
                Some(answer) => willing.extend(answer.ok().flatten()),
                None => {
                    self.network.contacts.candidacy().end();
                    return false;
                }
            }
        }
        if voters.len() > 1 && self.network.contacts.is_within_lease() {
            self.network.contacts.candidacy().end();
            return false; // another manager was elected meanwhile
        }
        true
    }

    /// Calls an election, and waits until this manager's vote is written. Returns how long that took.
    ///
    /// openraft counts no vote while it has requests in its queue. Without the wait, a disk that is
    /// slower than the attempts would keep that queue from ever being empty.
    async fn call_election(&self) -> Duration {
        let start = Instant::now();
        // Both fail only if openraft has ended.
        drop(self.raft.trigger().elect().await);
        drop(self.raft.with_raft_state(|_| ()).await);
        start.elapsed()
    }

    /// Sends heartbeats while this manager leads with `vote`.
    async fn send_while_leading(&self, vote: Vote) {
        let metrics = self.raft.metrics();
        let mut interval = tokio::time::interval(HEARTBEAT);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut answered = Instant::now();
        let mut waiting = None;
        let leads = |metrics: &watch::Receiver<Metrics>| {
            let metrics = metrics.borrow();
            metrics.running_state.is_ok()
                && metrics.state == ServerState::Leader
                && metrics.vote == vote
        };
        let mut calls = HeartbeatCalls::default();
        while leads(&metrics) && metrics.has_changed().is_ok() {
            let triggered = waiting.get_or_insert_with(|| Box::pin(self.trigger_heartbeat()));
            tokio::select! {
                triggered = triggered => {
                    waiting = None;
                    if !triggered {
                        return;
                    }
                    if self.idleness.is_idle() && self.is_only_member() {
                        self.idleness.sleep(HEARTBEAT, LONG_PAUSE).await;
                    }
                    answered = Instant::now();
                    let mut max_silence = 2 * HEARTBEAT;
                    if self.idleness.is_idle() {
                        max_silence = OVERDUE;
                        interval.reset_at(next_tick(IDLE_HEARTBEAT));
                    }
                    // openraft's heartbeats are answered only after the followers' disk operations.
                    let is_reached = |id| self.network.contacts.answered_within(id, max_silence);
                    self.send_heartbeats(&mut calls, vote, is_reached);
                    interval.tick().await;
                }
                _ = interval.tick() => {
                    if answered.elapsed() <= MAX_DISK_STALL {
                        self.send_heartbeats(&mut calls, vote, |_| false);
                    }
                }
            }
        }
    }

    fn is_only_member(&self) -> bool {
        let members = self.raft.metrics().borrow().membership_config.clone();
        members.membership().nodes().count() == 1
    }

    /// Sends heartbeats without openraft, which waits for this manager's disk or for a follower's.
    /// Skips the managers for which `is_reached` holds.
    fn send_heartbeats(
        &self,
        calls: &mut HeartbeatCalls,
        vote: Vote,
        is_reached: impl Fn(ManagerId) -> bool,
    ) {
        let network = &self.network;
        if network.contacts.paused.load(Ordering::Relaxed)
            || network.written.is_stalled(MAX_DISK_STALL)
        {
            return;
        }
        while calls.tasks.try_join_next().is_some() {}
        let members = self.raft.metrics().borrow().membership_config.clone();
        for (id, peer) in members.membership().nodes() {
            let (network, id, addr) = (network.clone(), *id, peer.addr.clone());
            let in_progress = calls.last.get(&id).is_some_and(|call| !call.is_finished());
            if id == vote.leader_id.node_id || in_progress || is_reached(id) {
                continue;
            }
            let Ok(request) = wire::encode(&Heartbeat { vote }) else { continue };
            let call = calls.tasks.spawn(async move {
                let call = network.call(id, &addr, RaftCall::Heartbeat, request);
                let limit = network.contacts.round_trips.to(id).answer_timeout();
                drop(tokio::time::timeout(limit, call).await);
            });
            calls.last.insert(id, call);
        }
    }

    /// Makes openraft send a heartbeat, and waits until its task has responded. Returns false if
    /// openraft has ended.
    async fn trigger_heartbeat(&self) -> bool {
        let paused = self.network.contacts.paused.load(Ordering::Relaxed);
        (paused || self.raft.trigger().heartbeat().await.is_ok())
            && self.raft.with_raft_state(|_| ()).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::CommittedLeaderId;

    const NEAR: Pace = Pace { round_trip: Duration::ZERO };

    fn last(index: u64) -> Option<LogId> {
        Some(LogId::new(CommittedLeaderId::new(1, 1.into()), index))
    }

    #[test]
    fn of_two_simultaneous_candidates_one_gives_way_and_never_the_one_with_the_longer_log() {
        for (one, other) in [(1, 2), (2, 1)].map(|(a, b)| (ManagerId::from(a), b.into())) {
            for (of_one, of_other) in [(7, 7), (7, 8), (8, 7)].map(|(a, b)| (last(a), last(b))) {
                let asks = |candidate, last_log_id| PreVoteRequest { candidate, last_log_id };
                let to = |own_last, pre_vote: &PreVoteRequest, own| {
                    grants_pre_vote(own_last, pre_vote, false, Some(own))
                };
                let one_leads = to(of_other, &asks(one, of_one), other);
                let other_leads = to(of_one, &asks(other, of_other), one);
                assert_ne!(one_leads, other_leads, "{of_one:?} {of_other:?}");
                assert_eq!(one_leads, (of_one, one) > (of_other, other));
                // A voter that is no candidate grants any log that is long enough.
                let helps = grants_pre_vote(of_other, &asks(one, of_one), false, None);
                assert_eq!(helps, of_one >= of_other);
            }
        }
    }

    #[test]
    fn the_next_attempt_waits_for_slow_disks_but_not_for_one_that_has_hung() {
        let (now, ms) = (Instant::now(), Duration::from_millis);
        let mut timer = Timer::new(now, 0.0);
        timer.retry(now, Some(ms(200)), NEAR, 0.0);
        assert!(!timer.due(now + ms(249), NEAR) && timer.due(now + ms(250), NEAR));
        timer.retry(now, Some(ms(30_000)), NEAR, 1.0);
        assert!(timer.due(now + ms(750), NEAR));
    }

    #[test]
    fn each_failed_election_doubles_the_wait_until_an_entry_is_applied() {
        let (now, ms) = (Instant::now(), Duration::from_millis);
        let mut backoff = Backoff::new(7, now);
        assert!(backoff.is_over(7, 1, now) && backoff.is_over(8, 1, now));
        for (term, wait) in [(9, 500), (10, 1_000), (11, 2_000), (99, 15_000)] {
            assert!(!backoff.is_over(term, 1, now));
            assert!(!backoff.is_over(term, 1, now + ms(wait - 1)));
            assert!(backoff.is_over(term, 1, now + ms(wait)));
        }
        assert!(backoff.is_over(99, 99, now));
    }

    #[test]
    fn a_heartbeat_after_a_failed_attempt_restores_the_whole_election_timeout() {
        let (now, ms) = (Instant::now(), Duration::from_millis);
        let mut timer = Timer::new(now, 0.0);
        timer.retry(now, None, NEAR, 0.0);
        assert!(timer.due(now + ms(50), NEAR));
        timer.reset(now + ms(10));
        assert!(!timer.due(now + ms(459), NEAR) && timer.due(now + ms(460), NEAR));
    }

    #[test]
    fn time_in_which_the_process_did_not_run_does_not_count() {
        let (now, ms) = (Instant::now(), Duration::from_millis);
        let mut timer = Timer::new(now, 0.0);
        timer.skip(ms(2_000));
        timer.reset(now);
        assert!(!timer.due(now + ms(2_449), NEAR) && timer.due(now + ms(2_450), NEAR));
    }

    #[test]
    fn a_candidacy_ends_and_no_voter_yields_for_ever() {
        let (begin, ms) = (Instant::now(), Duration::from_millis);
        let mut candidacy = Candidacy::default();
        assert!(!candidacy.is_in_progress(begin));
        candidacy.begin(begin, NEAR);
        assert!(candidacy.is_in_progress(begin + ms(399)));
        assert!(!candidacy.is_in_progress(begin + ms(400)));
        candidacy.begin(begin, NEAR);
        candidacy.end();
        assert!(!candidacy.is_in_progress(begin));
        for at in (0..3_000).step_by(100) {
            candidacy.yield_to_other(begin + ms(at), NEAR);
            assert_eq!(candidacy.yielded_at, Some(begin), "a candidate that repeats its pre-vote");
        }
        candidacy.yield_to_other(begin + ms(3_001), NEAR);
        assert_eq!(candidacy.yielded_at, Some(begin + ms(3_001)));
    }
}
