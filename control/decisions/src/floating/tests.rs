use super::*;
use crate::{daemon_ends, testing::World};

fn floating(address: &str) -> Floating {
    Floating {
        address: address.parse().unwrap(),
        node_label: None,
        cloud: false,
        holder: None,
        macs: vec![[1; 6]],
    }
}

#[test]
fn an_address_moves_only_when_its_holder_fails_or_a_better_one_exists() {
    let (mut world, one) = (World::with_database(""), floating("192.0.2.9"));
    world.apply(create(&world.state, one.clone()).unwrap());
    let ready = |id: &str| (id.to_owned(), Ok([(one.address, Fitness::Ready([0; 6]))].into()));
    let holder = |world: &mut World, unserved: &[&str]| {
        let unserved = unserved.iter().map(|id| (*id).to_owned()).collect();
        world.apply(plan(&world.state, &["n1", "n2", "n3"].map(ready).into(), &unserved));
        ADDRESSES.values(&world.state).remove(0).holder.unwrap()
    };
    assert_eq!(
        [holder(&mut world, &[]), holder(&mut world, &["n1"]), holder(&mut world, &[])],
        ["n1", "n2", "n2"]
    );
    world.set_node("n2", |node| {
        daemon_ends(node);
        node.status.state = NodeState::Down;
    });
    assert_eq!(holder(&mut world, &[]), "n2");
    world.lose("n2");
    assert_eq!(holder(&mut world, &[]), "n1");
    for node in ["n1", "n3"] {
        world.set_node(node, |node| node.availability = Availability::Drain);
        assert_eq!(holder(&mut world, &[]), "n3");
    }
}

#[test]
fn an_address_that_no_other_node_could_take_is_a_finding() {
    let (mut world, one) = (World::with_database(""), floating("192.0.2.9"));
    world.apply(
        create(&world.state, Floating { holder: Some("n1".into()), ..one.clone() }).unwrap(),
    );
    let said = |fitness| Ok([(one.address, fitness)].into());
    let mut reports: Reports =
        [("n1".into(), said(Fitness::Holds)), ("n2".into(), Err("closed".into()))].into();
    let mut faults = |third| {
        reports.insert("n3".into(), said(third));
        Vec::from_iter(findings(&world.state, &reports).into_iter().map(|found| found.fault))
    };
    assert_eq!(faults(Fitness::Ready([0; 6])), []);
    assert_eq!(faults(Fitness::Unfit("no link".into())), [Fault::AddressAlone]);
}

#[test]
fn addresses_that_cannot_float_are_refused() {
    let mut world = World::with_database("");
    world.set_node("n1", |node| {
        node.description.as_mut().unwrap().control_addr = "192.0.2.1:2377".parse().ok()
    });
    for address in ["192.0.2.1", "127.0.0.1", "::", "224.0.0.1", "fe80::1"] {
        assert!(create(&world.state, floating(address)).is_err(), "{address}");
    }
}

#[test]
fn a_node_displaces_a_former_holder_but_no_stranger_and_gives_way_without_a_leader() {
    use Conduct::{Announce, GiveWay, Hold};
    let row = |holds, age| {
        [None, Some([1; 6]), Some([2; 6])].map(|rival| conduct(&floating("::9"), holds, age, rival))
    };
    assert_eq!(row(false, Duration::ZERO), [Announce, Announce, GiveWay]);
    assert_eq!(row(true, Duration::ZERO), [Hold, Announce, Hold]);
    assert_eq!(row(false, Duration::MAX), [Announce, GiveWay, GiveWay]);
    assert_eq!(row(true, Duration::MAX), [Hold, GiveWay, GiveWay]);
}

#[test]
fn a_holder_that_has_lost_its_label_is_told_of_its_successor() {
    let mut world = World::with_database("");
    let one = Floating {
        holder: Some("n2".into()),
        node_label: Some("edge".into()),
        ..floating("192.0.2.9")
    };
    world.apply(create(&world.state, one.clone()).unwrap());
    let told = |fitness| {
        let reports = [("n1".into(), Ok([(one.address, fitness)].into()))].into();
        orders(&world.state, &reports)["n1"].consider.len()
    };
    assert_eq!([Fitness::Holds, Fitness::Ready([0; 6])].map(told), [1, 0]);
}
