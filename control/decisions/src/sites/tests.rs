mod calls;
mod moves;
mod placement;
mod survey;

use crate::testing::{World, volume};
use shoal_model::{
    DataFormat, NodeSite, SiteDistance, SiteId,
    docker::{
        ServiceSpec, TaskSpecPlacement, TaskSpecPlacementPreferences, TaskSpecPlacementSpread,
    },
    stacks::{DECLARED_CALLS, DeclaredCalls},
};

/// Site 1 has `a1` and `a2`, site 2 `b1` and `b2`, and site 3 `c1`. Site 2 is 40 ms from site 1,
/// and site 3 is 90 ms from site 1 and 20 ms from site 2.
fn three_sites() -> World {
    let mut world = World::new();
    world.apply(vec![world.state.migration(DataFormat::V7)]);
    let landmark = |id, round_trips: &[u32]| {
        let distances = round_trips.iter().zip(1..);
        let distances =
            distances.map(|(&round_trip_ms, id)| SiteDistance { site: SiteId(id), round_trip_ms });
        NodeSite { distances: distances.collect(), ..NodeSite::landmark(SiteId(id)) }
    };
    for (id, site) in [
        ("a1", landmark(1, &[])),
        ("a2", NodeSite::member(SiteId(1))),
        ("b1", landmark(2, &[40])),
        ("b2", NodeSite::member(SiteId(2))),
        ("c1", landmark(3, &[90, 20])),
    ] {
        world.node(id);
        world.set_node(id, |node| node.site = Some(site));
    }
    world
}

/// Declares calls such as `app>db app>cache`.
fn declare(world: &mut World, calls: &str) {
    let mut declared = DeclaredCalls::default();
    for (caller, callee) in calls.split_whitespace().filter_map(|call| call.split_once('>')) {
        declared.0.entry(caller.to_owned()).or_default().insert(callee.to_owned());
    }
    world.apply(DECLARED_CALLS.put(&world.state, "shop", &declared).unwrap());
}

/// Starts a service whose volume is on this node.
fn start_with_data(world: &mut World, name: &str, node: &str) {
    world.set_node(node, |node| {
        let volumes = &mut node.description.as_mut().unwrap().volumes;
        volumes.push(name.to_owned());
        volumes.sort();
    });
    start(world, name, 1, |spec| mount(spec, name));
}

fn mount(spec: &mut ServiceSpec, name: &str) {
    let container = spec.task_template.as_mut().unwrap().container_spec.as_mut().unwrap();
    container.mounts = Some(vec![volume(name)]);
}

fn start(world: &mut World, name: &str, replicas: i64, edit: impl FnOnce(&mut ServiceSpec)) {
    world.service(name, replicas, &[], edit);
    world.run();
}

fn placement(spec: &mut ServiceSpec) -> &mut TaskSpecPlacement {
    spec.task_template.get_or_insert_default().placement.get_or_insert_default()
}

fn constrain(spec: &mut ServiceSpec, constraint: &str) {
    placement(spec).constraints = Some(vec![constraint.to_owned()]);
}

fn label(spec: &mut ServiceSpec, name: &str, value: &str) {
    spec.labels.get_or_insert_default().insert(name.to_owned(), value.to_owned());
}

/// Gives the nodes the label `zone`, by the letter or the digit of their ids.
fn set_zones(world: &mut World, position: usize) {
    for id in Vec::from_iter(world.state.nodes.keys().cloned()) {
        let zone = id[position..=position].to_owned();
        world.set_node(&id, |node| drop(node.labels.insert("zone".to_owned(), zone)));
    }
}

fn spread_by_zone(spec: &mut ServiceSpec) {
    let spread = TaskSpecPlacementSpread { spread_descriptor: Some("node.labels.zone".to_owned()) };
    placement(spec).preferences = Some(vec![TaskSpecPlacementPreferences { spread: Some(spread) }]);
}

/// The nodes of a service's running tasks, such as `a1 a1 b2`.
fn nodes(world: &World, service: &str) -> String {
    let mut nodes =
        Vec::from_iter(world.running(service).iter().filter_map(|task| task.node_id.as_deref()));
    nodes.sort_unstable();
    nodes.join(" ")
}

/// The same with only the sites' letters, such as `aab`.
fn sites(world: &World, service: &str) -> String {
    nodes(world, service).chars().filter(char::is_ascii_alphabetic).collect()
}

fn for_a_while(world: &mut World) {
    for _ in 0..20 {
        world.run();
        world.pass(5_000);
    }
}
