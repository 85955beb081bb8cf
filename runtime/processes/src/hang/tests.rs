use super::*;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use std::{future::pending, process::Command};
use tokio::time::{advance, sleep};

const LIMIT: Duration = Duration::from_secs(5);
const WORKING: Patience = Patience::Working(LIMIT);
const WAITING: Patience = Patience::Waiting(LIMIT);
const QUICK: Duration = Duration::from_millis(700);

/// A process that has these states in turn, and gets this share of a core.
fn process(states: &[State], cpu_percent: u32) -> impl FnMut() -> Option<Activity> {
    let start = Instant::now();
    let mut states = states.iter().copied().cycle();
    move || {
        let cpu_time = start.elapsed() * cpu_percent / 100;
        Some(Activity { state: states.next()?, cpu_time, read_at: Instant::now() })
    }
}

async fn time_until_hung(patience: Patience, read: impl FnMut() -> Option<Activity>) -> Duration {
    let start = Instant::now();
    wait_and_look(patience, pending::<()>(), read).await.unwrap_err();
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_stopped_or_deadlocked_process_hangs_within_a_second() {
    assert_eq!(time_until_hung(WORKING, process(&[State::Stopped], 0)).await, QUICK);
    assert_eq!(time_until_hung(WAITING, process(&[State::Stopped], 0)).await, QUICK);
    assert_eq!(time_until_hung(WORKING, process(&[State::Asleep], 0)).await, QUICK);
}

#[tokio::test(start_paused = true)]
async fn a_process_that_applies_a_large_table_gets_the_whole_limit() {
    assert_eq!(time_until_hung(WORKING, process(&[State::WantsToRun], 100)).await.as_secs(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_starved_process_gets_ten_times_as_long() {
    assert_eq!(time_until_hung(WORKING, process(&[State::WantsToRun], 2)).await.as_secs(), 50);
}

#[tokio::test(start_paused = true)]
async fn a_process_that_waits_for_a_disk_does_not_hang() {
    let on_disk = [State::of_letter('D')];
    assert_eq!(wait_and_look(WORKING, sleep(2 * LIMIT), process(&on_disk, 0)).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_process_that_waits_for_its_successor_may_sleep() {
    assert_eq!(time_until_hung(WAITING, process(&[State::Asleep], 0)).await.as_secs(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_process_that_runs_now_and_then_is_not_idle() {
    let throttled = [State::Stopped, State::Stopped, State::Stopped, State::WantsToRun];
    assert!(time_until_hung(WORKING, process(&throttled, 5)).await >= LIMIT);
}

#[tokio::test(start_paused = true)]
async fn a_process_whose_state_cannot_be_read_gets_the_whole_limit() {
    assert!(time_until_hung(WORKING, || None).await >= LIMIT);
}

#[tokio::test(start_paused = true)]
async fn a_process_may_sleep_between_the_pieces_of_a_long_message() {
    let pieces = async {
        for _ in 0..10 {
            sleep(2 * LOOK_INTERVAL).await;
        }
    };
    assert_eq!(wait_and_look(WORKING, pieces, process(&[State::Asleep], 0)).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_the_whole_machine_is_one_look() {
    let (respond, response) = tokio::sync::oneshot::channel();
    let machine = async {
        advance(Duration::from_secs(3600)).await;
        // The watcher may be continued before the process.
        sleep(2 * LOOK_INTERVAL).await;
        respond.send(()).unwrap();
    };
    let watcher = wait_and_look(WORKING, response, process(&[State::Stopped], 0));
    let (result, ()) = tokio::join!(watcher, machine);
    assert_eq!(result, Ok(Ok(())));
}

#[tokio::test]
async fn the_kernel_shows_whether_a_process_sleeps_or_is_stopped() {
    let mut child = Command::new("sleep").arg("600").spawn().unwrap();
    let pid = child.id();
    assert_eq!(unless_hung(pid, WORKING, pending::<()>()).await, Err(Hang::Unresponsive));
    assert!(!stays_stopped(pid));
    kill_process(Pid::from_child(&child), Signal::STOP).unwrap();
    assert_eq!(unless_hung(pid, WAITING, pending::<()>()).await, Err(Hang::Stopped));
    assert!(stays_stopped(pid));
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn a_working_process_wants_to_run_and_uses_cpu_time() {
    let read = || Activity::read(std::process::id()).unwrap();
    let first = read();
    assert_eq!(first.state, State::WantsToRun);
    assert!((0..1_000_000).any(|_| read().cpu_time > first.cpu_time));
}

#[test]
fn a_process_whose_name_is_no_text_is_read() {
    let script = r"printf 'a) \377' >/proc/self/comm; kill -STOP $$";
    let mut child = Command::new("sh").args(["-c", script]).spawn().unwrap();
    waitpid(Some(Pid::from_child(&child)), WaitOptions::UNTRACED).unwrap();
    let state = Activity::read(child.id()).map(|activity| activity.state);
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(state, Some(State::Stopped));
}
