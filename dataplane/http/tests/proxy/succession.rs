//! The time between a service's only task and its successor.
use crate::{clients::*, fixture::*};
use hyper::body::Frame;
use shoal_routes::*;
use shoal_test_support::timing;
use std::{net::SocketAddr, sync::atomic::Ordering::SeqCst, time::Instant};
use tokio::{
    io::AsyncWriteExt,
    time::{sleep, timeout},
};

async fn begin_gap(f: &mut Fixture, has_successor: bool) {
    let tasks = f.backends.get_mut("app").unwrap();
    (tasks.name, tasks.is_changing, tasks.has_successor) = ("app".into(), true, has_successor);
    f.serve("app", &[]).await;
}

#[tokio::test]
async fn websockets_and_events_give_way_only_when_no_task_serves_and_a_download_finishes() {
    let (old, other) = (Task::new().await, Task::new().await);
    let mut f = Fixture::new(&[&old]).await;
    let mut socket = websocket(f.at).await;
    let (mut one, mut two) = (Client::one(f.at).await, Client::two(f.at).await);
    let mut streams = Vec::new();
    for client in [&mut one, &mut two] {
        let events = [("give-content-type", "Text/Event-Stream; charset=utf-8")];
        streams.push(client.send("GET app/silent", &events, whole("")).await.unwrap());
    }
    let (sender, body) = fed();
    sender.send(Frame::data("a".into())).unwrap();
    let download = two.send("POST app/echo", &[], body).await.unwrap();
    f.serve("app", &[&other]).await;
    sleep(300 * MS).await;
    assert_echoes(&mut socket).await;

    begin_gap(&mut f, true).await;
    assert_eq!(rest(&mut socket).await, "");
    for stream in streams {
        assert_eq!(timeout(PATIENCE, read(stream)).await.unwrap().text().len(), 1000);
    }
    sender.send(Frame::data("b".into())).unwrap();
    drop(sender);
    assert_eq!(read(download).await.text(), "ab");
    until("the end of all connections", async || old.open() == 0).await;
}

#[tokio::test]
async fn a_stream_of_grpc_is_told_to_call_again() {
    let old = Task::new().await;
    let mut f = Fixture::new(&[&old]).await;
    f.pool("app").scheme = Scheme::H2c;
    f.send().await;
    let (mut client, call) = (Client::two(f.at).await, [("content-type", "application/grpc")]);
    let mut body = client.send("POST app/silent", &call, whole("")).await.unwrap().into_body();
    frame(&mut body).await;
    begin_gap(&mut f, true).await;
    assert_eq!(frame(&mut body).await.trailers_ref().unwrap()["grpc-status"], "14");
    until("the connection's end", async || old.open() == 0).await;
}

#[tokio::test]
async fn an_idle_connection_of_tcp_gives_way_and_a_transfer_does_not() {
    let old = Task::new().await;
    let mut f = Fixture::new(&[&old]).await;
    let at = SocketAddr::new(f.at.ip(), PORT + 2);
    f.settings
        .entry_points
        .insert("raw".into(), EntryPoint { port: at.port(), ..EntryPoint::default() });
    f.table.tcp_routers.push(TcpRouter {
        rule: "HostSNI(`*`)".into(),
        entry_points: vec!["raw".into()],
        pool: Some("app".into()),
        ..TcpRouter::default()
    });
    f.send().await;
    let (mut idle, mut busy) = (tcp(at).await, tcp(at).await);
    busy.write_all(b"GET /endless HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    until("both connections", async || old.open() == 2 && old.requests() == 1).await;
    begin_gap(&mut f, true).await;
    assert_eq!(rest(&mut idle).await, "");
    sleep(700 * MS).await;
    assert_eq!(old.open(), 1);
}

#[tokio::test]
async fn an_unanswered_request_goes_to_the_successor_only_if_it_is_safe_and_there_is_one() {
    let case = async |line: &str, has_successor, moves: bool| {
        let (old, new) = (Task::new().await, Task::new().await);
        old.counts.delay_ms.store(if moves { 60_000 } else { 2_000 }, SeqCst);
        let mut f = Fixture::new(&[&old]).await;
        let mut client = Client::one(f.at).await;
        let update = async {
            until("the request", async || old.requests() == 1).await;
            begin_gap(&mut f, has_successor).await;
            until("the connection's end", async || old.open() == 0).await;
            f.serve("app", &[&new]).await;
        };
        let (answer, ()) = tokio::join!(client.ask(line, &[]), update);
        assert_eq!(answer.header("task"), if moves { new.id() } else { old.id() }, "{line}");
    };
    tokio::join!(
        case("GET app/", true, true),
        case("DELETE app/", true, false),
        case("GET app/", false, false)
    );
}

#[tokio::test]
async fn a_request_waits_longer_for_a_successor_but_not_for_one_that_never_comes() {
    let mut f = Fixture::new(&[]).await;
    let (mut client, began) = (Client::one(f.at).await, Instant::now());
    begin_gap(&mut f, false).await;
    assert_eq!(client.ask("GET app/", &[]).await.status, 503);
    assert!(began.elapsed() >= 6_000 * MS);
    let again = Instant::now();
    begin_gap(&mut f, true).await;
    assert_eq!(client.ask("GET app/", &[]).await.status, 503);
    timing::at_most(again.elapsed(), 5_900 * MS, "the second request");
}
