//! A leader's work: a model of `control/manager/leader` around the real cores.
//!
//! Every change goes through the log. A [`Waiter`] gets the result of a proposal when the entry is
//! applied here, or when leadership is lost.
mod control;
mod dispatcher;
mod reconciler;
mod scaler;
mod sites;
mod traffic;
mod watchdog;

pub(crate) use control::{Operation, Refusal, Reply};

use crate::{
    event::Event,
    identity::{Rotation, Tls},
    log::{Author, Entry, Payload, Txn},
    time::MS,
    volumes::{Marks, Movers},
    world::World,
};
use reconciler::Reconciler;
use shoal_decisions::{Judge, Report, Tables, course::Outcome};
use shoal_model::{ApplyError, Change, NodeState, Object, Timestamp};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    rc::Rc,
};

/// Maximum number of proposals in an entry (`control/manager/store`).
const MAX_BATCH: usize = 128;
/// Attempts at a change of an object that others change, too (`control/manager/leader`).
pub(crate) const ATTEMPTS: u32 = 20;

/// State of a manager while it leads.
pub(crate) struct Leadership {
    pub(crate) id: u64,
    /// Whether it serves requests: after it has marked the nodes as unknown.
    ready: bool,
    since: u64,
    waiting: VecDeque<Proposal>,
    flight: Option<(u64, Vec<Waiter>)>,
    reconciler: Reconciler,
    scaler: scaler::ScalerTask,
    sites: Option<sites::SiteTask>,
    judge: Judge,
    /// Connection of each node's session.
    pub(crate) sessions: BTreeMap<String, u64>,
    /// Whether [`Event::SendAssignments`] is scheduled.
    assignments_scheduled: bool,
    /// Assignments of all nodes.
    tables: Tables,
    /// Last heartbeats of nodes without a working session.
    heartbeats: BTreeMap<String, Timestamp>,
    /// Nodes for which a change to down was proposed.
    marking_down: BTreeSet<String>,
    reports: Vec<Report>,
    gathering: bool,
    pub(crate) rotation: Rotation,
    pub(crate) movers: Movers,
}

struct Proposal {
    txn: Txn,
    waiter: Waiter,
}

/// The part of the manager that waits for a proposal.
pub(crate) enum Waiter {
    Ignored,
    Reconciler,
    Mover(u64),
    /// The volumes that were reported on this connection.
    Volumes(u64, Marks),
    /// The first change of a new leader.
    Forgetting,
    Reports(Rc<Vec<Report>>, u32),
    Registration {
        conn: u64,
        attempt: u32,
    },
    /// A node's certificate.
    Certified {
        conn: u64,
        tls: Box<Tls>,
        attempt: u32,
    },
    /// The end of a rotation of the root.
    Rotation {
        attempt: u32,
    },
    Down {
        node: String,
    },
    Client {
        client: usize,
        request: u64,
    },
}

/// Result of a proposal: the new version.
type Answered = Result<u64, ApplyError>;

impl World {
    /// Queues changes for a proposal.
    pub(crate) fn propose(
        &mut self,
        m: usize,
        author: Author,
        changes: Vec<Change>,
        waiter: Waiter,
    ) {
        let txn = Txn {
            id: self.next_serial(),
            now: self.state_time(m),
            author,
            read: self.peers[m].state.version,
            changes,
        };
        let Some(leadership) = &mut self.leaderships[m] else { return };
        leadership.waiting.push_back(Proposal { txn, waiter });
        self.next_entry(m);
    }

    /// Proposes the next entry. One is in progress at a time; later proposals are collected.
    fn next_entry(&mut self, m: usize) {
        let Some(leadership) = &mut self.leaderships[m] else { return };
        if leadership.flight.is_some() || leadership.waiting.is_empty() {
            return;
        }
        let count = leadership.waiting.len().min(MAX_BATCH);
        let (batch, waiters): (Vec<Txn>, Vec<Waiter>) =
            leadership.waiting.drain(..count).map(|p| (p.txn, p.waiter)).unzip();
        let index = self.append(m, Payload::Batch(batch));
        if let Some(leadership) = &mut self.leaderships[m] {
            leadership.flight = Some((index, waiters));
        }
    }

    /// A manager applied an entry.
    pub(crate) fn entry_applied(
        &mut self,
        m: usize,
        entry: &Rc<Entry>,
        results: Vec<Result<u64, ApplyError>>,
    ) {
        let peer = &self.peers[m];
        if matches!(entry.payload, Payload::Blank)
            && peer.is_leader()
            && entry.term == peer.term
            && self.leaderships[m].is_none()
        {
            return self.begin_leadership(m);
        }
        let Some(leadership) = &mut self.leaderships[m] else { return };
        if leadership.flight.as_ref().is_some_and(|(index, _)| *index == entry.index)
            && let Some((_, waiters)) = leadership.flight.take()
        {
            let Payload::Batch(batch) = &entry.payload else { return };
            self.next_entry(m);
            for ((waiter, result), txn) in waiters.into_iter().zip(results).zip(batch) {
                self.answer(m, waiter, result, txn.id);
            }
        }
        self.state_changed(m);
    }

    fn answer(&mut self, m: usize, waiter: Waiter, answered: Answered, txn: u64) {
        match waiter {
            Waiter::Ignored => {}
            Waiter::Mover(id) => {
                self.mover_answered(m, id, answered.map_or(Outcome::Outdated, |_| Outcome::Done))
            }
            Waiter::Volumes(conn, marks) => self.record_volumes(conn, marks),
            Waiter::Forgetting => match answered {
                Ok(_) => self.serve(m),
                Err(_) => self.forget_nodes(m),
            },
            Waiter::Reconciler => self.reconciler_answered(m, answered.is_ok()),
            Waiter::Reports(reports, attempt) => {
                self.reports_written(m, reports, attempt, answered)
            }
            Waiter::Registration { conn, attempt } => self.registered(m, conn, attempt, answered),
            Waiter::Certified { conn, tls, attempt } => {
                self.certificate_noted(m, conn, tls, attempt, answered);
            }
            Waiter::Rotation { attempt } => self.rotation_answered(m, attempt, answered.is_ok()),
            Waiter::Down { node } => {
                if let Some(leadership) = &mut self.leaderships[m] {
                    leadership.marking_down.remove(&node);
                }
                self.watch_soon(m);
            }
            Waiter::Client { client, request } => {
                let reply = match answered {
                    Ok(version) => Reply::Done { version, txn },
                    Err(error) => Reply::Refused(Refusal::of(error)),
                };
                self.reply(m, client, request, reply);
            }
        }
    }

    /// An elected manager has applied all earlier entries, and begins to lead.
    fn begin_leadership(&mut self, m: usize) {
        let id = self.next_serial();
        self.leaderships[m] = Some(Leadership {
            id,
            ready: false,
            since: self.now,
            waiting: VecDeque::new(),
            flight: None,
            reconciler: Reconciler::with_batch_size(self.config.reading),
            scaler: scaler::ScalerTask::default(),
            sites: None,
            judge: Judge::default(),
            sessions: BTreeMap::new(),
            assignments_scheduled: false,
            tables: Tables::default(),
            heartbeats: BTreeMap::new(),
            marking_down: BTreeSet::new(),
            reports: Vec::new(),
            gathering: false,
            rotation: Rotation::default(),
            movers: Movers::new(),
        });
        if self.peers[m].state.cluster.is_none() {
            let changes = self.found();
            self.propose(m, Author::Founder, changes, Waiter::Ignored);
        }
        self.forget_nodes(m);
    }

    /// Marks all nodes as unknown until they register, if the former leader is not known.
    fn forget_nodes(&mut self, m: usize) {
        let first = self.peers[m].first;
        let unknown = |n: &&shoal_model::Node| {
            first && !matches!(n.status.state, NodeState::Down | NodeState::Unknown)
        };
        let forget = |n: &shoal_model::Node| {
            let mut node = n.clone();
            node.status.state = NodeState::Unknown;
            node.status.message = "the manager was restarted".to_owned();
            Change::Put(Object::Node(Box::new(node)))
        };
        let changes: Vec<Change> =
            self.peers[m].state.nodes.values().filter(unknown).map(forget).collect();
        if changes.is_empty() && self.peers[m].state.cluster.is_some() {
            self.serve(m);
        } else {
            self.propose(m, Author::Manager, changes, Waiter::Forgetting);
        }
    }

    fn serve(&mut self, m: usize) {
        let Some(leadership) = &mut self.leaderships[m] else { return };
        leadership.ready = true;
        let id = leadership.id;
        self.follow_traffic(m, id);
        if self.config.volumes {
            self.look_at_volumes(m, id);
        }
        self.peers[m].first = false;
        self.expect_nodes(m);
        self.restart_round(m);
        self.rotation_may_go_on(m);
    }

    /// Whether this manager accepts sessions and requests.
    pub(crate) fn serves(&self, m: usize) -> bool {
        self.hosts[m].up && self.leaderships[m].as_ref().is_some_and(|l| l.ready)
    }

    /// Since when this manager has led and served without interruption.
    pub(crate) fn serves_since(&self, m: usize) -> Option<u64> {
        self.leaderships[m].as_ref().filter(|l| l.ready).map(|l| l.since)
    }

    /// Leadership is lost, or the process ended: sessions end, and the results of pending proposals
    /// are unknown.
    pub(crate) fn end_leadership(&mut self, m: usize) {
        let Some(leadership) = self.leaderships[m].take() else { return };
        let flight = leadership.flight.into_iter().flat_map(|(_, waiters)| waiters);
        for waiter in flight.chain(leadership.waiting.into_iter().map(|p| p.waiter)) {
            if let Waiter::Client { client, request } = waiter {
                self.reply(m, client, request, Reply::Unknown);
            }
        }
        for conn in leadership.sessions.into_values() {
            self.close_manager_side(conn);
        }
    }

    fn state_changed(&mut self, m: usize) {
        self.wake_movers(m);
        self.reconciler_sees_change(m);
        self.schedule_assignments(m);
        self.rotation_may_go_on(m);
    }

    fn leadership(&mut self, m: usize, id: u64) -> Option<&mut Leadership> {
        self.leaderships[m].as_mut().filter(|l| l.id == id)
    }

    /// Schedules assignments. Changes that come together are sent together.
    pub(super) fn schedule_assignments(&mut self, m: usize) {
        let Some(leadership) = &mut self.leaderships[m] else { return };
        if !std::mem::replace(&mut leadership.assignments_scheduled, true) {
            let event = Event::SendAssignments { m, leadership: leadership.id };
            self.after(20 * MS, event);
        }
    }
}
