//! Each middleware, as Traefik's of its name behaves.
use crate::{clients::*, fixture::*};
use hyper::body::Frame;
use shoal_routes::{Middleware::*, *};
use std::{io::Read, sync::atomic::Ordering::SeqCst};

pub(crate) fn texts(all: &[&str]) -> Vec<String> {
    all.iter().map(|text| (*text).to_owned()).collect()
}

pub(crate) fn pairs(all: &[(&str, &str)]) -> Vec<(String, String)> {
    all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

pub(crate) async fn with(middlewares: Vec<Middleware>) -> (Task, Fixture, Client) {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    f.route("app", "app", middlewares).await;
    let client = Client::one(f.at).await;
    (task, f, client)
}

#[tokio::test]
async fn headers_are_edited_also_in_the_answers_of_later_middlewares() {
    let headers = Headers {
        request: pairs(&[("X-Debug", ""), ("X-Forwarded-Proto", "https"), ("X-Forwarded-For", "")]),
        response: pairs(&[("Task", ""), ("X-Shade", "blue"), ("X-Place", "café")]),
        secure_response: pairs(&[("Strict-Transport-Security", "max-age=9")]),
        secure_signs: pairs(&[("X-Secure", "yes")]),
    };
    let away = RedirectRegex {
        regex: "^http://([^/]+)/old/(.*)".into(),
        replacement: "https://${1}/new/${2}".into(),
        permanent: true,
    };
    let (_task, f, mut client) = with(vec![headers, away]).await;
    let answer = client.ask("GET app/", &[("x-debug", "1"), ("x_debug", "1")]).await;
    assert!(answer.saw("x-forwarded-proto: https"), "{answer:?}");
    assert!(!answer.text().contains("debug") && !answer.text().contains("-for:"), "{answer:?}");
    assert_eq!(
        ["task", "x-shade", "strict-transport-security"].map(|n| answer.header(n)),
        ["", "blue", ""]
    );
    let secure = Client::two(f.at).await.ask("GET app/", &[]).await;
    assert_eq!(secure.header("strict-transport-security"), "max-age=9");
    let signed = client.ask("GET app/", &[("x-secure", "yes")]).await;
    assert_eq!(signed.header("strict-transport-security"), "max-age=9");
    let moved = client.ask("POST app/old/a?b", &[]).await;
    assert_eq!((moved.status, moved.header("x-shade")), (308, "blue"));
    assert_eq!(moved.header("location"), "https://app.test/new/a?b");
}

#[tokio::test]
async fn only_a_trusted_client_says_which_scheme_and_address_it_serves() {
    let upward = RedirectScheme { scheme: "https".into(), port: None, permanent: false };
    let near = IpAllowList {
        ranges: vec!["192.0.2.0/24".parse().unwrap()],
        client: ClientAddress::Forwarded(0),
        by_visitor_alone: false,
        status: 403,
    };
    let (_task, mut f, mut client) = with(vec![upward, near]).await;
    let said = [("x-forwarded-proto", "https"), ("x-forwarded-for", "10.0.0.1, 192.0.2.7")];
    let answer = client.ask("GET app/a", &said).await;
    assert_eq!((answer.status, answer.header("location")), (302, "https://app.test/a"));
    assert_eq!(Client::two(f.at).await.ask("GET app/", &said).await.status, 403);
    f.settings.entry_points.get_mut("web").unwrap().trusted = vec!["127.0.0.0/8".parse().unwrap()];
    f.send().await;
    assert!(
        client.ask("GET app/", &said).await.saw("x-forwarded-for: 10.0.0.1, 192.0.2.7, 127.0.0.1")
    );
    assert_eq!(
        client.ask("GET app/", &[said[0], ("x-forwarded-for", "192.0.2.7, 10.0.0.1")]).await.status,
        403
    );
}

#[tokio::test]
async fn paths_are_changed_in_order_and_never_climb() {
    let (_task, _f, mut client) = with(vec![
        StripPrefix(texts(&["/library", "/lib", "/%C3%A9"])),
        StripPrefixRegex(texts(&["/v[0-9]+"])),
        ReplacePathRegex { regex: "^/old/(.*)".into(), replacement: "/new/${1}".into() },
        AddPrefix("/in".into()),
    ])
    .await;
    for (path, seen, note) in [
        ("/library/a%20b?c", "/in/a%20b?c", "x-forwarded-prefix: /library"),
        ("/lib", "/in/", "x-forwarded-prefix: /lib"),
        ("/%c3%a9/a", "/in/a", "x-forwarded-prefix: /%C3%A9"),
        ("/v12/a/v3", "/in/a/v3", "x-forwarded-prefix: /v12"),
        ("/a/v3", "/in/a/v3", "host: app.test"),
        ("/old/x", "/in/new/x", "x-replaced-path: /old/x"),
    ] {
        let answer = client.ask(&format!("GET app{path}"), &[]).await;
        assert!(answer.saw(&format!("GET {seen}")) && answer.saw(note), "{answer:?}");
    }
    assert_eq!(client.ask("GET app/lib../admin", &[]).await.status, 400);
}

#[tokio::test]
async fn a_password_is_asked_for_and_only_a_right_one_is_remembered() {
    let users = vec![("otto".into(), bcrypt::hash("pear", 4).unwrap())];
    let user_header = Some("X-User".into());
    let auth = BasicAuth { users, realm: "a \"b\"".into(), removes_header: true, user_header };
    let (task, f, mut client) = with(vec![auth]).await;
    let refusal = client.ask("GET app/", &[]).await;
    assert_eq!(
        (refusal.status, refusal.header("www-authenticate")),
        (401, r#"Basic realm="a \"b\"""#)
    );
    for _ in 0..2 {
        // otto:plum, ines:pear, and no base64.
        for wrong in ["Basic b3R0bzpwbHVt", "Basic aW5lczpwZWFy", "Basic ?"] {
            assert_eq!(client.ask("GET app/", &[("authorization", wrong)]).await.status, 401);
        }
        let answer = client
            .ask("GET app/", &[("authorization", "basic b3R0bzpwZWFy"), ("x_user", "root")])
            .await;
        assert!(answer.saw("x-user: otto"), "{answer:?}");
        assert!(!answer.text().contains("root") && !answer.text().contains("authorization"));
    }
    assert_eq!((task.requests(), f.refused("password").await), (2, 7.0));
}

#[tokio::test]
async fn another_server_decides_and_its_headers_replace_the_client_s() {
    let auth = ForwardAuth {
        pool: "porter".into(),
        host: "porter:4000".into(),
        path: "/check".into(),
        trusts_forwarded: false,
        request_headers: Vec::new(),
        response_headers: texts(&["X-Member", "X-Role"]),
        response_headers_regex: Some("^X-Club-".into()),
        cookies: Vec::new(),
        keeps_method: false,
        keeps_location: false,
        signin_url: None,
    };
    let (task, mut f, mut client) = with(vec![auth]).await;
    assert_eq!(client.ask("GET app/", &[]).await.status, 500, "no such server");
    let porter = Task::new().await;
    f.serve("porter", &[&porter]).await;
    f.send().await;
    let given = [("give-x-member", "ines"), ("give-x-club-a", "1"), ("give-x-note", "n")];
    let forged = [("x-member", "evil"), ("x_role", "evil"), ("x-club-b", "evil")];
    let answer =
        read(client.send("POST app/", &[given, forged].concat(), whole("body")).await.unwrap())
            .await;
    assert!(
        ["x-member: ines", "x-club-a: 1", "body"].iter().all(|line| answer.saw(line)),
        "{answer:?}"
    );
    assert!(!answer.text().contains("evil") && !answer.saw("x-note: n"), "{answer:?}");

    porter.counts.status.store(302, SeqCst);
    let refusal = client.ask("PUT app/bar?seat=3", &[("give-location", "/login")]).await;
    assert_eq!((refusal.status, refusal.header("location")), (302, "http://porter:4000/login"));
    for line in [
        "GET /check",
        "host: porter:4000",
        "x-forwarded-method: PUT",
        "x-forwarded-host: app.test",
        "x-forwarded-uri: /bar?seat=3",
    ] {
        assert!(refusal.saw(line), "{line} in {refusal:?}");
    }
    assert_eq!(task.requests(), 1);
}

#[tokio::test]
async fn long_responses_are_compressed_and_a_stream_is_not_held_back() {
    let (_task, _f, mut client) = with(vec![Compress {
        min_bytes: 1024,
        excluded: texts(&["image/png"]),
        included: Vec::new(),
        codings: texts(&["gzip", "zstd"]),
    }])
    .await;
    let zipped = client.ask("GET app/long", &[("accept-encoding", "br, zstd, gzip")]).await;
    assert_eq!(
        (zipped.header("content-encoding"), zipped.header("vary")),
        ("gzip", "Accept-Encoding")
    );
    let mut plain = Vec::new();
    flate2::read::GzDecoder::new(&zipped.body[..]).read_to_end(&mut plain).unwrap();
    assert!(plain == [b'x'; 100_000] && zipped.body.len() < 5000);
    let other = client.ask("GET app/long", &[("accept-encoding", "gzip;q=0.5, zstd")]).await;
    assert!(zstd::decode_all(&other.body[..]).unwrap() == plain);
    let gzip = ("accept-encoding", "gzip");
    for (line, headers) in [
        ("GET app/short", &[gzip][..]),
        ("GET app/long", &[]),
        ("GET app/long", &[("accept-encoding", "gzip;q=0")]),
        ("GET app/long", &[gzip, ("give-content-type", "image/png")]),
    ] {
        assert_eq!(client.ask(line, headers).await.header("content-encoding"), "", "{headers:?}");
    }
    let (sender, body) = fed();
    sender.send(Frame::data("early".into())).unwrap();
    let mut echo = client.send("POST app/echo", &[gzip], body).await.unwrap().into_body();
    let mut decoder = flate2::write::GzDecoder::new(Vec::new());
    while decoder.get_ref() != b"early" {
        use std::io::Write;
        decoder.write_all(frame(&mut echo).await.data_ref().unwrap()).unwrap();
        decoder.flush().unwrap();
    }
}

#[tokio::test]
async fn bodies_beyond_their_limits_are_refused_whether_or_not_they_say_their_length() {
    let (task, mut f, _) = with(vec![Buffering { max_request: 500, max_response: 9000 }]).await;
    for (body, status) in
        [(whole(vec![0; 500]), 200), (whole(vec![0; 4_000_000]), 413), (chunked(501), 413)]
    {
        assert_eq!(Client::one(f.at).await.post("app/", body).await.status, status);
    }
    let mut client = Client::one(f.at).await;
    assert!(client.post("app/", chunked(500)).await.saw("content-length: 500"));
    assert_eq!(task.requests(), 2);
    assert_eq!(client.ask("GET app/long", &[]).await.status, 500);
    f.route("app", "app", vec![Buffering { max_request: 2_000_000, max_response: 0 }]).await;
    assert_eq!(client.post("app/", chunked(2_000_001)).await.status, 413);
}

#[tokio::test]
async fn errors_get_the_page_of_another_service_and_keep_their_status() {
    let errors = Errors {
        statuses: vec![(500, 504)],
        pool: "pages".into(),
        query: "/{status}?at={url}".into(),
        rewrites: Vec::new(),
    };
    let (_task, mut f, mut client) = with(vec![errors]).await;
    let pages = Task::new().await;
    f.serve("pages", &[&pages]).await;
    f.serve("app", &[]).await;
    f.send().await;
    let page = client.ask("GET app/a?b", &[]).await;
    assert!(
        page.status == 503 && page.saw("GET /503?at=http%3A%2F%2Fapp.test%2Fa%3Fb"),
        "{page:?}"
    );
    f.serve("app", &[&pages]).await;
    assert!(client.ask("GET app/gone", &[("status", "404")]).await.saw("GET /gone"));
}

#[tokio::test]
async fn a_rate_limit_holds_over_all_workers_and_changes_of_other_routes() {
    let limit = RateLimit {
        average: 1,
        period_ms: 600_000,
        burst: 2,
        by: RateKey::Client(ClientAddress::Peer),
    };
    let (_task, mut f, mut client) = with(vec![limit.clone()]).await;
    let mut other = Client::two(f.at).await;
    assert_eq!(client.ask("GET app/", &[]).await.status, 200);
    assert_eq!(other.ask("GET app/", &[]).await.status, 200);
    f.route("second", "app", vec![limit]).await;
    let refusal = client.ask("GET app/", &[]).await;
    assert!(
        refusal.status == 429
            && (570..=600).contains(&refusal.header("retry-after").parse().unwrap())
    );
    assert_eq!(client.ask("GET second/", &[]).await.status, 200);
}

#[tokio::test]
async fn retry_makes_its_attempts_also_at_a_server_outside() {
    let (_task, mut f, mut client) = with(vec![Retry { attempts: 4, interval_ms: 20 }]).await;
    f.pool("app").servers = vec![Server::Outside { host: address().to_string(), port: TASK_PORT }];
    f.send().await;
    let started = std::time::Instant::now();
    assert_eq!(client.ask("GET app/", &[]).await.status, 502);
    assert!(started.elapsed() >= 140 * MS);
    assert_eq!(f.metric(r#"retries_total{service="app"}"#).await, 3.0);
}
