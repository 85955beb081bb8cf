use crate::cluster::*;
use shoal_routes::*;

fn of_rule(rule: &str) -> RouteTable {
    table(&format!("[app]\n.services.app.loadbalancer.server.port=80\n.routers.app.rule={rule}"))
}

#[test]
fn rules_of_both_versions_match_what_they_match_in_traefik() {
    // Each rule, a request that it matches, and one that it does not.
    let cases = [
        ("Host(`Shop.Test`)", "http://SHOP.test.:8080/", "http://www.shop.test/"),
        ("host(\"shop.test.\")", "http://shop.test/", "http://shop.tes/"),
        ("Host(`*.shop.test`)", "http://a.shop.test/", "http://a.b.shop.test/"),
        ("Host(`::1`)", "http://[::1]:80/", "http://[::2]/"),
        ("Host(`a`, `b`,)", "http://b/", "http://c/"),
        ("HostHeader(`a`)", "http://a/", "http://b/"),
        (r"HostRegexp(`^[a-z]{2}\.test$`)", "http://AB.test/", "http://abc.test/"),
        (r"HostRegexp(`[\w-.]+\.test`)", "http://a-b.c.test.x/", "http://test/"),
        (r"HostRegexp(`^\p{Ll}+$`)", "http://abc/", "http://a1/"),
        ("HostRegexp(`{n:[a-z]{2}}.test`)", "http://ab.test/", "http://abxtest/"),
        ("HostRegexp(`{n}.test`)", "http://a.test/", "http://a.b.test/"),
        ("HostRegexp(`a.test`) || HostRegexp(`{n:b|c}.test`)", "http://c.test/", "http://xa.test/"),
        ("Path(`/a`)", "http://h/%61", "http://h/a/"),
        ("Path(`/a`, `/b/{id:[0-9]+}`)", "http://h/b/12", "http://h/b/12/c"),
        ("PathPrefix(`/api`)", "http://h/apiary", "http://h/API"),
        ("PathPrefix(`/{x:(a|b)}/`)", "http://h/b/c", "http://h/c/b/"),
        ("PathPrefix(`/café x`)", "http://h/caf%c3%a9%20x", "http://h/cafe"),
        ("Path(`/a%2Fb`)", "http://h/a%2fb", "http://h/a/b"),
        (r"PathRegexp(`\.(png|jpg)$`)", "http://h/a.png", "http://h/apng"),
        (r"PathRegexp(`^/\Qa.b\E/x{$`)", "http://h/a.b/x%7B", "http://h/axb/x%7B"),
        (r"PathRegexp(`^/[]a[&&]+$`)", "http://h/]a[&", "http://h/b"),
        ("Method(`put`)", "PUT http://h/", "http://h/"),
        ("Method(`GET`, `HEAD`)", "HEAD http://h/", "PUT http://h/"),
        ("Header(`X-A`, `1`)", "http://h/ x-a:2 x-a:1", "http://h/ x-a:11"),
        ("Headers(`A`, `1`, `B`, `2`)", "http://h/ a:1 b:2", "http://h/ a:1"),
        ("HeaderRegexp(`A`, `^x`)", "http://h/ a:xy", "http://h/ a:yx"),
        ("HeadersRegexp(`A`, `x`)", "http://h/ a:yx", "http://h/"),
        ("Query(`a b`, `c&d`)", "http://h/?x&a+b=c%26d", "http://h/?a+b=c&d"),
        ("Query(`a`)", "http://h/?a", "http://h/?a=1"),
        ("Query(`a=1`, `b={n:[0-9]+}`)", "http://h/?b=22&a=1", "http://h/?a=1&b=2x"),
        ("QueryRegexp(`a`, `^(x|y)$`)", "http://h/?a=z&a=y", "http://h/?b=x"),
        ("ClientIP(`10.0.0.0/8`)", "http://h/ @::ffff:10.1.2.3", "http://h/ x-real-ip:10.0.0.1"),
        ("ClientIP(`10.0.0.1`, `fd00::/8`)", "http://h/ @fd00::1", "http://h/ @10.0.0.2"),
        ("Host(`a`) || Host(`b`) && Path(`/x`)", "http://a/y", "http://b/y"),
        ("(Host(`a`) || Host(`b`)) && Path(`/x`)", "http://b/x", "http://a/y"),
        ("Host(`a`) || Path(`/x`)", "http://b/x", "http://b/y"),
        ("!Host(`a`)", "http://b/", "http://a/"),
        ("!(Host(`a`) && !Path(`/x`))", "http://a/x", "http://a/y"),
    ];
    for (rule, yes, no) in cases {
        let table = of_rule(rule);
        assert_problems(&table, &[]);
        assert_outcomes(&table, &[(yes, "app:80"), (no, "404")]);
    }
}

#[test]
fn a_wrong_rule_is_named_with_its_cause() {
    let deep = format!("{}Host(`a`){}", "(".repeat(5000), ")".repeat(5000));
    let long = vec!["Host(`a`)"; 2000].join("||");
    for (rule, cause) in [
        ("Host('a')", "backticks or double quotes"),
        ("Host(`a)", "not closed"),
        ("Host(``)", "empty string"),
        ("Host(`a`) & Path(`/`)", "expected && or ||"),
        ("Host:a", "a matcher such as"),
        ("Hots(`a`)", "no matcher Hots"),
        ("HostSNI(`a`)", "no matcher HostSNI for HTTP"),
        ("Host(`bücher.test`)", "xn--"),
        ("Path(`a`)", "does not start with /"),
        ("PathRegexp(`(`)", "not a regular expression: unclosed group"),
        ("PathRegexp(`((a{99}){99}){99}`)", "size limit"),
        ("Path(`/{a:b`)", "not balanced"),
        ("Header(`a`)", "a name and a value"),
        ("ClientIP(`10.1`)", "not an address"),
        (&deep, "nested more than 32"),
        (&long, "longer than 16384"),
    ] {
        let table = of_rule(rule);
        assert_problems(&table, &[("app", cause)]);
        assert!(table.problems[0].what.starts_with("traefik.http.routers.app.rule: "));
        assert_outcomes(&table, &[("http://a/", "404")]);
    }
}

#[test]
fn the_longer_rule_wins_unless_a_priority_is_given() {
    let table = table(
        r"[any]
        .routers.any.rule=HostRegexp(`^[a-z]+\.cafe\.test$`)
        .services.any.loadbalancer.server.port=80
        [named]
        .routers.menu.rule=Host(`menu.cafe.test`)
        .routers.till.rule=Host(`till.cafe.test`)
        .routers.till.priority=200
        .routers.rest.rule=PathPrefix(`/`) || PathPrefix(`/a/rule/that/is/the/longest`)
        .routers.rest.priority=-5
        .services.named.loadbalancer.server.port=80
        [below]
        .routers.below.rule=Host(`*.cafe.test`) && PathPrefix(`/below/all/hosts`)
        .services.below.loadbalancer.server.port=80",
    );
    assert_outcomes(
        &table,
        &[
            ("http://menu.cafe.test/", "any:80"),
            ("http://menu.cafe.test/below/all/hosts", "below:80"),
            ("http://till.cafe.test/below/all/hosts", "named:80"),
            ("http://other/", "named:80"),
        ],
    );
}

#[test]
fn a_router_may_say_that_its_rule_is_of_version_2() {
    let table = table(
        "[app]
        .routers.app.rule=HostRegexp(`a.test`)
        .routers.app.ruleSyntax=v2
        .services.app.loadbalancer.server.port=80",
    );
    assert_outcomes(&table, &[("http://a.test/", "app:80"), ("http://xa.test/", "404")]);
}

#[test]
fn connections_find_their_routers_by_name_and_before_or_after_https() {
    let mut settings = settings();
    settings.entry_points.insert("queue".into(), EntryPoint { port: 5700, ..Default::default() });
    let services = services(
        "[yard]
        traefik.tcp.routers.queue.rule=HostSNI(`*`)
        traefik.tcp.routers.queue.entrypoints=queue
        traefik.tcp.routers.near.rule=ClientIP(`10.0.0.0/8`)
        traefik.tcp.routers.near.entrypoints=queue
        traefik.tcp.routers.near.middlewares=near
        traefik.tcp.middlewares.near.ipwhitelist.sourcerange=10.0.0.1
        traefik.tcp.routers.safe.rule=HostSNI(`safe.test`, `site.test`)
        traefik.tcp.routers.safe.entrypoints=websecure
        traefik.tcp.routers.safe.tls.passthrough=true
        traefik.tcp.routers.rest.rule=HostSNI(`*`)
        traefik.tcp.routers.rest.entrypoints=websecure
        traefik.tcp.routers.rest.tls=true
        traefik.tcp.routers.db.rule=HostSNI(`db.test`)
        traefik.tcp.routers.db.entrypoints=websecure
        traefik.tcp.routers.db.tls.certresolver=default
        traefik.tcp.services.yard.loadbalancer.server.port=5600
        [site]
        shoal.http.host=site.test",
    );
    let table = compile(&settings, &services, &[]);
    assert_problems(&table, &[]);
    let matcher = Matcher::new(&table);
    let router = |point, sni, client: &str| {
        matcher.tcp(point, sni, client.parse().unwrap()).map(|place| &table.tcp_routers[place])
    };
    for (point, sni, client, expected) in [
        ("queue", None, "192.0.2.1", Some(("queue", TcpTls::None))),
        ("queue", None, "10.0.0.2", Some(("near", TcpTls::None))),
        ("websecure", Some("SAFE.test"), "::1", Some(("safe", TcpTls::Passthrough))),
        ("websecure", Some("db.test"), "::1", Some(("db", TcpTls::Terminate))),
        ("websecure", Some(""), "::1", Some(("rest", TcpTls::Terminate))),
        ("websecure", Some("site.test"), "::1", None),
        ("websecure", None, "::1", None),
    ] {
        assert_eq!(router(point, sni, client).map(|r| (r.name.as_str(), r.tls)), expected);
    }
    let near = router("queue", None, "10.0.0.2").unwrap();
    assert_eq!(near.allowed, [["10.0.0.1/32".parse().unwrap()]]);
    assert_eq!(servers(&table, near.pool.as_ref().unwrap()), "yard:5600");
    assert_eq!(certificates(&table), ["default: db.test", "default: site.test"]);
    let kinds = ["queue", "websecure", "web"].map(|p| (matcher.has_tcp(p), matcher.is_tcp_only(p)));
    assert_eq!(kinds, [(true, true), (true, false), (false, false)]);
}

#[test]
fn a_tcp_router_is_closed_by_a_name_without_tls_and_by_an_unknown_middleware() {
    let table = table(
        "[db]
        traefik.tcp.routers.a.rule=HostSNI(`db.test`)
        traefik.tcp.routers.b.rule=HostSNI(`*`)
        traefik.tcp.routers.b.middlewares=few
        traefik.tcp.middlewares.few.inflightconn.amount=3
        traefik.tcp.services.db.loadbalancer.server.port=5432",
    );
    assert_problems(&table, &[("db", "has no name"), ("db", "few.inflightconn.amount is not")]);
    assert!(!Matcher::new(&table).has_tcp("web"));
    assert!(table.networks.is_empty());
}

#[test]
fn an_explanation_tells_of_each_router_of_the_host_why_it_gets_the_request_or_not() {
    let table = table(
        "[zoo]
        .routers.admin.rule=Host(`zoo.test`) && PathPrefix(`/admin`) && Method(`GET`)
        .routers.secure.rule=Host(`zoo.test`) && PathPrefix(`/api/o`)
        .routers.secure.tls=true
        .routers.api.rule=Host(`zoo.test`) && PathPrefix(`/api`)
        .routers.side.rule=Host(`zoo.test`) && Method(`GET`)
        .routers.side.entrypoints=websecure
        .routers.front.rule=Host(`zoo.test`)
        .routers.other.rule=Host(`other.test`)
        .services.zoo.loadbalancer.server.port=80",
    );
    let told = with_request("http://zoo.test/api/owls", |p, tls, r| explain(&table, p, tls, r));
    let told = told.unwrap();
    let line =
        |one: &Attempt| format!("{} {}: {}", table.routers[one.router].name, one.matched, one.why);
    assert_eq!(
        told.attempts.iter().map(line).collect::<Vec<_>>(),
        [
            "admin false: PathPrefix(`/admin`) does not match",
            "secure false: it takes only requests with TLS",
            "api true: Host(`zoo.test`) matches, PathPrefix(`/api`) matches",
            "side false: it is only at websecure",
            "front false: it matches, but api comes first",
        ]
    );
    assert_eq!((told.router, told.for_other_hosts), (Some(2), 1));
}

#[test]
fn a_closed_tcp_router_keeps_its_connections_from_an_open_one_and_leaves_http_alone() {
    let table = table(
        "[db]
        traefik.tcp.routers.near.rule=ClientIP(`10.0.0.0/8`)
        traefik.tcp.routers.near.entrypoint=websecure
        traefik.tcp.routers.all.rule=HostSNI(`*`)
        traefik.tcp.routers.all.entrypoints=websecure
        traefik.tcp.services.db.loadbalancer.server.port=5432",
    );
    let found = |point| Matcher::new(&table).tcp(point, None, "10.0.0.1".parse().unwrap());
    assert_eq!(found("websecure").map(|place| &table.tcp_routers[place].pool), Some(&None));
    assert_eq!(found("web"), None);
}

#[test]
fn a_wrong_rule_of_a_router_with_middlewares_closes_its_hosts() {
    for rule in ["(Host(`a`) || Host(`b`)) && PathPrefx(`/x`)", "Host(`a`) && !Host(`c`) && (/x"] {
        let table = table(&format!(
            "[app]
            .routers.front.rule=Host(`a`, `c`)
            .routers.admin.rule={rule}
            .routers.admin.middlewares=door
            .middlewares.door.basicauth.users={USER}
            .services.app.loadbalancer.server.port=80"
        ));
        assert_outcomes(&table, &[("http://a/x", "closed"), ("http://c/x", "app:80")]);
        assert_problems(&table, &[("app", "it stands for Host(`a`)")]);
    }
}
