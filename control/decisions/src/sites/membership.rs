//! Decides which site each node is in, and which node is each site's landmark.
//!
//! ```text
//!                 ┌── near a landmark ──────────▶ member ◀── near a lower landmark ──┐
//!  without a site ┤                                │  │                              │
//!       ▲         └── far from all ─▶ landmark ◀───│──┘ its landmark is down         │
//!       │                                 └────────│─────────────────────────────────┘
//!       └──────── far from its landmark for long ──┘
//! ```
//!
//! On one LAN no node has a site. When a node's heartbeats are slow, the leader becomes the first
//! landmark and measures it. If that finds no second site, the leader gives up its site again.
use super::survey::{SiteSurvey, is_ready};
use shoal_model::{
    Change, MAX_SITES, Node, NodeSite, NodeState, Object, SiteDistance, SiteId, State, Timestamp,
};
use std::{collections::BTreeMap, time::Duration};

/// A stored distance changes only by more than this fraction (1/n) of it.
const DISTANCE_TOLERANCE: u32 = 8;

/// For this long after it has joined, a node can found a site within seconds.
const NEWCOMER: Duration = Duration::from_secs(300);

pub(super) struct Membership<'a> {
    survey: &'a SiteSurvey,
    state: &'a State,
    now: Timestamp,
    landmarks: BTreeMap<SiteId, &'a Node>,
}

impl<'a> Membership<'a> {
    pub(super) fn of(survey: &'a SiteSurvey, state: &'a State, now: Timestamp) -> Membership<'a> {
        let landmarks = state.sites().landmarks();
        let landmarks = landmarks.filter_map(|(id, site)| Some((site.id, state.nodes.get(id)?)));
        Membership { survey, state, now, landmarks: landmarks.collect() }
    }

    /// One kind of change at a time, because each depends on the result of those before it.
    pub(super) fn changes(&self) -> Vec<Change> {
        if !self.state.sites().are_several() {
            return self.look_for_second_site();
        }
        let steps =
            [Self::replace_landmarks, Self::merge_sites, Self::sort_nodes, Self::record_distances];
        let mut results = steps.into_iter().map(|step| step(self));
        results.find(|changes| !changes.is_empty()).unwrap_or_default()
    }

    fn look_for_second_site(&self) -> Vec<Change> {
        let suspects = self.survey.heartbeats.suspects(self.now);
        let suspects = suspects.filter_map(|id| self.state.nodes.get(id));
        let suspects = Vec::from_iter(suspects.filter(|node| is_ready(node)));
        let Some(site) = self.state.sites().ids().pop_first() else {
            let leader = self.state.nodes.get(&self.survey.leader);
            let leader = leader.filter(|leader| !suspects.is_empty() && is_ready(leader));
            let first = Some(NodeSite::landmark(SiteId(1)));
            let reason = "another node's heartbeats are slow";
            return Vec::from_iter(leader.map(|leader| set_site(leader, first, reason)));
        };
        // Heartbeats only tell the distance from the leader.
        let is_led = self.landmarks.get(&site).is_some_and(|node| node.id == self.survey.leader);
        if suspects.is_empty() || !is_led {
            let reason = "the cluster has one site";
            return self.members(site).map(|node| set_site(node, None, reason)).collect();
        }
        Vec::from_iter(suspects.into_iter().find_map(|node| self.found_site(node)))
    }

    fn replace_landmarks(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        for site in self.state.sites().ids() {
            let present = self.landmarks.get(&site).copied();
            if present.is_some_and(|node| node.status.state != NodeState::Down) {
                continue;
            }
            let Some(next) = self.members(site).find(|node| is_ready(node)) else {
                continue;
            };
            let reason = "the site's landmark cannot measure";
            // The distances stay, so that no finding disappears until they are measured again.
            let inherited = present.and_then(|node| node.site.clone());
            changes
                .extend(present.map(|node| set_site(node, Some(NodeSite::member(site)), reason)));
            changes.push(set_site(next, inherited.or(Some(NodeSite::landmark(site))), reason));
        }
        changes
    }

    fn merge_sites(&self) -> Vec<Change> {
        for (site, landmark) in &self.landmarks {
            let Some(lower) = self.near_site(landmark).filter(|lower| lower < site) else {
                continue;
            };
            // If only some changes are applied, the landmark has to be left to bring the rest.
            let members = self.members(*site).filter(|node| node.id != landmark.id);
            let reason = "two sites have turned out to be one";
            let join = |node| set_site(node, Some(NodeSite::member(lower)), reason);
            return members.chain([*landmark]).map(join).collect();
        }
        Vec::new()
    }

    fn sort_nodes(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        // Other nodes may be near the founder, and have to be measured from there first.
        let mut founded = None;
        for node in self.state.nodes.values() {
            if let Some(site) = &node.site {
                let landmark = self.landmarks.get(&site.id);
                let readings = landmark.and_then(|from| self.survey.readings(&from.id, &node.id));
                if readings.is_some_and(|readings| readings.has_left()) {
                    changes.push(set_site(node, None, "it has stayed far from its site"));
                }
            } else if let Some(site) = self.near_site(node) {
                let reason = "it is near the site's landmark";
                changes.push(set_site(node, Some(NodeSite::member(site)), reason));
            } else if founded.is_none() {
                founded = self.found_site(node);
            }
        }
        changes.extend(founded);
        changes
    }

    fn record_distances(&self) -> Vec<Change> {
        let changed = self.landmarks.values().filter_map(|landmark| {
            let site = landmark.site.as_ref()?;
            let distances = self.distances(landmark, site);
            let is_same = distances == site.distances;
            let site = NodeSite { distances, ..site.clone() };
            (!is_same).then(|| set_site(landmark, Some(site), "a distance has changed"))
        });
        changed.collect()
    }

    fn distances(&self, landmark: &Node, site: &NodeSite) -> Vec<SiteDistance> {
        let distances = self.landmarks.range(..site.id).filter_map(|(other, from)| {
            let stored = site.distances.iter().find(|distance| distance.site == *other).copied();
            let readings = self.survey.readings(&from.id, &landmark.id);
            let Some(measured) = readings.and_then(|readings| readings.round_trip()) else {
                return stored;
            };
            let is_settled = readings.is_some_and(|readings| readings.is_settled());
            let still_holds = |stored: &SiteDistance| {
                let stored = stored.round_trip();
                stored.abs_diff(measured) <= stored / DISTANCE_TOLERANCE
                    || measured > stored && !is_settled
            };
            let new = SiteDistance { site: *other, round_trip_ms: milliseconds(measured) };
            stored.filter(still_holds).or(Some(new))
        });
        distances.collect()
    }

    /// The site with the nearest landmark, if that is near enough.
    fn near_site(&self, node: &Node) -> Option<SiteId> {
        let near = self.landmarks.iter().filter_map(|(site, landmark)| {
            let readings = self.survey.readings(&landmark.id, &node.id)?;
            readings.is_near().then_some((readings.round_trip(), *site))
        });
        near.min().map(|(_, site)| site)
    }

    /// Makes the node the landmark of a new site, if it is far from all landmarks that can measure.
    fn found_site(&self, node: &Node) -> Option<Change> {
        if !is_ready(node) {
            return None;
        }
        // A new node's first stack should find its site. For any other node, a full queue is the
        // likelier cause, and the site would come and go with the load.
        let is_newcomer = self.state.latest().since(node.meta.created) < NEWCOMER
            && !self.survey.heartbeats.was_quick(&node.id);
        let mut is_far_from_any = false;
        for landmark in self.landmarks.values().filter(|landmark| is_ready(landmark)) {
            let readings = self.survey.readings(&landmark.id, &node.id)?;
            let has_slow_heartbeats = landmark.id == self.survey.leader
                && self.survey.heartbeats.is_suspect(&node.id, self.now);
            if readings.has_stayed_far() || is_newcomer && readings.is_far(has_slow_heartbeats) {
                is_far_from_any = true;
            } else if !readings.is_unreachable() {
                return None;
            }
        }
        if !is_far_from_any {
            return None;
        }
        let taken = self.state.sites().ids();
        let id = (1..=MAX_SITES).map(SiteId).find(|id| !taken.contains(id))?;
        let mut site = NodeSite::landmark(id);
        site.distances = self.distances(node, &site);
        Some(set_site(node, Some(site), "it is far from all sites"))
    }

    fn members(&self, site: SiteId) -> impl Iterator<Item = &'a Node> + use<'a> {
        let nodes = self.state.nodes.values();
        nodes.filter(move |node| node.site.as_ref().is_some_and(|own| own.id == site))
    }
}

fn milliseconds(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

fn set_site(node: &Node, site: Option<NodeSite>, reason: &str) -> Change {
    tracing::debug!(node = node.id, hostname = node.hostname(), ?site, reason, "setting a site");
    Change::Put(Object::Node(Box::new(Node { site, ..node.clone() })))
}
