//! What the proxy reports to the node's judge, and what it does with the verdicts.
use super::*;
use hyper::body::Frame;
use shoal_judge::{Outcomes, Share, Symptom, Verdict, Verdicts};
use std::sync::atomic::Ordering::SeqCst;
use tokio::time::sleep;

fn verdict(task: &Task, symptom: Symptom, share: Share) -> Verdicts {
    Verdicts::from([(task.id(), Verdict { share, symptom })])
}

/// Adds the reports about a task to `sum` until that is complete.
async fn collect(f: &Between, task: &Task, sum: &mut Outcomes, is_complete: fn(&Outcomes) -> bool) {
    until("the outcomes", async || {
        let reports = f.proxy.judge(&Verdicts::new()).await;
        for report in reports.iter().filter(|report| report.task == task.id()) {
            assert_eq!(report.port, TASK_PORT);
            sum.add(&report.outcomes);
        }
        is_complete(sum)
    })
    .await;
}

/// Runs `work` while the verdicts are repeated.
async fn under<T>(f: &Between, verdicts: &Verdicts, work: impl Future<Output = T>) -> T {
    f.proxy.judge(verdicts).await;
    // The process may be slower than the handle's patience.
    f.proxy.metrics().await;
    let repeat = async {
        loop {
            f.proxy.judge(verdicts).await;
            sleep(50 * MS).await;
        }
    };
    tokio::select! {
        result = work => result,
        never = repeat => never,
    }
}

#[tokio::test]
async fn answers_failures_and_abandoned_requests_are_reported_with_their_clients() {
    let (f, [task]) = Between::new().await;
    let mut client = f.client(false).await;
    client.ask("GET app/", &[("status", "404")]).await;
    client.ask("GET app/", &[("status", "500")]).await;
    Client::one(f.add("other").await).await.post("app/", whole("body")).await;
    tokio::select! {
        _ = client.ask("GET app/never", &[]) => panic!("it was answered"),
        () = async {
            until("the request", async || task.requests() == 4).await;
            sleep(300 * MS).await;
        } => drop(client),
    }
    let mut sum = Outcomes::default();
    collect(&f, &task, &mut sum, |sum| sum.abandoned == 1).await;
    assert_eq!([sum.asked, sum.answers.iter().sum(), sum.failed], [4, 2, 1]);
    assert!(sum.answered.are_several && !sum.failing.are_several, "{sum:?}");
    assert_eq!(f.proxy.judge(&Verdicts::new()).await, []);
}

#[tokio::test]
async fn an_upload_is_reported_only_when_it_has_ended() {
    let (f, [task]) = Between::new().await;
    for is_http2 in [false, true] {
        let mut client = f.client(is_http2).await;
        let (sender, body) = fed();
        let before = task.requests();
        let mut sum = Outcomes::default();
        let feed = async {
            sender.send(Frame::data("start".into())).unwrap();
            until("the request", async || task.requests() > before).await;
            assert_eq!(f.proxy.judge(&Verdicts::new()).await, []);
            drop(sender);
        };
        tokio::join!(client.post("app/", body), feed);
        collect(&f, &task, &mut sum, |sum| sum.answers.contains(&1)).await;
        assert_eq!(sum.asked, 1);
    }
}

#[tokio::test]
async fn a_task_without_a_share_gets_requests_only_if_there_is_no_other() {
    let (mut f, [bad, good]) = Between::new().await;
    let verdicts = verdict(&bad, Symptom::Slow, Share::NONE);
    let mut client = f.client(false).await;
    for _ in 0..10 {
        let answer = under(&f, &verdicts, client.ask("GET app/", &[])).await;
        assert_eq!(answer.header("task"), good.id());
    }
    f.serve("app", &[&bad]).await;
    assert_eq!(under(&f, &verdicts, client.ask("GET app/", &[])).await.status, 200);
}

#[tokio::test]
async fn affinity_is_not_reported_and_leaves_only_a_task_without_a_share() {
    let (mut f, tasks) = Between::new::<2>().await;
    f.app().has_affinity = true;
    f.send().await;
    let mut client = f.client(false).await;
    client.ask("GET app/", &[]).await;
    assert_eq!(f.proxy.judge(&Verdicts::new()).await, []);
    let own = tasks.iter().find(|task| task.requests() == 1).unwrap();
    for share in [Share(1), Share::NONE] {
        let verdicts = verdict(own, Symptom::Failing, share);
        let answer = under(&f, &verdicts, client.ask("GET app/", &[])).await;
        assert_eq!(answer.header("task") == own.id(), share != Share::NONE);
    }
}

#[tokio::test]
async fn a_pending_get_leaves_a_silent_task_and_a_post_stays() {
    let (mut f, [hanging, good]) = Between::new().await;
    hanging.counts.delay_ms.store(u32::MAX, SeqCst);
    f.serve("app", &[&hanging]).await;
    let mut posting = f.client(false).await;
    let mut getting = f.client(false).await;
    let post = tokio::spawn(async move { posting.post("app/", whole("once")).await });
    let get = tokio::spawn(async move { getting.ask("GET app/", &[]).await });
    until("both requests", async || hanging.requests() == 2).await;
    f.serve("app", &[&hanging, &good]).await;
    let answer = under(&f, &verdict(&hanging, Symptom::Silent, Share::NONE), get).await.unwrap();
    assert_eq!(answer.header("task"), good.id());
    assert!(!post.is_finished() && good.requests() == 1);
}

#[tokio::test]
async fn a_get_that_fails_at_a_task_on_trial_is_sent_to_another_task() {
    let (f, [bad, _good]) = Between::new().await;
    bad.counts.status.store(500, SeqCst);
    let verdicts = verdict(&bad, Symptom::Failing, Share(4));
    let mut client = f.client(false).await;
    let ask = async {
        while bad.requests() < 2 {
            assert_eq!(client.ask("GET app/", &[]).await.status, 200);
        }
    };
    timeout(PATIENCE, under(&f, &verdicts, ask)).await.unwrap();
}

#[tokio::test]
async fn a_get_is_resent_from_the_second_connection_that_a_task_closes_and_still_counts() {
    let (mut f, [good]) = Between::new().await;
    let bad = Task::deaf();
    let listener = bad.bind().await;
    let counts = bad.counts.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            head(&mut stream).await;
            counts.requests.fetch_add(1, SeqCst);
        }
    });
    f.serve("app", &[&bad, &good]).await;
    let mut client = f.client(false).await;
    let mut failures = 0;
    let ask = async {
        while bad.requests() < 3 {
            failures += u32::from(client.ask("GET app/", &[]).await.status == 502);
        }
    };
    timeout(PATIENCE, ask).await.unwrap();
    assert_eq!(failures, 1);
    collect(&f, &bad, &mut Outcomes::default(), |sum| sum.failed == 3).await;
}

#[tokio::test]
async fn a_stopped_process_reports_nothing_and_catches_up_later() {
    let (f, [task]) = Between::new().await;
    let pid = f.pid().await;
    signal(pid, Signal::STOP);
    assert_eq!(timeout(PATIENCE, f.proxy.judge(&Verdicts::new())).await.unwrap(), []);
    signal(pid, Signal::CONT);
    f.proxy.metrics().await;
    f.client(false).await.ask("GET app/", &[]).await;
    collect(&f, &task, &mut Outcomes::default(), |sum| sum.asked == 1).await;
    assert_eq!(f.pid().await, pid);
}
