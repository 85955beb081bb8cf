//! The leader as this manager knows it, and whether the store still runs.
//!
//! One tokio task, which ends with openraft's. It derives [`Leadership`] from openraft's metrics
//! and the time since each manager's last message. openraft itself would keep a leader that does
//! not answer, and also a leader that receives no answers from the other managers.

use crate::{
    error::StoreError,
    idle::IdleDetector,
    network::Contacts,
    pace::MIN_CONTACT_TIMEOUT,
    tasks::{self, Failure},
    types::{ManagerId, Peer},
};
use openraft::{RaftMetrics, ServerState, error::Fatal};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::Instant};

/// How long a pending call may still be answered after the leadership was lost.
const LATE_ANSWER_WAIT: Duration = Duration::from_millis(100);

/// How often the leadership is evaluated when the metrics do not change.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The same for an idle store. openraft's tick changes the metrics sooner, and a store that loses
/// contact stops being idle well before [`MIN_CONTACT_TIMEOUT`].
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(800);

pub(crate) type Metrics = RaftMetrics<ManagerId, Peer>;

/// The present leadership.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Leadership {
    /// Node id of the leader, if it has sent a message recently.
    pub leader: Option<String>,
    /// Whether this manager leads, gets answers from more than half of the managers, and has
    /// applied everything that was acknowledged before its term. Only then may it accept proposals
    /// and make decisions from the state.
    pub ours: bool,
    /// Raft's term; it increases with each new leader.
    pub term: u64,
}

pub(crate) fn start(
    metrics: watch::Receiver<Metrics>,
    contacts: Arc<Contacts>,
    detector: IdleDetector,
    failed: &Failure,
) -> watch::Receiver<Leadership> {
    let (leadership, seen) = watch::channel(Leadership::default());
    tasks::spawn(
        failed,
        "leadership",
        watch_metrics(metrics, contacts, detector, leadership, failed.clone()),
    );
    seen
}

async fn watch_metrics(
    mut metrics: watch::Receiver<Metrics>,
    contacts: Arc<Contacts>,
    mut detector: IdleDetector,
    leadership: watch::Sender<Leadership>,
    failed: Failure,
) {
    loop {
        let (now, running) = {
            let metrics = metrics.borrow_and_update();
            detector.update(&metrics, &contacts, Instant::now());
            (evaluate(&metrics, &contacts), metrics.running_state.clone())
        };
        let interval = if detector.is_idle() { IDLE_POLL_INTERVAL } else { POLL_INTERVAL };
        let running = match tokio::time::timeout(interval, metrics.changed()).await {
            Ok(Err(_)) if running.is_ok() => Err("the log's task ended unexpectedly".to_owned()),
            _ => match running {
                Ok(()) => Ok(()),
                Err(Fatal::Stopped) => Err(String::new()),
                Err(error) => Err(error.to_string()),
            },
        };
        // Another task of the store may have panicked.
        let running = running.and_then(|()| failed.borrow().clone().map_or(Ok(()), Err));
        let Err(reason) = running else {
            leadership.send_if_modified(|seen| std::mem::replace(seen, now.clone()) != now);
            continue;
        };
        leadership.send_replace(Leadership { term: now.term, ..Leadership::default() });
        if !reason.is_empty() {
            tracing::error!(reason, "the store has failed");
            failed.send_replace(Some(reason));
        }
        return;
    }
}

/// The error for a proposal on a manager that does not lead.
pub(crate) fn not_leader(leadership: &watch::Receiver<Leadership>) -> StoreError {
    if leadership.has_changed().is_err() {
        return StoreError::Stopped("its log is closed".into());
    }
    let leadership = leadership.borrow();
    match &leadership.leader {
        // The leader may be this manager, elected but still applying entries.
        Some(leader) => StoreError::NotLeader { leader: leader.clone() },
        None => StoreError::NoLeader,
    }
}

/// Waits for openraft's answer while this manager leads. openraft itself might wait forever.
pub(crate) async fn while_leading<R, E: Into<StoreError>>(
    mut leadership: watch::Receiver<Leadership>,
    answer: impl Future<Output = Result<R, E>>,
) -> Result<R, StoreError> {
    tokio::pin!(answer);
    let lost = async {
        let lost = leadership.wait_for(|leadership| !leadership.ours).await;
        let leader = lost.map(|leadership| leadership.leader.clone());
        // A pending call may still be answered, for instance by a refusal.
        tokio::time::sleep(LATE_ANSWER_WAIT).await;
        leader
    };
    tokio::select! {
        biased;
        answer = &mut answer => answer.map_err(Into::into),
        leader = lost => Err(match leader {
            Ok(None) => StoreError::NoLeader,
            Ok(Some(_)) => StoreError::Interrupted,
            Err(_) => StoreError::Stopped("its log is closed".into()),
        }),
    }
}

/// Whether more than half of the voters answered, counting this manager.
fn majority(metrics: &Metrics, answered: impl Fn(ManagerId) -> bool) -> bool {
    let configs = metrics.membership_config.membership().get_joint_config();
    configs.iter().all(|voters| {
        let reachable = voters.iter().filter(|id| **id == metrics.id || answered(**id)).count();
        2 * reachable > voters.len()
    })
}

/// A leader loses its leadership if a majority of the managers, itself included, is not reachable.
/// A follower regards its leader as lost if that is not reachable.
fn evaluate(metrics: &Metrics, contacts: &Contacts) -> Leadership {
    let answered = |id| contacts.is_reachable(id);
    let term = metrics.current_term;
    let leads = metrics.state == ServerState::Leader;
    let acknowledged = metrics
        .millis_since_quorum_ack
        .is_some_and(|age| u128::from(age) <= MIN_CONTACT_TIMEOUT.as_millis());
    // Managers with slow disks acknowledge nothing but answer heartbeats. They would not if another
    // leader had been elected.
    let quorum = acknowledged || leads && majority(metrics, answered);
    let leader = metrics.current_leader.filter(|leader| match *leader == metrics.id {
        true => leads && quorum,
        false => answered(*leader),
    });
    let caught_up = metrics.last_applied.is_some_and(|id| id.leader_id.term == term);
    Leadership { leader: leader.map(String::from), ours: leads && quorum && caught_up, term }
}
