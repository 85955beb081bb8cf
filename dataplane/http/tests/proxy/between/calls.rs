//! gRPC, with a real client and real servers.
use super::*;
use crate::grpc::{Texts, serve, serve_after};
use futures_util::{TryStreamExt as _, stream};
use shoal_test_support::timing;
use std::collections::BTreeMap;
use tokio::{sync::mpsc, task::JoinSet, time::sleep};
use tonic::{Code, Request, Status, Streaming, client::Grpc, transport::Channel};

async fn channel(at: SocketAddr) -> Grpc<Channel> {
    let endpoint = Channel::from_shared(format!("http://{at}")).unwrap().timeout(PATIENCE);
    Grpc::new(endpoint.connect().await.unwrap())
}

async fn open(
    channel: &mut Grpc<Channel>,
    texts: impl stream::Stream<Item = String> + Send + 'static,
) -> Result<Streaming<String>, Status> {
    channel.ready().await.unwrap();
    let path = "/test.Echo/Talk".parse().unwrap();
    Ok(channel.streaming(Request::new(texts), path, Texts::default()).await?.into_inner())
}

async fn call(channel: &mut Grpc<Channel>, text: &str) -> Result<String, Status> {
    let answers = open(channel, stream::iter([text.to_owned()])).await?;
    timeout(PATIENCE, answers.try_collect()).await.unwrap()
}

/// A stream in both directions that has had its first answer.
async fn talk(channel: &mut Grpc<Channel>) -> (mpsc::UnboundedSender<String>, Streaming<String>) {
    let (sender, mut texts) = mpsc::unbounded_channel();
    let mut answers = open(channel, stream::poll_fn(move |c| texts.poll_recv(c))).await.unwrap();
    sender.send("hello".to_owned()).unwrap();
    assert!(timeout(PATIENCE, answers.message()).await.unwrap().unwrap().is_some());
    (sender, answers)
}

#[tokio::test]
async fn the_calls_of_one_channel_spread_evenly_over_four_tasks_and_then_over_eight() {
    let (mut f, []) = Between::new().await;
    let (tasks, mut servers) = ([(); 8].map(|()| Task::deaf()), JoinSet::new());
    for task in &tasks {
        // Without a delay, waits for a CPU make some tasks many times slower, and the proxy avoids them.
        serve_after(20 * MS, task, &mut servers).await;
    }
    let mut channel = channel(f.at).await;
    for count in [4, 8] {
        f.serve("app", &tasks.each_ref()[..count]).await;
        sleep(1000 * MS).await;
        let mut shares = BTreeMap::<_, usize>::new();
        for _ in 0..100 * count {
            *shares.entry(call(&mut channel, "a").await.unwrap()).or_default() += 1;
        }
        assert_eq!(shares.len(), count, "{shares:?}");
        if timing::is_on() {
            assert!(shares.values().all(|n| (90..=110).contains(n)), "{shares:?}");
        }
    }
}

#[tokio::test]
async fn trailers_and_a_lost_task_blame_the_server_and_a_cancellation_does_not() {
    let (mut f, []) = Between::new().await;
    let (task, mut servers) = (Task::deaf(), JoinSet::new());
    serve(&task, &mut servers).await;
    f.serve("app", &[&task]).await;
    let mut channel = channel(f.at).await;
    assert_eq!(call(&mut channel, "fail").await.unwrap_err().code(), Code::ResourceExhausted);
    let mut cancelling = f.client(true).await;
    let (sender, body) = fed();
    drop(
        cancelling.send("POST app/", &[("content-type", "application/grpc")], body).await.unwrap(),
    );
    drop((cancelling, sender));
    let (counted, _) = f.counted("app", 2).await;
    assert_eq!((counted.callers["web"].errors, counted.tasks[&task.id()].errors), (0, 0));

    assert_eq!(call(&mut channel, "break").await.unwrap_err().code(), Code::Internal);
    let (_sender, mut answers) = talk(&mut channel).await;
    servers.shutdown().await;
    let lost = timeout(PATIENCE, answers.message()).await.unwrap().unwrap_err();
    assert_eq!(lost.code(), Code::Unavailable, "{lost}");
    let (counted, _) = f.counted("app", 2).await;
    assert_eq!((counted.callers["web"].errors, counted.tasks[&task.id()].errors), (2, 2));
}

#[tokio::test]
async fn a_stream_goes_on_when_its_task_is_removed_and_the_proxys_failures_are_statuses() {
    let (mut f, []) = Between::new().await;
    let (task, mut servers) = (Task::deaf(), JoinSet::new());
    serve(&task, &mut servers).await;
    f.serve("app", &[&task]).await;
    let mut channel = channel(f.at).await;
    let (sender, answers) = talk(&mut channel).await;
    f.serve("app", &[]).await;
    let none = call(&mut channel, "a").await.unwrap_err();
    assert!(
        none.code() == Code::Unavailable && none.message().starts_with("shoal: no task"),
        "{none}"
    );
    f.app().access = Some(Vec::new());
    f.send().await;
    assert_eq!(call(&mut channel, "a").await.unwrap_err().code(), Code::PermissionDenied);
    sender.send("still".to_owned()).unwrap();
    drop(sender);
    let rest: String = timeout(PATIENCE, answers.try_collect()).await.unwrap().unwrap();
    assert_eq!(rest, format!("still {}", task.address));
}

#[tokio::test]
async fn a_call_is_sent_again_after_a_status_that_the_label_names() {
    let (mut f, [task]) = Between::new().await;
    f.label(&[("retries", "2")]).await;
    let mut client = f.client(true).await;
    for (status, requests) in [("13", 1), ("14", 4)] {
        let headers = [("content-type", "application/grpc"), ("give-grpc-status", status)];
        let answer =
            read(client.send("POST app/", &headers, whole("message")).await.unwrap()).await;
        assert!(answer.saw("message") && task.requests() == requests, "{answer:?}");
    }
}
