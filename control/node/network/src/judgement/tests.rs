use super::*;
use shoal_decisions::traffic::{Observations, Silence};
use shoal_judge::{ROUND, Share, Verdict};
use shoal_lb::{ResponseKey, ResponseStats};
use shoal_model::{TableService, TableTask};

const TASKS: [&str; 3] = ["hangs", "second", "third"];

fn table() -> Arc<NodeTable> {
    let task = |id: &str| TableTask {
        id: id.to_owned(),
        name: id.to_owned(),
        host_names: Vec::new(),
        slot: 1,
        node_id: format!("node of {id}"),
        serving: true,
        ended: false,
        admission: Default::default(),
        networks: Vec::new(),
    };
    let service = TableService {
        id: "web".to_owned(),
        name: "web".to_owned(),
        vips: Vec::new(),
        ports: Vec::new(),
        options: Default::default(),
        tasks: TASKS.map(task).into(),
    };
    Arc::new(NodeTable { services: vec![service].into(), ..NodeTable::default() })
}

/// The totals after so many requests to each task. The first task answers none.
fn totals(requests: u64, reach: Reach) -> Responses {
    let entry = |task: &str| {
        let key =
            ResponseKey { task: id(task), port: [0, 80], reach: reach as u8, ..Default::default() };
        let mut stats = ResponseStats { asked: requests, ..ResponseStats::default() };
        stats.asking.client = 7;
        if task != "hangs" {
            stats.first[5] = requests;
            stats.answered.client = 7;
        }
        (key, stats)
    };
    TASKS.map(entry).into()
}

/// The verdicts after so many rounds, each with the totals for its number.
fn judge(judgement: &mut Judgement, rounds: u32, totals: impl Fn(u64) -> Responses) -> Verdicts {
    let table = table();
    let verdicts = (0..rounds).map(|round| {
        let states = &TaskStates::default();
        let readings = Readings { responses: totals(round.into()), reports: &[], states };
        judgement.handle_round(&table, readings, ROUND * round)
    });
    Vec::from_iter(verdicts).pop().unwrap()
}

#[test]
fn a_task_that_the_programs_find_silent_gets_a_verdict_and_later_a_report() {
    let silent = Verdict { share: Share::NONE, symptom: Symptom::Silent };
    for reach in [Reach::Balanced, Reach::Datagrams] {
        let verdicts = judge(&mut Judgement::default(), 8, |round| totals(5 * round, reach));
        assert_eq!(verdicts, Verdicts::from([("hangs".to_owned(), silent)]));
    }
    let mut judgement = Judgement::default();
    judge(&mut judgement, 60, |round| totals(5 * round, Reach::Balanced));
    let troubles = judgement.troubles(ROUND * 60, Timestamp(100_000_000_000));
    let [avoided] = &troubles.avoided[..] else { panic!("{troubles:?}") };
    assert_eq!((avoided.task.as_str(), avoided.reason), ("hangs", AvoidedFor::Silence));
    assert!((85..88).contains(&(avoided.since.0 / 1_000_000_000)), "{avoided:?}");
}

#[test]
fn neither_totals_from_before_the_daemons_start_nor_direct_connections_are_evidence() {
    let old = judge(&mut Judgement::default(), 8, |_| totals(1_000, Reach::Balanced));
    let direct = judge(&mut Judgement::default(), 8, |round| totals(5 * round, Reach::Direct));
    assert_eq!((old, direct), (Verdicts::new(), Verdicts::new()));
}

#[test]
fn the_last_task_that_the_node_can_reach_is_not_avoided() {
    let table = table();
    let silent = ["node of second", "node of third"].map(|node| (node, Silence::Brief)).into();
    let states = &TaskStates::new(&table, Observations { silent, ..Observations::default() });
    let mut judgement = Judgement::default();
    for round in 0..8 {
        let responses = totals(5 * u64::from(round), Reach::Balanced);
        let readings = Readings { responses, reports: &[], states };
        assert_eq!(judgement.handle_round(&table, readings, ROUND * round), Verdicts::new());
    }
}
