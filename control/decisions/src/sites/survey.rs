//! Chooses the round trips that the landmarks measure, and keeps the results.
use super::{heartbeats::Heartbeats, membership::Membership, readings::Readings};
use shoal_model::{Change, Node, NodeState, State, Timestamp};
use std::{collections::BTreeMap, time::Duration};

/// Nodes that a landmark measures in one round, whatever the cluster's size.
const BATCH: usize = 16;

/// Finds the cluster's sites, during one term of the leader.
///
/// A round is [`poll_changes`](Self::poll_changes), [`poll_probes`](Self::poll_probes), and a
/// `handle_*` call for each probe. Heartbeats may come at any time. All times are monotonic.
#[derive(Debug)]
pub struct SiteSurvey {
    /// The id of the leader's node.
    pub(super) leader: String,
    pub(super) heartbeats: Heartbeats,
    /// By the id of the landmark, and then of the measured node.
    readings: BTreeMap<String, BTreeMap<String, Readings>>,
}

/// An order to a landmark to measure its round trips to some nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiteProbe {
    /// The landmark's id.
    pub landmark: String,
    /// The ids of the nodes.
    pub nodes: Vec<String>,
}

impl SiteSurvey {
    /// The survey of the leader with this node id.
    pub fn new(leader: String) -> SiteSurvey {
        SiteSurvey { leader, heartbeats: Heartbeats::default(), readings: BTreeMap::new() }
    }

    /// Takes the round trip of a node's heartbeat.
    pub fn handle_heartbeat(&mut self, node: &str, round_trip: Duration) {
        if node == self.leader {
            self.heartbeats.handle_own_round_trip(round_trip);
        } else {
            self.heartbeats.handle_round_trip(node, round_trip);
        }
    }

    /// Takes a probe's result, by node id. A node that is missing has not responded.
    pub fn handle_round_trips(
        &mut self,
        probe: &SiteProbe,
        round_trips: &BTreeMap<String, Duration>,
        now: Timestamp,
    ) {
        let all = self.readings.entry(probe.landmark.clone()).or_default();
        for node in &probe.nodes {
            let readings = all.entry(node.clone()).or_default();
            match round_trips.get(node) {
                Some(round_trip) => readings.handle_round_trip(*round_trip, now),
                None => readings.handle_silence(now),
            }
            if probe.landmark == self.leader && readings.is_near() {
                self.heartbeats.excuse(node, now);
            }
        }
    }

    /// Notes that the landmark could not carry out a probe.
    pub fn handle_failure(&mut self, probe: &SiteProbe, now: Timestamp) {
        let all = self.readings.entry(probe.landmark.clone()).or_default();
        for node in &probe.nodes {
            all.entry(node.clone()).or_default().handle_failure(now);
        }
    }

    /// The changes of the nodes' sites, to be applied in order. A refused change comes again.
    pub fn poll_changes(&mut self, state: &State, now: Timestamp) -> Vec<Change> {
        self.forget_removed(state);
        Membership::of(self, state, now).changes()
    }

    /// At most one probe for each landmark, with the nodes that have waited longest.
    pub fn poll_probes(&self, state: &State, now: Timestamp) -> Vec<SiteProbe> {
        let mut probes = Vec::new();
        for (landmark, _) in state.sites().landmarks() {
            let Some(landmark) = state.nodes.get(landmark).filter(|node| is_ready(node)) else {
                continue;
            };
            let due = state.nodes.values().filter_map(|node| {
                let due = self.due(state, landmark, node, now)?;
                (due <= now).then_some((due, &node.id))
            });
            let mut due = Vec::from_iter(due);
            due.sort_unstable();
            let nodes = Vec::from_iter(due.into_iter().take(BATCH).map(|(_, node)| node.clone()));
            if !nodes.is_empty() {
                probes.push(SiteProbe { landmark: landmark.id.clone(), nodes });
            }
        }
        probes
    }

    /// `None` if this landmark does not measure the node.
    fn due(
        &self,
        state: &State,
        landmark: &Node,
        node: &Node,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let site = landmark.site.as_ref()?.id;
        let is_measured = match &node.site {
            _ if node.id == landmark.id || !is_ready(node) => false,
            _ if !state.sites().are_several() => self.heartbeats.is_suspect(&node.id, now),
            None => true,
            Some(other) => other.id == site || other.is_landmark && other.id > site,
        };
        if !is_measured {
            return None;
        }
        let is_own = node.site.as_ref().is_some_and(|other| other.id == site);
        Some(match self.readings(&landmark.id, &node.id) {
            Some(readings) => readings.due(is_own),
            // After an election, nodes without a site come before the thousands that have one.
            None if node.site.is_some() => now,
            None => Timestamp(i64::MIN),
        })
    }

    pub(super) fn readings(&self, landmark: &str, node: &str) -> Option<&Readings> {
        self.readings.get(landmark)?.get(node)
    }

    /// Also forgets what is no longer measured, since it would be outdated when it is needed again.
    fn forget_removed(&mut self, state: &State) {
        if self.heartbeats.len() >= state.nodes.len() {
            self.heartbeats.retain(|node| state.nodes.contains_key(node));
        }
        self.readings.retain(|landmark, all| {
            let site = state.nodes.get(landmark).and_then(|node| node.site.as_ref());
            let Some(site) = site.filter(|site| site.is_landmark) else { return false };
            all.retain(|node, _| {
                let Some(node) = state.nodes.get(node) else { return false };
                node.site.as_ref().is_none_or(|other| other.id == site.id || other.is_landmark)
            });
            true
        });
    }
}

/// Whether the node can measure or be measured now.
pub(super) fn is_ready(node: &Node) -> bool {
    node.status.state == NodeState::Ready && node.overlay.public_key.is_some()
}
