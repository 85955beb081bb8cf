//! What searches cost while nodes are idle, dead or overloaded.

use super::*;
use std::time::Duration;

#[test]
fn idle_nodes_challenge_only_their_anchor() {
    let mut world = World::start(&EVERY_SITE);
    world.run(240);
    let anchor_sent = world.nodes[0].budget.sent();
    world.log.clear();
    world.run(60);
    assert_eq!(world.nodes[0].budget.sent(), anchor_sent);
    for datagram in &world.log {
        let message = message::Message::parse(&datagram.bytes);
        // The node without UDP keeps looking for a relay to its anchor, but none of that arrives.
        assert!(message.is_some_and(|message| datagram.to == 0 || message.sender == member(0)));
    }
}

#[test]
fn first_traffic_finds_the_best_path_promptly_and_again_after_a_long_pause() {
    for (from, site) in EVERY_SITE.into_iter().enumerate().skip(1) {
        let mut world = World::start_idle(&EVERY_SITE);
        for _ in 0..2 {
            for to in (0..EVERY_SITE.len()).filter(|to| *to != from) {
                let sites = [site, EVERY_SITE[to]];
                assert!(world.responds(from, to, 500), "{sites:?}");
                world.run(2);
                assert_eq!(world.status(from, to).kind, best_kind(sites), "{sites:?}");
            }
            world.run(300);
        }
    }
}

#[test]
fn overloaded_nodes_behind_nat_still_find_each_other() {
    for caller in [Public, Home(1), RandomPorts] {
        let mut world = World::start_idle(&[Manager, caller, Home(2)]);
        world.nodes.iter().for_each(|node| node.budget.set_slowdown(4));
        assert!(world.responds(1, 2, 3_500), "{caller:?}");
    }
}

#[test]
fn an_overloaded_node_counts_late_pongs_and_tries_neither_relays_nor_tls() {
    let mut world = World::start_idle(&[Manager, Manager, Public]);
    world.nodes[2].budget.set_slowdown(Budget::MAX_SLOWDOWN);
    world.nodes[2].lag = Duration::from_secs(5);
    for _ in 0..60 {
        world.nodes[2].finder.handle_silence(member(0), world.now);
        world.run(1);
    }
    assert_eq!(world.nodes[2].routes[&member(0)].header, None);
    assert!(world.log.iter().all(|datagram| datagram.to != 1));
    assert_eq!(world.nodes[2].dials, 0);
}

#[test]
fn many_searches_at_once_try_one_relay_a_round() {
    let mut sites = vec![Manager; 3];
    sites.resize(20, Public);
    let mut world = World::start_idle(&sites);
    for dead in 10..20 {
        world.nodes[dead].is_dead = true;
        world.nodes[3].finder.handle_idle_silence(member(dead), world.now);
    }
    world.run(3);
    let relayed = world.log.len() as u64;
    assert_eq!(world.nodes[3].budget.sent(), 2 * relayed);
    assert!((0..3).all(|anchor| world.log.iter().any(|datagram| datagram.to == anchor)));
}

#[test]
fn a_manager_that_has_responded_late_is_not_dialled_again() {
    let mut world = World::start_idle(&[Manager, Public]);
    world.nodes[0].lag = Duration::from_secs(4);
    assert!(world.responds(1, 0, 5_000));
    let dials = world.nodes[1].dials;
    for _ in 0..5 {
        world.run(20);
        assert!(world.responds(1, 0, 5_000));
    }
    assert_eq!(world.nodes[1].dials, dials);
}

#[test]
fn rounds_and_dials_to_a_dead_peer_back_off() {
    let mut world = World::start_idle(&[Manager, Public, Public]);
    world.nodes[0].is_dead = true;
    assert!(!world.responds(1, 0, 60_000));
    assert!((4..=11).contains(&world.nodes[1].dials), "{}", world.nodes[1].dials);

    let mut world = World::start_idle(&[Public, Public]);
    world.nodes[0].is_dead = true;
    assert!(!world.responds(1, 0, 900_000));
    assert!(world.nodes[1].budget.sent() < 80, "{}", world.nodes[1].budget.sent());
}

#[test]
fn waiting_traffic_overtakes_other_searches_and_all_stay_within_the_budget() {
    let mut sites = vec![Manager, Home(1), Home(2)];
    sites.resize(200, Public);
    let mut world = World::start_idle(&sites);
    let before = world.nodes[1].budget.sent();
    for dead in 3..sites.len() {
        world.nodes[dead].is_dead = true;
        world.nodes[1].finder.handle_idle_silence(member(dead), world.now);
    }
    assert!(world.responds(1, 2, 500));
    world.run(10);
    let sent = world.nodes[1].budget.sent() - before;
    // The burst, and the two seconds after which searches without demand finish.
    assert!(sent < u64::from(4 * Budget::PACKETS_PER_SECOND), "{sent}");
}
