use super::*;
use crate::{
    HOST_SHUT_DOWN, HealthReports, cluster_status,
    standby::{LEASE, StandbyNode, directed_nodes, directions},
    testing::World,
};
use serde_json::{Value, from_value, json};
use shoal_model::{ContainerStatus, DataFormat, Fault, ObjectKind, Role, standby::Report};
use std::time::Duration;

/// The leader with the nodes' real cores. `db` starts on n1.
struct Cluster {
    world: World,
    nodes: BTreeMap<String, StandbyNode>,
    reports: Reports,
    seconds: u64,
}

fn nfs() -> Value {
    json!({ "Type": "volume", "Source": "rows",
        "VolumeOptions": { "DriverConfig": { "Options": { "type": "nfs" } } } })
}

impl Cluster {
    fn new(mount: Value, settings: &Value, prepare: impl FnOnce(&mut World)) -> Cluster {
        let mut world = World::new();
        world.apply(vec![world.state.migration(DataFormat::V7)]);
        for id in ["n1", "n2", "n3"] {
            world.node(id);
            world.set_node(id, |node| {
                node.description.as_mut().unwrap().network_mounts = vec!["/nfs".to_owned()];
            });
        }
        prepare(&mut world);
        world.service("db", settings["replicas"].as_i64().unwrap_or(1), &[], |spec| {
            let template = spec.task_template.as_mut().unwrap();
            template.container_spec.as_mut().unwrap().mounts = from_value(json!([mount])).unwrap();
            template.placement = from_value(settings["placement"].clone()).unwrap();
            spec.update_config = from_value(settings["update"].clone()).unwrap();
        });
        world.run();
        let mut first = world.running("db")[0].clone();
        let obeys_lease = settings["is_old"].is_null();
        first.status.container = Some(ContainerStatus { obeys_lease, ..Default::default() });
        world.put(Object::Task(first.into()));
        let mut cluster =
            Cluster { world, nodes: BTreeMap::new(), reports: Reports::new(), seconds: 0 };
        cluster.pass(4);
        cluster
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.seconds += 1;
            self.world.pass(1_000);
            self.world.run();
            let changes = plan_storage_leases(&self.world.state, &self.reports, self.world.now);
            if !changes.is_empty() {
                self.world.apply(changes);
            }
            for id in directed_nodes(&self.world.state, &self.reports) {
                self.call(&id);
            }
        }
    }

    fn call(&mut self, id: &str) {
        let state = &self.world.state;
        if state.nodes[id].status.state == NodeState::Down {
            self.reports.insert(id.to_owned(), Err("silent".to_owned()));
            return;
        }
        let duties = directions(state, &self.reports, id).duties;
        let now = Duration::from_secs(self.seconds);
        let node = self.nodes.entry(id.to_owned()).or_default();
        node.handle_saved(duties.clone(), now);
        let pairs = duties.writes.keys().chain(duties.keeps.keys());
        let shared = pairs.map(|pair| (*pair, node.fenced(*pair, now))).collect();
        let report = Report { leased: duties.leased, shared, ..Report::default() };
        self.reports.insert(id.to_owned(), Ok(report));
    }

    fn is_granted(&self) -> bool {
        self.nodes.values().any(|node| node.duties().keeps.keys().any(|id| node.grants(*id, "n1")))
    }

    fn has_successor(&self) -> bool {
        self.world.running("db").iter().any(|task| task.slot == 1)
    }

    fn needs_operator(&self) -> bool {
        let status = cluster_status(&self.world.state, &HealthReports::new(), self.world.now);
        status.findings.iter().any(|it| it.fault == Fault::VolumeUnavailable)
    }
}

#[test]
fn a_successor_starts_only_after_the_last_lease_has_ended() {
    let plugin =
        json!({ "Source": "rows", "VolumeOptions": { "DriverConfig": { "Name": "ceph" } } });
    let external = json!({ "Type": "volume", "Source": "rows" });
    let of_slot = json!({ "Type": "bind", "Source": "/nfs/{{.Task.Slot}}" });
    for (mount, replicas) in [(nfs(), 1), (plugin, 1), (external, 1), (of_slot, 2)] {
        let mut cluster = Cluster::new(mount.clone(), &json!({ "replicas": replicas }), |_| {});
        assert!(cluster.is_granted(), "{mount}");
        cluster.world.lose("n1");
        cluster.pass(2);
        assert!(!cluster.is_granted() && !cluster.needs_operator(), "{mount}");
        cluster.pass(LEASE.as_secs());
        assert!(!cluster.has_successor(), "{mount}");
        cluster.pass(8);
        assert!(cluster.has_successor(), "{mount}");
    }
}

#[test]
fn harmless_look_alikes_get_no_lease_and_fail_over_at_once() {
    let mut read_only = nfs();
    read_only["ReadOnly"] = true.into();
    for (mount, settings) in [
        (read_only, json!({})),
        (nfs(), json!({ "replicas": 2 })),
        (nfs(), json!({ "update": { "Order": "start-first" } })),
        (json!({ "Type": "bind", "Source": "/nfs-cache" }), json!({})),
    ] {
        let mut cluster = Cluster::new(mount.clone(), &settings, |_| {});
        assert!(!cluster.is_granted(), "{mount} {settings}");
        cluster.world.lose("n1");
        cluster.pass(1);
        assert!(cluster.has_successor(), "{mount} {settings}");
    }
    let pinned = json!({ "placement": { "Constraints": ["node.id==n1"] } });
    assert!(!Cluster::new(nfs(), &pinned, |_| {}).is_granted());
}

#[test]
fn without_a_lease_a_successor_waits_until_an_operator_removes_the_node() {
    let only_a_manager: fn(&mut World) = |world| {
        world.apply(vec![Change::Delete(ObjectKind::Node, "n3".to_owned())]);
        world.set_node("n2", |node| node.role = Role::Manager);
    };
    for (settings, prepare) in [(json!({}), only_a_manager), (json!({ "is_old": true }), |_| {})] {
        let mut cluster = Cluster::new(nfs(), &settings, prepare);
        let now = cluster.world.now;
        cluster.world.set_node("n1", |node| node.down_since = Some(now));
        cluster.world.lose("n1");
        // Neither a stop and a start nor a day shows that the task has ended.
        cluster.world.scale("db", 0);
        cluster.pass(1);
        cluster.world.scale("db", 1);
        cluster.world.pass(2 * 86_400_000);
        cluster.pass(2);
        assert!(!cluster.has_successor() && cluster.needs_operator(), "{settings}");
        cluster.world.apply(vec![Change::Delete(ObjectKind::Node, "n1".to_owned())]);
        cluster.pass(1);
        assert!(cluster.has_successor(), "{settings}");
    }
}

#[test]
fn a_host_that_has_announced_its_shutdown_needs_no_lease() {
    let mut cluster = Cluster::new(nfs(), &json!({ "is_old": true }), |_| {});
    cluster.world.set_node("n1", |node| node.status.message = HOST_SHUT_DOWN.to_owned());
    cluster.world.lose("n1");
    cluster.pass(1);
    assert!(!cluster.has_successor() && !cluster.needs_operator());
    cluster.world.pass(60_000);
    cluster.pass(1);
    assert!(cluster.has_successor());
}

#[test]
fn a_lost_standby_is_replaced_and_a_writer_that_returns_hands_over_at_once() {
    let mut cluster = Cluster::new(nfs(), &json!({}), |_| {});
    cluster.world.lose("n2");
    cluster.pass(5);
    let pair = STORAGE_LEASES.values(&cluster.world.state).remove(0);
    assert!(pair.standby == "n3" && is_bound(&pair, cluster.world.running("db")[0]));
    cluster.nodes.remove("n2");
    cluster.world.lose("n1");
    cluster.pass(2);
    assert!(!cluster.is_granted());
    cluster.world.set_node("n1", |node| node.status.state = NodeState::Ready);
    cluster.pass(4);
    assert!(cluster.has_successor());
    assert!(STORAGE_LEASES.get(&cluster.world.state, "n1").unwrap().is_none());
}
