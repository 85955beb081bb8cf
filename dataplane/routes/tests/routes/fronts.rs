//! Requests that come through a CDN or a load balancer.
use crate::cluster::*;
use shoal_routes::*;

#[test]
fn the_visitor_is_the_last_entry_that_is_no_front() {
    let fronts = Fronts::new(&["192.0.2.0/24", "0.0.0.0/0"].map(|text| text.parse().unwrap()));
    for (request, expected) in [
        ("a:b", "192.0.2.1"),
        ("x-forwarded-for:10.0.0.1,10.0.0.2,192.0.2.9", "10.0.0.2"),
        ("x-forwarded-for:10.0.0.1 x-forwarded-for:10.0.0.2:4711", "10.0.0.2"),
        ("x-forwarded-for:nonsense,[2001:db8::1]:4711", "2001:db8::1"),
        ("x-forwarded-for:::ffff:10.0.0.1", "10.0.0.1"),
        ("x-forwarded-for:10.0.0.1,unknown", "0.0.0.0"),
        ("x-real-ip:10.0.0.1 forwarded:for=10.0.0.1", "192.0.2.1"),
        ("x-forwarded-for:10.0.0.1 @203.0.113.9", "203.0.113.9"),
    ] {
        let url = format!("http://a/ {request}");
        let visitor = with_request(&url, |_, _, r| fronts.visitor(r.client, r.headers));
        assert_eq!(visitor.unwrap().to_string(), expected, "{request}");
    }
    let lists = |range: &str| fronts.is_listed([192, 0, 2, 1].into(), &[range.parse().unwrap()]);
    assert_eq!(["192.0.2.0/24", "192.0.0.0/8", "192.0.2.2"].map(lists), [true, false, false]);
}

#[test]
fn the_scheme_is_read_from_the_usual_header_first() {
    for (headers, expected) in [
        ("a:https", None),
        ("x-forwarded-proto:HTTPS,http", Some(true)),
        ("forwarded:for=a;Proto=\"https\"", Some(true)),
        ("cloudfront-forwarded-proto:https", Some(true)),
        ("x-forwarded-ssl:on x-forwarded-proto:http", Some(false)),
    ] {
        let said = with_request(&format!("http://a/ {headers}"), |_, _, r| says_https(r.headers));
        assert_eq!(said.unwrap(), expected, "{headers}");
    }
}

#[test]
fn a_request_whose_tls_has_ended_goes_where_it_would_be_redirected_and_loses_no_guard() {
    let services = services(
        "[shop]
        shoal.http.host=own
        [app]
        .routers.up.rule=Host(`pair`, `alone`)
        .routers.up.middlewares=up
        .routers.pair.rule=Host(`pair`) && !Path(`/hidden`)
        .routers.pair.middlewares=near
        .routers.pair.tls=true
        .routers.outer.rule=Host(`inner`)
        .routers.outer.middlewares=up,near
        .routers.inner.rule=Host(`inner`, `plain`)
        .routers.inner.tls=true
        .routers.plain.rule=Host(`plain`)
        .middlewares.up.redirectscheme.scheme=https
        .middlewares.near.ipallowlist.sourcerange=10.0.0.0/8
        .services.app.loadbalancer.server.port=80",
    );
    let moving = |settings: &Settings| {
        let matcher = Matcher::new(&compile(settings, &services, &[]));
        ["own", "pair", "pair/hidden", "alone", "inner", "plain"].map(|url| {
            let url = format!("http://{url}");
            let port =
                with_request(&url, |at, _, r| matcher.secure_port(at, r, |_| Some("websecure")));
            port == Some(Some(443))
        })
    };
    let mut settings = settings();
    assert_eq!(moving(&settings), [true, true, true, false, false, false]);
    settings.entry_points.get_mut("web").unwrap().redirect_to = Some("websecure".into());
    assert_eq!(moving(&settings), [true; 6]);
}

#[test]
fn a_tcp_service_has_a_health_check_and_the_proxy_protocol() {
    let config = b"tcp: {serversTransports: {told: {proxyProtocol: {version: 1} } } }";
    for (key, version) in [("proxyProtocol.version=2", 2), ("serversTransport=told@file", 1)] {
        let services = services(&format!(
            "[mail]
            traefik.tcp.routers.mail.rule=HostSNI(`*`)
            traefik.tcp.services.mail.loadbalancer.server.port=25
            traefik.tcp.services.mail.loadbalancer.healthCheck.interval=5s
            traefik.tcp.services.mail.loadbalancer.healthCheck.expect=220
            traefik.tcp.services.mail.loadbalancer.{key}"
        ));
        let table = compile(&settings(), &services, &[("c", Some(config))]);
        assert_problems(&table, &[]);
        let pool = table.pools["mail@tcp"].clone();
        let check = pool.health_check.unwrap();
        assert_eq!((pool.proxy_protocol, check.interval_ms), (Some(version), 5000));
        assert_eq!(check.tcp.unwrap().expect, "220");
    }
}
