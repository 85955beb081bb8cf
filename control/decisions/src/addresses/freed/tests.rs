use crate::{Allocator, allocate, allocate_subnet, cluster_status, testing::World};
use ipnetwork::Ipv4Network;
use shoal_labels::{FIXED_ADDRESSES, SECOND_NAME};
use shoal_model::{
    ADDRESS_CACHE_TIME, AttachmentRequest, Change, ContainerAttachment, Fault, NetAddresses,
    ObjectKind, TaskState,
    docker::{EndpointSpecModeEnum, NetworkCreateRequest, ServiceSpec},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

const CACHE_MS: i64 = ADDRESS_CACHE_TIME.as_millis() as i64;
/// Long enough for an ended task to release its addresses.
const RELEASE_MS: i64 = 5_000;

fn world(subnet: &str) -> World {
    let mut world = World::new();
    world.node("n1");
    world.network_with("app", subnet, |network| network.subnet6 = "fd00::/64".parse().ok());
    world
}

fn add(world: &mut World, name: &str, replicas: i64, edit: impl FnOnce(&mut ServiceSpec)) {
    world.service(name, replicas, &["app"], edit);
    world.run();
}

fn remove(world: &mut World, name: &str) {
    world.apply(vec![Change::Delete(ObjectKind::Service, format!("svc-{name}"))]);
    world.run();
}

fn wait(world: &mut World, ms: i64) {
    world.pass(ms);
    world.run();
}

fn dnsrr(spec: &mut ServiceSpec) {
    spec.endpoint_spec.get_or_insert_default().mode = Some(EndpointSpecModeEnum::DNSRR);
}

fn label(spec: &mut ServiceSpec, name: &str, value: &str) {
    spec.labels.get_or_insert_default().insert(name.to_owned(), value.to_owned());
}

fn vips(world: &World, name: &str) -> Vec<IpAddr> {
    let both = |vip: &NetAddresses| [Some(vip.v4.into()), vip.v6.map(IpAddr::V6)];
    world.of(name).endpoint.as_ref().unwrap().all_vips().flat_map(both).flatten().collect()
}

fn task_address(world: &World, service: &str) -> Ipv4Addr {
    world.running(service)[0].networks[0].v4
}

fn attach(world: &mut World, name: &str) -> ContainerAttachment {
    let request = AttachmentRequest { network_id: "net-app".into(), ..Default::default() };
    let container = ContainerAttachment {
        container: "a".repeat(64),
        name: name.to_owned(),
        requests: vec![request],
        ..Default::default()
    };
    world.set_node("n1", |node| node.attachments = vec![container]);
    world.run();
    world.state.nodes["n1"].attachments[0].clone()
}

/// Creates a network as the leader does, with a new ID. Returns its IPv4 subnet.
fn create_network(world: &mut World, name: &str, id: &str) -> Ipv4Network {
    let spec =
        NetworkCreateRequest { name: name.into(), enable_ipv6: Some(true), ..Default::default() };
    let (subnet, subnet6) = allocate_subnet(&world.state, &spec).unwrap();
    world.network_with(id, &subnet.to_string(), |network| {
        network.spec = spec;
        network.subnet6 = subnet6;
    });
    subnet
}

/// Leaves the tasks of `web` running, as they are right after `stack rm`.
fn remove_stack(world: &mut World, network: &str) {
    world.apply(vec![Change::Delete(ObjectKind::Service, "svc-web".into())]);
    world.apply(vec![Change::Delete(ObjectKind::Network, format!("net-{network}"))]);
    world.settle();
}

#[test]
fn services_that_are_created_again_get_their_former_vips_in_any_order_and_from_a_new_leader() {
    let mut world = world("10.0.1.0/24");
    let with_second_name = |spec: &mut ServiceSpec| label(spec, SECOND_NAME, "read");
    let mut before = BTreeMap::new();
    for name in ["shop", "admin", "blog"] {
        add(&mut world, name, 1, with_second_name);
        before.insert(name, vips(&world, name));
    }
    for name in before.keys() {
        remove(&mut world, name);
    }
    add(&mut world, "other", 3, |_| {});
    let snapshot = serde_json::to_vec(&world.state.to_snapshot()).unwrap();
    world.state = serde_json::from_slice(&snapshot).unwrap();
    for (name, former) in before {
        world.service(name, 1, &["app"], with_second_name);
        world.apply(allocate(&world.state, world.now));
        assert_eq!(vips(&world, name), former, "{name}");
    }
}

#[test]
fn a_service_that_returns_from_dnsrr_gets_its_former_vip() {
    let mut world = world("10.0.1.0/24");
    add(&mut world, "web", 1, |_| {});
    let before = vips(&world, "web");
    world.set_service("web", |service| dnsrr(&mut service.spec));
    world.run();
    assert!(vips(&world, "web").is_empty());
    world.set_service("web", |service| service.spec.endpoint_spec = None);
    world.run();
    assert_eq!(vips(&world, "web"), before);
}

#[test]
fn a_service_with_a_static_ipv4_address_also_gets_its_former_ipv6_address() {
    let mut world = world("10.0.1.0/24");
    let fixed = |spec: &mut ServiceSpec| label(spec, FIXED_ADDRESSES, "10.0.1.53");
    add(&mut world, "dns", 1, fixed);
    let before = vips(&world, "dns");
    remove(&mut world, "dns");
    add(&mut world, "dns", 1, fixed);
    assert_eq!(vips(&world, "dns"), before);
}

#[test]
fn a_former_vip_that_another_service_has_requested_is_not_returned() {
    let mut world = world("10.0.1.0/24");
    add(&mut world, "web", 0, |_| {});
    let former = vips(&world, "web")[0];
    remove(&mut world, "web");
    add(&mut world, "dns", 0, |spec| label(spec, FIXED_ADDRESSES, &former.to_string()));
    add(&mut world, "web", 0, |_| {});
    assert_eq!(vips(&world, "dns")[0], former);
    assert_ne!(vips(&world, "web")[0], former);
}

#[test]
fn a_stack_gets_its_former_subnets_and_vip_whether_or_not_its_old_tasks_have_ended() {
    for have_ended in [false, true] {
        let mut world = World::new();
        world.node("n1");
        create_network(&mut world, "lower", "lower");
        let subnet = create_network(&mut world, "shop_default", "first");
        world.service("web", 2, &["first"], |_| {});
        world.run();
        let before = vips(&world, "web");
        remove_stack(&mut world, "first");
        if have_ended {
            world.run();
            wait(&mut world, RELEASE_MS);
        }
        assert_eq!(world.state.removed_networks.is_empty(), have_ended);
        assert_ne!(create_network(&mut world, "blog_default", "blog"), subnet);
        world.apply(vec![Change::Delete(ObjectKind::Network, "net-lower".into())]);
        assert_eq!(create_network(&mut world, "shop_default", "second"), subnet);
        world.service("web", 2, &["second"], |_| {});
        world.run();
        assert_eq!(vips(&world, "web"), before);
    }
}

#[test]
fn a_former_subnet_is_not_returned_if_a_host_or_another_network_now_uses_it() {
    let obstacles: [fn(&mut World); 2] = [
        |world| world.set_node("n1", |node| node.status.addr = "10.0.1.7".into()),
        |world| world.network("explicit", "10.0.1.128/25"),
    ];
    for obstacle in obstacles {
        let mut world = world("10.0.1.0/24");
        add(&mut world, "web", 0, |_| {});
        remove_stack(&mut world, "app");
        obstacle(&mut world);
        assert_eq!(create_network(&mut world, "app", "again").to_string(), "10.0.2.0/24");
    }
}

#[test]
fn the_subnet_of_a_network_without_vips_is_not_kept() {
    let mut world = world("10.0.1.0/24");
    remove_stack(&mut world, "app");
    assert_eq!(create_network(&mut world, "other", "other").to_string(), "10.0.1.0/24");
}

#[test]
fn tasks_use_all_new_addresses_and_then_the_oldest_freed_ones_but_no_former_vip() {
    let mut world = world("10.0.1.0/29");
    add(&mut world, "gone", 0, |_| {});
    let former = vips(&world, "gone");
    remove(&mut world, "gone");
    add(&mut world, "worker", 1, dnsrr);
    let mut used = Vec::new();
    for _ in 0..8 {
        used.push(task_address(&world, "worker").octets()[3]);
        let task = world.running("worker")[0].id.clone();
        world.end(&task, TaskState::Failed);
        world.run();
        wait(&mut world, RELEASE_MS);
        wait(&mut world, CACHE_MS);
    }
    assert_eq!(used, [3, 4, 5, 6, 3, 4, 5, 6]);
    add(&mut world, "gone", 0, |_| {});
    assert_eq!(vips(&world, "gone"), former);
}

#[test]
fn in_a_full_subnet_another_service_waits_with_the_reason_until_no_answer_can_be_cached() {
    let free_vip: fn(&mut World) = |world| remove(world, "old");
    let free_task_address: fn(&mut World) = |world| {
        world.scale("filler", 3);
        world.run();
    };
    // One needs an address for its VIP, and the other for its task.
    let newcomers: [fn(&mut World); 2] =
        [|world| add(world, "next", 0, |_| {}), |world| add(world, "next", 1, dnsrr)];
    for free in [free_vip, free_task_address] {
        for newcomer in newcomers {
            let mut world = world("10.0.1.0/29");
            add(&mut world, "old", 0, |_| {});
            add(&mut world, "filler", 4, dnsrr);
            free(&mut world);
            newcomer(&mut world);
            let mut allocator = Allocator::default();
            assert_eq!(allocator.allocate(&world.state, world.now), []);
            assert_eq!(allocator.next_due(), Some(world.now.after(ADDRESS_CACHE_TIME)));
            let held = |world: &World| world.state.addresses_held("net-app").unwrap().len();
            wait(&mut world, CACHE_MS - 1);
            assert_eq!(held(&world), 4);
            let status = cluster_status(&world.state, &BTreeMap::new(), world.now);
            let mut findings = status.findings.iter();
            let finding = findings.find(|found| found.fault == Fault::AddressesExhausted).unwrap();
            assert!(finding.remedy.starts_with("wait up to 15 s"), "{finding:?}");
            wait(&mut world, 1);
            assert_eq!(held(&world), 5);
        }
    }
}

#[test]
fn in_a_full_subnet_a_service_reuses_its_own_addresses_without_waiting() {
    let mut world = world("10.0.1.0/29");
    add(&mut world, "web", 4, |_| {});
    let before = vips(&world, "web");
    remove(&mut world, "web");
    wait(&mut world, RELEASE_MS);
    add(&mut world, "web", 4, |_| {});
    assert_eq!(vips(&world, "web"), before);
    assert_eq!(world.running("web").len(), 4);
}

#[test]
fn an_update_waits_for_a_cached_address_instead_of_stopping_the_old_task_first() {
    let mut world = world("10.0.1.0/29");
    add(&mut world, "old", 0, |_| {});
    add(&mut world, "filler", 3, dnsrr);
    add(&mut world, "web", 1, dnsrr);
    let former = vips(&world, "old")[0];
    let running = task_address(&world, "web");
    remove(&mut world, "old");
    world.update("web");
    world.run();
    assert_eq!(task_address(&world, "web"), running);
    wait(&mut world, CACHE_MS);
    assert_eq!(task_address(&world, "web"), former);
}

#[test]
fn a_containers_address_is_reused_last_and_at_first_only_under_its_name() {
    let mut world = world("10.0.1.0/29");
    let mut used = BTreeSet::new();
    for name in ["a", "b", "c", "d", "e"] {
        assert!(used.insert(attach(&mut world, name).networks[0].v4), "{name}");
    }
    assert!(attach(&mut world, "f").err.contains("clients may still cache"));
    assert_eq!(attach(&mut world, "c").networks[0].v4, Ipv4Addr::new(10, 0, 1, 4));
    wait(&mut world, CACHE_MS);
    assert!(attach(&mut world, "f").is_allocated());
}
