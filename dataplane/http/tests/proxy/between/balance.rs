//! Which task gets a request, when it is sent again, and what is counted.
use super::*;
use futures_util::future::join_all;
use shoal_test_support::timing;
use std::{sync::atomic::Ordering::SeqCst, time::Instant};
use tokio::time::sleep;

async fn ask(client: &mut Client, count: usize, headers: &[(&str, &str)]) -> Vec<u16> {
    let mut statuses = Vec::new();
    for _ in 0..count {
        statuses.push(client.ask("GET app/", headers).await.status);
    }
    statuses
}

#[tokio::test]
async fn the_requests_of_one_connection_reach_all_tasks_and_are_counted_by_caller_and_task() {
    let (mut f, tasks) = Between::new::<4>().await;
    let mut client = f.client(false).await;
    ask(&mut client, 199, &[]).await;
    ask(&mut client, 1, &[("status", "503")]).await;
    let (counted, _) = f.counted("app", 200).await;
    assert_eq!((counted.callers["web"].errors, counted.callers.len()), (1, 1));
    // The proxy avoids slow tasks, and a busy machine slows tasks down at random.
    let share = if timing::is_on() { 40..=60 } else { 1..=197 };
    for task in &tasks {
        assert!(share.contains(&task.requests()), "{}", task.requests());
        assert_eq!(counted.tasks[&task.id()].count, task.requests() as u64);
    }
    assert!(counted.name == "app" && counted.busy_micros >= counted.callers["web"].micros);
}

#[tokio::test]
async fn a_request_that_has_not_ended_keeps_its_service_busy() {
    let (mut f, [_task]) = Between::new().await;
    let _socket = websocket(f.at).await;
    f.counted("app", 1).await;
    let report = timeout(PATIENCE, f.reports.recv()).await.unwrap().unwrap();
    let mean = report.services["app"].busy_micros as f64 / report.micros as f64;
    assert!(mean > 0.0, "{report:?}");
    if timing::is_on() {
        assert!((0.7..1.3).contains(&mean), "{report:?}");
    }
}

#[tokio::test]
async fn one_of_ten_tasks_that_is_ten_times_slower_gets_less_than_one_request_in_a_hundred() {
    let (f, tasks) = Between::new::<10>().await;
    for (at, task) in tasks.iter().enumerate() {
        task.counts.delay_ms.store(if at == 0 { 100 } else { 10 }, SeqCst);
    }
    join_all((0..8).map(async |_| ask(&mut f.client(false).await, 500, &[]).await)).await;
    // A busy machine slows the other tasks down, too. An even share would be 400.
    let limit = if timing::is_on() { 40 } else { 400 };
    assert!(tasks[0].requests() < limit, "{} of 4000", tasks[0].requests());
}

#[tokio::test]
async fn a_failing_task_is_ejected_for_all_callers_but_not_when_all_fail() {
    let (f, tasks) = Between::new::<3>().await;
    let ejections = async || f.metric(r#"ejections_total{service="app"}"#).await;
    let mut client = f.client(true).await;
    ask(&mut client, 60, &[("status", "500")]).await;
    let least = if timing::is_on() { 10 } else { 1 };
    assert!(tasks.iter().all(|task| task.requests() >= least) && ejections().await == 0);
    ask(&mut client, 60, &[]).await;
    tasks[0].counts.status.store(500, SeqCst);
    until("the ejection", async || {
        ask(&mut client, 5, &[]).await.contains(&200) && ejections().await > 0
    })
    .await;
    // A connection goes to the worker that has the fewest.
    let (_at_other_worker, at) = (f.client(true).await, f.add("other").await);
    let statuses = ask(&mut Client::one(at).await, 30, &[]).await;
    assert!(statuses.iter().filter(|status| **status == 500).count() <= 1, "{statuses:?}");
}

#[tokio::test]
async fn retries_by_label_go_to_another_task_with_the_body_and_count_as_attempts() {
    let (mut f, tasks) = Between::new::<2>().await;
    tasks[0].counts.status.store(503, SeqCst);
    f.label(&[("retries", "1")]).await;
    let mut client = f.client(false).await;
    for _ in 0..4 {
        let answer = read(client.send("PUT app/", &[], whole("again")).await.unwrap()).await;
        assert!(answer.status == 200 && answer.saw("again"), "{answer:?}");
    }
    let (counted, failed) = (f.counted("app", 4).await.0, tasks[0].requests() as u64);
    assert_eq!((counted.callers["web"].errors, counted.tasks[&tasks[0].id()].errors), (0, failed));
    assert!(failed > 0 && f.metric(r#"retries_total{service="app"}"#).await == failed);
    f.serve("app", &[&tasks[0]]).await;
    assert_eq!(client.post("app/", whole("once")).await.status, 503);
    assert_eq!(tasks[0].requests() as u64, failed + 1);
}

#[tokio::test]
async fn retries_of_a_service_that_always_fails_stay_within_the_budget() {
    let (mut f, tasks) = Between::new::<2>().await;
    f.label(&[("retries", "5"), ("retry-on", "5xx")]).await;
    let started = Instant::now();
    assert_eq!(ask(&mut f.client(false).await, 200, &[("status", "500")]).await, [500; 200]);
    let retries = tasks[0].requests() + tasks[1].requests() - 200;
    // The budget grows with time.
    let budget = 61 + started.elapsed().as_millis() as usize / 100;
    assert!((40..=budget).contains(&retries), "{retries}");
    assert!(f.refused("budget").await > 100);
}

#[tokio::test]
async fn a_time_limit_ends_the_wait_for_a_response_but_neither_a_slow_upload_nor_a_stream() {
    let (mut f, [_task]) = Between::new().await;
    f.label(&[("timeout", "1500ms")]).await;
    for is_http2 in [false, true] {
        let mut client = f.client(is_http2).await;
        assert_eq!(client.ask("GET app/never", &[]).await.status, 504);
        assert_eq!(client.post("app/never", whole("a")).await.status, 504);
        for path in ["app/", "app/echo"] {
            let (sender, body) = fed();
            let feed = async move {
                sleep(1700 * MS).await;
                sender.send(hyper::body::Frame::data("late".into())).unwrap();
            };
            assert!(tokio::join!(client.post(path, body), feed).0.saw("late"));
        }
    }
    assert_eq!(f.refused("timeout").await, 4);
}

#[tokio::test]
async fn a_canary_gets_its_weight_and_its_header_and_nothing_while_it_has_no_task_that_listens() {
    let (mut f, [old, new]) = Between::new().await;
    let header = Some(("x-canary".into(), "yes".into()));
    f.app().canaries = vec![Share { service: "next".into(), weight: 10, header }];
    f.serve("app", &[&old]).await;
    f.serve("next", &[&new]).await;
    let (mut client, named) = (f.client(false).await, [("x-canary", "yes")]);
    ask(&mut client, 100, &[("x-canary", "no")]).await;
    ask(&mut client, 5, &named).await;
    assert_eq!((old.requests(), new.requests()), (90, 15));
    assert_eq!(f.counted("next", 15).await.0.tasks[&new.id()].count, 15);
    for tasks in [&[&Task::deaf()][..], &[]] {
        f.serve("next", tasks).await;
        assert_eq!(ask(&mut client, 5, &named).await, [200; 5]);
    }
    f.service("next").access = Some(Vec::new());
    f.serve("next", &[&new]).await;
    assert_eq!((ask(&mut client, 1, &named).await[0], old.requests()), (403, 100));
    assert_eq!(ask(&mut client, 100, &[]).await, [200; 100]);
}

#[tokio::test]
async fn preferred_tasks_and_affinity_keep_a_caller_at_one_task_while_that_serves() {
    for has_affinity in [false, true] {
        let (mut f, tasks) = Between::new::<3>().await;
        f.app().has_affinity = has_affinity;
        f.app().preferred.extend((!has_affinity).then(|| tasks[1].id()));
        f.send().await;
        let mut clients = [f.client(false).await, f.client(true).await];
        for client in &mut clients {
            ask(client, 10, &[]).await;
        }
        let chosen = tasks.iter().position(|task| task.requests() == 20).unwrap();
        assert!(has_affinity || chosen == 1);
        tasks[chosen].counts.status.store(500, SeqCst);
        assert_eq!(ask(&mut clients[0], 8, &[]).await, [500, 500, 500, 500, 500, 200, 200, 200]);
    }
}

#[tokio::test]
async fn requests_spill_over_while_the_preferred_task_is_at_its_limit() {
    let (mut f, [near, far]) = Between::new().await;
    f.app().preferred.push(near.id());
    f.tasks("app").spill_at = Some(2);
    f.send().await;
    ask(&mut f.client(false).await, 10, &[]).await;
    assert_eq!([near.requests(), far.requests()], [10, 0]);
    // The connections go to different threads, which share the count.
    let held = (0..3).map(async |_| f.client(false).await.ask("GET app/never", &[]).await.status);
    tokio::select! {
        statuses = join_all(held) => panic!("{statuses:?}"),
        _ = until("a request at the far task", async || far.requests() > 0) => {}
    }
}

#[tokio::test]
async fn a_request_for_a_service_at_zero_is_reported_at_once_and_answered_when_its_task_listens() {
    let (mut f, []) = Between::new().await;
    let mut client = f.client(false).await;
    assert_eq!(client.ask("GET app/", &[]).await.status, 503);
    f.tasks("app").wakes = true;
    f.send().await;
    // The next regular report is a second after this one.
    f.counted("app", 1).await;
    let (mut task, asked) = (Task::deaf(), Instant::now());
    let start = async {
        let is_waiting =
            |report: Arc<Traffic>| report.services.get("app").is_some_and(|app| app.waiting == 1);
        until("a report of the request", async || is_waiting(f.reports.recv().await.unwrap()))
            .await;
        timing::at_most(asked.elapsed(), 500 * MS, "reporting the request");
        // Longer than other requests wait.
        sleep(2200 * MS).await;
        f.serve("app", &[&task]).await;
        sleep(500 * MS).await;
        task.listen(None).await;
        Instant::now()
    };
    let (answer, listening) = tokio::join!(client.post("app/echo", whole("first")), start);
    timing::at_most(listening.elapsed(), 150 * MS, "the response after the task listens");
    assert_eq!(answer.text(), "first");
    let attempts = &f.counted("app", 1).await.0.tasks[&task.id()];
    assert_eq!(attempts.errors, attempts.refused);
    if timing::is_on() {
        assert!(attempts.refused < 10, "{attempts:?}");
    }
}
