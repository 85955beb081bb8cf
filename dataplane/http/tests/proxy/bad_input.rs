//! Clients and tasks that break the rules.
use crate::{clients::*, fixture::*};
use shoal_routes::{Middleware, Router};
use std::time::Instant;
use tokio::{io::AsyncWriteExt, net::TcpSocket, time::sleep};

#[tokio::test]
async fn malformed_requests_are_refused_and_reach_no_task() {
    let task = Task::new().await;
    let f = Fixture::new(&[&task]).await;
    let many: String = (0..1025).map(|number| format!("H{number}: v\r\n")).collect();
    for (headers, status) in [
        ("Content-Length: 1\r\nContent-Length: 2\r\n", 400),
        ("Content-Length: +1\r\n", 400),
        ("Content-Length: 1, 2\r\n", 400),
        ("Content-Length : 1\r\n", 400),
        ("Transfer-Encoding: xchunked\r\n", 400),
        ("Transfer-Encoding: chunked, identity\r\n", 400),
        ("Transfer-Encoding:\r\n chunked\r\n", 400),
        ("Transfer-Encoding: gzip, chunked\r\n", 501),
        ("Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n", 501),
        ("Host: other.test\r\n", 400),
        ("X: a\rb\r\n", 400),
        ("X: a\0b\r\n", 400),
        (&format!("X: {}\r\n", "x".repeat(70_000)), 431),
        (&many, 431),
    ] {
        let request = format!(
            "POST / HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\n{headers}\r\n0\r\n\r\n"
        );
        let answer = raw(f.at, &request).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{headers:.60}: {answer}");
    }
    let tunnel =
        format!("CONNECT {}:{TASK_PORT} HTTP/1.1\r\nConnection: close\r\n\r\n", task.address);
    assert!(raw(f.at, &tunnel).await.starts_with("HTTP/1.1 405 "));
    assert_eq!((task.requests(), f.refused("malformed").await), (0, 15.0));
    raw(f.at, "\x16\x03\x01\0\x05hello").await;
    raw(f.at, "\x16\x03\x01\0\x05\x01\0\0\x01x").await;
    assert_eq!(f.refused("handshake").await, 2.0);
}

#[tokio::test]
async fn a_request_hidden_in_a_body_stays_there() {
    let task = Task::new().await;
    let f = Fixture::new(&[&task]).await;
    let hidden = "GET /hidden HTTP/1.1\r\nHost: app.test\r\n\r\n";
    let length = hidden.len();
    for rest in [
        format!(
            "Content-Length: {}\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n{hidden}",
            length + 5
        ),
        format!("Content-Length: {length}\r\nConnection: close, content-length\r\n\r\n{hidden}"),
        format!(
            "Transfer-Encoding: chunked\r\nConnection: close\r\n\r\n{length:x}\r\n{hidden}\r\n0\r\n\r\n"
        ),
    ] {
        let before = task.requests();
        let answer = raw(f.at, &format!("GET / HTTP/1.1\r\nHost: app.test\r\n{rest}")).await;
        assert_eq!(answer.matches("HTTP/1.1 200").count(), 1, "{answer}");
        assert!(!(answer.contains("\ncontent-length") && answer.contains("\ntransfer-encoding")));
        assert!(Client::one(f.at).await.ask("GET app/next", &[]).await.saw("GET /next"));
        assert_eq!(task.requests(), before + 2);
    }
    let broken = "POST / HTTP/1.1\r\nHost: app.test\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nab\r\n0\r\n\r\n";
    assert!(!raw(f.at, &format!("{broken}{hidden}")).await.contains(" 200 "));
}

#[tokio::test]
async fn a_response_with_two_readings_or_an_unasked_switch_becomes_502() {
    let task = Task::deaf();
    let listener = task.bind().await;
    let f = Fixture::new(&[&task]).await;
    for rest in [
        "200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab",
        "200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
        "101 Switching\r\nConnection: upgrade\r\nUpgrade: h2c\r\n\r\n",
    ] {
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(!head(&mut stream).await.contains("h2c"));
            stream.write_all(format!("HTTP/1.1 {rest}").as_bytes()).await.unwrap();
        };
        let mut client = Client::one(f.at).await;
        let ask = client.ask("GET app/", &[("connection", "upgrade"), ("upgrade", "h2c")]);
        assert_eq!(tokio::join!(ask, serve).0.status, 502, "{rest}");
    }
}

#[tokio::test]
async fn no_spelling_of_a_path_gets_past_a_protected_prefix() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    let guard = Router {
        rule: "Host(`app.test`) && PathPrefix(`/admin/`)".into(),
        middlewares: vec![(
            "none".into(),
            Middleware::IpAllowList {
                ranges: Vec::new(),
                client: Default::default(),
                status: 403,
                by_visitor_alone: false,
            },
        )],
        ..f.table.routers[0].clone()
    };
    f.table.routers.insert(0, guard);
    f.send().await;
    for path in [
        "/x/../admin/",
        "//admin/",
        "/./admin/",
        "/x/%2e%2E/admin/",
        "/%61dmin/",
        "/x/..%2fadmin/",
        "/x%2f..%2fadmin/",
        "/admin%2fa",
        "/%2fadmin/",
        "http://app.test/admin/",
        "/x/..;/../../admin/",
    ] {
        let answer = raw(
            f.at,
            &format!("GET {path} HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\n\r\n"),
        )
        .await;
        assert!(["403", "400"].contains(&&answer[9..12]), "{path}: {answer}");
    }
    assert_eq!(task.requests(), 0);
}

#[tokio::test]
async fn slow_heads_bodies_and_handshakes_are_cut_off_while_others_are_served() {
    let task = Task::new().await;
    let f = Fixture::launched(&[&task], impatient).await;
    let slow = async |start: &str, drip: &str| {
        let started = Instant::now();
        let mut stream = tcp(f.at).await;
        stream.write_all(start.as_bytes()).await.unwrap();
        let (mut from, mut to) = stream.split();
        let drip = async {
            loop {
                sleep(100 * MS).await;
                let _ = to.write_all(drip.as_bytes()).await;
            }
        };
        tokio::select! { _ = rest(&mut from) => {}, () = drip => {} }
        assert!(started.elapsed() >= 1900 * MS, "{start}");
    };
    let served = async {
        sleep(500 * MS).await;
        assert_eq!(Client::one(f.at).await.ask("GET app/", &[]).await.status, 200);
    };
    tokio::join!(
        slow("", ""),
        slow("\x16\x03\x01\x10\0", "\0"),
        slow("GET / HTTP/1.1\r\nX: ", "x"),
        slow("GET / HTTP/1.1\r\nHost: app.test\r\n\r\n", "\r\n"),
        slow("POST / HTTP/1.1\r\nHost: app.test\r\nContent-Length: 9\r\n\r\nab", ""),
        slow(
            "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0",
            "\0\0\x08\x06\0\0\0\0\0pingping"
        ),
        served,
    );
    assert_eq!(f.refused("slow").await, 6.0);
}

fn resident_kib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

async fn http2(f: &Fixture) -> h2::client::SendRequest<bytes::Bytes> {
    let mut builder = h2::client::Builder::new();
    builder.initial_connection_window_size(1 << 30);
    let (sender, connection) = builder.handshake(tcp(f.at).await).await.unwrap();
    tokio::spawn(connection);
    sender
}

fn get(path: &str) -> http::Request<()> {
    http::Request::get(format!("http://app.test{path}")).body(()).unwrap()
}

#[tokio::test]
async fn clients_that_never_read_take_bounded_memory_and_are_cut_off() {
    let task = Task::new().await;
    let f = Fixture::launched(&[&task], impatient).await;
    let pid = f.listening().await;
    let before = resident_kib(pid);
    let mut deaf = tcp(f.at).await;
    deaf.write_all(b"GET /endless HTTP/1.1\r\nHost: app.test\r\n\r\n").await.unwrap();
    let mut sender = http2(&f).await;
    let unread: Vec<_> =
        (0..4).map(|_| sender.send_request(get("/endless"), true).unwrap()).collect();
    until("the requests", async || task.requests() == 5).await;
    until("the end", async || {
        assert!(resident_kib(pid) < before + 8000);
        task.open() == 0
    })
    .await;
    assert_eq!(f.refused("slow").await, 5.0);
    assert_eq!(sender.send_request(get("/"), true).unwrap().0.await.unwrap().status(), 200);
    drop(unread);
}

#[tokio::test]
async fn two_lengths_in_http2_reach_the_task_as_one() {
    let task = Task::deaf();
    let listener = task.bind().await;
    let f = Fixture::new(&[&task]).await;
    let mut sender = http2(&f).await;
    let mut seen = Vec::new();
    for (first, body) in [("0", ""), ("2", "ab")] {
        let mut request = get("/");
        for length in [first, "40"] {
            request.headers_mut().append("content-length", length.parse().unwrap());
        }
        let (response, mut stream) = sender.send_request(request, body.is_empty()).unwrap();
        if !body.is_empty() {
            stream.send_data(body.into(), true).unwrap();
        }
        tokio::select! {
            refusal = response => assert!(refusal.is_err(), "{refusal:?}"),
            accepted = listener.accept() => seen.push(head(&mut accepted.unwrap().0).await),
        }
    }
    for head in seen {
        let framing = head.matches("Content-Length").chain(head.matches("Transfer-Encoding"));
        assert!(framing.count() == 1 && !head.contains(": 40"), "{head}");
    }
}

#[tokio::test]
async fn a_flood_of_resets_ends_its_connection() {
    let task = Task::new().await;
    let f = Fixture::new(&[&task]).await;
    let mut sender = http2(&f).await;
    let mut rounds = 0;
    // In small rounds, so that each stream is taken up before it is reset.
    while let Ok(ready) = sender.ready().await {
        sender = ready;
        let streams: Vec<_> =
            (0..50).filter_map(|_| sender.send_request(get("/never"), true).ok()).collect();
        if let Ok((response, _)) = sender.send_request(get("/"), true) {
            let _ = response.await;
        }
        drop(streams);
        rounds += 1;
        assert!(rounds < 60);
    }
    assert_eq!(f.refused("resets").await, 1.0);
    assert_eq!(Client::two(f.at).await.ask("GET app/", &[]).await.status, 200);
}

#[tokio::test]
async fn one_client_with_many_connections_leaves_room_for_others() {
    let task = Task::new().await;
    let f = Fixture::new(&[&task]).await;
    let mut held = Vec::new();
    for _ in 0..300 {
        held.push(Client::one(f.at).await);
        assert_eq!(held.last_mut().unwrap().ask("GET none/", &[]).await.status, 404);
    }
    assert_eq!((raw(f.at, "").await.as_str(), f.refused("connections").await), ("", 1.0));
    let other = TcpSocket::new_v4().unwrap();
    other.bind((address(), 0).into()).unwrap();
    let mut other = Client::over(other.connect(f.at).await.unwrap(), false).await;
    assert_eq!(other.ask("GET app/", &[]).await.status, 200);
}
