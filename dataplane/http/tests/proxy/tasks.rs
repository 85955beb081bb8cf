//! Tasks that come, go and fail.
use crate::{clients::*, fixture::*};
use hyper::body::Frame;
use shoal_routes::*;
use shoal_test_support::timing;
use std::sync::atomic::Ordering::SeqCst;
use tokio::{io::AsyncWriteExt, time::sleep};

#[tokio::test]
async fn a_request_with_a_body_goes_to_another_task_when_one_refuses_the_connection() {
    let (task, deaf) = (Task::new().await, Task::deaf());
    let f = Fixture::new(&[&task, &deaf]).await;
    let mut client = Client::one(f.at).await;
    for _ in 0..20 {
        assert_eq!(client.post("app/echo", whole("body")).await.text(), "body");
    }
    assert_eq!(task.requests(), 20);
    assert!((1.0..=10.0).contains(&f.metric(r#"retries_total{service="app"}"#).await));
}

#[tokio::test]
async fn a_request_waits_for_a_task_that_starts_but_not_for_ever() {
    let mut task = Task::deaf();
    let mut f = Fixture::new(&[]).await;
    let mut client = Client::one(f.at).await;
    assert_eq!(client.ask("GET app/", &[]).await.status, 503);
    f.backends.get_mut("app").unwrap().is_changing = true;
    f.serve("app", &[]).await;
    let started = std::time::Instant::now();
    assert_eq!(client.ask("GET app/", &[]).await.status, 503);
    assert!(started.elapsed() >= 2000 * MS);
    let start = async {
        sleep(100 * MS).await;
        f.backends.get_mut("app").unwrap().is_changing = false;
        f.serve("app", &[&task]).await;
        sleep(300 * MS).await;
        task.listen(None).await;
    };
    assert_eq!(tokio::join!(client.post("app/echo", whole("held")), start).0.text(), "held");
    drop(task);
    assert_eq!(client.ask("GET app/", &[]).await.status, 502);
}

#[tokio::test]
async fn only_a_repeatable_request_is_sent_again_when_a_used_connection_closes_unanswered() {
    let task = Task::deaf();
    let listener = task.bind().await;
    let f = Fixture::new(&[&task]).await;
    let mut client = Client::one(f.at).await;
    // Each connection answers its first request, and closes at its second.
    let server = tokio::spawn(async move {
        let mut seen = Vec::new();
        for _ in 0..2 {
            let (mut stream, _) = listener.accept().await.unwrap();
            seen.push(head(&mut stream).await[..6].to_owned());
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            seen.push(head(&mut stream).await[..6].to_owned());
        }
        (seen, listener)
    });
    for (line, status) in [("GET app/1", 204), ("GET app/2", 204), ("POST app/", 502)] {
        assert_eq!(client.ask(line, &[]).await.status, status, "{line}");
    }
    assert_eq!(server.await.unwrap().0, ["GET /1", "GET /2", "GET /2", "POST /"]);
}

#[tokio::test]
async fn a_refused_stream_goes_to_another_task_with_its_body() {
    let (task, refusing) = (Task::new().await, Task::deaf());
    let listener = refusing.bind().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut connection = h2::server::handshake(stream).await.unwrap();
            while let Some(Ok((request, mut response))) = connection.accept().await {
                tokio::spawn(async move {
                    let mut body = request.into_body();
                    body.data().await;
                    response.send_reset(h2::Reason::REFUSED_STREAM);
                });
            }
        }
    });
    let mut f = Fixture::new(&[&task, &refusing]).await;
    f.pool("app").scheme = Scheme::H2c;
    f.send().await;
    let mut client = Client::two(f.at).await;
    for _ in 0..3 {
        assert_eq!(client.post("app/echo", whole("message")).await.text(), "message");
        assert_eq!(client.post("app/echo", chunked(9)).await.text(), "yyyyyyyyy");
    }
    assert!(f.metric(r#"retries_total{service="app"}"#).await >= 2.0);
}

#[tokio::test]
async fn a_removed_task_finishes_its_responses_and_is_left_without_connections() {
    for scheme in [Scheme::Http, Scheme::H2c] {
        let (old, new) = (Task::new().await, Task::new().await);
        let mut f = Fixture::new(&[&old]).await;
        f.pool("app").scheme = scheme;
        f.send().await;
        let (mut busy, mut other) = (Client::one(f.at).await, Client::one(f.at).await);
        let (sender, body) = fed();
        sender.send(Frame::data("a".into())).unwrap();
        let response = busy.send("POST app/echo", &[], body).await.unwrap();
        other.ask("GET app/", &[]).await;
        f.route("unrelated", "app", Vec::new()).await;
        other.ask("GET app/", &[]).await;
        assert_eq!(old.counts.accepted.load(SeqCst), 2, "one for each worker, and they are kept");
        f.serve("app", &[&new]).await;
        assert_eq!(other.ask("GET app/", &[]).await.header("task"), new.address.to_string());
        until("the idle connection's end", async || old.open() == 1).await;
        sender.send(Frame::data("b".into())).unwrap();
        drop(sender);
        assert_eq!(read(response).await.text(), "ab");
        until("the busy connection's end", async || old.open() == 0).await;
    }
}

#[tokio::test]
async fn no_request_fails_while_tasks_are_replaced_that_end_without_grace() {
    let mut task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    let load = crate::life::Load::start(f.at).await;
    for _ in 0..5 {
        let mut next = Task::deaf();
        f.serve("app", &[&next]).await;
        until("the old task's connections to end", async || task.open() == 0).await;
        next.listen(None).await;
        task = next;
        until("requests", async || task.requests() > 50).await;
    }
    load.finish().await;
}

#[tokio::test]
async fn the_connection_to_a_task_ends_when_its_client_leaves() {
    let task = Task::new().await;
    let f = Fixture::new(&[&task]).await;
    for path in ["/silent", "/never"] {
        let (mut client, before) = (tcp(f.at).await, task.requests());
        client
            .write_all(format!("GET {path} HTTP/1.1\r\nHost: app.test\r\n\r\n").as_bytes())
            .await
            .unwrap();
        until("the request", async || task.requests() > before).await;
        if path == "/silent" {
            head(&mut client).await;
        }
        // An earlier FIN would be a half-close.
        sleep(300 * MS).await;
        drop(client);
        until("the end", async || task.open() == 0).await;
    }
    assert_eq!(f.metric(r#"requests_total{router="app",service="app",code="499"}"#).await, 1.0);
}

#[tokio::test]
async fn a_client_that_half_closes_after_its_request_gets_the_response() {
    let task = Task::new().await;
    task.counts.delay_ms.store(20, SeqCst);
    let f = Fixture::new(&[&task]).await;
    let post = "POST / HTTP/1.1\r\nHost: app.test\r\nContent-Length: 4\r\n\r\nbody";
    for (request, end, responses) in [
        ("GET /old HTTP/1.0\r\nHost: app.test\r\n\r\n", "\n\n", 1),
        ("GET /long HTTP/1.1\r\nHost: app.test\r\n\r\n", "x\r\n0\r\n\r\n", 1),
        (post, "\nbody", 1),
        (&post.repeat(2), "\nbody", 2),
    ] {
        let answer = half_closed(f.at, request).await;
        assert_eq!(answer.matches(" 200 OK\r\n").count(), responses, "{request}");
        assert!(answer.ends_with(end), "{request}: {answer}");
    }
    task.counts.delay_ms.store(700, SeqCst);
    assert!(half_closed(f.at, post).await.ends_with("\nbody"), "a slow response");
}

#[tokio::test]
async fn a_half_close_in_the_middle_of_a_body_ends_the_request() {
    let task = Task::new().await;
    let f = Fixture::new(&[&task]).await;
    let request = "POST / HTTP/1.1\r\nHost: app.test\r\nContent-Length: 9\r\n\r\nbody";
    let answer = half_closed(f.at, request).await;
    assert!(!answer.contains(" 200 OK"), "{answer}");
    until("the end", async || task.open() == 0).await;
    assert_eq!(f.refused("slow").await, 0.0);
}

#[tokio::test]
async fn a_task_that_fails_fast_gets_few_requests() {
    let tasks = [Task::new().await, Task::new().await];
    tasks[1].counts.status.store(500, SeqCst);
    let f = Fixture::new(&[&tasks[0], &tasks[1]]).await;
    let mut client = Client::one(f.at).await;
    for _ in 0..200 {
        client.ask("GET app/", &[]).await;
    }
    assert!((1..30).contains(&tasks[1].requests()), "{}", tasks[1].requests());
}

#[tokio::test]
async fn the_result_from_a_tasks_node_replaces_the_proxys_own_check() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    // The proxy's own check would never pass.
    let check = HealthCheck { status: Some(418), timeout_ms: 9000, ..HealthCheck::default() };
    let pool = f.pool("app");
    pool.health_check = Some(check.clone());
    let Server::Tasks { service, port } = pool.servers[0].clone() else {
        panic!("the fixture's pool has tasks")
    };
    let id = TaskCheck { port, scheme: pool.scheme, check }.id();
    f.send().await;
    let mut client = Client::one(f.at).await;
    for (passes, status) in [(Some(true), 200), (Some(false), 503), (Some(true), 200), (None, 503)]
    {
        let results = passes.map(|passes| (id.clone(), passes)).into_iter().collect();
        f.backends.get_mut(&service).unwrap().checked = [(task.id(), results)].into();
        f.proxy.set_backends(f.backends.clone()).await;
        assert_eq!(client.ask("GET app/", &[]).await.status, status, "{passes:?}");
    }
}

#[tokio::test]
async fn a_task_that_fails_the_health_check_gets_nothing_also_after_a_change_of_routes() {
    let tasks = [Task::new().await, Task::new().await];
    tasks[1].counts.status.store(404, SeqCst);
    let mut f = Fixture::new(&[&tasks[0], &tasks[1]]).await;
    let check = HealthCheck {
        path: "/pulse".into(),
        interval_ms: 250,
        timeout_ms: 9000,
        ..HealthCheck::default()
    };
    f.pool("app").health_check = Some(check);
    let mut client = Client::one(f.at).await;
    for round in 0..5 {
        f.route(&format!("r{round}"), "app", Vec::new()).await;
        for _ in 0..4 {
            assert_eq!(client.ask("GET app/", &[]).await.status, 200);
        }
    }
    tasks[0].counts.status.store(404, SeqCst);
    until("both to fail", async || client.ask("GET app/", &[]).await.status == 503).await;
    tasks[1].counts.status.store(0, SeqCst);
    until("one to pass", async || client.ask("GET app/", &[]).await.status == 200).await;
}

#[tokio::test]
async fn a_cookie_keeps_a_client_at_its_task_while_that_serves() {
    let tasks = [Task::new().await, Task::new().await];
    let mut f = Fixture::new(&[&tasks[0], &tasks[1]]).await;
    f.pool("app").sticky = Some(Cookie { name: "at".into(), attributes: "; Path=/".into() });
    f.send().await;
    let first = Client::one(f.at).await.ask("GET app/", &[]).await;
    let cookie =
        format!("other=1; {}", first.header("set-cookie").strip_suffix("; Path=/").unwrap());
    let mut client = Client::two(f.at).await;
    for _ in 0..6 {
        let next = client.ask("GET app/", &[("cookie", &cookie)]).await;
        assert_eq!((next.header("task"), next.header("set-cookie")), (first.header("task"), ""));
    }
    let other = tasks.iter().find(|task| task.requests() == 0).unwrap();
    f.serve("app", &[other]).await;
    let moved = client.ask("GET app/", &[("cookie", &cookie)]).await;
    assert!(moved.header("set-cookie").starts_with("at=") && other.requests() == 1, "{moved:?}");
}

#[tokio::test]
async fn a_route_wakes_its_service_follows_its_labels_and_counts_for_the_caller_outside() {
    let (traffic, mut reports) = tokio::sync::broadcast::channel(64);
    let mut f =
        Fixture::launched(&[], |own| (own.traffic, own.wants_spans) = (Some(traffic), true)).await;
    let (task, mut client) = (Task::new().await, Client::one(f.at).await);
    let labels = [("shoal.http.retry-on", "timeout"), ("shoal.http.timeout", "800ms")];
    f.table.options.insert("app".into(), RequestOptions::read(labels.into_iter()).unwrap());
    f.send().await;
    f.backends.get_mut("app").unwrap().wakes = true;
    f.serve("app", &[]).await;
    let start = async {
        let report = tokio::time::timeout(PATIENCE, reports.recv()).await.unwrap().unwrap();
        assert_eq!(report.services["app"].waiting, 1);
        f.serve("app", &[&task]).await;
    };
    let parent = format!("00-{}-{}-01", "a".repeat(32), "b".repeat(16));
    let traced = [("traceparent", parent.as_str())];
    assert_eq!(tokio::join!(client.ask("GET app/", &traced), start).0.status, 200);
    assert_eq!(client.ask("GET app/never", &[]).await.status, 504);
    let (counted, spans) = counted(&mut reports, "app", 2).await;
    let (requests, attempts) = (&counted.callers[OUTSIDE_CALLER], &counted.tasks[&task.id()]);
    assert_eq!((requests.errors, attempts.count, attempts.errors), (1, 3, 2));
    assert_eq!(spans.iter().map(|span| &span.caller).collect::<Vec<_>>(), [OUTSIDE_CALLER]);
}

#[tokio::test]
async fn a_canary_gets_its_share_of_a_route_while_it_has_a_task_that_listens() {
    let (own, new) = (Task::new().await, Task::new().await);
    let mut f = Fixture::new(&[&own]).await;
    f.pool("app").sticky = Some(Cookie { name: "at".into(), attributes: String::new() });
    f.send().await;
    let header = Some(("x-try".into(), "yes".into()));
    f.backends.get_mut("app").unwrap().canaries =
        vec![Share { service: "next".into(), weight: 25, header }];
    f.serve("next", &[&new]).await;
    let mut client = Client::one(f.at).await;
    let mut cookies = std::collections::BTreeMap::new();
    for _ in 0..400 {
        let answer = client.ask("GET app/", &[]).await;
        cookies.insert(answer.header("task").to_owned(), answer.header("set-cookie").to_owned());
    }
    assert!((55..=145).contains(&new.requests()), "{}", new.requests());
    for (task, cookie) in cookies.iter().cycle().take(40) {
        assert_eq!(client.ask("GET app/", &[("cookie", cookie)]).await.header("task"), task);
        let tried = client.ask("GET app/", &[("cookie", cookie), ("x-try", "yes")]).await;
        assert_eq!(tried.header("task"), new.id());
    }
    for tasks in [&[&Task::deaf()][..], &[]] {
        f.serve("next", tasks).await;
        assert_eq!(client.ask("GET app/", &[("x-try", "yes")]).await.header("task"), own.id());
    }
}

#[tokio::test]
async fn affinity_keeps_a_visitor_at_one_task_of_the_service_or_its_canary() {
    for weight in [0, 50, 100] {
        let mut tasks = Vec::new();
        for _ in 0..4 {
            tasks.push(Task::new().await);
        }
        let mut f = Fixture::new(&[&tasks[0], &tasks[1]]).await;
        let app = f.backends.get_mut("app").unwrap();
        app.has_affinity = true;
        app.canaries = vec![Share { service: "next".into(), weight, header: None }];
        f.serve("next", &[&tasks[2], &tasks[3]]).await;
        for _ in 0..20 {
            assert_eq!(Client::one(f.at).await.ask("GET app/", &[]).await.status, 200);
        }
        assert_eq!(tasks.iter().filter(|task| task.requests() > 0).count(), 1, "{weight}");
    }
}

#[tokio::test]
async fn only_a_safe_request_leaves_a_task_whose_node_has_fallen_silent() {
    let (silent, other) = (Task::deaf(), Task::new().await);
    let listener = silent.bind().await;
    let mut f = Fixture::new(&[&silent]).await;
    let (mut reader, mut writer) = (Client::one(f.at).await, Client::one(f.at).await);
    let outage = async {
        let mut streams = Vec::new();
        for _ in 0..2 {
            let (mut stream, _) = listener.accept().await.unwrap();
            head(&mut stream).await;
            streams.push(stream);
        }
        f.backends.get_mut("app").unwrap().silent = vec![silent.id()];
        f.serve("app", &[&other]).await;
        until("the second attempt", async || other.requests() == 1).await;
        for stream in &mut streams {
            // The proxy has closed one of them.
            let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await;
        }
    };
    let (read, written, ()) =
        tokio::join!(reader.ask("GET app/", &[]), writer.ask("DELETE app/", &[]), outage);
    assert_eq!(read.status, 200);
    assert_eq!(written.status, 204);
    assert_eq!(other.requests(), 1);
}

#[tokio::test]
async fn any_request_soon_leaves_a_task_that_answers_no_syn() {
    let (silent, other) = (Task::deaf(), Task::new().await);
    // The kernel drops SYNs while the queue of a listener is full.
    let listener = silent.bind().await;
    socket2::SockRef::from(&listener).listen(0).unwrap();
    let _queued = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let f = Fixture::new(&[&silent, &other]).await;
    let mut client = Client::one(f.at).await;
    until("an attempt at the silent task", async || {
        let started = std::time::Instant::now();
        assert_eq!(client.post("app/echo", whole("body")).await.text(), "body");
        timing::at_most(started.elapsed(), 2400 * MS, "a request beside a silent task");
        f.metric(r#"retries_total{service="app"}"#).await > 0.0
    })
    .await;
}
