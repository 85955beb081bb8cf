use crate::cluster::*;
use shoal_routes::*;

#[test]
fn a_router_takes_plain_requests_or_those_with_tls() {
    let table = table(
        "[atlas]
        traefik.enable=1
        .routers.plain.rule=Host(`plain.test`)
        .routers.atlas.rule=Host(`atlas.test`)
        .Routers.Atlas.entryPoints=web, websecure,
        .routers.atlas.TLS=True
        .routers.chart.rule=Host(`chart.test`)
        .routers.chart.tls=1
        .routers.chart.tls.certresolver=default
        .routers.books.rule=Host(`ledger.test`) || Host(`books.test`)
        .routers.books.entrypoints=websecure
        .routers.books.tls.certResolver=default
        .services.atlas.loadBalancer.server.port=8000",
    );
    assert_outcomes(
        &table,
        &[
            ("http://plain.test/", "atlas:8000"),
            ("https://plain.test/", "404"),
            ("https://atlas.test/", "atlas:8000"),
            ("http://atlas.test/", "404"),
            ("http://chart.test/", "atlas:8000"),
            ("https://chart.test/", "404"),
            ("https://books.test/", "atlas:8000"),
        ],
    );
    assert_eq!(certificates(&table), ["default: ledger.test books.test"]);
    assert_problems(&table, &[("atlas", "chart.tls: \"1\" turns TLS off")]);
}

#[test]
fn entry_points_give_redirection_tls_and_middlewares() {
    let mut settings = settings();
    settings.entry_points.get_mut("web").unwrap().redirect_to = Some("websecure".into());
    let secure = settings.entry_points.get_mut("websecure").unwrap();
    (secure.port, secure.resolver) = (8443, Some("default".into()));
    secure.middlewares = vec!["small@docker".into()];
    let services = services(
        "[pond]
        .routers.pond.rule=Host(`pond.test`)
        .routers.pond.middlewares=again
        .routers.own.rule=Host(`own.test`)
        .routers.own.tls=true
        .middlewares.small.compress=true
        .middlewares.again.retry.attempts=2
        .services.pond.loadbalancer.server.port=80",
    );
    let table = compile(&settings, &services, &[]);
    assert_outcomes(
        &table,
        &[
            ("http://pond.test/", "to-https@internal"),
            ("http://nobody.test/", "to-https@internal"),
            ("https://pond.test/", "small > again > pond:80"),
        ],
    );
    let to =
        Middleware::RedirectScheme { scheme: "https".into(), port: Some(8443), permanent: true };
    assert_eq!(table.routers[0].middlewares[0].1, to);
    assert_eq!(certificates(&table), ["default: pond.test"]);
}

#[test]
fn a_service_counts_if_it_is_enabled_and_meets_the_constraints() {
    let mut services = services(
        "[office_wiki]
        .services.wiki.loadbalancer.server.port=4567
        zone=out
        [database]
        [off]
        traefik.enable=false
        .services.off.loadbalancer.server.port=80
        [on]
        .services.on.loadbalancer.server.port=80
        traefik.constraint-label=public",
    );
    for service in &mut services[..2] {
        service.labels.remove(0);
    }
    let hosts = |settings: Settings| {
        let table = compile(&settings, &services, &[]);
        assert_problems(&table, &[]);
        table.routers.iter().map(|router| router.rule.clone()).collect::<Vec<_>>()
    };
    let all = Settings { exposed_by_default: true, ..settings() };
    let only = |text: &str| Settings { constraints: Some(text.into()), ..all.clone() };
    assert_eq!(hosts(settings()), ["Host(`on`)"]);
    assert_eq!(hosts(all.clone()), ["Host(`office-wiki`)", "Host(`on`)"]);
    assert_eq!(hosts(only("Label(`traefik.constraint-label`, `public`)")), ["Host(`on`)"]);
    assert_eq!(
        hosts(only("LabelRegex(`zone`, `^o`) && !Label(`a`, `b`)")),
        ["Host(`office-wiki`)"]
    );
}

#[test]
fn a_mistake_closes_its_router_is_named_and_lets_nothing_fall_to_a_wider_one() {
    for (label, cause) in [
        (
            ".routers.admin.midlewares=lock",
            "traefik.http.routers.admin.midlewares is not understood",
        ),
        (
            ".routers.admin.middlewares=lock",
            "admin.middlewares: no enabled service defines the middleware lock",
        ),
        (".routers.admin.middlewares=lock@file", "no config of the proxy defines"),
        (".routers.admin.middlewares=lock@consul", "only @swarm, @docker and @file"),
        (".routers.admin.service=nowhere", "admin.service: no enabled service defines the service"),
        (".routers.admin.service=api@internal", "no dashboard"),
        (".routers.admin.priority=high", "admin.priority: \"high\" is not a whole number"),
    ] {
        let table = table(&format!(
            "[app]
            .routers.front.rule=Host(`a`)
            .routers.admin.rule=Host(`a`) && PathPrefix(`/admin`)
            .services.app.loadbalancer.server.port=80
            {label}"
        ));
        assert_outcomes(&table, &[("http://a/admin", "closed"), ("http://a/", "app:80")]);
        assert_problems(&table, &[("app", cause)]);
    }
}

#[test]
fn a_service_that_lacks_something_is_told_what() {
    let port = ".services.a.loadbalancer.server.port=80";
    for (labels, expected, cause) in [
        (String::new(), "closed", "traefik.http.services.app.loadbalancer.server.port is missing"),
        (
            format!("{port}\n.services.b.loadbalancer.server.port=81"),
            "closed",
            "r.service is missing",
        ),
        (format!("{port}0000"), "closed", "\"800000\" is not a port"),
        (format!("{port}\n.router.r.middlewares=x"), "closed", "http.router.r.middlewares is not"),
        (format!("{port}\ntraefik.routers.r.middlewares=x"), "closed", "is not understood"),
        (
            format!("{port}\n.routers.r.entrypoints=https"),
            "404",
            "no \"https\", only web, websecure",
        ),
        (format!("{port}\n.routers.r.entrypoints=web,x"), "app:80", "there is no \"x\""),
        (format!("{port}\n.routers.r.tls.certresolver=le"), "404", "no resolver \"le\""),
        (format!("{port}\ntraefik.frontend.rule=Host:a\ntraefik.port=1"), "app:80", "Traefik 1"),
        (format!("{port}\ntraefik.udp.routers.u.service=a"), "app:80", "no UDP"),
        (format!("{port}\ntraefik.enable=yes"), "404", "neither true nor false"),
        (
            format!("{port}\n.middlewares.m.plugin.x.y=1"),
            "app:80",
            "m.plugin.x.y is not understood",
        ),
        (format!("{port}\n.routers.r.rule=Host(`a,b`)"), "404", "\"a,b\" is not a host name"),
    ] {
        let table = table(&format!("[app]\n.routers.r.rule=Host(`a`)\n{labels}"));
        assert_outcomes(&table, &[("http://a/", expected)]);
        assert_problems(&table, &[("app", cause)]);
    }
}

#[test]
fn middlewares_and_pools_are_shared_by_all_stacks() {
    let table = table(
        "[letter]
        .routers.a.rule=Host(`a`)
        .routers.a.middlewares=stamp, both@swarm
        .routers.a.service=base@docker
        .routers.b.rule=Host(`b`)
        .routers.b.middlewares=up@docker
        .routers.b.service=noop@internal
        [base]
        .middlewares.stamp.headers.customresponseheaders.X-Stamp=wax
        .middlewares.up.redirectscheme.scheme=https
        .middlewares.both.chain.middlewares=up,stamp
        .services.base.loadbalancer.server.port=1",
    );
    assert_outcomes(&table, &[("http://a/", "stamp > up > stamp > base:1"), ("http://b/", "up")]);
    assert_problems(&table, &[]);
    assert_eq!(Vec::from_iter(table.networks.keys()), ["base"]);
}

#[test]
fn the_network_is_that_of_the_label_or_the_settings_or_the_first_with_a_way_out() {
    let chosen = |label: &str, of_settings: Option<&str>, names: &[&'static str]| {
        let text = format!("[app]\n.services.a.loadbalancer.server.port=80\n{label}");
        let mut services = services(&text);
        services[0].labels.push(("com.docker.stack.namespace", "farm"));
        let of_name =
            |name: &&'static str| ServiceNetwork { internal: *name == "cellar", ..network(name) };
        services[0].networks = names.iter().map(of_name).collect();
        let settings = Settings { network: of_settings.map(String::from), ..settings() };
        let table = compile(&settings, &services, &[]);
        (table.networks.get("app").cloned().unwrap_or_default(), table.problems.len())
    };
    let all = ["cellar", "a", "b", "farm_c"];
    assert_eq!(chosen("traefik.swarm.network=cellar", Some("b"), &all), ("cellar".into(), 0));
    assert_eq!(chosen("traefik.docker.network=c", Some("b"), &all), ("farm_c".into(), 0));
    assert_eq!(chosen("traefik.docker.network=x", Some("b"), &all), ("b".into(), 1));
    assert_eq!(chosen("traefik.docker.lbswarm=true", Some("x"), &all), ("a".into(), 0));
    assert_eq!(chosen("", None, &["cellar"]), ("cellar".into(), 0));
    assert_eq!(chosen("", None, &[]), (String::new(), 1));
}

#[test]
fn a_wildcard_stands_for_the_names_below_it_if_it_can_be_proved() {
    let wanted = |resolver: &str| {
        certificates(&table(&format!(
            "[hive]
            .routers.a.rule=Host(`a.hive.test`, `a.b.hive.test`, `Other.test`) && !Host(`no.test`)
            .routers.a.tls.certresolver=default
            .routers.b.rule=Host(`other.test`)
            .routers.b.tls.certresolver=default
            .routers.z.rule=Host(`unused.test`)
            .routers.z.service=api@internal
            .routers.z.tls.certresolver={resolver}
            .routers.z.tls.domains[0].main=hive.test
            .routers.z.tls.domains[0].sans=*.hive.test
            .services.hive.loadbalancer.server.port=80"
        )))
    };
    assert_eq!(
        wanted("zone"),
        ["default: a.b.hive.test other.test", "zone: hive.test *.hive.test"]
    );
    assert_eq!(wanted("default")[0], "default: a.hive.test a.b.hive.test other.test");
}

#[test]
fn a_pool_has_its_scheme_cookie_and_health_check() {
    let table = table(
        "[app]
        .services.app.loadbalancer.server.port=50051
        .services.app.loadbalancer.server.scheme=h2c
        .services.app.loadbalancer.passhostheader=false
        .services.app.loadbalancer.responseforwarding.flushinterval=1ms
        .services.app.loadbalancer.sticky=true
        .services.app.loadbalancer.sticky.cookie.name=Seat
        .services.app.loadbalancer.sticky.cookie.httpOnly=true
        .services.app.loadbalancer.sticky.cookie.samesite=lax
        .services.app.loadbalancer.healthcheck.path=/pulse?deep=1
        .services.app.loadbalancer.healthcheck.interval=1m30s
        .services.app.loadbalancer.healthcheck.timeout=2
        [other]
        .services.other.loadbalancer.server.port=80
        .services.other.loadbalancer.sticky.cookie=true",
    );
    let check = HealthCheck {
        path: "/pulse?deep=1".into(),
        interval_ms: 90_000,
        timeout_ms: 2000,
        ..HealthCheck::default()
    };
    assert_eq!(
        table.pools["app"],
        Pool {
            servers: vec![Server::Tasks { service: "app".into(), port: 50051 }],
            scheme: Scheme::H2c,
            proxy_protocol: None,
            replaces_host: true,
            sticky: Some(Cookie {
                name: "Seat".into(),
                attributes: "; Path=/; HttpOnly; SameSite=Lax".into()
            }),
            health_check: Some(check),
            skips_verify: None,
            own_host: None,
        }
    );
    let name = &table.pools["other"].sticky.as_ref().unwrap().name;
    assert!(name.starts_with('_') && name.len() == 6, "{name}");
}

#[test]
fn five_thousand_services_each_find_their_requests() {
    let text: String = (0..5000)
        .map(|n| format!("[s{n}]\n.routers.r{n}.rule=Host(`h{n}.test`)\n.routers.r{n}.tls.certresolver=default\n.services.s{n}.loadbalancer.server.port=80\n"))
        .collect();
    let table = table(&text);
    assert_eq!((table.certificates.len(), table.networks.len()), (5000, 5000));
    let matcher = Matcher::new(&table);
    for n in 0..5000 {
        let place =
            with_request(&format!("https://h{n}.test/"), |p, tls, r| matcher.http(p, tls, r));
        assert_eq!(table.routers[place.unwrap().unwrap()].origin, format!("s{n}"));
    }
}
