//! Behind a CDN or a load balancer, which the tests play.
use crate::{clients::*, fixture::*, protocols::tcp_router};
use shoal_routes::{Middleware::*, *};
use std::sync::atomic::Ordering::SeqCst;
use tokio::{io::AsyncWriteExt, net::TcpStream};

const OFFICE: &str = "PROXY TCP4 198.51.100.7 192.0.2.11 40000 80\r\n";
const GET: &str = "GET / HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\n\r\n";

fn only(range: &str, by_visitor_alone: bool) -> Middleware {
    let (ranges, client) = (vec![range.parse().unwrap()], ClientAddress::Peer);
    IpAllowList { ranges, client, status: 403, by_visitor_alone }
}

/// Routers as those of `shoal.http.host`: one that redirects, and one for TLS with the guards.
async fn site(f: &mut Fixture, port: Option<u16>, guards: Vec<Middleware>) {
    f.table.routers.clear();
    f.route("app", "app", guards).await;
    let up = RedirectScheme { scheme: "https".into(), port, permanent: true };
    (f.table.routers[0].middlewares, f.table.routers[0].pool) = (vec![("up".into(), up)], None);
    f.table.routers[1].name = "app@shoal".into();
    f.send().await;
}

fn web(f: &mut Fixture) -> &mut EntryPoint {
    f.settings.entry_points.get_mut("web").unwrap()
}

async fn begun(f: &Fixture, bytes: &[u8]) -> TcpStream {
    let mut stream = tcp(f.at).await;
    stream.write_all(bytes).await.unwrap();
    stream
}

async fn noticed(f: &Fixture, part: &str) {
    until(part, async || f.proxy.status().borrow().notices.concat().contains(part)).await;
}

#[tokio::test]
async fn behind_a_cdn_lists_limits_bans_and_the_log_go_by_the_visitor() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    let mut cdn = Client::one(f.at).await;
    let mut ask = async |way: &str| {
        let said = [("x-forwarded-proto", "https"), ("x-forwarded-for", way), ("x-real-ip", "::1")];
        cdn.ask("GET app/", &said).await
    };
    site(&mut f, None, Vec::new()).await;
    assert_eq!(ask("198.51.100.7").await.status, 301);
    noticed(&f, "at app.test, 127.0.0.1 says that it has terminated TLS, but is not trusted").await;

    web(&mut f).trusted = vec!["127.0.0.1".parse().unwrap()];
    f.settings.access_log = true;
    let by = RateKey::Client(ClientAddress::Peer);
    let limit = RateLimit { average: 1, period_ms: 600_000, burst: 1, by };
    site(&mut f, Some(PORT), vec![only("198.51.100.0/24", true), limit]).await;
    assert!(f.proxy.status().borrow().notices.is_empty());
    assert!(ask("198.51.100.7").await.saw("x-real-ip: 198.51.100.7"));
    let bans = [("198.51.100.128/25".into(), u64::MAX), ("198.51.100.8".into(), 1)];
    f.proxy.set_bans(bans.into()).await;
    for (way, status) in [
        ("198.51.100.9, 198.51.100.7", 429),
        ("198.51.100.9, 203.0.113.9", 403),
        ("198.51.100.9, 198.51.100.200", 403),
        ("198.51.100.200, 198.51.100.8", 200),
    ] {
        assert_eq!(ask(way).await.status, status, "{way}");
    }
    let line = r#""client":"203.0.113.9","front":"127.0.0.1""#;
    until(line, async || std::fs::read_to_string(&f.launch.access_log).unwrap().contains(line))
        .await;

    for (by_visitor_alone, status) in [(true, 403), (false, 200)] {
        site(&mut f, Some(PORT), vec![only("127.0.0.1", by_visitor_alone)]).await;
        assert_eq!(ask("203.0.113.9").await.status, status);
    }
    let request = "GET /socket HTTP/1.1\r\nHost: app.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                   X-Forwarded-Proto: https\r\nX-Forwarded-For: 2001:db8::7\r\n\r\n";
    let mut socket = begun(&f, request.as_bytes()).await;
    head(&mut socket).await;
    assert_echoes(&mut socket).await;
    f.proxy.set_bans([("2001:db8::/32".into(), u64::MAX)].into()).await;
    assert_eq!(rest(&mut socket).await, "");
    assert_eq!(ask("198.51.100.200").await.status, 200);
}

#[tokio::test]
async fn the_proxy_protocol_is_demanded_of_those_listed_and_read_from_no_others() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    let named = format!("{OFFICE}{GET}");
    assert!(raw(f.at, &named).await.starts_with("HTTP/1.1 400"));
    noticed(&f, "at web, 127.0.0.1 sends the PROXY protocol").await;
    web(&mut f).proxy_protocol = Some(vec!["127.0.0.1".parse().unwrap()]);
    f.send().await;
    assert!(raw(f.at, &named).await.contains("x-forwarded-for: 198.51.100.7\n"));
    assert!(raw(f.at, &format!("PROXY UNKNOWN\r\n{GET}")).await.contains("-for: 127.0.0.1\n"));
    assert!(raw(f.at, &format!("{OFFICE}{named}")).await.starts_with("HTTP/1.1 400"));
    assert_eq!(raw(f.at, GET).await, "");
    noticed(&f, "sends no valid header").await;

    site(&mut f, Some(PORT), vec![only("198.51.100.7", true)]).await;
    let stream = tls(begun(&f, OFFICE.as_bytes()).await, "app.test", "h2").await;
    let mut secure = Client::over(stream, true).await;
    let answer = secure.ask("GET app/", &[("x-forwarded-for", "10.0.0.1")]).await;
    assert!(answer.saw("x-forwarded-for: 198.51.100.7"), "{answer:?}");
    assert!(raw(f.at, &named).await.starts_with("HTTP/1.1 301"));
    let with_ssl =
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x14\xc6\x33\x64\x07bbbbccdd\x20\0\x05\x01\0\0\0\0";
    for header in [&with_ssl[..], OFFICE.replace(" 80", " 443").as_bytes()] {
        let answer = Client::over(begun(&f, header).await, false).await.ask("GET app/", &[]).await;
        assert!(answer.saw("x-forwarded-proto: https"), "{answer:?}");
    }
    f.proxy.set_bans([("198.51.100.7".into(), u64::MAX)].into()).await;
    assert_eq!(raw(f.at, &named).await, "");
    assert!(secure.send("GET app/", &[], whole("")).await.is_err());
}

#[tokio::test]
async fn a_router_for_tcp_admits_the_visitor_and_names_it_to_its_server() {
    let server = Task::deaf();
    let listener = server.bind().await;
    let mut f = Fixture::new(&[&server]).await;
    f.table.routers.clear();
    f.table.tcp_routers = vec![tcp_router("*", "web", TcpTls::None, "app")];
    f.pool("app").proxy_protocol = Some(1);
    f.send().await;
    let received = async || head(&mut listener.accept().await.unwrap().0).await;
    let direct = begun(&f, GET.as_bytes()).await;
    let (from, to) = (direct.local_addr().unwrap().port(), f.at.ip());
    assert_eq!(received().await, format!("PROXY TCP4 127.0.0.1 {to} {from} {PORT}\r\n{GET}"));

    web(&mut f).proxy_protocol = Some(vec!["127.0.0.1".parse().unwrap()]);
    f.table.tcp_routers[0].allowed = vec![vec!["198.51.100.7".parse().unwrap()]];
    f.send().await;
    assert_eq!(raw(f.at, &OFFICE.replace(".7", ".8")).await, "");
    let _relayed = begun(&f, format!("{OFFICE}{GET}").as_bytes()).await;
    assert_eq!(received().await, format!("{OFFICE}{GET}"));
}

#[tokio::test]
async fn a_router_for_tcp_leaves_out_a_server_with_the_wrong_answer_to_its_check() {
    let (good, bad) = (Task::new().await, Task::new().await);
    bad.counts.status.store(500, SeqCst);
    let mut f = Fixture::new(&[&good, &bad]).await;
    f.table.tcp_routers = vec![tcp_router("*", "web", TcpTls::None, "app")];
    let tcp =
        Some(TcpCheck { send: GET.into(), expect: "HTTP/1.1 200".into(), ..Default::default() });
    f.pool("app").health_check = Some(HealthCheck { tcp, timeout_ms: 9000, ..Default::default() });
    f.send().await;
    until("the checks", async || good.requests().min(bad.requests()) > 1).await;
    for _ in 0..16 {
        assert!(raw(f.at, GET).await.starts_with("HTTP/1.1 200"));
    }
}

#[tokio::test]
async fn a_login_of_a_connection_does_not_pass_to_the_next_visitor_of_a_cdn() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    web(&mut f).trusted = vec!["127.0.0.1".parse().unwrap()];
    f.send().await;
    let mut cdn = Client::one(f.at).await;
    cdn.ask("GET app/", &[("x-forwarded-for", "10.0.0.1"), ("authorization", "NTLM abc")]).await;
    for (visitor, connections) in [("10.0.0.1", 1), ("10.0.0.2", 2)] {
        cdn.ask("GET app/", &[("x-forwarded-for", visitor)]).await;
        assert_eq!(task.counts.accepted.load(SeqCst), connections);
    }
}
