//! Callers and tasks that misbehave. The process under test allows a caller 128 connections.
use super::*;
use futures_util::future::join_all;
use tokio::io::AsyncWriteExt;

/// A task that answers each request with these bytes, and closes.
pub(super) async fn answering(bytes: &'static str) -> Task {
    let task = Task::deaf();
    let listener = task.bind().await;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            head(&mut stream).await;
            stream.write_all(bytes.as_bytes()).await.unwrap();
        }
    });
    task
}

async fn assert_others_are_served(f: &Between) {
    let mut other = Client::over(tcp(f.add("other").await).await, true).await;
    assert_eq!(other.ask("GET app/", &[]).await.status, 200);
}

/// Opens so many streams on one connection, and reads none of their bodies.
async fn streams(f: &Between, path: &str, count: usize) -> Vec<h2::client::ResponseFuture> {
    let (mut sender, connection) = h2::client::handshake(tcp(f.at).await).await.unwrap();
    tokio::spawn(connection);
    let mut all = Vec::new();
    for _ in 0..count {
        sender = timeout(PATIENCE, sender.ready()).await.unwrap().unwrap();
        let request = http::Request::get(format!("http://app{path}")).body(()).unwrap();
        all.push(sender.send_request(request, true).unwrap().0);
    }
    all
}

#[tokio::test]
async fn bytes_that_are_no_http_and_addresses_that_are_no_destination_end_the_connection() {
    let (f, [task]) = Between::launched(impatient).await;
    assert!(raw(f.at, "\x16\x03\x01\x02\0\x01").await.starts_with("HTTP/1.1 400 "));
    assert!(raw(f.at, "CONNECT a:1 HTTP/1.0\r\n\r\n").await.contains(" 405 "));
    assert_eq!(raw(f.at, "GET / HT").await, "");
    for address in [local_address(2, false), Ipv4Addr::LOCALHOST.into()] {
        assert_eq!(raw(SocketAddr::new(address, f.at.port()), "").await, "");
    }
    let counts =
        join_all(["malformed", "slow", "destination"].map(|reason| f.refused(reason))).await;
    assert_eq!((counts, task.requests()), (vec![2, 1, 2], 0));
}

#[tokio::test]
async fn a_task_that_answers_nonsense_or_stops_within_a_body_is_blamed() {
    let (mut f, []) = Between::new().await;
    for (bytes, start, end) in [
        ("-ERR unknown command\r\n\r\n", "HTTP/1.1 502 ", "Bad Gateway"),
        ("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf", "HTTP/1.1 200 ", "half"),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n",
            "HTTP/1.1 200 ",
            "a\r\n",
        ),
    ] {
        let task = answering(bytes).await;
        f.serve("app", &[&task]).await;
        let answer = raw(f.at, "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await;
        assert!(answer.starts_with(start) && answer.ends_with(end), "{answer}");
        let (counted, _) = f.counted("app", 1).await;
        assert_eq!((counted.callers["web"].errors, counted.tasks[&task.id()].errors), (1, 1));
    }
    assert_eq!(f.refused("response").await, 3);
}

#[tokio::test]
async fn a_caller_has_only_so_many_connections() {
    let (f, [_task]) = Between::new().await;
    let open = join_all((0..128).map(|_| websocket(f.at))).await;
    assert_eq!(raw(f.at, "").await, "");
    assert_eq!(
        (f.refused("connections").await, f.metric(r#"connections{caller="web"}"#).await),
        (1, 128)
    );
    assert_others_are_served(&f).await;
    drop(open);
    until("their end", async || f.metric(r#"connections{caller="web"}"#).await == 0).await;
    assert_eq!(f.client(false).await.ask("GET app/", &[]).await.status, 200);
}

#[tokio::test]
async fn thousands_of_streams_get_an_answer_and_only_the_callers_share_reaches_the_task() {
    let (f, [task]) = Between::new().await;
    let (_held, refused) = (streams(&f, "/never", 32).await, async {
        until("the first streams", async || task.requests() == 32).await;
        for _ in 0..4 {
            let answers =
                timeout(PATIENCE, join_all(streams(&f, "/never", 500).await)).await.unwrap();
            assert!(answers.into_iter().all(|answer| answer.unwrap().status() == 503));
        }
    });
    refused.await;
    assert_eq!((f.refused("streams").await, task.requests()), (2000, 32));
    assert_others_are_served(&f).await;
}

#[tokio::test]
async fn a_caller_that_never_reads_keeps_few_responses_and_those_not_for_long() {
    let (f, [_task]) = Between::launched(impatient).await;
    let _unread = streams(&f, "/endless", 10).await;
    until("the ends", async || f.refused("unread").await + f.refused("slow").await == 10).await;
    assert!(f.refused("unread").await >= 6 && f.refused("slow").await >= 2);
    assert_others_are_served(&f).await;
}

#[tokio::test]
async fn only_some_requests_of_a_caller_wait_for_a_task() {
    let (mut f, [task]) = Between::new().await;
    f.tasks("app").wakes = true;
    f.serve("app", &[]).await;
    let asked = streams(&f, "/", 20).await;
    until("the refusals", async || f.refused("waiting").await == 12).await;
    f.serve("app", &[&task]).await;
    let answers = timeout(PATIENCE, join_all(asked)).await.unwrap();
    assert_eq!(answers.into_iter().flatten().filter(|answer| answer.status() == 200).count(), 8);
}

#[tokio::test]
async fn a_caller_has_only_so_many_connections_to_tasks() {
    let (mut f, []) = Between::new().await;
    let mut tasks = Vec::new();
    for _ in 0..170 {
        tasks.push(Task::new().await);
    }
    f.serve("app", &tasks.iter().collect::<Vec<_>>()).await;
    let mut client = f.client(false).await;
    for _ in 0..170 {
        client.ask("GET app/", &[]).await;
    }
    assert_eq!(tasks.iter().map(Task::open).sum::<usize>(), 160);
    assert!(f.refused("sockets").await > 0);
    assert_others_are_served(&f).await;
}

#[tokio::test]
async fn a_refused_tunnel_names_the_label_in_its_status_line_and_its_body() {
    let (f, [task]) = Between::launched(impatient).await;
    let response = raw(f.at, "CONNECT shop.test:443 HTTP/1.0\r\n\r\n").await;
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let status_line = head.lines().next().unwrap();
    assert!(status_line.contains(" 405 "), "{response}");
    assert!(status_line.contains("shoal.http.ports"), "{response}");
    assert!(body.contains("shoal.http.ports"), "{response}");
    assert_eq!(task.requests(), 0);
}
