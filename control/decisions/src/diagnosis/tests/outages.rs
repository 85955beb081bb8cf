//! Tasks that run and do not answer, and what is left of an outage when it is over.
use super::*;
use shoal_model::{FailingPort, FrozenBy, FrozenTask};
use shoal_routes::{RouteTable, Router, ServiceTraffic, Tally, TcpRouter, Traffic};

impl Scene {
    fn task_on(&self, node: &str) -> String {
        self.world.state.tasks_of_node(node).next().unwrap().id.clone()
    }

    fn freeze(&mut self, reporter: &str, node: &str) {
        let task =
            FrozenTask { task: self.task_on(node), by: FrozenBy::Backup, ..Default::default() };
        self.report(reporter, |health| health.frozen = vec![task]);
    }

    /// Node `c` reports that its connections to `web` fail now.
    fn refuse(&mut self) {
        let (task, since) = (self.task_on("b"), self.world.now);
        self.report("c", |health| {
            health.ejected = vec![EjectedTask { task, times: 9, since }];
            health.failing_ports =
                vec![FailingPort { service: "svc-web".into(), port: 80, since, last: since }];
        });
    }
}

#[test]
fn a_frozen_task_is_named_and_is_critical_if_no_other_answers() {
    let mut scene = Scene::healthy();
    scene.freeze("a", "b");
    assert_eq!(scene.findings(), [], "only its own node knows");
    scene.freeze("b", "b");
    let found = scene.only();
    assert_eq!((found.severity, &*found.object), (Severity::Warning, "service web"));
    assert!(found.what.contains("a backup"), "{found:?}");
    ["a", "c"].iter().for_each(|node| scene.freeze(node, node));
    scene.refuse();
    let named = Vec::from_iter(scene.findings().iter().map(|one| (one.severity, one.fault)));
    assert_eq!(named, [(Severity::Critical, Fault::TaskFrozen); 3]);
}

#[test]
fn a_port_at_which_all_tasks_fail_is_one_finding() {
    let mut scene = Scene::healthy();
    scene.refuse();
    let found = scene.only();
    assert_eq!((found.severity, found.fault), (Severity::Critical, Fault::ConnectionsFail));
    assert!(found.what.contains("port 80 fail, as seen on host-c"), "{found:?}");
}

#[test]
fn what_failed_while_a_node_was_away_counts_only_if_it_goes_on() {
    let (mut scene, mut returns) = (Scene::healthy(), Returns::default());
    scene.path("a", &["b"], PathFault::Blocked);
    scene.path("b", &["a"], PathFault::Blocked);
    scene.refuse();
    returns.handle_return("b", scene.world.now);
    let mut faults = |scene: &Scene| {
        let (state, now, mut reports) = (&scene.world.state, scene.world.now, scene.health.clone());
        returns.excuse(state, &mut reports, now);
        Vec::from_iter(cluster_status(state, &reports, now).findings.iter().map(|one| one.fault))
    };
    scene.world.pass(13_000);
    assert_eq!(faults(&scene), []);
    scene.world.pass(7_000);
    assert_eq!(faults(&scene), [Fault::PortBlocked]);
    scene.refuse();
    assert_eq!(faults(&scene), [Fault::ConnectionsFail, Fault::PortBlocked]);
}

/// A cluster with a route for HTTP and one for TCP.
struct Site {
    scene: Scene,
    requests: FailingRequests,
}

impl Site {
    fn new() -> Site {
        Site { scene: Scene::healthy(), requests: FailingRequests::default() }
    }

    /// Reports this so many times, each followed by a pause. Returns the objects that are named then.
    fn send(&mut self, report: &Traffic, times: usize, pause_ms: u32) -> Vec<String> {
        let world = &mut self.scene.world;
        for _ in 0..times {
            self.requests.handle_report(report, world.now);
            world.pass(pause_ms.into());
        }
        let http = Router { name: "shop".into(), origin: "web".into(), ..Router::default() };
        let tcp =
            TcpRouter { name: "db".into(), pool: Some("rows".into()), ..TcpRouter::default() };
        let table =
            RouteTable { routers: vec![http], tcp_routers: vec![tcp], ..RouteTable::default() };
        let found = self.requests.findings(&world.state, &table, world.now);
        found.into_iter().map(|finding| finding.object).collect()
    }
}

/// Requests that come to `web` by its route.
fn requests(count: u64, errors: u64, abandoned: u64, micros: u64) -> Traffic {
    let tally = Tally { count, errors, abandoned, micros, ..Tally::default() };
    let callers = [("outside".to_owned(), tally.clone())].into();
    let services = [("svc-web".to_owned(), ServiceTraffic { callers, ..Default::default() })];
    Traffic {
        services: services.into(),
        routes: [("shop".to_owned(), tally)].into(),
        ..Traffic::default()
    }
}

#[test]
fn failing_requests_are_named_until_one_succeeds_or_none_comes_or_a_task_starts() {
    let (mut site, failed, none) = (Site::new(), requests(1, 1, 0, 0), Traffic::default());
    assert!(site.send(&failed, 2, 2_000).is_empty());
    assert_eq!(site.send(&failed, 1, 0), ["service web"]);
    assert!(site.send(&requests(9, 8, 0, 0), 1, 0).is_empty());
    assert_eq!(site.send(&failed, 3, 1_000), ["service web"]);
    assert!(site.send(&none, 1, 20_000).is_empty());
    assert_eq!(site.send(&failed, 5, 60_000), ["service web"], "a request a minute");
    site.scene.world.scale("web", 4);
    site.scene.world.run();
    assert!(site.send(&none, 1, 0).is_empty());
}

#[test]
fn a_client_that_leaves_counts_as_a_failure_only_if_it_has_waited() {
    let (mut site, hasty) = (Site::new(), requests(1, 0, 1, 9_000));
    assert!(site.send(&hasty, 5, 1_000).is_empty());
    assert_eq!(site.send(&requests(1, 0, 1, 990_000), 3, 1_000), ["service web"]);
    assert_eq!(site.send(&hasty, 1, 0), ["service web"]);
}

#[test]
fn a_route_that_fails_is_named_although_its_service_answers_others() {
    let failed = Tally { count: 1, errors: 1, ..Tally::default() };
    let names = ["shop".to_owned(), "removed".to_owned(), Traffic::tcp_route("rows")];
    let routes = names.map(|name| (name, failed.clone())).into();
    let report = Traffic { routes, ..requests(5, 1, 0, 0) };
    assert_eq!(Site::new().send(&report, 3, 1_000), ["route shop", "route db"]);
}

#[test]
fn a_service_is_overloaded_until_no_request_has_been_rejected_for_a_while() {
    let mut world = Scene::healthy().world;
    let mut rejected = RejectedRequests::default();
    let mut report = requests(18, 6, 0, 0);
    report.services.values_mut().for_each(|service| service.shed = 6);
    rejected.handle_report(&report, world.now);
    assert_eq!(rejected.findings(&world.state, world.now), [], "a burst");
    rejected.handle_report(&report, world.now);
    world.pass(5_000);
    rejected.handle_report(&requests(100, 0, 0, 0), world.now);
    let [found] = &rejected.findings(&world.state, world.now)[..] else {
        panic!("not one finding")
    };
    assert_eq!((found.severity, found.fault), (Severity::Warning, Fault::ServiceOverloaded));
    assert!(found.what.contains("rejected 12 of 36 requests"), "{found:?}");
    assert_eq!(found.remedy, "add replicas: `shoal service scale web=5`");
    world.pass(15_000);
    assert_eq!(rejected.findings(&world.state, world.now), []);
}
