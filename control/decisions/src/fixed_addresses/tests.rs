use super::*;
use crate::{allocate, cluster_status, testing::World};
use shoal_labels::FIXED_ADDRESSES;
use shoal_model::Fault;
use std::collections::{BTreeMap, BTreeSet};

fn world(kept_free: &str) -> World {
    let mut world = World::new();
    world.node("n1");
    world.network_with("app", "10.0.1.0/24", |network| {
        network.subnet6 = Some("fd00::/64".parse().unwrap());
        network.spec.labels = Some([(FIXED_ADDRESSES.into(), kept_free.into())].into());
    });
    world
}

fn fix(spec: &mut ServiceSpec, addresses: &str) {
    spec.labels = Some([(FIXED_ADDRESSES.into(), addresses.into())].into());
}

fn add(world: &mut World, name: &str, addresses: &str) {
    world.service(name, 2, &["app"], |spec| fix(spec, addresses));
    world.run();
}

fn vip(world: &World, name: &str) -> String {
    let vip = &world.of(name).endpoint.as_ref().unwrap().vips[0];
    format!("{},{}", vip.v4, vip.v6.unwrap())
}

#[test]
fn earlier_services_leave_the_fixed_addresses_of_a_network_free() {
    let mut world = world("10.0.1.2,10.0.1.3,fd00::3");
    add(&mut world, "early", "");
    // Its IPv6 address would be fd00::3.
    add(&mut world, "four", "10.0.1.3");
    add(&mut world, "both", "10.0.1.2,fd00::3");
    add(&mut world, "six", "fd00::1:0:0:53");
    add(&mut world, "late", "");
    assert!(vip(&world, "four").starts_with("10.0.1.3,"));
    assert_eq!(vip(&world, "both"), "10.0.1.2,fd00::3");
    assert!(vip(&world, "six").ends_with(",fd00::1:0:0:53"));
    let vips = world.state.services.values().flat_map(|s| &s.endpoint.as_ref().unwrap().vips);
    let all = vips.chain(world.state.tasks.values().flat_map(|task| &task.networks));
    assert_eq!(BTreeSet::from_iter(all.map(|at| at.v6)).len(), 15);
    assert_eq!(allocate(&world.state, world.now), []);
}

#[test]
fn a_service_keeps_its_vip_and_is_reported_until_its_fixed_address_is_free() {
    let mut world = world("");
    add(&mut world, "early", "");
    add(&mut world, "dns", "");
    let before = vip(&world, "dns");
    let is_reported = |world: &World| {
        let status = cluster_status(&world.state, &BTreeMap::new(), world.now);
        status.findings.iter().any(|found| found.fault == Fault::AddressUnavailable)
    };
    world.set_service("dns", |service| fix(&mut service.spec, "10.0.1.2"));
    world.run();
    assert_eq!(vip(&world, "dns"), before);
    assert!(is_reported(&world));
    world.set_service("early", |service| fix(&mut service.spec, "10.0.1.99"));
    world.run();
    assert!(vip(&world, "dns").starts_with("10.0.1.2,"));
    assert!(!is_reported(&world));
}

#[test]
fn an_address_that_cannot_work_has_its_reason() {
    let mut world = world("");
    add(&mut world, "web", "");
    let mut spec = ServiceSpec { name: Some("new".into()), ..world.of("web").spec.clone() };
    for (addresses, reason) in [
        ("10.0.1", "IP addresses"),
        ("10.0.2.9", "no subnet"),
        ("10.0.1.1", "reserved"),
        ("10.0.1.255", "reserved"),
        ("10.0.1.8, 10.0.1.9", "second"),
        ("10.0.1.2", "service web"),
        ("FD00::3", "task web."),
    ] {
        fix(&mut spec, addresses);
        let error = check_fixed_addresses(&world.state, &spec).unwrap_err().to_string();
        assert!(error.contains(reason), "{addresses}: {error}");
    }
}

#[test]
fn a_second_name_keeps_its_vips_even_if_an_earlier_version_gave_one_away() {
    let mut world = world("");
    world.service("db", 1, &["app"], |spec| {
        spec.labels = Some([(shoal_labels::SECOND_NAME.into(), "read".into())].into());
    });
    world.run();
    let second = |world: &World| world.of("db").endpoint.clone().unwrap().second_vips.remove(0);
    let taken = second(&world);
    for (name, address) in [("four", IpAddr::V4(taken.v4)), ("six", taken.v6.unwrap().into())] {
        add(&mut world, name, &address.to_string());
        let verdict = check_fixed_addresses(&world.state, &world.of(name).spec);
        assert_eq!(verdict, Err(FixedAddressError::InUse(address, "service db".into())));
    }
    world.set_service("six", |service| service.endpoint.as_mut().unwrap().vips[0].v6 = taken.v6);
    world.run();
    assert!(!vip(&world, "six").ends_with(&taken.v6.unwrap().to_string()));
    assert_eq!(second(&world), taken);
}

#[test]
fn only_a_member_with_a_static_address_has_another_vip_for_its_group() {
    let mut world = world("");
    let members =
        [("fixed", "10.0.1.50", true), ("plain", "", true), ("alone", "10.0.1.60", false)];
    for (name, addresses, is_member) in members {
        world.service(name, 1, &["app"], |spec| {
            fix(spec, addresses);
            let labels = spec.labels.get_or_insert_default();
            labels.insert(shoal_labels::CHECK.into(), "tcp:1".into());
            labels.extend(is_member.then(|| (shoal_labels::GROUP.into(), "db".into())));
        });
    }
    world.run();
    let own_addresses = |world: &World| {
        let table = crate::assignment(&world.state, "n1").table;
        let own = table.services.iter().flat_map(|service| service.member_vips());
        Vec::from_iter(own.map(|vip| vip.v4.to_string()))
    };
    assert_eq!(own_addresses(&world), ["10.0.1.50"]);
    let of_group = world.of("fixed").endpoint.as_ref().unwrap().group_vips[0].v4;
    let is_held =
        |world: &World| world.state.addresses_held("net-app").unwrap().contains_key(&of_group);
    assert!(is_held(&world));
    world.set_service("fixed", |service| fix(&mut service.spec, "10.0.1.50"));
    assert!(own_addresses(&world).is_empty());
    world.run();
    assert!(!is_held(&world));
}
