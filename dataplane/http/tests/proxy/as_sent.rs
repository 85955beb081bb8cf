//! A request arrives as it was sent. The checks that take an address also run between services.
use crate::{clients::*, echo::*, fixture::*};
use hyper::body::Frame;
use shoal_routes::{Middleware, Router};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn get(target: &str, fields: &str) -> String {
    format!("GET {target} HTTP/1.1\r\nHost: app.test\r\n{fields}\r\n")
}

/// With routers as Shoal's own labels make them.
async fn own(task: &Task) -> Fixture {
    let mut f = Fixture::new(&[task]).await;
    f.table.routers.iter_mut().for_each(|router| router.name = "app@shoal".into());
    f.send().await;
    f
}

/// All requests are sent at once, with bodies that look like heads.
pub(crate) async fn assert_heads_arrive(at: SocketAddr) {
    let targets =
        ["/a?b={\"c\":<d>}#e", "/<a>/`b`/\"|^\\", "/\u{e9}?\u{ff}", "//a//b/../%7e%2f/.", "/"];
    let many = (0..1000).map(|number| format!("X-{number}: v"));
    let spelt = ["SOAPAction: a", "x-lower: b", "Sec-WebSocket-Key: c", "Expect: 100-continue"];
    let fields: Vec<_> = many.chain(spelt.map(str::to_owned)).collect();
    let (inner, mut line) = ("GET /<> HTTP/1.1\r\n\r\n", Line::to(at).await);
    let bodies = [
        format!("Content-Length: 20\r\n\r\n{inner}"),
        format!("Transfer-Encoding: chunked\r\n\r\n14\r\n{inner}\r\n0\r\n\r\n"),
    ];
    let cases = targets.into_iter().zip([1000, 0, 890, 905, 906]);
    let requests = cases.clone().zip(bodies.iter().cycle()).map(|((target, first), body)| {
        let fields = fields[first..].join("\r\n");
        format!("PUT {target} HTTP/1.1\r\nHost: app.test\r\n{fields}\r\n{body}")
    });
    line.say(&requests.collect::<String>()).await;
    for (target, first) in cases {
        let got = line.answer().await.echoed();
        assert_eq!((&*got.first, &*got.body), (&*format!("PUT {target} HTTP/1.1"), inner));
        assert_eq!(fields[first..].iter().find(|field| !got.fields.contains(field)), None);
    }
    let switch = get("/", "Connection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 2\r\n") + "{}";
    let answer = line.ask(&(switch + &get("/<early>", ""))).await;
    assert_eq!((answer.field("interim"), &*answer.echoed().body), (Some("101"), "{}"));
    assert_eq!(line.answer().await.echoed().first, "GET /<early> HTTP/1.1");
}

#[tokio::test]
async fn targets_names_many_headers_and_a_switch_with_a_body_arrive_unchanged() {
    assert_heads_arrive(own(&echoing().await).await.at).await;
}

#[tokio::test]
async fn a_raw_target_of_http2_arrives_unchanged() {
    let f = own(&echoing().await).await;
    let mut stream = tcp(f.at).await;
    let start = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let request = b"\0\0\x13\x01\x05\0\0\0\x01\x82\x86\x04\x05/<?\"\xff\x41\x08app.test";
    stream.write_all(&[&start[..], request].concat()).await.unwrap();
    let mut got = Vec::new();
    while !got.ends_with(b"GET /<?\"\xff HTTP/1.1") {
        got.push(tokio::time::timeout(PATIENCE, stream.read_u8()).await.unwrap().unwrap());
    }
}

#[tokio::test]
async fn behind_own_labels_a_websocket_has_the_scheme_of_its_page() {
    let f = own(&echoing().await).await;
    let request = get("/", "Connection: Upgrade\r\nUpgrade: websocket\r\n");
    let got = Line::to(f.at).await.ask(&request).await.echoed();
    assert_eq!(got.field("x-forwarded-proto"), Some("http"));
}

#[tokio::test]
async fn a_client_does_not_choose_the_spelling_of_what_the_proxy_sets() {
    let mut f = Fixture::new(&[&echoing().await]).await;
    let (response, secure_response, secure_signs) = Default::default();
    let request = vec![("X-Role".into(), "guest".into())];
    let sets = Middleware::Headers { request, response, secure_response, secure_signs };
    f.route("app", "app", vec![sets]).await;
    let request = get("/", "x-rOLE: root\r\nx-fORWARDED-proto: https\r\nx-oWN: 1\r\n");
    let got = Line::to(f.at).await.ask(&request).await.echoed();
    for field in ["X-Role: guest", "X-Forwarded-Proto: http", "x-oWN: 1"] {
        assert!(got.fields.contains(&field.into()), "{got:?}");
    }
}

#[tokio::test]
async fn raw_paths_are_cleaned_where_a_server_might_read_them_as_guarded_ones() {
    let mut f = Fixture::new(&[&echoing().await]).await;
    f.settings.entry_points.get_mut("web").unwrap().raw_paths = true;
    let closed = Router {
        rule: "Host(`app.test`) && (PathPrefix(`/admin/`) || Path(`/a/key`))".into(),
        closed: Some("it is guarded".into()),
        ..f.table.routers[0].clone()
    };
    f.table.routers.insert(0, closed);
    f.send().await;
    for (sent, arrives) in [
        ("//x//http://y/%7e%2f<", Some("//x//http://y/%7e%2f<")),
        ("//admin/", None),
        ("/a//key", None),
        ("/x/../admin/", None),
        ("/admin/../x", Some("/x")),
        ("/admin/%2e%2E/<", Some("/%3C")),
        ("/a//../key", Some("/key")),
        ("//x/admin/", Some("/x/admin/")),
        ("/\\x/admin/", Some("/%5Cx/admin/")),
        ("/a/key#", None),
        ("/x#/../admin/", Some("/x")),
    ] {
        let got = Line::to(f.at).await.ask(&get(sent, "")).await.echoed();
        assert_eq!(got.first.split(' ').nth(1), arrives, "{sent}");
    }
}

#[tokio::test]
async fn behind_buffering_a_body_of_any_size_has_a_length() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    f.route("app", "app", vec![Middleware::Buffering { max_request: 0, max_response: 0 }]).await;
    let text: String = (0..500_000).map(|number| format!("{number} ")).collect();
    for mut client in [Client::one(f.at).await, Client::two(f.at).await] {
        for length in [0, 9, 1 << 20, text.len()] {
            let (sender, body) = fed();
            sender.send(Frame::data(text[..length].to_owned().into())).unwrap();
            drop(sender);
            let answer = client.post("app/", body).await;
            assert!(answer.saw(&format!("content-length: {length}")), "{length}");
            assert!(answer.text().ends_with(&text[..length]), "{length}");
        }
    }
}
