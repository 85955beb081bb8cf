use super::*;
use crate::{Revision, allocate, cluster_status, explain_service, testing::World};
use docker::{
    EndpointPortConfigProtocolEnum as Protocol, EndpointPortConfigPublishModeEnum as Mode,
};
use shoal_model::Fault;
use std::{ops::RangeInclusive, time::Instant};

/// Adds ports that lead to the same numbers; 0 leads to 80.
fn publish(spec: &mut docker::ServiceSpec, ports: RangeInclusive<i64>, udp: bool, mode: Mode) {
    let one = |port| docker::EndpointPortConfig {
        name: None,
        protocol: Some(if udp { Protocol::UDP } else { Protocol::TCP }),
        target_port: Some(if port == 0 { 80 } else { port }),
        published_port: Some(port),
        publish_mode: Some(mode),
    };
    spec.endpoint_spec.get_or_insert_default().ports.get_or_insert_default().extend(ports.map(one));
}

fn refusal(world: &World, ports: RangeInclusive<i64>, udp: bool, mode: Mode) -> Option<String> {
    let mut spec = docker::ServiceSpec::default();
    publish(&mut spec, ports, udp, mode);
    check_ports(&world.state, None, &spec).err().map(|refusal| refusal.to_string())
}

fn join(world: &mut World, id: &str, advertised: u16, listen_port: Option<u16>) {
    world.node(id);
    world.set_node(id, |node| {
        let description = node.description.as_mut().unwrap();
        description.control_addr = Some(([192, 0, 2, 1], advertised).into());
        description.listen_port = listen_port;
    });
}

fn cluster() -> World {
    let mut world = World::new();
    join(&mut world, "n1", 2377, None);
    world
}

fn published(world: &World, service: &str) -> Vec<u16> {
    world.of(service).endpoint.as_ref().unwrap().ports.iter().map(|p| p.published).collect()
}

#[test]
fn the_ports_that_any_node_uses_itself_are_refused_in_both_modes() {
    let mut world = cluster();
    join(&mut world, "n2", 2377, Some(2500));
    for mode in [Mode::INGRESS, Mode::HOST] {
        for (ports, udp, expected) in [
            (51_820..=51_820, true, "port 51820/udp is the cluster's data path port and"),
            (2_377..=2_377, false, "port 2377/tcp is the cluster's control port and"),
            (2_500..=2_500, false, "port 2500/tcp is the cluster's control port on node host-n2"),
        ] {
            let text = refusal(&world, ports.clone(), udp, mode).unwrap();
            assert!(text.starts_with(expected) && text.contains("publish another port"), "{text}");
            assert_eq!(refusal(&world, ports, !udp, mode), None, "the other protocol");
        }
    }
}

#[test]
fn a_new_port_of_the_mesh_warns_if_it_hides_a_server_of_the_host() {
    let world = cluster();
    let listeners = ["0.0.0.0:22", "127.0.0.1:5432", "0.0.0.0:2377"].map(|at| at.parse().unwrap());
    for (ports, udp, mode, label, expected) in [
        (22..=22, false, Mode::INGRESS, None, Some("on 22/tcp, and")),
        (1..=6_000, false, Mode::INGRESS, None, Some("on 22/tcp, 5432/tcp, and")),
        (22..=22, false, Mode::INGRESS, Some("22=0.0.0.0"), Some("on 22/tcp, and")),
        (5_432..=5_432, false, Mode::INGRESS, Some("5432=127.0.0.1"), Some("on 5432/tcp, and")),
        (22..=22, false, Mode::INGRESS, Some("22=192.0.2.50"), None),
        (22..=22, true, Mode::INGRESS, None, None),
        (22..=22, false, Mode::HOST, None, None),
        (23..=23, false, Mode::INGRESS, None, None),
    ] {
        let labels = label.map(|value| {
            [(shoal_model::PUBLISH_ADDRESSES_LABEL.to_owned(), value.to_owned())].into()
        });
        let mut spec = docker::ServiceSpec { labels, ..Default::default() };
        publish(&mut spec, ports.clone(), udp, mode);
        let warn = |present| hidden_host_servers(&world.state, "n1", &listeners, present, &spec);
        match expected {
            Some(text) => assert!(warn(None).unwrap().contains(text), "{:?}", warn(None)),
            None => assert_eq!(warn(None), None, "{ports:?} {label:?}"),
        }
        assert_eq!(warn(Some(&spec)), None, "an update does not repeat the warning");
    }
}

#[test]
fn a_range_is_taken_without_the_clusters_port_and_with_a_warning() {
    let mut world = cluster();
    for mode in [Mode::INGRESS, Mode::HOST] {
        assert_eq!(refusal(&world, 2_377..=2_378, false, mode), None);
    }
    world.service("turn", 1, &[], |spec| publish(spec, 51_819..=51_821, true, Mode::INGRESS));
    world.run();
    assert_eq!(published(&world, "turn"), [51_819, 51_821]);
    assert_eq!(world.running("turn").len(), 1);
    assert_eq!(
        ports_left_out(&world.state, &world.of("turn").spec),
        ["port 51820/udp is the cluster's data path port, so the range is published without it"]
    );
}

#[test]
fn the_default_ports_are_free_in_a_cluster_that_has_others_and_those_are_never_chosen() {
    let mut world = World::new();
    world.set_cluster(|cluster| cluster.data_path_port = 30_000);
    join(&mut world, "n1", 30_000, Some(30_001));
    world.set_node("n1", |node| node.overlay.endpoint = Some(([192, 0, 2, 1], 30_000).into()));
    assert_eq!(refusal(&world, 51_820..=51_820, true, Mode::INGRESS), None);
    assert_eq!(refusal(&world, 2_377..=2_377, false, Mode::INGRESS), None);
    world.service("web", 1, &[], |spec| {
        publish(spec, 0..=0, true, Mode::INGRESS);
        publish(spec, 0..=0, false, Mode::INGRESS);
    });
    world.settle();
    assert_eq!(published(&world, "web"), [30_001, 30_002]);
}

#[test]
fn a_service_that_was_accepted_with_such_a_port_loses_it_and_says_why() {
    let mut world = cluster();
    world.service("vpn", 1, &[], |spec| {
        publish(spec, 51_820..=51_820, true, Mode::INGRESS);
        publish(spec, 51_822..=51_822, true, Mode::INGRESS);
    });
    let port = |published| PublishedPort { protocol: UDP, published, target: published };
    world.set_service("vpn", |service| {
        service.endpoint.get_or_insert_default().ports = vec![port(51_820), port(51_822)];
    });
    world.run();
    assert_eq!(published(&world, "vpn"), [51_822]);
    assert!(world.tasks("vpn")[0].status.err.starts_with("port 51820/udp is the cluster's"));
    let findings = cluster_status(&world.state, &BTreeMap::new(), world.now).findings;
    let found = findings.iter().find(|found| found.fault == Fault::PortConflict).unwrap();
    assert!(found.object == "service vpn" && found.what.contains("51820/udp"), "{found:?}");
    assert!(found.remedy.starts_with("publish another port"), "{found:?}");
}

#[test]
fn a_node_that_joins_takes_no_port_from_a_service_and_is_named() {
    let mut world = cluster();
    world.service("web", 1, &[], |spec| publish(spec, 443..=443, false, Mode::INGRESS));
    world.run();
    join(&mut world, "n2", 443, None);
    world.update("web");
    world.run();
    assert_eq!(published(&world, "web"), [443]);
    assert_eq!(check_ports(&world.state, Some("svc-web"), &world.of("web").spec), Ok(()));
    let explained = explain_service(&world.state, &BTreeMap::new(), "svc-web", world.now).unwrap();
    let status = cluster_status(&world.state, &BTreeMap::new(), world.now);
    let what = "port 443/tcp is the cluster's control port on node host-n2, so the service is not \
        reachable there";
    for findings in [explained.findings, status.findings] {
        assert!(findings.iter().any(|found| found.what == what), "{findings:?}");
    }
}

#[test]
fn the_port_of_transport_direct_is_the_clusters_while_a_service_has_that_transport() {
    let direct = |spec: &mut docker::ServiceSpec| {
        spec.labels = Some([("shoal.lb.transport".to_owned(), "direct".to_owned())].into());
    };
    let mut world = cluster();
    assert_eq!(refusal(&world, 6_081..=6_081, true, Mode::INGRESS), None);
    world.service("fast", 1, &[], direct);
    let text = refusal(&world, 6_081..=6_081, true, Mode::INGRESS).unwrap();
    assert!(text.contains("6081/udp") && text.contains("service fast"), "{text}");
    let mut world = cluster();
    world.service("ovn", 1, &[], |spec| publish(spec, 6_081..=6_081, true, Mode::INGRESS));
    let mut spec = docker::ServiceSpec::default();
    direct(&mut spec);
    assert!(check_ports(&world.state, None, &spec).unwrap_err().to_string().contains("6081/udp"));
}

/// Nodes refuse a table that has a port twice, and with it every later change.
#[test]
fn a_chosen_port_gives_way_when_the_service_names_its_number() {
    for mode in [Mode::INGRESS, Mode::HOST] {
        let mut world = cluster();
        world.service("web", 1, &[], |spec| publish(spec, 0..=0, false, Mode::INGRESS));
        world.settle();
        assert_eq!(published(&world, "web"), [30_000]);
        world.revise("web", Revision::Tasks, |spec| publish(spec, 30_000..=30_000, false, mode));
        world.settle();
        assert_eq!(published(&world, "web")[0], 30_001);
    }
}

#[test]
fn more_ports_than_are_left_to_choose_from_are_refused() {
    let mut world = cluster();
    world.service("web", 0, &[], |spec| publish(spec, 30_000..=32_765, false, Mode::INGRESS));
    let mut spec = docker::ServiceSpec::default();
    for fits in [true, true, false] {
        publish(&mut spec, 0..=0, false, Mode::INGRESS);
        let expected = if fits { Ok(()) } else { Err(PortError::Exhausted { target: 80 }) };
        assert_eq!(check_ports(&world.state, None, &spec), expected);
    }
}

#[test]
fn the_work_grows_with_the_number_of_ports_and_not_with_its_square() {
    let took = |count: i64| {
        let mut world = cluster();
        world.service("host", 0, &[], |s| publish(s, 40_001..=40_000 + count, true, Mode::HOST));
        world.service("web", 0, &[], |s| publish(s, 1..=count, true, Mode::INGRESS));
        world.settle();
        world.revise("web", Revision::Tasks, |spec| {
            spec.endpoint_spec = None;
            publish(spec, 10_001..=10_000 + count, true, Mode::INGRESS);
            (0..count / 4).for_each(|_| publish(spec, 0..=0, true, Mode::INGRESS));
        });
        let once = |_| {
            let start = Instant::now();
            check_ports(&world.state, Some("svc-web"), &world.of("web").spec).unwrap();
            assert_eq!(allocate(&world.state, world.now).len(), 1);
            start.elapsed()
        };
        (0..3).map(once).min().unwrap()
    };
    let (few, many) = (took(100), took(10_000));
    assert!(many < few * 1_000, "100 ports: {few:?}; 10,000 ports: {many:?}");
}

fn publish_at(spec: &mut docker::ServiceSpec, label: &str, mode: Mode) {
    publish(spec, 5_432..=5_432, false, mode);
    let name = shoal_model::PUBLISH_ADDRESSES_LABEL.to_owned();
    spec.labels.get_or_insert_default().insert(name, label.to_owned());
}

#[test]
fn a_change_of_addresses_is_said() {
    let world = cluster();
    let mut spec = docker::ServiceSpec::default();
    publish_at(&mut spec, "5432=127.0.0.1", Mode::INGRESS);
    assert_eq!(check_ports(&world.state, None, &spec), Ok(()));
    let open = docker::ServiceSpec { labels: None, ..spec.clone() };
    assert!(changed_addresses(&open, &spec)[0].ends_with("only at 5432/tcp=127.0.0.1"));
    assert!(changed_addresses(&spec, &open)[0].contains("now open at all addresses"));
}

#[test]
fn a_port_at_one_address_is_never_among_the_open_ones_also_while_it_is_removed() {
    let mut world = cluster();
    world.service("db", 1, &[], |spec| publish_at(spec, "5432=127.0.0.1", Mode::INGRESS));
    world.settle();
    let open_and_all = |world: &World| {
        let table = crate::assignment(&world.state, "n1").table;
        let service = table.services.get("svc-db").unwrap();
        (service.ports.len(), service.all_ports().count())
    };
    assert_eq!(open_and_all(&world), (0, 1));
    world.set_service("db", |db| (db.spec.labels, db.spec.endpoint_spec) = (None, None));
    assert_eq!(published(&world, "db"), [5_432], "the allocator has not run yet");
    assert_eq!(open_and_all(&world), (0, 0));
}

#[test]
fn a_stored_label_that_cannot_be_read_is_an_error_of_the_service() {
    let mut world = cluster();
    world.service("db", 1, &[], |spec| publish_at(spec, "5432=localhost", Mode::INGRESS));
    world.settle();
    let err = &world.of("db").endpoint.as_ref().unwrap().err;
    assert!(err.starts_with("its ports are closed, because label"), "{err}");
}

#[test]
fn a_task_takes_its_addresses_along() {
    let mut world = cluster();
    world.service("db", 1, &[], |spec| publish_at(spec, "5432=127.0.0.1", Mode::HOST));
    world.settle();
    assert_eq!(world.tasks("db")[0].host_addresses.as_deref(), Some("5432=127.0.0.1"));
}
