//! Measures how long each node has been silent, and stores what follows from that ([`Clocks`]).
use super::{
    lateness::{Census, Lateness},
    slow_lines::SlowLines,
    tunnels::TunnelChecks,
};
use crate::{
    clock::Uptime,
    edit,
    error::{chain, from_store, log_failed_write},
    sessions::{Sessions, publisher::AssignmentPublisher},
};
use parking_lot::Mutex;
use shoal_decisions::{Clocks, Silence};
use shoal_model::{Change, Grace, Node, NodeState, Object, Role, State, Timestamp};
use shoal_store::{Member, Store};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Status message of a ready node whose manager does not answer the other managers.
const MANAGER_UNREACHABLE: &str = "the node's manager does not respond: its store may have failed";

/// Status message of a ready node whose manager does not have its vote or the cluster's state yet.
pub(crate) const MANAGER_JOINS: &str = "the node's manager is being prepared";

/// Time that a new node has between its certificate and its first `Hello`. Heartbeats count as
/// missed only after that.
const FIRST_HELLO_WAIT: Duration = Duration::from_secs(5);

/// If there was no leader for longer, this manager may have been cut off itself.
const MAX_ELECTION_TIME: Duration = Duration::from_secs(5);

/// Number of steps in which a heartbeat may be delayed: the connection's task, the session's task,
/// and the network. Each of the tasks may run as late as the watchdog.
const DELAYED_STEPS: u32 = 3;

/// Measures how late this manager's tasks run when its CPUs are overloaded. A node does not count
/// as unresponsive because the manager reads its heartbeats late. Pure.
#[derive(Clone, Copy, Debug, Default)]
struct TaskDelay(Duration);

impl TaskDelay {
    /// Records how late the watchdog itself ran. Returns how much longer than usual nodes may miss
    /// heartbeats. A recorded delay halves with each call.
    fn record(&mut self, late: Duration) -> Duration {
        self.0 = late.max(self.0 / 2);
        self.0 * DELAYED_STEPS
    }
}

/// Time of each node's last heartbeat, by this manager's monotonic clock.
pub(crate) struct Heartbeats {
    uptime: Uptime,
    last: Mutex<BTreeMap<String, Timestamp>>,
    /// When the tunnel of a silent node last answered. `None`: it was asked, and has not.
    tunnels: Mutex<BTreeMap<String, Option<Timestamp>>>,
    /// Nodes have until this time to connect to a new leader.
    return_deadline: Timestamp,
    returns: Mutex<Returns>,
    lateness: Mutex<Lateness>,
    slow_lines: Mutex<SlowLines>,
}

/// The nodes that a new leader waits for. A slow leader turns them away for longer than any estimate,
/// and each one that it marks as down gives it more work. So none is silent while others still arrive.
#[derive(Default)]
struct Returns {
    /// Nodes that have sent nothing in this term, and are not down.
    awaited: BTreeSet<String>,
    /// Nodes that have lost their session meanwhile. Their return gives nobody more time, or one
    /// unsteady node could hide the loss of another for ever.
    again: BTreeSet<String>,
    /// Nodes that have sent nothing in this term, also the former leader and those that are down.
    unheard: BTreeSet<String>,
    /// When one of `awaited` last arrived.
    latest: Option<Timestamp>,
}

impl Heartbeats {
    /// How long this manager has led.
    pub(crate) fn led_for(&self) -> Duration {
        self.uptime.now().since(Timestamp::default())
    }

    /// Creates the table for a term in which nodes have this long to connect.
    pub(crate) fn new(uptime: Uptime, time_to_return: Duration) -> Heartbeats {
        let return_deadline = uptime.now().after(time_to_return);
        let (last, tunnels, returns) = Default::default();
        Heartbeats {
            uptime,
            last,
            tunnels,
            return_deadline,
            returns,
            lateness: Mutex::default(),
            slow_lines: Mutex::default(),
        }
    }

    /// Records that the node has sent a message.
    pub(crate) fn received(&self, node: &str) {
        let now = self.uptime.now();
        let mut previous = self.set(node, now);
        let mut returns = self.returns.lock();
        returns.again.remove(node);
        returns.unheard.remove(node);
        if returns.awaited.remove(node) {
            returns.latest = Some(now);
            // The arrivals of other nodes have moved its time forward.
            previous = Some(self.return_deadline);
        }
        drop(returns);
        if let Some(previous) = previous {
            self.lateness.lock().handle_message(node, now.since(previous), now);
        }
    }

    /// The same for a message after the hello, which is late only if its line is slow.
    pub(crate) fn received_in_session(&self, node: &str) {
        let previous = self.last.lock().get(node).copied();
        self.received(node);
        if let Some(previous) = previous {
            let interval = self.lateness.lock().interval;
            self.handle_delay(
                node,
                self.uptime.now().since(previous).saturating_sub(interval * 5 / 4),
            );
        }
    }

    /// Records how long the node's line takes.
    pub(crate) fn handle_delay(&self, node: &str, delay: Duration) {
        self.slow_lines.lock().handle_delay(node, delay, self.uptime.now());
    }

    /// Records that the node has received its first certificate, and will connect.
    pub(crate) fn expect_first(&self, node: &str) {
        self.set(node, self.uptime.now().after(FIRST_HELLO_WAIT));
    }

    /// Records how long the previous leader has been silent on the connections between managers.
    /// After a time without a quorum, it gets as long to return as any other node.
    pub(crate) fn handle_previous_leader(&self, node: &str, silence: Duration) {
        if silence <= MAX_ELECTION_TIME {
            self.set_unresponsive_for(node, silence);
        }
    }

    fn set_unresponsive_for(&self, node: &str, time: Duration) {
        self.returns.lock().awaited.remove(node);
        self.set(node, earlier(self.uptime.now(), time));
    }

    /// Records that the node will connect to this manager, which has just become the leader.
    /// A node that is far away has this much `more` time.
    pub(crate) fn expect_return(&self, node: &str, more: Duration) {
        self.returns.lock().awaited.insert(node.to_owned());
        self.returns.lock().unheard.insert(node.to_owned());
        self.set(node, self.return_deadline.after(more));
    }

    /// Host names of the nodes that are not known to be away, but have sent nothing to this leader.
    pub(crate) fn unconfirmed(&self, state: &State) -> Vec<String> {
        let returns = self.returns.lock();
        let nodes = returns.unheard.iter().filter_map(|id| state.nodes.get(id));
        // One without a description has never had a session.
        let nodes = nodes.filter(|node| node.description.is_some());
        let nodes =
            nodes.filter(|n| matches!(n.status.state, NodeState::Ready | NodeState::Unknown));
        nodes.map(|node| node.hostname().to_owned()).collect()
    }

    /// Records the end of the node's session. While all nodes reconnect, managers may refuse the
    /// node's next attempt as long as those of the others, so it gets the same time.
    pub(crate) fn session_ended(&self, node: &str) {
        if self.uptime.now() < self.return_deadline {
            self.set(node, self.return_deadline);
        }
        self.returns.lock().again.insert(node.to_owned());
    }

    /// Records that the tunnels of these nodes have answered. Nodes that were not asked about are
    /// ignored.
    pub(crate) fn tunnels_answered(&self, nodes: &[String]) {
        let (now, mut tunnels) = (self.uptime.now(), self.tunnels.lock());
        for node in nodes {
            if let Some(answered) = tunnels.get_mut(node) {
                *answered = Some(now);
            }
        }
    }

    /// The nodes that have been silent for a while, as if it were `allowance` earlier.
    fn silent<'s>(&self, state: &'s State, allowance: Duration) -> Vec<(&'s Node, Silence)> {
        let (clocks, now) = (Clocks::of(state), earlier(self.uptime.now(), allowance));
        let (mut last, mut tunnels) = (self.last.lock(), self.tunnels.lock());
        last.retain(|id, _| state.nodes.contains_key(id));
        let Returns { awaited, again, latest, .. } = &mut *self.returns.lock();
        for nodes in [awaited, again] {
            nodes.retain(|id| {
                state.nodes.get(id).is_some_and(|n| n.status.state != NodeState::Down)
            });
            for id in &*nodes {
                if let (Some(at), Some(latest)) = (last.get_mut(id), *latest) {
                    *at = latest.max(*at);
                }
            }
        }
        let before = std::mem::take(&mut *tunnels);
        let mut slow_lines = self.slow_lines.lock();
        slow_lines.retain(|id| state.nodes.contains_key(id));
        let silent = last.iter().filter_map(|(id, at)| {
            let now = earlier(now, slow_lines.allowance(id));
            let (node, daemon) = (state.nodes.get(id)?, now.since(*at));
            clocks.doubts(node, daemon).then(|| {
                let answered = before.get(id).copied().flatten();
                tunnels.insert(id.clone(), answered);
                (node, Silence { daemon, tunnel: answered.map(|at| now.since(at)) })
            })
        });
        silent.collect()
    }

    /// The extra time that nodes get because many are late. Call it once in each round.
    fn common_allowance(&self, state: &State) -> Duration {
        let now = self.uptime.now();
        let last = self.last.lock();
        let mut lateness = self.lateness.lock();
        lateness.interval = Clocks::of(state).heartbeat;
        let mut census = Census::default();
        for (id, heard) in last.iter() {
            if state.nodes.get(id).is_some_and(|node| node.status.state != NodeState::Down) {
                census.nodes += 1;
                census.late += usize::from(lateness.is_late(id, now.since(*heard)));
            }
        }
        lateness.handle_round(census, now)
    }

    /// Returns the time that it replaces.
    fn set(&self, node: &str, at: Timestamp) -> Option<Timestamp> {
        let mut last = self.last.lock();
        match last.get_mut(node) {
            Some(present) => Some(std::mem::replace(present, at)),
            None => last.insert(node.to_owned(), at),
        }
    }

    /// Starts to count for all nodes from now. This manager was not running, and so has received no
    /// heartbeats.
    fn restart_all(&self) {
        let now = self.uptime.now();
        let mut last = self.last.lock();
        last.values_mut().for_each(|at| *at = (*at).max(now));
    }
}

/// The task that compares the time of each node's last heartbeat with the heartbeat period.
#[derive(Clone)]
pub(crate) struct Watchdog {
    pub(crate) store: Store,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) heartbeats: Arc<Heartbeats>,
}

impl Watchdog {
    /// Runs until `stop`.
    pub(crate) async fn run(self, publisher: Arc<AssignmentPublisher>, stop: CancellationToken) {
        let heartbeats = &self.heartbeats;
        let mut checks = TunnelChecks::new(self.sessions.clone(), publisher, heartbeats.clone());
        let mut delay = TaskDelay::default();
        let mut managers = SeenManagers::default();
        loop {
            let period = self.store.read(Clocks::of).heartbeat;
            let before = heartbeats.uptime.now();
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(period / 2) => {}
            }
            let now = heartbeats.uptime.now();
            let allowance = delay.record(now.since(before).saturating_sub(period / 2));
            if now.since(before) > period * 2 {
                heartbeats.restart_all();
                continue;
            }
            let common = self.store.read(|state| heartbeats.common_allowance(state));
            let allowance = allowance.max(common);
            self.store.read(|state| {
                checks.ask(heartbeats.silent(state, allowance).into_iter().map(|(node, _)| node));
            });
            self.judge(allowance).await;
            managers = self.update_manager_statuses(&managers).await;
        }
    }

    /// Stores which nodes are down and which are lost, and whose supervisors follow, in one proposal
    /// where possible. The daemon of a node that is down has no session.
    async fn judge(&self, allowance: Duration) {
        let began = self.heartbeats.uptime.now();
        let judged = edit::all(&self.store, |state| {
            // The allowance does not cover a stall during the wait for the store.
            let allowance = allowance + self.heartbeats.uptime.now().since(began);
            let (clocks, silent) = (Clocks::of(state), self.heartbeats.silent(state, allowance));
            let changes = silent.into_iter().filter_map(|(before, silence)| {
                let node = clocks.judge(before, silence)?;
                self.sessions.close(&node.id);
                log_change(before, &node);
                Some((&before.id, node))
            });
            let mut changed: BTreeMap<&String, Node> = changes.collect();
            for node in state.nodes.values() {
                let Some(grace) = changed.get(&node.id).unwrap_or(node).grace else { continue };
                let follows = self.sessions.follows(&node.id, clocks.down + allowance);
                if follows != grace.follows {
                    let node = changed.entry(&node.id).or_insert_with(|| node.clone());
                    node.grace = Some(Grace { follows, ..grace });
                }
            }
            changed.into_values().map(|node| Change::Put(Object::Node(Box::new(node)))).collect()
        });
        if let Err(error) = judged.await {
            log_failed_write(&error, "cannot mark nodes down");
        }
    }

    /// Records for each ready node whether its manager works, because the manager's store may have
    /// failed, or may not have the cluster's state yet. Docker's clients show this. `before` is the
    /// result of the previous call.
    async fn update_manager_statuses(&self, before: &SeenManagers) -> SeenManagers {
        let seen = SeenManagers::of(&self.store.members());
        let updated = edit::all(&self.store, |state| {
            let ready = state.nodes.values().filter(|node| node.status.state == NodeState::Ready);
            // The others have a message of the allocator, which says what they wait for.
            let ready = ready.filter(|node| node.overlay.address.is_some());
            let changes = ready.filter_map(|node| {
                let manages = node.role == Role::Manager && node.manager_addr.is_some();
                let text = match seen.unreachable.contains(&node.id) {
                    true if before.unreachable.contains(&node.id) => MANAGER_UNREACHABLE,
                    true => return None, // one missed answer is not enough
                    false if manages && !seen.voters.contains(&node.id) => MANAGER_JOINS,
                    // It has just got its vote, and needs a moment until it serves clients.
                    false if manages && !before.voters.contains(&node.id) => return None,
                    false => "",
                };
                (node.status.message != text).then(|| {
                    let mut node = node.clone();
                    node.status.message = text.to_owned();
                    Change::Put(Object::Node(Box::new(node)))
                })
            });
            changes.collect()
        });
        if let Err(error) = updated.await {
            tracing::warn!(error = %chain(&error), "cannot store which managers are reachable");
        }
        seen
    }
}

/// The managers in one round of the watchdog, by node id.
#[derive(Default)]
struct SeenManagers {
    unreachable: BTreeSet<String>,
    voters: BTreeSet<String>,
}

impl SeenManagers {
    fn of(members: &[Member]) -> SeenManagers {
        let ids = |wanted: fn(&Member) -> bool| {
            let wanted = members.iter().filter(|member| wanted(member));
            wanted.map(|member| member.node_id.clone()).collect()
        };
        SeenManagers { unreachable: ids(|member| !member.reachable), voters: ids(|m| m.voter) }
    }
}

fn earlier(now: Timestamp, by: Duration) -> Timestamp {
    Timestamp(now.0.saturating_sub(i64::try_from(by.as_nanos()).unwrap_or(i64::MAX)))
}

fn log_change(before: &Node, after: &Node) {
    let (node, hostname) = (&after.id, after.hostname());
    match after.grace {
        None => tracing::warn!(node, hostname, "the node is lost: its tasks are replaced"),
        Some(grace) if grace.announced || before.status.state == NodeState::Down => {
            tracing::info!(node, hostname, tunnel = grace.tunnel, "the node keeps its tasks");
        }
        Some(_) => tracing::warn!(node, hostname, "no heartbeat: the node is down"),
    }
}

/// Marks a node whose containers are gone, so that its tasks are replaced at once.
pub(crate) async fn mark_lost(
    store: &Store,
    sessions: &Sessions,
    node: &str,
    why: &str,
) -> Result<(), Status> {
    sessions.close(node);
    let marked = edit::node(store, node, |node| {
        (node.status.state, node.grace) = (NodeState::Down, None);
        why.clone_into(&mut node.status.message);
    });
    marked.await.map_err(|e| Status::unavailable(from_store(e).message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, new_store};

    fn watchdog(store: &Store) -> Watchdog {
        let heartbeats = Arc::new(Heartbeats::new(Uptime::start(), Duration::ZERO));
        Watchdog { store: store.clone(), sessions: Arc::default(), heartbeats }
    }

    #[tokio::test]
    async fn nodes_that_fail_together_are_marked_down_in_one_proposal() {
        let (_dir, store) = new_store().await;
        let nodes = ["a", "b"].map(str::to_owned);
        let put = |id: &String| Change::Put(Object::Node(Box::new(testing::node(id))));
        let before = store.propose(nodes.iter().map(put).collect()).await.unwrap();
        let watchdog = watchdog(&store);
        let silence = Duration::from_secs(4);
        nodes.iter().for_each(|node| watchdog.heartbeats.set_unresponsive_for(node, silence));
        watchdog.judge(Duration::ZERO).await;
        store.read(|state| {
            assert!(state.nodes.values().all(|node| node.status.state == NodeState::Down));
            assert_eq!(state.version, before + 1);
        });
    }

    #[tokio::test]
    async fn nodes_that_are_late_together_stay_ready_while_a_dead_one_is_still_found() {
        let (_dir, store) = new_store().await;
        let nodes: Vec<String> = (0..100).map(|number| format!("n{number}")).collect();
        let put = |id: &String| Change::Put(Object::Node(Box::new(testing::node(id))));
        store.propose(nodes.iter().map(put).collect()).await.unwrap();
        let watchdog = watchdog(&store);
        let heartbeats = &watchdog.heartbeats;
        let down_after_round = async || {
            watchdog.judge(store.read(|state| heartbeats.common_allowance(state))).await;
            let is_down = |node: &&Node| node.status.state == NodeState::Down;
            store.read(|state| state.nodes.values().filter(is_down).count())
        };
        nodes.iter().for_each(|node| heartbeats.set_unresponsive_for(node, Duration::from_secs(9)));
        assert_eq!(down_after_round().await, 0);
        nodes[2..].iter().for_each(|node| heartbeats.received(node));
        heartbeats.set_unresponsive_for("n0", Duration::from_secs(44));
        heartbeats.set_unresponsive_for("n1", Duration::from_secs(64));
        assert_eq!(down_after_round().await, 1);
    }

    #[tokio::test]
    async fn a_new_leader_marks_no_node_down_while_others_still_arrive() {
        let (_dir, store) = new_store().await;
        let nodes = ["arrives", "old leader", "thrown out", "waits"];
        let put = nodes.map(|id| Change::Put(Object::Node(Box::new(testing::node(id)))));
        store.propose(put.into()).await.unwrap();
        let heartbeats = watchdog(&store).heartbeats;
        let silent = || -> Vec<String> {
            let id = |(node, _): (&Node, Silence)| node.id.clone();
            store.read(|state| {
                heartbeats.silent(state, Duration::ZERO).into_iter().map(id).collect()
            })
        };
        let a_minute_passes = || {
            let age = |at: &mut Timestamp| *at = earlier(*at, Duration::from_secs(60));
            heartbeats.last.lock().values_mut().for_each(age);
            heartbeats.returns.lock().latest.iter_mut().for_each(age);
        };
        nodes.iter().for_each(|node| heartbeats.expect_return(node, Duration::ZERO));
        heartbeats.set_unresponsive_for("old leader", Duration::ZERO);
        heartbeats.received("thrown out");
        heartbeats.session_ended("thrown out");
        a_minute_passes();
        heartbeats.received("arrives");
        assert_eq!(silent(), ["old leader"]);
        a_minute_passes();
        heartbeats.received("arrives");
        heartbeats.received("thrown out");
        assert_eq!(silent(), ["old leader", "waits"], "only a first arrival counts");
    }

    #[tokio::test]
    async fn the_message_of_a_node_that_waits_for_its_address_stays() {
        let (_dir, store) = new_store().await;
        let [mut waits, mut returned] = ["a", "b"].map(testing::node);
        returned.overlay.address = Some([10, 0, 0, 2].into());
        for node in [&mut waits, &mut returned] {
            node.status.message = "some reason".to_owned();
        }
        let put = [waits, returned].map(|node| Change::Put(Object::Node(Box::new(node))));
        store.propose(put.into()).await.unwrap();
        watchdog(&store).update_manager_statuses(&SeenManagers::default()).await;
        let message = |id: &str| store.read(|state| state.nodes[id].status.message.clone());
        assert_eq!([message("a"), message("b")], ["some reason", ""]);
    }

    #[tokio::test]
    async fn a_manager_is_shown_as_reachable_only_a_round_after_it_has_got_its_vote() {
        let (_dir, store) = new_store().await;
        // Only the second one is a member of the Raft cluster.
        let put = [("joining", 2), ("manager1", 3)].map(|(id, host)| {
            let manager_addr = Some(format!("10.1.0.{host}:2377"));
            let mut node = Node { role: Role::Manager, manager_addr, ..testing::node(id) };
            node.overlay.address = Some([10, 0, 0, host].into());
            node.status.message = MANAGER_JOINS.to_owned();
            Change::Put(Object::Node(Box::new(node)))
        });
        store.propose(put.into()).await.unwrap();
        let message = |id: &str| store.read(|state| state.nodes[id].status.message.clone());
        let watchdog = watchdog(&store);
        let first = watchdog.update_manager_statuses(&SeenManagers::default()).await;
        assert_eq!([message("joining"), message("manager1")], [MANAGER_JOINS; 2]);
        watchdog.update_manager_statuses(&first).await;
        assert_eq!([message("joining"), message("manager1")], [MANAGER_JOINS, ""]);
    }

    #[test]
    fn nodes_get_more_time_while_the_manager_is_slow_and_soon_no_more_than_before() {
        let ms = Duration::from_millis;
        let mut delay = TaskDelay::default();
        assert_eq!(delay.record(ms(0)), ms(0));
        assert_eq!(delay.record(ms(800)), ms(2_400));
        assert_eq!(delay.record(ms(100)), ms(1_200), "half of what it was");
        assert_eq!(delay.record(ms(600)), ms(1_800));
        for _ in 0..10 {
            delay.record(ms(0));
        }
        assert!(delay.record(ms(0)) < ms(1));
    }

    #[test]
    fn a_node_that_loses_its_session_while_all_reconnect_has_as_long_as_the_others() {
        let heartbeats = |time| Heartbeats::new(Uptime::start(), time);
        let last = |heartbeats: &Heartbeats| heartbeats.last.lock()["n"];
        let during = heartbeats(Duration::from_secs(60));
        during.expect_return("n", Duration::ZERO);
        during.received("n");
        assert!(last(&during) < during.return_deadline, "a connected node has no extra time");
        during.session_ended("n");
        assert_eq!(last(&during), during.return_deadline);
        let after = heartbeats(Duration::ZERO);
        after.received("n");
        let before = last(&after);
        after.session_ended("n");
        assert_eq!(last(&after), before);
    }

    #[test]
    fn subtracting_saturates_at_the_earliest_time() {
        assert_eq!(earlier(Timestamp(5), Duration::from_nanos(3)), Timestamp(2));
        assert_eq!(earlier(Timestamp(i64::MIN + 1), Duration::from_secs(9)), Timestamp(i64::MIN));
    }

    #[test]
    fn time_without_a_quorum_does_not_count_against_the_previous_leader() {
        let heartbeats = Heartbeats::new(Uptime::start(), Duration::from_secs(3_600));
        heartbeats.expect_return("n", Duration::ZERO);
        heartbeats.handle_previous_leader("n", Duration::from_secs(30));
        assert_eq!(heartbeats.last.lock()["n"], heartbeats.return_deadline);
        heartbeats.handle_previous_leader("n", Duration::from_secs(1));
        assert!(heartbeats.last.lock()["n"] < heartbeats.uptime.now());
    }
}
