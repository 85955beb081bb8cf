use super::*;
use proptest::prelude::*;
use shoal_maps::mix;
use std::collections::BTreeMap;

/// The tasks of this many flows.
fn spread(tasks: &[u32], flows: u64) -> Vec<u32> {
    (0..flows).map(|flow| port_task(tasks, mix(flow)).unwrap()).collect()
}

fn shares(chosen: &[u32]) -> BTreeMap<u32, usize> {
    chosen.iter().fold(BTreeMap::new(), |mut shares, task| {
        *shares.entry(*task).or_default() += 1;
        shares
    })
}

#[test]
fn without_tasks_there_is_no_choice() {
    assert_eq!(port_task(&[], 7), None);
    let empty = subsets(&[PortShare { weight: 0, tasks: vec![] }]);
    assert_eq!(empty, [PortSubset::default(); MAX_SUBSETS]);
}

#[test]
fn all_tasks_get_the_same_share_whatever_their_number() {
    for count in [2, 3, 10, 64, 65, 200] {
        let tasks: Vec<u32> = (5..5 + count).collect();
        let shares = shares(&spread(&tasks, 1_000 * u64::from(count)));
        assert_eq!(shares.len(), tasks.len());
        // Six standard deviations of a random choice.
        let even = |share: &usize| share.abs_diff(1_000) < 190;
        assert!(shares.values().all(even), "{count}: {shares:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn a_task_that_goes_moves_only_its_own_flows(
        tasks in proptest::collection::btree_set(1_u32..8_000_000, 2..64), which: usize
    ) {
        let all: Vec<u32> = tasks.into_iter().collect();
        let gone = all[which % all.len()];
        let rest: Vec<u32> = all.iter().copied().filter(|task| *task != gone).collect();
        let changes = spread(&all, 1_000).into_iter().zip(spread(&rest, 1_000));
        let stays = |(before, after)| before == gone || before == after;
        prop_assert!(changes.into_iter().all(stays));
    }
}

#[test]
fn the_search_among_many_tasks_finds_what_that_among_few_does() {
    let all: Vec<u32> = (1..=CANDIDATES).map(|number| number * 7).collect();
    for hash in (0..5_000).map(mix) {
        let winners: Vec<u32> = all.chunks(8).filter_map(|few| port_task(few, hash)).collect();
        assert_eq!(port_task(&all, hash), port_task(&winners, hash));
    }
}

#[test]
fn of_hundreds_of_tasks_less_than_two_per_cent_of_the_others_flows_move() {
    const FLOWS: u64 = 5_000;
    for count in [65, 100, 300] {
        let all: Vec<u32> = (1..=count).collect();
        let before = spread(&all, FLOWS);
        let moved = (1..=20).map(|part| {
            let gone = part * count / 20;
            let rest: Vec<u32> = all.iter().copied().filter(|task| *task != gone).collect();
            let after = spread(&rest, FLOWS);
            before.iter().zip(&after).filter(|(b, a)| **b != gone && a != b).count()
        });
        let moved = moved.sum::<usize>() as f64 / (20 * FLOWS) as f64;
        assert!(moved < 0.02, "of {count}: {moved}");
    }
}

#[test]
fn a_canary_has_its_share_and_takes_flows_from_the_service_alone() {
    let port = |weight| {
        let canary = PortShare { weight, tasks: vec![1] };
        subsets(&[canary, PortShare { weight: 100 - weight, tasks: vec![2, 3] }])
    };
    let is_canary = |weight, flow| port_candidates(&port(weight), mix(flow)).subset == 0;
    for weight in [0, 10, 20, 100] {
        let found = (0..10_000).filter(|flow| is_canary(weight, *flow)).count();
        assert!(found.abs_diff(weight as usize * 100) < 250, "{weight}: {found}");
    }
    assert!((0..10_000).all(|flow| !is_canary(10, flow) || is_canary(20, flow)));
}
