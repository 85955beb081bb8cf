//! All times in these tests are simulated.

mod load;
mod world;

use crate::*;
use proptest::prelude::*;
use world::{
    Site::{self, *},
    World, member,
};

const EVERY_SITE: [Site; 8] =
    [Manager, Public, Home(1), Home(1), Home(2), RandomPorts, UdpBlocked, Ipv6Only];

fn best_kind(sites: [Site; 2]) -> PathKind {
    match sites {
        [UdpBlocked, _] | [_, UdpBlocked] => PathKind::Tls,
        [Manager, _] | [_, Manager] => PathKind::Direct,
        [Ipv6Only, _] | [_, Ipv6Only] => PathKind::Relayed,
        [Public, _] | [_, Public] => PathKind::Direct,
        [RandomPorts, _] | [_, RandomPorts] => PathKind::Relayed,
        [Home(one), Home(other)] if one == other => PathKind::Lan,
        [Home(_), Home(_)] => PathKind::Direct,
    }
}

fn assert_best_paths(world: &mut World) {
    let count = world.nodes.len();
    for from in 0..count {
        for to in (0..count).filter(|to| *to != from) {
            let sites = [from, to].map(|node| world.nodes[node].site);
            assert_eq!(world.status(from, to).kind, best_kind(sites), "{sites:?}");
            assert!(world.responds(from, to, 60), "{sites:?}");
        }
    }
}

fn stranger() -> Link {
    Link::Udp("203.0.113.66:4000".parse().unwrap())
}

/// The node through which the last two nodes talk.
fn relay_of_last_two(world: &World) -> usize {
    let last = world.nodes.len() - 1;
    world.status(last - 1, last).relay.unwrap().0.octets()[3].into()
}

#[test]
fn nodes_that_reach_each_other_send_nothing_and_need_no_timer() {
    let mut world = World::start(&[Manager, Manager, Public]);
    world.run(60);
    assert_eq!(world.log.len(), 0);
    assert!(world.nodes.iter().all(|node| node.finder.poll_timeout().is_none()));
}

#[test]
fn the_search_ends_after_an_outage() {
    let mut world = World::start(&[Manager, Public, Public]);
    world.nodes[2].is_dead = true;
    assert!(!world.responds(1, 2, 20_000));
    world.nodes[2].is_dead = false;
    assert!(world.responds(1, 2, 60));
    world.run(10);
    assert!(world.nodes.iter().all(|node| node.finder.poll_timeout().is_none()));
    assert!(world.nodes.iter().all(|node| node.routes.is_empty()));
}

#[test]
fn each_pair_finds_its_best_path_and_keeps_it_while_idle() {
    let mut world = World::start(&EVERY_SITE);
    assert_best_paths(&mut world);
    world.run(120);
    assert_best_paths(&mut world);
}

#[test]
fn a_path_says_why_it_is_not_better() {
    let world = World::start(&EVERY_SITE);
    let obstacle = |from, to| world.status(from, to).obstacle;
    assert_eq!(obstacle(2, 0), None);
    assert_eq!(obstacle(0, 2), Some(Obstacle::PeerBehindNat));
    assert_eq!(obstacle(2, 5), Some(Obstacle::PeerPortChanges));
    assert_eq!(obstacle(5, 2), Some(Obstacle::OwnPortChanges));
    assert_eq!(obstacle(2, 6), Some(Obstacle::UdpBlocked));
    assert_eq!(obstacle(2, 7), Some(Obstacle::NoRoute));
}

#[test]
fn an_idle_node_is_found_after_its_router_changes_its_address() {
    for caller in 0..4 {
        let mut world = World::start(&[Manager, Public, RandomPorts, Home(1), Home(2)]);
        world.run(20);
        world.nodes[4].restart_router([203, 0, 113, 9].into());
        assert!(world.responds(caller, 4, 3_000), "from {caller}");
        world.run(5);
        assert_best_paths(&mut world);
    }
}

#[test]
fn another_relay_replaces_a_dead_one() {
    let mut world = World::start(&[Manager, Public, Home(1), RandomPorts]);
    world.run(20);
    let relay = relay_of_last_two(&world);
    world.nodes[relay].is_dead = true;
    assert!(world.responds(2, 3, 1_000));
    assert_ne!(relay_of_last_two(&world), relay);
}

#[test]
fn a_relay_that_forwards_only_challenges_is_left() {
    let mut world = World::start(&[Manager, Public, Home(1), RandomPorts]);
    let relay = relay_of_last_two(&world);
    world.nodes[relay].swallows = true;
    world.responds(2, 3, 3_500);
    assert_ne!(relay_of_last_two(&world), relay);
}

#[test]
fn a_node_with_relaying_off_forwards_nothing() {
    let mut world = World::start(&[Manager, Home(1), RandomPorts]);
    world.nodes[0].finder.set_relaying(false);
    assert!(!world.responds(1, 2, 5_000));
    assert!(world.responds(1, 0, 60));
}

#[test]
fn peers_leave_a_relay_that_is_turned_off() {
    let mut world = World::start(&[Manager, Public, Home(1), RandomPorts]);
    let relay = relay_of_last_two(&world);
    world.nodes[relay].config.options.relays = false;
    world.send_tables();
    assert!(world.responds(2, 3, 300));
}

#[test]
fn traffic_moves_to_tls_when_udp_is_blocked_and_back_when_it_is_open() {
    let mut world = World::start(&[Manager, Public, Public]);
    world.nodes[2].site = UdpBlocked;
    assert!(world.responds(2, 1, 3_000));
    assert_eq!(world.status(2, 1).kind, PathKind::Tls);
    world.run(20);
    world.nodes[2].site = Public;
    world.run(35);
    assert_best_paths(&mut world);
}

#[test]
fn a_closed_connection_is_opened_again() {
    let mut world = World::start(&[Manager, Public, UdpBlocked]);
    let Link::Stream(stream) = world.nodes[2].routes[&member(0)].hop.link else { panic!() };
    world.close(stream);
    assert!(world.responds(1, 2, 2_000));
}

#[test]
fn datagrams_replayed_from_another_address_are_dropped_and_move_no_path() {
    let mut world = World::start(&[Manager, Home(1), RandomPorts]);
    let routes = |world: &World| Vec::from_iter(world.nodes.iter().map(|node| node.routes.clone()));
    let before = routes(&world);
    assert!(!world.log.is_empty());
    for datagram in world.log.clone() {
        let finder = &mut world.nodes[datagram.to].finder;
        let verdict = finder.handle_datagram(stranger(), &datagram.bytes, world.now);
        let is_own = verdict == Ok(Verdict::Consumed(member(datagram.to)));
        assert!(verdict.is_err() || is_own, "{verdict:?}");
    }
    world.run(5);
    assert_eq!(routes(&world), before);
}

#[test]
fn a_flood_through_a_relay_is_limited_and_spares_other_senders() {
    let mut world = World::start(&[Manager, Public, Ipv6Only]);
    let mut relay = |from: usize, to: usize| {
        let header = world.nodes[from].routes[&member(to)].header.unwrap();
        let frame = [&header.encode()[..], &[4; 62_500]].concat();
        let link = Link::Udp(world.nodes[from].config.endpoint);
        world.nodes[0].finder.handle_datagram(link, &frame, world.now)
    };
    let forwarded = (0..2_000).filter(|_| relay(1, 2).is_ok()).count();
    assert!((999..=1_000).contains(&forwarded), "{forwarded}");
    assert_eq!(relay(1, 2), Err(Rejection::RelayLimit));
    assert!(matches!(relay(2, 1), Ok(Verdict::Forward(_))));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_stranger_with_a_members_address_gets_no_response_and_no_relay(
        kind in 0x50_u8..=0x52,
        rest in prop_oneof![Just(74_usize), 0..200_usize]
            .prop_flat_map(|len| prop::collection::vec(any::<u8>(), len)),
        other in prop_oneof![Just([10, 0, 0, 2]), Just([1, 0, 0, 0])],
    ) {
        let mut world = World::start(&[Manager, Public, Public]);
        let datagram = [&[kind, 10, 0, 0, 1, 0][..], &other, &rest].concat();
        let link = Link::Udp(world.nodes[1].config.endpoint);
        let finder = &mut world.nodes[0].finder;
        prop_assert!(finder.handle_datagram(link, &datagram, world.now).is_err());
        prop_assert_eq!(finder.poll_command(), None);
    }
}
