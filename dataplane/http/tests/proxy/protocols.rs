//! What passes through the proxy.
use crate::{clients::*, fixture::*};
use http::HeaderMap;
use hyper::body::Frame;
use shoal_routes::*;
use shoal_test_support::timing;
use std::sync::{Arc, atomic::Ordering::SeqCst};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UdpSocket,
    time::sleep,
};

#[tokio::test]
async fn requests_of_each_protocol_reach_the_task_on_a_connection_that_is_kept() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    let over_tls = Client::over(tls(tcp(f.at).await, "app.test", "http/1.1").await, false).await;
    let plain_http2 = Client::over(tcp(f.at).await, true).await;
    let clients = [Client::one(f.at).await, over_tls, plain_http2, Client::two(f.at).await];
    for (mut client, scheme) in clients.into_iter().zip(["http", "https", "http", "https"]) {
        let answer = client.ask("GET app/a/../b//c?d=%2f", &[("cookie", "a=1")]).await;
        assert!(answer.saw("GET /b/c?d=%2f") && answer.saw("host: app.test"), "{answer:?}");
        assert!(answer.saw(&format!("x-forwarded-proto: {scheme}")), "{answer:?}");
        assert!(answer.saw("x-forwarded-for: 127.0.0.1"), "{answer:?}");
        assert_eq!(client.post("app/echo", chunked(3_000_000)).await.body.len(), 3_000_000);
        let with_body = read(client.send("GET app/", &[], whole("kept")).await.unwrap()).await;
        assert!(with_body.saw("kept"), "{with_body:?}");
        let head = client.ask("HEAD app/", &[]).await;
        assert!(head.body.is_empty() && head.header("content-length").len() > 1, "{head:?}");
        assert_eq!(client.ask("GET other/", &[]).await.status, 404);
    }
    assert!(task.counts.accepted.load(SeqCst) <= 8, "{:?}", task.counts.accepted);
    let crumbs =
        Client::two(f.at).await.ask("GET app/", &[("cookie", "a=1"), ("cookie", "b=2")]).await;
    assert!(crumbs.saw("cookie: a=1; b=2"), "{crumbs:?}");
    assert!(
        raw(f.at, "GET / HTTP/1.0\r\nHost: app.test\r\n\r\n").await.starts_with("HTTP/1.0 200")
    );

    f.table.routers[0].closed = Some("a label is wrong".into());
    f.table.routers[1].pool = None;
    f.send().await;
    assert_eq!(Client::one(f.at).await.ask("GET app/", &[]).await.status, 404);
    assert_eq!(Client::two(f.at).await.ask("GET app/", &[]).await.status, 418);
}

#[tokio::test]
async fn a_client_of_http_1_0_is_promised_keep_alive_only_if_its_connection_stays_open() {
    let task = Task::new().await;
    let f = Fixture::new(&[&task]).await;
    let headers = "Host: app.test\r\nConnection: keep-alive\r\n";
    let with_length = format!("POST /echo HTTP/1.0\r\n{headers}Content-Length: 2\r\n\r\nab");
    let without_length = format!("GET /long HTTP/1.0\r\n{headers}\r\n");
    let answers = raw(f.at, &(with_length + &without_length)).await;
    let options: Vec<&str> =
        answers.lines().filter_map(|line| line.strip_prefix("Connection: ")).collect();
    assert_eq!(options, ["keep-alive", "close"]);
}

#[tokio::test]
async fn a_connection_goes_on_after_pauses_between_and_within_requests() {
    let task = Task::new().await;
    let f = Fixture::launched(&[&task], impatient).await;
    let mut stream = tls(tcp(f.at).await, "app.test", "http/1.1").await;
    let request = "POST /echo HTTP/1.1\r\nHost: app.test\r\nContent-Length: 2\r\n\r\n";
    // The last pause is longer than a head may take.
    for (part, pause) in
        [(&*format!("{request}ab{}", &request[..9]), 700), (&request[9..], 700), ("cd", 2500)]
    {
        stream.write_all(part.as_bytes()).await.unwrap();
        sleep(pause * MS).await;
    }
    stream.write_all(format!("{request}ef").as_bytes()).await.unwrap();
    for body in [b"ab", b"cd", b"ef"] {
        assert!(head(&mut stream).await.starts_with("HTTP/1.1 200"));
        assert_eq!(&stream.read_u16().await.unwrap().to_be_bytes(), body);
    }
}

#[tokio::test]
async fn grpc_streams_both_ways_with_pauses_and_trailers_and_one_connection_reaches_all_tasks() {
    let tasks = [Task::new().await, Task::new().await];
    let mut f = Fixture::launched(&[&tasks[0], &tasks[1]], impatient).await;
    f.pool("app").scheme = Scheme::H2c;
    f.send().await;
    let mut client = Client::two(f.at).await;
    for _ in 0..10 {
        assert!(client.ask("GET app/", &[("te", "trailers")]).await.saw("te: trailers"));
    }
    // The proxy avoids a task that a busy machine has slowed down.
    let least = if timing::is_on() { 3 } else { 1 };
    for task in &tasks {
        assert!(task.requests() >= least && task.counts.accepted.load(SeqCst) == 1);
    }
    let (sender, body) = fed();
    let mut echo = client.send("POST app/echo", &[], body).await.unwrap().into_body();
    // Longer than a client may stall.
    for (message, pause) in [("one", 0), ("two", 3500)] {
        sleep(pause * MS).await;
        sender.send(Frame::data(message.into())).unwrap();
        assert_eq!(frame(&mut echo).await.into_data().unwrap(), message);
    }
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 7.into())]);
    sender.send(Frame::trailers(trailers.clone())).unwrap();
    assert_eq!(frame(&mut echo).await.into_trailers().unwrap(), trailers);
}

#[tokio::test]
async fn a_websocket_and_a_download_live_through_the_end_of_their_route() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    let mut socket = websocket(f.at).await;
    let mut client = Client::one(f.at).await;
    let mut download = client.send("GET app/endless", &[], whole("")).await.unwrap().into_body();
    f.table = RouteTable::default();
    f.send().await;
    assert_eq!(Client::one(f.at).await.ask("GET app/", &[]).await.status, 404);
    assert_echoes(&mut socket).await;
    let mut received = 0;
    while received < 20 << 20 {
        received += frame(&mut download).await.into_data().unwrap().len();
    }
}

#[tokio::test]
async fn the_certificate_is_that_of_the_highest_rank_and_challenges_come_before_routes() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    let [exact, wild, low, proof] = ["app.test", "*.test", "low.test", "app.test"].map(certificate);
    let broken = KeyedChain { key: wild.key.clone(), ..exact.clone() };
    let ranked = [
        ("app.test", 5, &exact),
        ("*.test", 5, &wild),
        ("low.test", 1, &low),
        ("app.test", 9, &broken),
    ];
    let entries = ranked.map(|(name, rank, pem)| Entry::Certificate {
        names: vec![name.into()],
        rank,
        pem: pem.clone(),
    });
    let challenges = [
        Entry::AlpnChallenge { name: "app.test".into(), pem: proof.clone() },
        Entry::HttpChallenge { token: "t0".into(), answer: "t0.key".into() },
    ];
    f.others = entries
        .into_iter()
        .chain(challenges)
        .zip(0..)
        .map(|(e, n)| (format!("{n}"), Arc::new(e)))
        .collect();
    f.route(
        "app",
        "app",
        vec![Middleware::IpAllowList {
            ranges: Vec::new(),
            client: ClientAddress::Peer,
            by_visitor_alone: false,
            status: 403,
        }],
    )
    .await;
    for (name, pem) in [("APP.test", &exact), ("b.test", &wild), ("low.test", &wild)] {
        assert!(shows(&tls(tcp(f.at).await, name, "h2").await, pem), "{name}");
    }
    assert!(!shows(&tls(tcp(f.at).await, "a.b.test", "h2").await, &wild));
    let old = tls_of(&rustls::version::TLS12, tcp(f.at).await, "app.test", "h2").await.unwrap();
    assert!(shows(&old, &exact));
    assert!(shows(&tls(tcp(f.at).await, "app.test", "acme-tls/1").await, &proof));
    assert!(
        tls_of(&rustls::version::TLS13, tcp(f.at).await, "b.test", "acme-tls/1").await.is_err()
    );
    let mut client = Client::one(f.at).await;
    assert_eq!(client.ask("GET app/.well-known/acme-challenge/t0", &[]).await.text(), "t0.key");
    assert_eq!(client.ask("GET app/.well-known/acme-challenge/t1", &[]).await.status, 403);
}

pub(crate) fn tcp_router(name: &str, entry_point: &str, tls: TcpTls, pool: &str) -> TcpRouter {
    let (rule, entry_points) = (format!("HostSNI(`{name}`)"), vec![entry_point.into()]);
    TcpRouter {
        name: name.into(),
        rule,
        entry_points,
        tls,
        pool: Some(pool.into()),
        ..TcpRouter::default()
    }
}

#[tokio::test]
async fn routers_for_tcp_pass_tls_on_or_end_it_or_let_the_server_speak_first() {
    let (task, mut secure, greeter, pem) =
        (Task::new().await, Task::deaf(), Task::deaf(), certificate("own"));
    secure.listen(Some(acceptor(&pem, "http/1.1"))).await;
    let listener = greeter.bind().await;
    let mut f = Fixture::new(&[&task]).await;
    f.serve("secure", &[&secure]).await;
    f.serve("greeter", &[&greeter]).await;
    f.settings
        .entry_points
        .insert("mail".into(), EntryPoint { port: 18025, ..EntryPoint::default() });
    f.table.tcp_routers = vec![
        tcp_router("pass.test", "web", TcpTls::Passthrough, "secure"),
        tcp_router("end.test", "web", TcpTls::Terminate, "app"),
        TcpRouter {
            allowed: vec![vec!["192.0.2.0/24".parse().unwrap()]],
            ..tcp_router("shut.test", "web", TcpTls::Terminate, "app")
        },
        tcp_router("*", "mail", TcpTls::None, "greeter"),
    ];
    f.send().await;
    for (name, is_own) in [("pass.test", true), ("end.test", false)] {
        let stream = tls(tcp(f.at).await, name, "http/1.1").await;
        assert_eq!(shows(&stream, &pem), is_own);
        let answer = Client::over(stream, false).await.ask("GET any/", &[]).await;
        assert_eq!(answer.text(), "GET /\nhost: any.test\n\n");
    }
    assert!(tls_of(&rustls::version::TLS13, tcp(f.at).await, "shut.test", "h2").await.is_err());
    assert!(Client::two(f.at).await.ask("GET app/", &[]).await.saw("x-forwarded-proto: https"));

    let mut postgres = tcp(f.at).await;
    postgres.write_all(&[0, 0, 0, 8, 4, 210, 22, 47]).await.unwrap();
    assert_eq!(postgres.read_u8().await.unwrap(), b'S');
    let stream = tls(postgres, "end.test", "postgresql").await;
    assert_eq!(Client::over(stream, false).await.ask("GET any/", &[]).await.status, 200);

    let mut client = tcp((f.at.ip(), 18025).into()).await;
    let (mut server, _) = tokio::time::timeout(PATIENCE, listener.accept()).await.unwrap().unwrap();
    server.write_all(b"220 hello").await.unwrap();
    server.shutdown().await.unwrap();
    assert_eq!(rest(&mut client).await, "220 hello");
    client.write_all(b"still open").await.unwrap();
    drop(client);
    assert_eq!(rest(&mut server).await, "still open");
}

#[tokio::test]
async fn a_task_with_tls_is_verified_unless_the_settings_say_otherwise() {
    for protocol in ["h2", "http/1.1"] {
        let mut task = Task::deaf();
        task.listen(Some(acceptor(&certificate("own"), protocol))).await;
        let mut f = Fixture::new(&[&task]).await;
        f.pool("app").scheme = Scheme::Https;
        f.send().await;
        let mut client = Client::one(f.at).await;
        assert_eq!(client.ask("GET app/", &[]).await.status, 500);
        f.settings.insecure_skip_verify = true;
        f.send().await;
        let answer = client.ask("GET app/", &[]).await;
        assert!(
            answer.saw(if protocol == "h2" { "GET https://app.test/" } else { "GET /" }),
            "{answer:?}"
        );
    }
}

#[tokio::test]
async fn a_server_outside_is_found_by_its_name_and_may_get_that_as_its_host() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[]).await;
    let (names, address) = (UdpSocket::bind(f.launch.name_server).await.unwrap(), task.address);
    tokio::spawn(async move {
        let mut query = [0; 512];
        while let Ok((_, from)) = names.recv_from(&mut query).await {
            let end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
            let std::net::IpAddr::V4(address) = address else { return };
            let has_answer =
                query[end - 3] == 1 && query[12..].starts_with(b"\x03far\x07example\0");
            let counts = [0x81, 0x80, 0, 1, 0, has_answer.into(), 0, 0, 0, 0];
            let record =
                [&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4][..], &address.octets()].concat();
            let reply =
                [&query[..2], &counts, &query[12..end], if has_answer { &record } else { &[] }];
            names.send_to(&reply.concat(), from).await.unwrap();
        }
    });
    for (host, status) in [("far.example", 200), ("lost.example", 502)] {
        f.pool("app").servers = vec![Server::Outside { host: host.into(), port: TASK_PORT }];
        f.pool("app").replaces_host = true;
        f.send().await;
        let answer = Client::one(f.at).await.ask("GET app/", &[]).await;
        assert_eq!((answer.status, answer.saw("host: far.example:18081")), (status, status == 200));
    }
}

#[tokio::test]
async fn requests_are_counted_and_logged_as_json_without_their_queries() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    f.settings.access_log = true;
    f.send().await;
    let mut client = Client::one(f.at).await;
    let sent =
        client.ask("GET app/a?token=secret", &[("user-agent", "\"}\\"), ("status", "201")]).await;
    f.route("other", "app", Vec::new()).await;
    client.ask("GET app/", &[("status", "201")]).await;
    assert_eq!(f.metric(r#"requests_total{router="app",service="app",code="201"}"#).await, 2.0);
    assert_eq!(
        f.metric(r#"request_duration_seconds_count{router="app",service="app"}"#).await,
        2.0
    );
    assert_eq!(f.metric(r#"connections{entry_point="web"}"#).await, 1.0);
    let log = || std::fs::read_to_string(&f.launch.access_log).unwrap();
    until("the log", async || log().lines().count() == 2).await;
    let mut line: serde_json::Value = serde_json::from_str(log().lines().next().unwrap()).unwrap();
    assert!(line["time"].take().is_string() && line["duration_ms"].take().is_f64());
    let expected = serde_json::json!({
        "time": null, "client": "127.0.0.1", "entry_point": "web", "tls": false, "protocol": "HTTP/1.1",
        "method": "GET", "host": "app.test", "path": "/a", "user_agent": "\"}\\", "router": "app",
        "service": "app", "server": format!("{}:{TASK_PORT}", task.address), "status": 201,
        "bytes": sent.body.len(), "duration_ms": null,
    });
    assert_eq!(line, expected);
}

#[tokio::test]
async fn the_life_of_a_stream_is_no_latency_and_that_of_a_download_is() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    f.pool("app").scheme = Scheme::H2c;
    f.send().await;
    let mut client = Client::two(f.at).await;
    let life = 100 * MS;
    let sum =
        async || f.metric(r#"request_duration_seconds_sum{router="app",service="app"}"#).await;
    for (header, is_stream) in [
        (("give-content-type", "text/event-stream"), true),
        (("content-type", "application/grpc"), true),
        (("give-content-type", "text/plain"), false),
    ] {
        let before = sum().await;
        let (sender, body) = fed();
        let start = std::time::Instant::now();
        let response = client.send("POST app/echo", &[header], body).await.unwrap();
        let until_head = start.elapsed();
        sleep(life).await;
        drop(sender);
        read(response).await;
        until("the count", async || sum().await > before).await;
        let counted = sum().await - before;
        if is_stream {
            assert!(counted <= (until_head + life / 2).as_secs_f64(), "{header:?}: {counted}");
        } else {
            assert!(counted >= life.as_secs_f64(), "{counted}");
        }
    }
}
