//! The transitions of a move's course.
use super::*;
use crate::volumes::course::{Course, Ending, MoveKey, Now, Order, Outcome};
use shoal_model::{MovePhase, MoveRequest};

/// A move of `rows` from n1 to n2, with its open order.
struct Move {
    world: World,
    course: Course,
    order: Order,
}

impl Move {
    fn new() -> Move {
        let mut world = with_database();
        let (volume, to) = ("rows".to_owned(), Some("n2".to_owned()));
        let request = MoveRequest { volume, to, ..MoveRequest::default() };
        world.apply(moves::begin(&world.state, &request, world.now).unwrap());
        Move::taken_up(world)
    }

    fn taken_up(world: World) -> Move {
        let course = Course::new(MoveKey::under_way(&world.state).remove(0), world.now);
        Move { world, course, order: Order::Wait(None) }
    }

    /// Plays outcomes, changes of the cluster, and milliseconds. Returns a word for each order.
    fn play(&mut self, script: &str) -> String {
        let mut words = Vec::new();
        for step in script.split_whitespace() {
            let world = &mut self.world;
            match step {
                "done" => words.push(self.answer(Outcome::Done)),
                "outdated" => words.push(self.answer(Outcome::Outdated)),
                "broken" => words.push(self.answer(Outcome::Broken("cut".into()))),
                "refused" => words.push(self.answer(Outcome::Refused("full".into()))),
                "progress" => self.course.handle_progress(world.now),
                "obeyed" => run(world),
                "reported" => set_volume(world, "n2", "rows", true),
                "cancelled" => world.set_node("n1", |node| node.volume_moves.clear()),
                "unclaimed" => world.set_node("n1", |node| node.volume_claims.clear()),
                "paused" => world.set_node("n2", |node| node.availability = Availability::Pause),
                "down" => set_state(world, "n2", NodeState::Down),
                time => world.now.0 += time.parse::<i64>().unwrap() * 1_000_000,
            }
        }
        words.join(" ")
    }

    fn answer(&mut self, outcome: Outcome) -> &'static str {
        if let (Order::Write(changes), Outcome::Done) = (&self.order, &outcome) {
            self.world.apply(changes.clone());
        }
        let now = Now { monotonic: self.world.now, wall: self.world.now };
        self.order = self.course.handle_outcome(&self.world.state, outcome, now);
        match &self.order {
            Order::Write(changes) => {
                let Change::Put(Object::Node(source)) = &changes[0] else { return "stop" };
                match source.volume_moves.first().map(|one| &one.phase) {
                    Some(MovePhase::Copying) => "resume",
                    Some(MovePhase::Switching) => "switch",
                    Some(MovePhase::Failed(_)) => "fail",
                    None => "complete",
                }
            }
            Order::Open(_) => "open",
            Order::Pass { last: false } => "pass",
            Order::Pass { last: true } => "last",
            Order::Wait(_) => "wait",
            Order::Close(_) => "close",
            Order::End(Ending::Moved(_)) => "moved",
            Order::End(Ending::Refused(_)) => "discard",
            Order::End(Ending::Left) => "end",
        }
    }
}

const OPENING: &str = "done";
const COPYING: &str = "done done";
const SWITCHING: &str = "done done done";
const STOPPING: &str = "done done done done";
const LAST_PASS: &str = "done done done done obeyed done";
const REPORTING: &str = "done done done done obeyed done done";
const COMPLETING: &str = "done done done done obeyed done reported done";
const PAUSING: &str = "done broken done";
const RESUMING: &str = "done done done done broken done";
const FAILING: &str = "done refused done";

fn check(stage: &str, script: &str, orders: &str) {
    let mut one = Move::new();
    one.play(stage);
    assert_eq!(one.play(script), orders, "{script:?} after {stage:?}");
}

#[test]
fn each_outcome_in_each_stage_has_its_order() {
    // Only writes can be outdated, and waits cannot fail.
    let table = [
        (RESUMING, "open", Some("resume"), Some("end")),
        (OPENING, "pass", None, Some("wait")),
        (COPYING, "switch", None, Some("wait")),
        (SWITCHING, "wait", Some("switch"), Some("wait")),
        (STOPPING, "wait", None, None),
        (LAST_PASS, "wait", None, Some("resume")),
        (REPORTING, "wait", None, None),
        (COMPLETING, "moved", Some("complete"), Some("resume")),
        (PAUSING, "wait", None, None),
        (FAILING, "discard", Some("fail"), Some("end")),
    ];
    for (stage, done, outdated, broken) in table {
        check(stage, "done", done);
        match outdated {
            Some(again) => check(stage, "outdated cancelled outdated", &format!("{again} end")),
            None => check(stage, "cancelled done", "end"),
        }
        match broken {
            Some("end") => ["broken", "refused"].iter().for_each(|it| check(stage, it, "end")),
            Some(next) => {
                check(stage, "broken done", &format!("close {next}"));
                check(stage, "refused done done", "close fail discard");
            }
            None => {}
        }
    }
}

#[test]
fn a_change_of_the_cluster_or_the_time_ends_each_wait() {
    check(COPYING, "down done done", "close wait");
    check(COPYING, "paused done done", "close fail");
    check(STOPPING, "obeyed done", "last");
    check(STOPPING, "down done done", "close resume");
    check(REPORTING, "reported done", "complete");
    check(REPORTING, "reported down done done", "close resume");
    check(REPORTING, "reported unclaimed done done", "close fail");
    check(REPORTING, "14999 done 1 done done", "wait close resume");
    check(PAUSING, "999 done 1 done", "wait open");
}

#[test]
fn passes_go_on_while_they_get_shorter_but_not_for_ever() {
    check(COPYING, "1000 done 750 done 600 done", "pass pass switch");
    check(COPYING, "1000 done 199 done", "pass switch");
    let halving: String = (0..8).map(|n| format!("{} done ", 64_000 >> n)).collect();
    check(COPYING, &halving, &("pass ".repeat(7) + "switch"));
}

#[test]
fn a_move_is_given_up_without_progress_or_after_three_stops_and_keeps_what_is_copied() {
    check(COPYING, "600001 broken done done", "close fail end");
    check(COPYING, "600001 progress broken done", "close wait");
    check(&[RESUMING, STOPPING].join(" "), "broken done", "close resume");
    check(&[RESUMING, RESUMING, STOPPING].join(" "), "broken done done", "close fail end");
}

#[test]
fn the_next_leader_lets_the_task_run_on_the_source_and_copies_again() {
    let mut one = Move::new();
    one.play(COMPLETING);
    let mut one = Move::taken_up(one.world);
    assert_eq!(one.play("done done obeyed"), "resume open");
    assert_eq!(nodes(&one.world, "db"), ["n1"]);
    let orders = one.play("done done done obeyed done done done obeyed");
    assert_eq!(orders, "pass switch wait last complete moved");
    assert_eq!(nodes(&one.world, "db"), ["n2"]);
}

#[test]
fn a_task_that_has_come_and_gone_on_the_source_makes_the_last_pass_void() {
    let mut one = Move::new();
    one.play(LAST_PASS);
    let mut late = one.world.state.tasks_of_node("n1").next().unwrap().clone();
    (late.id, late.meta.version) = ("late".to_owned(), 0);
    one.world.put(Object::Task(late.into()));
    assert_eq!(one.play("reported done done"), "close resume");
}
