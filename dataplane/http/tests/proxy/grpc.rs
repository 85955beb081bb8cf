//! A real client and real servers of gRPC.
use crate::{
    clients::{Client, read},
    fixture::{Fixture, PATIENCE, Task, until, whole},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::{server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use shoal_routes::Scheme;
use std::{collections::BTreeSet, convert::Infallible, time::Duration};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::{Code, Request, Response, Status, Streaming, client, server, transport::Endpoint};
use tonic_prost::ProstCodec;

pub(crate) type Texts = ProstCodec<String, String>;

/// Answers each message with itself and the task's address, and `fail` and `break` with errors.
pub(crate) async fn serve(task: &Task, servers: &mut JoinSet<()>) {
    serve_after(Duration::ZERO, task, servers).await;
}

/// Like [`serve`], with a delay before each response.
pub(crate) async fn serve_after(delay: Duration, task: &Task, servers: &mut JoinSet<()>) {
    let (listener, address) = (task.bind().await, task.address);
    let answer = move |text: String| match text.as_str() {
        "fail" => Err(Status::resource_exhausted("no more")),
        "break" => Err(Status::internal("broken")),
        _ => Ok(format!("{text} {address}")),
    };
    let method = tower::service_fn(move |call: Request<Streaming<String>>| async move {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        Ok(Response::new(call.into_inner().map(move |text| answer(text?))))
    });
    let service = service_fn(move |request| async move {
        Ok::<_, Infallible>(server::Grpc::new(Texts::default()).streaming(method, request).await)
    });
    servers.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            let connection = http2::Builder::new(TokioExecutor::new());
            connections.spawn(connection.serve_connection(TokioIo::new(stream), service));
        }
    });
}

#[tokio::test]
async fn the_calls_of_one_channel_reach_all_tasks_and_keep_their_status() {
    let (tasks, mut servers) = ([Task::deaf(), Task::deaf()], JoinSet::new());
    for task in &tasks {
        serve(task, &mut servers).await;
    }
    let mut f = Fixture::new(&[&tasks[0], &tasks[1]]).await;
    f.pool("app").scheme = Scheme::H2c;
    f.send().await;
    let endpoint = Endpoint::from_shared(format!("http://{}", f.at)).unwrap().timeout(PATIENCE);
    let channel = endpoint.origin("http://app.test".parse().unwrap()).connect().await.unwrap();
    let mut client = client::Grpc::new(channel);
    let mut call = async |texts: [&str; 2]| {
        client.ready().await.unwrap();
        let request = Request::new(stream::iter(texts.map(str::to_owned)));
        let answers =
            client.streaming(request, "/test.Echo/Talk".parse().unwrap(), Texts::default());
        answers.await?.into_inner().try_collect::<Vec<String>>().await
    };
    let mut answers = BTreeSet::new();
    for _ in 0..20 {
        answers.insert(call(["one", "two"]).await.unwrap());
    }
    let of = |task: &Task| ["one", "two"].map(|text| format!("{text} {}", task.address)).to_vec();
    assert_eq!(answers, tasks.iter().map(of).collect());
    let failure = call(["one", "fail"]).await.unwrap_err();
    assert_eq!((failure.code(), failure.message()), (Code::ResourceExhausted, "no more"));
}

#[tokio::test]
async fn a_stream_whose_task_is_killed_ends_as_unavailable() {
    let task = Task::deaf();
    let mut servers = JoinSet::new();
    serve(&task, &mut servers).await;
    let mut f = Fixture::new(&[&task]).await;
    f.pool("app").scheme = Scheme::H2c;
    f.send().await;
    let endpoint = Endpoint::from_shared(format!("http://{}", f.at)).unwrap().timeout(PATIENCE);
    let channel = endpoint.origin("http://app.test".parse().unwrap()).connect().await.unwrap();
    let mut client = client::Grpc::new(channel);
    client.ready().await.unwrap();
    let request = Request::new(stream::iter(["one".to_owned()]).chain(stream::pending()));
    let call = client.streaming(request, "/test.Echo/Talk".parse().unwrap(), Texts::default());
    let mut answers = call.await.unwrap().into_inner();
    timeout(PATIENCE, answers.message()).await.unwrap().unwrap();
    servers.shutdown().await;
    let lost = timeout(PATIENCE, answers.message()).await.unwrap().unwrap_err();
    assert_eq!(lost.code(), Code::Unavailable, "{lost}");
    assert_eq!(f.refused("response").await, 1.0);
}

#[tokio::test]
async fn only_a_routes_own_failure_gets_the_form_of_grpc_and_it_is_counted_as_it_was() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    let mut client = Client::two(f.at).await;
    let mut call = async |kind| {
        let headers = [("content-type", kind), ("status", "502")];
        read(client.send("POST app/", &headers, whole("message")).await.unwrap()).await
    };
    assert_eq!(call("application/grpc").await.status, 502, "the task's own response");

    f.settings.access_log = true;
    f.send().await;
    f.serve("app", &[]).await;
    let failure = call("application/grpc").await;
    assert_eq!((failure.status, failure.header("grpc-status")), (200, "14"));
    assert!(failure.header("grpc-message").starts_with("shoal: no task"), "{failure:?}");
    assert_eq!(f.metric(r#"requests_total{router="app",service="app",code="503"}"#).await, 1.0);
    let log = || std::fs::read_to_string(&f.launch.access_log).unwrap_or_default();
    until("the line", async || log().contains(r#""status":503"#)).await;
    assert_eq!(call("application/grpc-web").await.status, 503);
}
