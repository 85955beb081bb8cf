use super::*;
use crate::{assignment, daemon_ends, testing::World};
use shoal_model::{DataFormat, NodeState, floating::Floating};

const FLOATING: &str = "203.0.113.7";

fn labelled(via: &str) -> ServiceSpec {
    ServiceSpec {
        labels: Some([(EGRESS_VIA.to_owned(), via.to_owned())].into()),
        ..Default::default()
    }
}

/// Two nodes with a resolver each, and the service `mail` with this label.
fn world(via: &str) -> World {
    let mut world = World::new();
    world.apply(vec![world.state.migration(DataFormat::V7)]);
    for id in ["n1", "n2"] {
        world.node(id);
        describe_node(&mut world, id, |node| {
            node.host_networks.upstream = vec![[192, 0, 2, 53].into()]
        });
    }
    world.service("mail", 2, &[], |spec| spec.labels = labelled(via).labels);
    world.run();
    world
}

fn describe_node(
    world: &mut World,
    id: &str,
    edit: impl FnOnce(&mut shoal_model::NodeDescription),
) {
    world.set_node(id, |node| edit(node.description.as_mut().unwrap()));
}

fn float(world: &mut World, holder: Option<&str>) {
    let address = FLOATING.parse().unwrap();
    let holder = holder.map(str::to_owned);
    let floating = Floating { address, node_label: None, cloud: false, holder, macs: Vec::new() };
    world.apply(ADDRESSES.put(&world.state, FLOATING, &floating).unwrap());
}

/// The exit in the table of the first node.
fn told(world: &World) -> Option<TableExit> {
    let table = assignment(&world.state, "n1").table;
    table.services.get("svc-mail")?.options.exit.as_deref().cloned()
}

fn problem(world: &World) -> Option<String> {
    findings(&world.state, world.of("mail")).map(|finding| finding.what)
}

#[test]
fn a_label_means_a_node_by_name_or_id_or_the_holder_of_a_floating_ip() {
    for via in ["HOST-n2", "n2"] {
        let world = world(via);
        assert_eq!(told(&world).map(|exit| exit.node_id).as_deref(), Some("n2"), "{via}");
        assert_eq!(problem(&world), None);
    }
    let mut world = world(FLOATING);
    for holder in [Some("n2"), Some("n1"), None] {
        float(&mut world, holder);
        assert_eq!(told(&world).map(|exit| exit.node_id).as_deref(), holder);
        assert_eq!(problem(&world).is_some(), holder.is_none());
    }
}

#[test]
fn a_newcomer_with_the_exits_name_gets_no_traffic_unless_the_exit_has_left() {
    let mut world = world("host-n2");
    world.node("n3");
    describe_node(&mut world, "n3", |node| node.hostname = "host-n2".to_owned());
    world.lose("n2");
    assert_eq!(told(&world), None);
    assert!(problem(&world).unwrap().contains("several nodes are called host-n2"));
    world.set_node("n2", |node| node.status.message = NODE_LEFT.to_owned());
    assert_eq!(told(&world).unwrap().node_id, "n3");
}

#[test]
fn an_exit_is_down_when_its_host_is_lost_and_not_while_only_its_daemon_is_away() {
    let mut world = world("host-n2");
    world.set_node("n2", |node| {
        daemon_ends(node);
        node.status.state = NodeState::Down;
    });
    assert!(!told(&world).unwrap().is_down);
    assert_eq!(problem(&world), None);
    world.lose("n2");
    assert!(told(&world).unwrap().is_down);
    assert!(problem(&world).unwrap().contains("its exit host-n2 is down"));
}

#[test]
fn a_new_label_must_name_an_exit_but_a_lost_exit_blocks_no_update() {
    let mut world = world("host-n2");
    for via in ["host-n9", FLOATING, "", "host-n2 for"] {
        assert!(check(&world.state, None, &labelled(via)).is_err(), "{via:?}");
    }
    assert_eq!(check(&world.state, Some(&labelled("host-n9")), &labelled("Host-n9")), Ok(()));
    float(&mut world, None);
    assert_eq!(check(&world.state, None, &labelled(FLOATING)), Ok(()));
}

#[test]
fn an_exit_without_a_usable_resolver_is_a_finding_only_if_queries_leave_there() {
    for (via, is_problem) in [("host-n2", true), ("host-n2 for 10.9.0.0/16", false)] {
        let mut world = world(via);
        describe_node(&mut world, "n2", |node| node.host_networks.upstream.clear());
        assert_eq!(problem(&world).is_some(), is_problem, "{via}");
    }
    let mut world = world(FLOATING);
    float(&mut world, Some("n2"));
    describe_node(&mut world, "n2", |node| {
        node.host_networks.upstream = vec!["2001:db8::53".parse().unwrap()]
    });
    assert!(problem(&world).unwrap().contains("cannot look up names"));
}

#[test]
fn a_prefix_to_which_nothing_could_leave_is_rejected() {
    let mut world = world("host-n2");
    float(&mut world, Some("n2"));
    let check = |via: &str| check(&world.state, None, &labelled(via));
    let other_version = check("203.0.113.7 for 192.168.1.0/24,fd00:9::/64");
    assert!(matches!(other_version, Err(ExitRefusal::OtherVersion { .. })));
    assert!(matches!(check("host-n2 for 10.0.0.9"), Err(ExitRefusal::WithinNetwork { .. })));
    for harmless in ["203.0.113.7 for 10.9.0.0/16", "host-n2 for 10.0.0.0/8,fd00:9::/64"] {
        assert_eq!(check(harmless), Ok(()), "{harmless}");
    }
}

#[test]
fn an_exit_in_use_is_not_removed_by_accident_and_its_loss_is_explained() {
    let address = FLOATING.parse().unwrap();
    for via in ["host-n2", FLOATING] {
        let mut world = world(via);
        float(&mut world, Some("n2"));
        world.set_node("n2", |node| node.status.state = NodeState::Down);
        let removal = |force| crate::calls::check_node_removal(&world.state, "n2", force);
        assert_eq!(removal(false).is_err(), via != FLOATING, "{via}");
        assert!(removal(true).is_ok());
        assert_eq!(crate::floating::remove(&world.state, address).is_err(), via == FLOATING);
        let explained =
            crate::explain_service(&world.state, &Default::default(), "svc-mail", world.now);
        let findings = explained.unwrap().findings;
        assert!(findings.iter().any(|finding| finding.what.contains("exit host-n2 is down")));
    }
}
