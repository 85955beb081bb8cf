//! Tests what changes an existing container, and how others learn of it.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use crate::common::{Home, exec, logged, run, script, shell};
use shoal_containers::{
    ContainerEvent, ContainerSpec, ContainerState, HealthSpec, Mount, Runtime, RuntimeError,
    WaitCondition,
};
use shoal_test_support::{PATIENCE, eventually};
use tokio::sync::broadcast;
use tokio::time::{sleep, timeout};

/// Ends at its stop signal with code 5.
const POLITE: &str = "trap 'exit 5' TERM; echo ready; while :; do sleep 0.05; done";

#[tokio::test(flavor = "multi_thread")]
async fn a_container_counts_as_started_when_its_program_is_executed() {
    let home = Home::new();
    let runtime = home.runtime().await;
    for number in 0..10 {
        let id = run(&runtime, script(&format!("c{number}"), "exec sleep 1000")).await;
        let pid = runtime.inspect(&id).unwrap().pid.unwrap();
        let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap();
        assert!(
            program.starts_with("/bin") || program.starts_with(home.dir.path()),
            "it would ignore signals: {program:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_container_shows_when_it_ended_before() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, script("twice", "[ -e /ran ] && exec sleep 1000; touch /ran")).await;
    runtime.wait(&id).await.unwrap();
    let finished = runtime.inspect(&id).unwrap().finished_at;
    assert!(finished.is_some());
    runtime.start(&id).await.unwrap();
    assert_eq!(runtime.inspect(&id).unwrap().finished_at, finished);
    drop(runtime);
    let runtime = home.runtime().await;
    assert_eq!(runtime.inspect(&id).unwrap().finished_at, finished);
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_container_stands_still_until_it_continues() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let shared = home.dir.path().join("shared");
    fs::create_dir(&shared).unwrap();
    // The file only grows. One that is overwritten is empty at times, which looks like no change.
    let count = "trap 'exit 5' TERM; while :; do echo >> /shared/n; sleep 0.01; done";
    let mounts = vec![Mount::bind(&shared, "/shared", false)];
    let id = run(&runtime, ContainerSpec { mounts, ..script("counter", count) }).await;
    let number = || fs::metadata(shared.join("n")).map_or(0, |file| file.len());
    eventually("the container counts", || number() > 0);
    runtime.pause(&id).await.unwrap();
    let paused_at = number();
    sleep(Duration::from_secs(1)).await;
    assert!(number() == paused_at && runtime.inspect(&id).unwrap().paused);
    let refusals = [
        (runtime.pause(&id).await.unwrap_err(), format!("Container {id} is already paused")),
        (
            runtime.exec(&id, shell("true")).await.unwrap_err(),
            format!("Container {id} is paused, unpause the container before exec"),
        ),
        (
            runtime.remove(&id, false).await.unwrap_err(),
            "cannot remove container \"counter\": container is paused and must be unpaused first"
                .to_owned(),
        ),
    ];
    for (error, text) in refusals {
        assert_eq!(error.to_string(), text);
    }
    runtime.unpause(&id).await.unwrap();
    eventually("the container counts again", || number() > paused_at);
    assert!(!runtime.inspect(&id).unwrap().paused);
    let error = runtime.unpause(&id).await.unwrap_err().to_string();
    assert_eq!(error, format!("Container {id} is not paused"));

    // The stop signal reaches a paused container.
    runtime.pause(&id).await.unwrap();
    timeout(PATIENCE, runtime.stop(&id, None)).await.unwrap().unwrap();
    assert_eq!(runtime.wait(&id).await.unwrap().code, 5);
    let error = runtime.pause(&id).await.unwrap_err();
    assert!(matches!(error, RuntimeError::NotRunning { .. }), "{error}");

    runtime.start(&id).await.unwrap();
    runtime.pause(&id).await.unwrap();
    drop(runtime);
    let runtime = home.runtime().await;
    assert!(runtime.inspect(&id).unwrap().paused, "a new daemon finds it paused");
    let paused_at = number();
    runtime.unpause(&id).await.unwrap();
    eventually("the container counts after the restart", || number() > paused_at);
    runtime.pause(&id).await.unwrap();
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn before_a_shutdown_all_containers_are_stopped_and_nothing_stays_mounted() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let mut ids = Vec::new();
    for name in ["one", "two"] {
        ids.push(run(&runtime, script(name, POLITE)).await);
    }
    let created = runtime.create(script("created", "true")).await.unwrap().id;
    for id in &ids {
        logged(&runtime, id, "ready").await;
    }
    timeout(PATIENCE, runtime.stop_all()).await.unwrap().unwrap();
    for id in &ids {
        assert_eq!(runtime.wait(id).await.unwrap().code, 5);
        assert!(!home.v2_node(id).exists());
    }
    assert_eq!(runtime.inspect(&created).unwrap().state, ContainerState::Created);
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains(home.dir.path().to_str().unwrap()), "{mounts}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rename_frees_the_old_name_and_survives_the_daemon() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, script("old", "exec sleep 100")).await;
    let other = runtime.create(script("other", "true")).await.unwrap().id;
    let error = runtime.rename("old", "other").await.unwrap_err().to_string();
    let want = format!(
        "Conflict. The container name \"/other\" is already in use by container \"{other}\""
    );
    assert!(error.starts_with(&want), "{error}");
    for name in ["old", "-x", ""] {
        let error = runtime.rename(&id, name).await.unwrap_err();
        assert!(matches!(error, RuntimeError::Invalid { field: "name", .. }), "{error}");
    }
    runtime.rename("old", "/new").await.unwrap();
    assert_eq!(runtime.inspect("new").unwrap().id, id);
    assert_eq!(exec(&runtime, "new", shell("echo here")).await.1, "here\n");
    let next = runtime.create(script("old", "true")).await.unwrap().id;
    drop(runtime);
    let runtime = home.runtime().await;
    assert_eq!(runtime.inspect("new").unwrap().id, id);
    assert_eq!(runtime.inspect("old").unwrap().id, next);
    runtime.remove("new", true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_limit_applies_at_once_and_stays() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let spec = ContainerSpec { memory: Some(64 << 20), ..script("limited", "exec sleep 100") };
    let id = run(&runtime, spec).await;
    let memory = || home.limit(&id, "memory", "memory.limit_in_bytes", "memory.max");
    assert_eq!(memory(), "67108864");
    runtime.update(&id, |spec| spec.memory = Some(32 << 20)).await.unwrap();
    assert_eq!(memory(), "33554432");
    let error = runtime.update(&id, |spec| spec.memory = Some(1)).await.unwrap_err().to_string();
    assert!(error.contains("minimum memory limit allowed is 6MB"), "{error}");
    drop(runtime);
    let runtime = home.runtime().await;
    assert_eq!(runtime.inspect(&id).unwrap().spec.memory, Some(32 << 20));
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_wait_ends_with_its_condition() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = runtime.create(script("waited", "sleep 0.3; exit 3")).await.unwrap().id;
    let wait = |condition| runtime.wait_for(&id, condition).unwrap();
    assert_eq!(wait(WaitCondition::NotRunning).await.unwrap().code, 0, "it never ran");
    let (next, removed) = (wait(WaitCondition::NextExit), wait(WaitCondition::Removed));
    runtime.start(&id).await.unwrap();
    let running = wait(WaitCondition::NotRunning);
    assert_eq!(timeout(PATIENCE, running).await.unwrap().unwrap().code, 3);
    // The future was not polled when the container ended.
    assert_eq!(timeout(PATIENCE, next).await.unwrap().unwrap().code, 3);
    let next = wait(WaitCondition::NextExit);
    assert!(timeout(Duration::from_millis(100), next).await.is_err());
    runtime.remove(&id, false).await.unwrap();
    assert_eq!(timeout(PATIENCE, removed).await.unwrap().unwrap().code, 3);

    let missing =
        ContainerSpec { command: Some(vec!["nothing".to_owned()]), ..script("fails", "") };
    let id = runtime.create(missing).await.unwrap().id;
    let removed = runtime.wait_for(&id, WaitCondition::Removed).unwrap();
    runtime.start(&id).await.unwrap_err();
    runtime.remove(&id, false).await.unwrap();
    assert_eq!(timeout(PATIENCE, removed).await.unwrap().unwrap().code, 127);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_between_two_runs_is_restarting() {
    let home = Home::new();
    let runtime = home.runtime().await;
    runtime.decide_restarts(|_, status| status.code == 3);
    let id = run(&runtime, script("again", "exit 3")).await;
    assert_eq!(timeout(PATIENCE, runtime.wait(&id)).await.unwrap().unwrap().code, 3);
    assert!(runtime.inspect(&id).unwrap().restarting);
    let error = runtime.remove(&id, false).await.unwrap_err().to_string();
    assert!(error.contains("container is restarting: stop the container"), "{error}");
    let stopped = runtime.wait_for(&id, WaitCondition::NotRunning).unwrap();
    runtime.set_restarting(&id, false).unwrap();
    assert_eq!(timeout(PATIENCE, stopped).await.unwrap().unwrap().code, 3);
    runtime.remove(&id, false).await.unwrap();
}

/// Receives events up to one with this action.
#[expect(clippy::unwrap_used, reason = "a missing event fails its test")]
async fn until(
    events: &mut broadcast::Receiver<Arc<ContainerEvent>>,
    last: &str,
) -> Vec<Arc<ContainerEvent>> {
    let mut all = Vec::new();
    loop {
        let event = timeout(PATIENCE, events.recv()).await;
        let event = event.unwrap_or_else(|_| panic!("no {last} after {all:?}")).unwrap();
        all.push(event);
        if all.last().is_some_and(|event| event.action == last) {
            return all;
        }
    }
}

fn actions(events: &[Arc<ContainerEvent>]) -> Vec<&str> {
    events.iter().map(|event| event.action.as_str()).collect()
}

#[expect(clippy::unwrap_used, reason = "a container that does not run fails its test")]
async fn polite(runtime: &Runtime) -> String {
    let mut spec = script("polite", POLITE);
    spec.labels.insert("tier".to_owned(), "front".to_owned());
    let id = run(runtime, spec).await;
    logged(runtime, &id, "ready").await;
    assert_eq!(runtime.inspect(&id).unwrap().state, ContainerState::Running);
    id
}

#[tokio::test(flavor = "multi_thread")]
async fn events_come_in_the_order_in_which_things_happen() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let mut events = runtime.events();
    let id = polite(&runtime).await;
    runtime.pause(&id).await.unwrap();
    runtime.unpause(&id).await.unwrap();
    runtime.rename(&id, "gentle").await.unwrap();
    runtime.stop(&id, None).await.unwrap();
    let all = until(&mut events, "stop").await;
    let expected = ["create", "start", "pause", "unpause", "rename", "kill", "die", "stop"];
    assert_eq!(actions(&all), expected);
    let attribute = |at: usize, name: &str| all[at].attributes.get(name).map(String::as_str);
    assert_eq!(attribute(4, "oldName"), Some("/polite"));
    assert_eq!((all[3].name.as_str(), all[4].name.as_str()), ("polite", "gentle"));
    assert_eq!(attribute(5, "signal"), Some("15"));
    assert_eq!(attribute(6, "exitCode"), Some("5"));
    assert!(attribute(6, "execDuration").is_some_and(|s| s.parse::<u32>().is_ok()));
    assert!(
        all.iter()
            .all(|e| e.id == id && e.image == crate::common::IMAGE && e.labels["tier"] == "front")
    );

    runtime.start(&id).await.unwrap();
    runtime.remove(&id, true).await.unwrap();
    assert_eq!(actions(&until(&mut events, "destroy").await), ["start", "kill", "die", "destroy"]);

    let id = run(&runtime, script("short", "true")).await;
    timeout(PATIENCE, runtime.wait(&id)).await.unwrap().unwrap();
    runtime.publish(&id, "restart", Default::default());
    assert_eq!(
        actions(&until(&mut events, "restart").await),
        ["create", "start", "die", "restart"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_health_check_has_the_events_of_its_execs_and_of_each_new_status() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let mut events = runtime.events();
    let health = HealthSpec {
        test: ["CMD-SHELL", "true"].map(str::to_owned).to_vec(),
        interval: Some(Duration::from_millis(200)),
        ..HealthSpec::default()
    };
    let spec = ContainerSpec { health: Some(health), ..script("well", "exec sleep 100") };
    let id = run(&runtime, spec).await;
    let all = until(&mut events, "health_status: healthy").await;
    let probe = ["exec_create: /bin/sh -c true", "exec_start: /bin/sh -c true", "exec_die"];
    assert_eq!(actions(&all)[2..5], probe);
    assert_eq!(all[4].attributes["exitCode"], "0");
    assert!(all[2..5].iter().all(|e| e.attributes["execID"] == all[4].attributes["execID"]));
    runtime.remove(&id, true).await.unwrap();
}
