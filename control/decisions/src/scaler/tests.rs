use super::*;
use crate::{Revision, testing::World};
use shoal_model::{NodeState, UpdateStatus};

const WEB: &str = "svc-web";

/// Two nodes that each have a caller of the service `web`, whose waiting time is 20 s.
struct Cluster {
    world: World,
    scaler: Scaler,
    sight: Sight,
    /// Thousandths of a CPU that the tasks of `web` share. `None`: the nodes report none.
    cpu: Option<u64>,
    /// Whether the cores and the agents work.
    starts_tasks: bool,
}

impl Cluster {
    fn new(replicas: i64, labels: &[(&str, &str)]) -> Cluster {
        let mut world = World::new();
        ["a", "b"].into_iter().for_each(|node| world.node(node));
        world.network("app", "10.0.1.0/24");
        world.service("callers", 2, &["app"], |_| {});
        let labels = [("down-after", "20s"), ("max", "10")].iter().chain(labels);
        let labels = labels.map(|(key, value)| (format!("shoal.scale.{key}"), value.to_string()));
        let labels = labels.chain([("shoal.http.host".to_owned(), "web.test".to_owned())]);
        world.service("web", replicas, &["app"], |spec| spec.labels = Some(labels.collect()));
        world.run();
        let reporting = world.state.nodes.keys().cloned().collect();
        let sight = Sight { reporting, routed: [WEB.to_owned()].into(), ..Sight::default() };
        Cluster { world, scaler: Scaler::default(), sight, cpu: None, starts_tasks: true }
    }

    fn replicas(&self) -> u64 {
        replicas_of(&self.world.of("web").spec)
    }

    /// Passes some seconds with this many requests in progress. Returns the new numbers of replicas.
    fn pass(&mut self, seconds: u32, requests: f64) -> Vec<u64> {
        let mut numbers = Vec::new();
        for _ in 0..seconds {
            self.world.pass(1_000);
            let (state, now) = (&self.world.state, self.world.now);
            self.scaler.follow(state, now);
            if requests > 0.0 {
                let (period, busy) = (SCALE_INTERVAL, SCALE_INTERVAL.mul_f64(requests));
                self.scaler.handle_requests(WEB, RequestLoad { period, busy, is_used: true }, now);
            }
            let running = self.world.running("web");
            for (task, all) in running.iter().zip(self.cpu.iter().cycle()) {
                self.scaler.handle_cpu(task, all / running.len() as u64, now);
            }
            let changes = self.scaler.scale(state, &self.sight, now);
            if !changes.is_empty() {
                self.world.apply(changes);
                numbers.push(self.replicas());
            }
            if self.starts_tasks {
                self.world.run();
            }
        }
        numbers
    }

    fn faults(&self) -> Vec<(Fault, String)> {
        let found = self.scaler.findings(&self.world.state, self.world.now, self.world.now);
        found.into_iter().map(|finding| (finding.fault, finding.what)).collect()
    }

    fn set_update(&mut self, state: UpdateState) {
        let status = UpdateStatus::begin(state, "", self.world.now);
        self.world.set_service("web", |service| service.update_status = Some(status));
    }
}

#[test]
fn replicas_rise_within_seconds_and_fall_after_the_waiting_time() {
    let mut cluster = Cluster::new(1, &[("requests", "5"), ("min", "1")]);
    assert_eq!(cluster.pass(6, 30.0).last(), Some(&6));
    assert_eq!(cluster.pass(60, 30.0), [0; 0]);
    assert_eq!(cluster.pass(20, 9.0), [0; 0]);
    assert_eq!(cluster.pass(6, 9.0).last(), Some(&2));
    assert_eq!(cluster.pass(100, 0.0), [1]);
}

#[test]
fn load_that_wavers_or_comes_in_bursts_makes_nothing_flap() {
    let mut cluster = Cluster::new(4, &[("requests", "5")]);
    for _ in 0..5 {
        assert_eq!([cluster.pass(30, 21.9), cluster.pass(30, 15.1)].concat(), [0; 0]);
    }
    for _ in 0..5 {
        assert_eq!([cluster.pass(5, 20.0), cluster.pass(15, 0.0)].concat(), [0; 0]);
    }
    assert_eq!(cluster.pass(10, 22.5), [5]);
}

#[test]
fn requests_that_pile_up_while_tasks_start_do_not_drive_it_to_its_maximum() {
    let mut cluster = Cluster::new(1, &[("requests", "1")]);
    cluster.starts_tasks = false;
    assert_eq!(cluster.pass(30, 500.0), [5]);
    assert_eq!(cluster.faults(), []);
    cluster.starts_tasks = true;
    assert_eq!(cluster.pass(20, 500.0), [10]);
    let what = "the service's load needs 500 replicas, and its maximum is 10".to_owned();
    assert_eq!(cluster.faults(), [(Fault::AtMaximum, what)]);
    cluster.pass(7, 10.0);
    assert_eq!(cluster.faults(), []);
}

#[test]
fn an_unused_service_sleeps_and_a_waiting_request_wakes_it_at_once() {
    let mut cluster = Cluster::new(1, &[("min", "0"), ("max", "1")]);
    assert_eq!([cluster.pass(40, 0.000_001), cluster.pass(19, 0.0)].concat(), [0; 0]);
    assert_eq!(cluster.pass(60, 0.0), [0]);
    let waiting = RequestLoad { period: Duration::ZERO, busy: Duration::ZERO, is_used: true };
    cluster.scaler.handle_requests(WEB, waiting, cluster.world.now);
    assert_eq!(cluster.scaler.poll_wakes(&cluster.world.state).len(), 1);
    cluster.starts_tasks = false;
    assert_eq!(cluster.pass(100, 0.0), [1], "it is tried again, and stays until its task has run");
    cluster.starts_tasks = true;
    assert_eq!(cluster.pass(25, 0.0), [0]);
}

#[test]
fn a_new_leader_and_one_that_has_lost_reports_wait_for_the_whole_time() {
    let mut cluster = Cluster::new(5, &[("requests", "5")]);
    assert_eq!(cluster.pass(15, 0.0), [0; 0]);
    cluster.scaler = Scaler::default();
    assert_eq!(cluster.pass(15, 0.0), [0; 0]);
    cluster.scaler.handle_loss(cluster.world.now);
    assert_eq!((cluster.pass(19, 0.0), cluster.pass(1, 0.0)), (vec![], vec![1]));
}

#[test]
fn a_node_that_may_have_callers_and_does_not_report_prevents_only_scaling_down() {
    let mut cluster = Cluster::new(3, &[("requests", "5"), ("min", "0")]);
    cluster.sight.reporting.remove("b");
    assert_eq!([cluster.pass(10, 20.0), cluster.pass(60, 0.0)].concat(), [4]);
    let [(Fault::LoadUnknown, what)] = &cluster.faults()[..] else { panic!("no finding") };
    assert!(what.ends_with("b reports no requests"), "{what}");
    cluster.world.set_node("b", |node| node.status.state = NodeState::Down);
    cluster.world.run();
    cluster.world.node("without-callers");
    assert_eq!((cluster.pass(60, 0.0), cluster.faults()), (vec![0], vec![]));
}

#[test]
fn a_service_that_no_request_could_wake_gets_a_task() {
    let mut cluster = Cluster::new(0, &[("min", "0"), ("max", "1")]);
    cluster.sight.routed.clear();
    assert_eq!((cluster.pass(10, 0.0), cluster.pass(60, 0.0)), (vec![], vec![1]));
    assert!(cluster.faults()[0].1.ends_with("no proxy counts its requests"));
}

#[test]
fn cpu_counts_after_a_tasks_start_and_missing_readings_keep_the_replicas() {
    let mut cluster = Cluster::new(1, &[("cpu", "50%")]);
    cluster.cpu = Some(1_400);
    assert_eq!((cluster.pass(10, 0.0), cluster.pass(60, 0.0)), (vec![], vec![3]));
    cluster.cpu = None;
    assert_eq!(cluster.pass(60, 0.0), [0; 0]);
    cluster.cpu = Some(600);
    assert_eq!(cluster.pass(60, 0.0), [2]);
}

#[test]
fn a_release_gets_more_tasks_only_when_it_has_most_and_never_fewer() {
    let mut cluster = Cluster::new(3, &[("requests", "5")]);
    cluster.starts_tasks = false;
    cluster.set_update(UpdateState::Updating);
    assert_eq!([cluster.pass(40, 0.0), cluster.pass(10, 20.0)].concat(), [4]);
    cluster.world.update("web");
    for state in [UpdateState::Updating, UpdateState::Paused, UpdateState::RollbackPaused] {
        cluster.set_update(state);
        assert_eq!([cluster.pass(40, 0.0), cluster.pass(10, 30.0)].concat(), [0; 0], "{state:?}");
    }
    cluster.set_update(UpdateState::RollbackStarted);
    assert_eq!([cluster.pass(1, 30.0), cluster.pass(40, 0.0)].concat(), [6]);
}

#[test]
fn scaling_is_no_release_and_neither_a_deployment_nor_a_rollback_undoes_it() {
    let mut cluster = Cluster::new(1, &[("requests", "5")]);
    cluster.world.update("web");
    cluster.pass(10, 0.0);
    let (before, task) = (cluster.world.of("web").clone(), cluster.world.running("web")[0].clone());
    assert_eq!(cluster.pass(10, 20.0).last(), Some(&4));
    let after = cluster.world.of("web");
    assert!(before.update_status.is_some() && after.has_specification_of(before.meta.version));
    assert_eq!(Service { spec: before.spec.clone(), meta: before.meta, ..after.clone() }, before);
    assert!(cluster.world.running("web").contains(&&task));
    cluster.world.roll_back("web");
    assert_eq!(cluster.replicas(), 4);
    cluster.world.scale("web", 1);
    assert_eq!(cluster.replicas(), 4);
    cluster.world.revise("web", Revision::None, |spec| spec.labels = None);
    cluster.world.scale("web", 2);
    assert_eq!((cluster.pass(10, 50.0), cluster.replicas()), (vec![], 2));
    assert!(cluster.scaler.is_idle());
}

#[test]
fn replicas_stay_while_a_node_misses_requests_and_for_the_waiting_time_after_that() {
    let mut cluster = Cluster::new(4, &[("requests", "5")]);
    let whole = cluster.sight.clone();
    cluster.sight.incomplete.extend(cluster.sight.reporting.pop_first());
    assert_eq!(cluster.pass(60, 0.0), [0; 0]);
    assert!(cluster.faults()[0].1.ends_with("does not count all requests"));
    cluster.sight = whole;
    assert_eq!(cluster.pass(19, 0.0), [0; 0]);
    assert_eq!(cluster.pass(2, 0.0), [1]);
}

#[test]
fn the_explanation_foretells_fewer_replicas_and_sleep() {
    let mut cluster = Cluster::new(3, &[("requests", "5"), ("min", "0")]);
    let mut after = |seconds, requests| {
        cluster.pass(seconds, requests);
        cluster.scaler.explain(&cluster.world.state, WEB, cluster.world.now).join("; ")
    };
    assert_eq!(
        after(11, 2.0),
        "autoscaling sets the replicas, from 0 to 10; 2.0 requests are in progress, and the \
         target for each task is 5; replicas that this load needs: 1; at this load the service \
         scales down in 10 s"
    );
    assert!(after(10, 2.0).ends_with("the service scales to zero in 20 s"));
    assert!(after(19, 0.0).ends_with("the service scales to zero in 1 s"));
    assert!(after(1, 0.0).contains("the service is scaled to zero: the next request"));
}

#[test]
fn a_service_whose_connections_wait_sleeps_without_a_proxy_once_all_nodes_report() {
    let mut cluster = Cluster::new(1, &[("min", "0"), ("max", "1")]);
    cluster.world.set_service("web", |service| {
        service.spec.labels.get_or_insert_default().insert("shoal.lb.wait".into(), "9s".into());
    });
    cluster.sight.routed.clear();
    cluster.sight.reporting.remove("b");
    assert_eq!(cluster.pass(60, 0.0), [0; 0]);
    cluster.sight.reporting.insert("b".into());
    assert_eq!(cluster.pass(60, 0.0), [0]);
    assert_eq!(cluster.faults(), []);
}

#[test]
fn a_task_that_stays_withdrawn_is_no_capacity_but_one_that_warms_up_is() {
    let mut cluster = Cluster::new(2, &[("requests", "10")]);
    assert!(cluster.pass(30, 20.0).is_empty());
    let withdrawn = cluster.world.running("web")[0].id.clone();
    cluster.world.set_readiness(&withdrawn, shoal_model::checks::Readiness::Withdrawn);
    assert!(cluster.pass(10, 20.0).is_empty());
    assert_eq!(cluster.pass(60, 20.0), [3]);
}
