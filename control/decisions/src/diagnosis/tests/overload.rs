//! Overloaded nodes, and paths that fail in large numbers.
use super::*;
use shoal_model::Overload;

impl Scene {
    fn overload(&mut self, node: &str, has_faulty_paths: bool) {
        let overload = Overload { since: self.world.now, has_faulty_paths };
        self.report(node, |health| health.overload = Some(overload));
    }

    fn add_nodes(&mut self, count: usize) -> Vec<String> {
        let ids: Vec<String> = (0..count).map(|number| format!("n{number}")).collect();
        for id in &ids {
            self.world.node(id);
            self.health.insert(id.clone(), Arc::default());
        }
        self.world.run();
        ids
    }

    fn own_findings(&self, node: &str) -> Vec<Finding> {
        let node = OwnNode {
            hostname: node,
            membership: OwnMembership::Member,
            session_error: "",
            managers_are_slow: false,
            disconnected_since: None,
            copies: OwnCopies::default(),
            manager_error: "",
            health: Some(&self.health[node]),
        };
        node_status(&node, self.world.now).findings
    }
}

fn summary(findings: &[Finding]) -> Vec<String> {
    findings.iter().map(|found| format!("{:?} {}", found.fault, found.object)).collect()
}

#[test]
fn overload_explains_only_the_paths_of_the_overloaded_node() {
    let mut scene = Scene::healthy();
    scene.overload("b", false);
    scene.path("a", &["b", "c"], PathFault::Blocked);
    scene.path("c", &["b"], PathFault::Loss(40));
    assert_eq!(
        summary(&scene.findings()),
        ["NodeOverloaded node host-b", "PortBlocked nodes host-a and host-c"]
    );
}

#[test]
fn a_harmless_overload_is_reported_only_if_it_lasts() {
    let mut scene = Scene::healthy();
    scene.overload("b", false);
    assert_eq!(scene.findings(), []);
    scene.world.pass(30_000);
    assert_eq!(summary(&scene.findings()), ["NodeOverloaded node host-b"]);
    assert_eq!(summary(&scene.own_findings("b")), ["NodeOverloaded node b"]);
}

#[test]
fn a_hundred_overloaded_nodes_are_one_finding() {
    let mut scene = Scene::healthy();
    for node in scene.add_nodes(100) {
        scene.overload(&node, true);
    }
    let findings = scene.findings();
    assert_eq!(summary(&findings), ["NodeOverloaded cluster"]);
    assert!(findings[0].what.starts_with("100 nodes are overloaded"), "{findings:?}");
}

#[test]
fn a_port_that_is_blocked_on_a_hundred_nodes_gives_a_short_status() {
    let mut scene = Scene::healthy();
    let ids = scene.add_nodes(100);
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    for nodes in ids.windows(NodeHealth::MAX_ENTRIES + 1) {
        scene.path(nodes[0], &nodes[1..], PathFault::Blocked);
    }
    let findings = scene.findings();
    assert_eq!(findings.len(), 6, "{findings:?}");
    assert_eq!(findings[0].object, "cluster");
    assert!(findings.iter().all(|found| found.remedy.contains("open port 51820/udp")));
    let own = scene.own_findings("n0");
    assert_eq!(summary(&own), ["PortBlocked node n0"]);
    assert!(own[0].what.contains("at least 16 other nodes"), "{own:?}");
}
