//! The limit on a service's requests, and its rejections.
use super::*;
use std::sync::atomic::Ordering::SeqCst;
use tokio::{task::JoinSet, time::sleep};

/// Takes the only place of a service with a limit of one, until the result is aborted.
async fn occupy(at: SocketAddr, task: &Task) -> JoinHandle<Answer> {
    let before = task.requests();
    let held = tokio::spawn(async move { Client::one(at).await.ask("GET app/never", &[]).await });
    until("the first request", async || task.requests() > before).await;
    held
}

#[tokio::test]
async fn a_request_beyond_a_fixed_limit_gets_503_and_is_neither_retried_nor_a_tasks_error() {
    let (mut f, [task]) = Between::new().await;
    f.label(&[("max-requests", "1"), ("retries", "3")]).await;
    let held = occupy(f.at, &task).await;
    // This connection goes to the other thread.
    let mut client = f.client(false).await;
    let answer = client.ask("GET app/", &[]).await;
    assert_eq!((answer.status, answer.header("retry-after")), (503, "1"));
    let (counted, _) = f.counted("app", 1).await;
    assert!(counted.shed == 1 && counted.tasks.is_empty(), "{counted:?}");
    assert_eq!((f.refused("overload").await, task.requests()), (1, 1));
    held.abort();
    until("a free place", async || client.ask("GET app/", &[]).await.status == 200).await;
}

#[tokio::test]
async fn a_rejected_call_of_grpc_is_unavailable() {
    let (mut f, [task]) = Between::new().await;
    f.label(&[("max-requests", "1")]).await;
    let _held = occupy(f.at, &task).await;
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", f.at)).unwrap();
    let mut client = tonic::client::Grpc::new(endpoint.connect().await.unwrap());
    client.ready().await.unwrap();
    let request = tonic::Request::new("one".to_owned());
    let call =
        client.unary(request, "/test.Echo/Talk".parse().unwrap(), crate::grpc::Texts::default());
    let status = call.await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);
    assert_eq!(status.message(), "shoal: the service is overloaded");
}

#[tokio::test]
async fn streams_and_websockets_hold_no_place_and_the_label_can_lift_the_limit() {
    let (mut f, [task]) = Between::new().await;
    f.label(&[("max-requests", "1")]).await;
    let _socket = websocket(f.at).await;
    let mut streaming = f.client(false).await;
    let stream = streaming.send("GET app/silent", &[], whole("")).await.unwrap();
    assert_eq!(stream.status(), 200);
    let _held = occupy(f.at, &task).await;
    f.label(&[("max-requests", "off")]).await;
    assert_eq!(f.client(false).await.ask("GET app/", &[]).await.status, 200);
}

#[tokio::test]
async fn a_rejection_that_a_task_passes_on_is_neither_retried_nor_its_error() {
    let (mut f, tasks) = Between::new::<2>().await;
    f.label(&[("retries", "3")]).await;
    let passed_on = [("status", "503"), ("give-shoal-overloaded", "true")];
    assert_eq!(f.client(false).await.ask("GET app/", &passed_on).await.status, 503);
    assert_eq!(tasks[0].requests() + tasks[1].requests(), 1);
    let (counted, _) = f.counted("app", 1).await;
    assert!(counted.tasks.is_empty() && counted.shed == 0, "{counted:?}");
    assert_eq!(counted.callers["web"].errors, 1);
}

#[tokio::test]
async fn a_route_rejects_beyond_its_limit_despite_the_retry_middleware() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    let options = RequestOptions::read([("shoal.http.max-requests", "1")].into_iter()).unwrap();
    f.table.options.insert("app".into(), options);
    f.route("app", "app", vec![Middleware::Retry { attempts: 3, interval_ms: 1 }]).await;
    let _held = occupy(f.at, &task).await;
    let answer = Client::one(f.at).await.ask("GET app/", &[]).await;
    assert_eq!((answer.status, answer.header("retry-after")), (503, "1"));
    assert_eq!(f.refused("overload").await, 1.0);
}

#[tokio::test]
async fn without_a_label_requests_are_rejected_once_a_growing_queue_makes_clients_give_up() {
    let (f, [task]) = Between::new().await;
    let at = f.at;
    let mut requests = JoinSet::new();
    // The delay grows as it would behind a queue. A busy machine may need a second round.
    for delay_ms in (130..1500).step_by(8).cycle().take(2000) {
        task.counts.delay_ms.store(delay_ms, SeqCst);
        requests.spawn(timeout(800 * MS, async move {
            Client::one(at).await.ask("GET app/", &[]).await
        }));
        sleep(15 * MS).await;
        while let Some(ended) = requests.try_join_next() {
            if ended.unwrap().is_ok_and(|answer| answer.header("retry-after") == "1") {
                return;
            }
        }
    }
    panic!("no request was rejected");
}
