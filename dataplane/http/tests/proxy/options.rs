//! What configs of Traefik's file provider ask for beyond the usual labels.
use crate::{clients::*, fixture::*, middlewares::*};
use rustls::version::TLS12;
use shoal_routes::{Middleware::*, *};
use std::sync::{Arc, atomic::Ordering::SeqCst};

#[tokio::test]
async fn only_allowed_origins_may_read_and_preflight_requests_reach_no_task() {
    let (task, _f, mut client) = with(vec![Cors {
        origins: texts(&["https://a.test"]),
        origin_regexes: texts(&[r"^https://[a-z]+\.b\.test$"]),
        preflight: pairs(&[("Access-Control-Max-Age", "9")]),
        response: pairs(&[("Access-Control-Expose-Headers", "X-Page")]),
        varies: true,
    }])
    .await;
    let names =
        ["allow-origin", "max-age", "expose-headers"].map(|n| format!("access-control-{n}"));
    for (origin, allowed) in [("https://a.test", true), ("https://x.b.test", true), ("null", false)]
    {
        let expected = if allowed { origin } else { "" };
        let asked = [("origin", origin), ("access-control-request-method", "PUT")];
        let answer = client.ask("OPTIONS app/", &asked).await;
        assert_eq!(names.each_ref().map(|name| answer.header(name)), [expected, "9", ""]);
        let answer = client.ask("OPTIONS app/", &[asked[0], ("give-vary", "Cookie")]).await;
        assert_eq!(names.each_ref().map(|name| answer.header(name)), [expected, "", "X-Page"]);
        assert_eq!(answer.header("vary"), "Cookie,Origin");
    }
    assert_eq!(task.requests(), 3);
    let own = [("origin", "https://a.test"), ("give-access-control-allow-origin", "*")];
    assert_eq!(client.ask("GET app/", &own).await.header(&names[0]), "https://a.test");
}

#[tokio::test]
async fn with_credentials_a_wildcard_becomes_what_the_browser_asks_for() {
    let (_task, _f, mut client) = with(vec![Cors {
        origins: texts(&["*"]),
        origin_regexes: Vec::new(),
        preflight: pairs(&[
            ("Access-Control-Allow-Methods", "*"),
            ("Access-Control-Allow-Headers", "*"),
        ]),
        response: pairs(&[("Access-Control-Allow-Credentials", "true")]),
        varies: false,
    }])
    .await;
    let asked = [
        ("origin", "https://a.test"),
        ("access-control-request-method", "PUT"),
        ("access-control-request-headers", "x-a,x-b"),
    ];
    let names = ["origin", "methods", "headers"].map(|n| format!("access-control-allow-{n}"));
    let answer = client.ask("OPTIONS app/", &asked).await;
    assert_eq!(names.each_ref().map(|name| answer.header(name)), asked.map(|(_, value)| value));
    let answer = client.ask("GET app/", &asked[..1]).await;
    assert_eq!((answer.header(&names[0]), answer.header("vary")), ("https://a.test", "Origin"));
}

#[tokio::test]
async fn a_stranger_is_sent_to_the_login_by_a_new_status_or_by_a_url() {
    let errors = Errors {
        statuses: vec![(403, 404)],
        pool: "app".into(),
        query: "/{status}/{originalStatus}".into(),
        rewrites: vec![((403, 403), 307)],
    };
    let auth = ForwardAuth {
        pool: "app".into(),
        host: "porter".into(),
        path: "/".into(),
        trusts_forwarded: false,
        request_headers: Vec::new(),
        response_headers: Vec::new(),
        response_headers_regex: None,
        cookies: Vec::new(),
        keeps_method: false,
        keeps_location: false,
        signin_url: Some("https://login.test/".into()),
    };
    let (_task, _f, mut client) = with(vec![errors, auth]).await;
    let sent = client.ask("GET app/", &[("status", "401")]).await;
    assert_eq!((sent.status, sent.header("location")), (302, "https://login.test/"));
    for (old, new) in [("403", 307), ("404", 404)] {
        let page = client.ask("GET app/", &[("status", old)]).await;
        assert!(page.status == new && page.saw(&format!("GET /{new}/{old}")), "{page:?}");
    }
}

#[tokio::test]
async fn a_host_that_is_not_allowed_is_refused() {
    let hosts = AllowedHosts { hosts: texts(&["App.test"]), headers: texts(&["X-Site"]) };
    let (_task, _f, mut client) = with(vec![hosts]).await;
    assert_eq!(client.ask("GET app/", &[]).await.status, 200);
    assert_eq!(client.ask("GET app/", &[("x-site", "other.test")]).await.status, 500);
}

#[tokio::test]
async fn clients_behind_known_proxies_are_admitted_and_counted_by_their_own_addresses() {
    let client = ClientAddress::ForwardedExcept(vec!["10.0.0.0/8".parse().unwrap()]);
    let limit = |by| RateLimit { average: 1, period_ms: 600_000, burst: 1, by };
    let (_task, mut f, mut asker) = with(vec![
        IpAllowList {
            ranges: vec!["192.0.2.0/24".parse().unwrap()],
            client: client.clone(),
            status: 404,
            by_visitor_alone: false,
        },
        limit(RateKey::Client(client)),
        limit(RateKey::Header("X-Key".into())),
    ])
    .await;
    f.settings.entry_points.get_mut("web").unwrap().trusted = vec!["127.0.0.0/8".parse().unwrap()];
    f.send().await;
    for (way, key, status) in [
        ("192.0.2.7, 10.0.0.1", "a", 200),
        ("192.0.2.8", "b", 200),
        ("192.0.2.7, 10.0.0.2", "c", 429),
        ("192.0.2.9", "a", 429),
        ("192.0.2.10, nobody, 10.0.0.1", "d", 404),
        ("10.0.0.1", "e", 404),
    ] {
        let answer = asker.ask("GET app/", &[("x-forwarded-for", way), ("x-key", key)]).await;
        assert_eq!(answer.status, status, "{way}");
    }
}

#[tokio::test]
async fn an_approval_renews_the_cookies_that_are_named() {
    let (_task, mut f, mut client) = with(vec![ForwardAuth {
        pool: "porter".into(),
        host: "porter".into(),
        path: "/".into(),
        trusts_forwarded: false,
        request_headers: Vec::new(),
        response_headers: texts(&["Give-Set-Cookie"]),
        response_headers_regex: None,
        cookies: texts(&["pass"]),
        keeps_method: true,
        keeps_location: true,
        signin_url: None,
    }])
    .await;
    let porter = Task::new().await;
    f.serve("porter", &[&porter]).await;
    f.send().await;
    for (given, got) in [("pass=new; Secure", "pass=new; Secure"), ("other=1", "")] {
        let answer = client.ask("GET app/", &[("give-set-cookie", given)]).await;
        assert_eq!(answer.header("set-cookie"), got);
    }
    porter.counts.status.store(302, SeqCst);
    let refusal = client.ask("PUT app/", &[("give-location", "/login")]).await;
    assert!(refusal.saw("PUT /") && refusal.header("location") == "/login", "{refusal:?}");
}

#[tokio::test]
async fn only_the_named_types_are_compressed_in_the_named_codings() {
    let (included, codings) = (texts(&["text/csv"]), texts(&["zstd"]));
    let (_task, _f, mut client) =
        with(vec![Compress { min_bytes: 1, excluded: Vec::new(), included, codings }]).await;
    for (kind, offer, coding) in
        [("text/csv", "gzip, zstd", "zstd"), ("text/csv", "gzip", ""), ("text/html", "zstd", "")]
    {
        let asked = [("give-content-type", kind), ("accept-encoding", offer)];
        assert_eq!(client.ask("GET app/long", &asked).await.header("content-encoding"), coding);
    }
}

#[tokio::test]
async fn pools_get_their_shares_and_keep_their_clients_while_they_have_tasks() {
    let sticky = Some(Cookie { name: "side".into(), attributes: String::new() });
    let pools = vec![("app".into(), 3), ("new".into(), 1)];
    let (old, mut f, mut client) = with(vec![Weighted { pools, sticky }]).await;
    let new = Task::new().await;
    f.serve("new", &[&new]).await;
    f.send().await;
    let mut cookie = String::new();
    for _ in 0..8 {
        let answer = client.ask("GET app/", &[]).await;
        if answer.header("task") == new.address.to_string() {
            cookie = answer.header("set-cookie").to_owned();
        }
    }
    assert_eq!((old.requests(), new.requests()), (6, 2));
    for _ in 0..3 {
        assert_eq!(client.ask("GET app/", &[("cookie", &cookie)]).await.header("set-cookie"), "");
    }
    f.serve("new", &[]).await;
    assert_eq!(client.ask("GET app/", &[("cookie", &cookie)]).await.status, 200);
    assert_eq!((old.requests(), new.requests()), (7, 5));
}

#[tokio::test]
async fn a_pool_says_for_itself_whether_certificates_are_checked() {
    let mut task = Task::deaf();
    task.listen(Some(acceptor(&certificate("task.invalid"), "http/1.1"))).await;
    let mut f = Fixture::new(&[&task]).await;
    for (skips, status) in [(true, 200), (false, 500)] {
        f.settings.insecure_skip_verify = !skips;
        (f.pool("app").scheme, f.pool("app").skips_verify) = (Scheme::Https, Some(skips));
        f.send().await;
        assert_eq!(Client::one(f.at).await.ask("GET app/", &[]).await.status, status);
    }
}

#[tokio::test]
async fn names_that_need_tls_1_3_get_no_older_handshake() {
    let mut f = Fixture::new(&[]).await;
    let needs = [("*", true), ("*.old.test", false), ("new.old.test", true)];
    f.table.needs_tls13 = needs.map(|(name, needs)| (name.to_owned(), needs)).into();
    f.send().await;
    for (name, passes) in [("a.test", false), ("a.old.test", true), ("new.old.test", false)] {
        assert_eq!(tls_of(&TLS12, tcp(f.at).await, name, "h2").await.is_ok(), passes, "{name}");
        tls(tcp(f.at).await, name, "h2").await;
    }
}

#[tokio::test]
async fn a_client_without_a_name_gets_the_best_certificate_for_an_address() {
    let mut f = Fixture::new(&[]).await;
    let ranked = [("192.0.2.1", 1), ("2001:db8::1", 2), ("app.test", 3)];
    let all = ranked.map(|(name, rank)| {
        let pem = certificate(name);
        let entry = Entry::Certificate { names: vec![name.into()], rank, pem: pem.clone() };
        f.others.insert(name.into(), Arc::new(entry));
        pem
    });
    f.send().await;
    assert!(shows(&tls(tcp(f.at).await, "2001:db8::1", "h2").await, &all[1]));
    let unknown = tls(tcp(f.at).await, "other.test", "h2").await;
    assert!(!all.iter().any(|pem| shows(&unknown, pem)));
}

#[tokio::test]
async fn a_certificate_without_names_is_shown_where_no_other_fits() {
    let mut f = Fixture::new(&[]).await;
    let (default, own) = (certificate("default.test"), certificate("app.test"));
    for (key, names, pem) in [("a", vec![], &default), ("b", texts(&["app.test"]), &own)] {
        let entry = Entry::Certificate { names, rank: 0, pem: pem.clone() };
        f.others.insert(key.into(), Arc::new(entry));
    }
    f.send().await;
    for (name, pem) in [("192.0.2.1", &default), ("other.test", &default), ("app.test", &own)] {
        assert!(shows(&tls(tcp(f.at).await, name, "h2").await, pem), "{name}");
    }
}

#[tokio::test]
async fn a_path_with_a_refused_encoded_character_reaches_no_task() {
    let (task, mut f, mut client) = with(Vec::new()).await;
    f.settings.entry_points.get_mut("web").unwrap().refuse_encoded = Some("/".into());
    f.send().await;
    assert_eq!(client.ask("GET app/a%3Bb?c=%2F", &[]).await.status, 200);
    assert_eq!(client.ask("GET app/a%2fb", &[]).await.status, 400);
    assert_eq!(task.requests(), 1);
}

#[tokio::test]
async fn a_pool_s_host_and_the_headers_of_its_health_check_reach_the_task() {
    let (_task, mut f, mut client) = with(Vec::new()).await;
    let pool = f.pool("app");
    (pool.replaces_host, pool.own_host) = (true, Some("shop_app:81".into()));
    pool.health_check = Some(HealthCheck {
        headers: pairs(&[("Status", "202")]),
        status: Some(202),
        timeout_ms: 9000,
        ..HealthCheck::default()
    });
    f.send().await;
    assert!(client.ask("GET app/", &[]).await.saw("host: shop_app:81"));
}
