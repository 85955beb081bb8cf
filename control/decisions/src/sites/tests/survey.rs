//! How the sites are found, and what changes them.
use crate::{SiteSurvey, assignment, testing::World};
use shoal_model::{Change, NodeState, ObjectKind, SiteId};
use std::{collections::BTreeMap, time::Duration};

/// Nodes on a line: the round trip between two is the difference of their positions.
struct Cluster {
    world: World,
    survey: SiteSurvey,
    /// Milliseconds by node id. The first node leads.
    positions: BTreeMap<String, u64>,
    /// Added to all heartbeats, to those of the other nodes, and to each measurement.
    leader_delay: u64,
    heartbeat_delay: u64,
    probe_delay: u64,
    /// The most nodes that one landmark has measured in a round, and the sum of all.
    largest_probe: usize,
    measurements: usize,
}

impl Cluster {
    fn at(positions: &[u64]) -> Cluster {
        let mut cluster = Cluster {
            world: World::new(),
            survey: SiteSurvey::new(id(0)),
            positions: BTreeMap::new(),
            leader_delay: 0,
            heartbeat_delay: 0,
            probe_delay: 0,
            largest_probe: 0,
            measurements: 0,
        };
        positions.iter().for_each(|position| cluster.add(*position));
        cluster
    }

    fn add(&mut self, position: u64) {
        let id = id(self.positions.len());
        self.world.node(&id);
        self.positions.insert(id, position);
    }

    fn round_trip(&self, one: &str, other: &str, delay: u64) -> Duration {
        Duration::from_millis(self.positions[one].abs_diff(self.positions[other]) + delay)
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.world.pass(1_000);
            let now = self.world.now;
            for node in self.world.state.nodes.keys() {
                let own_delay = if *node == id(0) { 0 } else { self.heartbeat_delay };
                let round_trip = self.round_trip(&id(0), node, self.leader_delay + own_delay);
                self.survey.handle_heartbeat(node, round_trip);
            }
            let changes = self.survey.poll_changes(&self.world.state, now);
            if !changes.is_empty() {
                self.world.apply(changes);
            }
            for probe in self.survey.poll_probes(&self.world.state, now) {
                self.largest_probe = self.largest_probe.max(probe.nodes.len());
                self.measurements += probe.nodes.len();
                let measure = |node: &String| {
                    (node.clone(), self.round_trip(&probe.landmark, node, self.probe_delay))
                };
                let round_trips = probe.nodes.iter().map(measure).collect();
                self.survey.handle_round_trips(&probe, &round_trips, now);
            }
        }
    }

    /// Each node's site, or `-`.
    fn sites(&self) -> String {
        let sites = self.world.state.nodes.values().map(|node| node.site.as_ref());
        sites.map(|site| site.map_or("-".to_owned(), |site| site.id.to_string())).collect()
    }

    fn distance(&self) -> Option<u128> {
        self.world.state.sites().round_trip(SiteId(1), SiteId(2)).map(|time| time.as_millis())
    }
}

fn id(number: usize) -> String {
    format!("n{number:03}")
}

#[test]
fn on_one_lan_nothing_is_measured_or_stored() {
    let mut cluster = Cluster::at(&[0, 1, 4]);
    let version = cluster.world.state.version;
    cluster.run(30);
    cluster.heartbeat_delay = 200;
    cluster.run(30);
    assert_eq!(cluster.measurements, 0);
    assert_eq!(cluster.world.state.version, version);
}

#[test]
fn a_busy_leader_suspects_only_a_node_that_is_slower_than_its_own() {
    let mut cluster = Cluster::at(&[0, 1, 1]);
    cluster.leader_delay = 200;
    cluster.run(600);
    assert_eq!(cluster.measurements, 0);
    cluster.add(40);
    cluster.run(15);
    assert_eq!(cluster.sites(), "1112");
}

#[test]
fn the_rush_of_a_large_lan_to_a_new_leader_is_not_measured() {
    let mut cluster = Cluster::at(&[0; 50]);
    cluster.heartbeat_delay = 200;
    cluster.run(45);
    assert_eq!(cluster.measurements, 0);
}

#[test]
fn busy_nodes_on_a_lan_are_measured_once_and_get_no_site() {
    let mut cluster = Cluster::at(&[0, 1, 1]);
    cluster.heartbeat_delay = 200;
    cluster.run(600);
    assert_eq!(cluster.sites(), "---");
    assert_eq!(cluster.measurements, 2);
}

#[test]
fn three_sites_are_found_with_their_distances() {
    let mut cluster = Cluster::at(&[0, 40, 1, 8, 41, 9]);
    cluster.run(15);
    assert_eq!(cluster.sites(), "121323");
    assert_eq!(cluster.distance(), Some(40));
    let version = cluster.world.state.version;
    cluster.run(1_000);
    assert_eq!(cluster.world.state.version, version);
}

#[test]
fn a_landmark_becomes_a_peer_of_nodes_that_share_no_network_with_it() {
    let mut cluster = Cluster::at(&[0, 1, 40, 41]);
    cluster.world.settle();
    let peers = |cluster: &Cluster, node| {
        let table = assignment(&cluster.world.state, &id(node)).table;
        Vec::from_iter(table.peers.iter().map(|peer| peer.node_id.clone()))
    };
    assert!(peers(&cluster, 0).is_empty());
    cluster.run(15);
    assert_eq!(peers(&cluster, 0), [1, 2, 3].map(id));
    assert_eq!(peers(&cluster, 1), [0, 2].map(id));
}

#[test]
fn a_landmark_s_work_in_a_round_does_not_grow_with_the_cluster() {
    let mut cluster = Cluster::at(&Vec::from_iter((0..200).map(|number| number % 2 * 40)));
    cluster.run(120);
    assert_eq!(cluster.sites(), "12".repeat(100));
    assert_eq!(cluster.largest_probe, 16);
}

#[test]
fn minutes_of_full_queues_change_no_site_and_no_distance() {
    let mut cluster = Cluster::at(&[0, 1, 40, 41]);
    cluster.run(15);
    let version = cluster.world.state.version;
    for _ in 0..5 {
        cluster.probe_delay = 300;
        cluster.run(540);
        cluster.probe_delay = 0;
        cluster.run(120);
    }
    assert_eq!(cluster.world.state.version, version);
}

#[test]
fn a_lan_s_full_queue_founds_no_site_even_under_a_new_leader_but_a_lasting_distance_does() {
    let mut cluster = Cluster::at(&[0, 1]);
    cluster.run(400);
    cluster.survey = SiteSurvey::new(id(0));
    cluster.positions.insert(id(1), 40);
    cluster.run(540);
    assert!(!cluster.world.state.sites().are_several());
    cluster.run(120);
    assert_eq!(cluster.sites(), "12");
}

#[test]
fn a_new_leader_believes_a_longer_distance_only_when_it_lasts() {
    let mut cluster = Cluster::at(&[0, 40]);
    cluster.run(15);
    cluster.survey = SiteSurvey::new(id(0));
    cluster.probe_delay = 50;
    cluster.run(400);
    assert_eq!(cluster.distance(), Some(40));
    cluster.run(400);
    assert_eq!(cluster.distance(), Some(90));
}

#[test]
fn a_node_that_has_really_moved_changes_its_site() {
    let mut cluster = Cluster::at(&[0, 1, 40, 41]);
    cluster.run(15);
    cluster.positions.insert(id(1), 12);
    cluster.run(2_000);
    assert_eq!(cluster.sites(), "1122", "it is still within the margin");
    cluster.positions.insert(id(1), 42);
    cluster.run(1_000);
    assert_eq!(cluster.sites(), "1222");
}

#[test]
fn a_site_that_a_long_overload_has_feigned_is_dissolved() {
    let mut cluster = Cluster::at(&[0, 1]);
    cluster.heartbeat_delay = 50;
    cluster.probe_delay = 50;
    cluster.run(15);
    assert_eq!(cluster.sites(), "12");
    cluster.probe_delay = 0;
    cluster.run(330);
    assert_eq!(cluster.sites(), "--");
}

#[test]
fn a_site_outlasts_its_landmark_and_the_leader() {
    let mut cluster = Cluster::at(&[0, 40, 41]);
    cluster.run(15);
    cluster.world.set_node(&id(1), |node| node.status.state = NodeState::Down);
    cluster.survey = SiteSurvey::new(id(0));
    cluster.add(42);
    cluster.run(15);
    assert_eq!(cluster.sites(), "1222");
    assert_eq!(cluster.distance(), Some(40));
}

#[test]
fn the_sites_end_with_the_last_far_node() {
    let mut cluster = Cluster::at(&[0, 1, 40]);
    cluster.run(15);
    cluster.world.apply(vec![Change::Delete(ObjectKind::Node, id(2))]);
    cluster.run(2);
    assert_eq!(cluster.sites(), "--");
}
