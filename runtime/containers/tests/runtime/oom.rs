//! Tests what is told of processes that the kernel kills for lack of memory.

use std::iter::from_fn;

use crate::common::{Home, daemon, exec, run, script, shell};
use shoal_containers::ContainerSpec;
use shoal_test_support::eventually;

const LIMIT: i64 = 16 << 20;
/// Needs more memory than the limit.
const GREEDY: &str = "exec dd if=/dev/zero of=/dev/null bs=200M count=1";

fn limited(text: &str) -> ContainerSpec {
    ContainerSpec { memory: Some(LIMIT), ..script("limited", text) }
}

#[test]
fn a_killed_worker_is_an_event_at_once_and_is_remembered_until_the_next_start() {
    let home = Home::new();
    let id = daemon(async {
        let runtime = home.runtime().await;
        let id = run(&runtime, limited("exec sleep 1000")).await;
        let mut events = runtime.events();
        for count in 1..=2 {
            assert_eq!(exec(&runtime, &id, shell(GREEDY)).await.0, 137);
            eventually("the kill", || runtime.inspect(&id).unwrap().oom_kills.count == count);
            assert_eq!(events.try_recv().unwrap().action, "oom");
        }
        let info = runtime.inspect(&id).unwrap();
        assert!(info.pid.is_some() && info.oom_kills.times.is_some(), "{info:?}");
        assert_eq!(info.oom_kills.limit, Some(LIMIT));
        id
    });
    daemon(async {
        let runtime = home.runtime().await;
        let mut events = runtime.events();
        assert_eq!(runtime.inspect(&id).unwrap().oom_kills.count, 2);
        runtime.signal(&id, 9).await.unwrap();
        assert!(runtime.wait(&id).await.unwrap().oom);
        let actions: Vec<_> =
            from_fn(|| events.try_recv().ok()).map(|e| e.action.clone()).collect();
        assert_eq!(actions, ["kill", "die"], "no kill is told twice");
        runtime.start(&id).await.unwrap();
        assert_eq!(runtime.inspect(&id).unwrap().oom_kills.count, 0);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_first_process_is_one_event_before_the_end() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let mut events = runtime.events();
    let id = run(&runtime, limited(GREEDY)).await;
    runtime.wait(&id).await.unwrap();
    let actions: Vec<_> = from_fn(|| events.try_recv().ok()).map(|e| e.action.clone()).collect();
    assert_eq!(actions, ["create", "start", "oom", "die"]);
}
