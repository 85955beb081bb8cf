use crate::cluster::*;
use shoal_routes::{Middleware::*, *};

/// A router with the middleware `m`, whose keys are separated by ` | `.
fn with(keys: &str) -> RouteTable {
    let keys: String = keys.split(" | ").map(|key| format!(".middlewares.m.{key}\n")).collect();
    table(&format!(
        "[app]\n.routers.r.middlewares=m\n.services.app.loadbalancer.server.port=80\n{keys}"
    ))
}

fn pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
    list.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

#[test]
fn each_middleware_is_read_with_traefiks_defaults() {
    let hashes = [
        ("otto", "$2y$05$98t/C4zu2.d59LLmZ4IYI.gmdHGDG2PaHLzjpYYMn/BiNeZ5XJejO"),
        ("ruth", "{SHA}y9d312Fly0QUIX09fVAQgBZRSeQ="),
        USER.split_once(':').unwrap(),
    ];
    let users = format!(
        "basicauth.users={}",
        hashes.map(|(n, hash)| format!("{n}:{hash}")).join(", \r").replacen(",", "", 1)
    );
    let ranges = vec!["10.0.0.0/8".parse().unwrap(), "::1/128".parse().unwrap()];
    for (keys, expected) in [
        (
            &*users,
            BasicAuth {
                users: pairs(&hashes),
                realm: "traefik".into(),
                removes_header: false,
                user_header: None,
            },
        ),
        (
            "ipWhiteList.sourceRange=10.0.0.0/8, ::1 | ipWhiteList.ipStrategy.depth=2",
            IpAllowList {
                ranges: ranges.clone(),
                client: ClientAddress::Forwarded(1),
                by_visitor_alone: false,
                status: 403,
            },
        ),
        (
            "ratelimit.sourceCriterion.ipStrategy.excludedIPs=10.0.0.0/8,::1",
            RateLimit {
                average: 0,
                period_ms: 1000,
                burst: 1,
                by: RateKey::Client(ClientAddress::ForwardedExcept(ranges)),
            },
        ),
        (
            "redirectscheme.scheme=https | redirectscheme.port=8443",
            RedirectScheme { scheme: "https".into(), port: Some(8443), permanent: false },
        ),
        (
            r"redirectregex.regex=^/(\d{1,2}) | redirectregex.replacement=/${1} | redirectregex.permanent=1",
            RedirectRegex {
                regex: "^/([0-9]{1,2})".into(),
                replacement: "/${1}".into(),
                permanent: true,
            },
        ),
        ("stripprefix.prefixes=/a/,/é", StripPrefix(vec!["/a/".into(), "/%C3%A9".into()])),
        ("stripprefixregex.regex=/[a-z]+/", StripPrefixRegex(vec!["/[a-z]+/".into()])),
        ("addprefix.prefix=/v4", AddPrefix("/v4".into())),
        (
            "replacepath.path=/$1",
            ReplacePathRegex { regex: "(?s)^.*$".into(), replacement: "/$$1".into() },
        ),
        (
            "compress=true",
            Compress {
                min_bytes: 1024,
                excluded: vec![],
                included: vec![],
                codings: vec!["gzip".into(), "zstd".into()],
            },
        ),
        (
            "compress.excludedcontenttypes=Text/CSV | compress.encodings=br,zstd",
            Compress {
                min_bytes: 1024,
                excluded: vec!["text/csv".into()],
                included: vec![],
                codings: vec!["zstd".into()],
            },
        ),
        (
            "buffering.maxRequestBodyBytes=5 | buffering.memRequestBodyBytes=2",
            Buffering { max_request: 5, max_response: 0 },
        ),
        (
            "errors.status=404,500-504 | errors.service=app@swarm | errors.query=/{status}?u={url}",
            Errors {
                statuses: vec![(404, 404), (500, 504)],
                pool: "app".into(),
                query: "/{status}?u={url}".into(),
                rewrites: vec![],
            },
        ),
        (
            "ratelimit.average=6 | ratelimit.period=1m | ratelimit.sourcecriterion.requesthost=true",
            RateLimit {
                average: 6,
                period_ms: 60_000,
                burst: 1,
                by: RateKey::Header("Host".into()),
            },
        ),
        ("retry.attempts=4 | retry.initialinterval=100ms", Retry { attempts: 4, interval_ms: 100 }),
    ] {
        let table = with(keys);
        assert_problems(&table, &[]);
        assert_eq!(table.routers[0].middlewares, [("m".into(), expected)]);
    }
}

#[test]
fn the_keys_for_security_become_headers_below_the_custom_ones() {
    let keys = [
        "customRequestHeaders.X-Debug=",
        "customResponseHeaders.referrer-policy=origin",
        "referrerPolicy=no-referrer",
        "frameDeny=true",
        "customFrameOptionsValue=SAMEORIGIN",
        "contentTypeNosniff=true",
        "browserXssFilter=false",
        "stsSeconds=60",
        "stsPreload=true",
        "stsIncludeSubdomains=true",
        "SSLRedirect=true",
        "sslProxyHeaders.X-Forwarded-Proto=https",
        "accessControlAllowOriginList=https://a, https://b",
        "accessControlAllowMethods=GET, PUT",
        "accessControlAllowCredentials=true",
        "allowedHosts=a",
        "hostsProxyHeaders=X-Forwarded-Host",
    ];
    let table = with(&keys.map(|key| format!("headers.{key}")).join(" | "));
    assert_eq!(
        Vec::from_iter(table.routers[0].middlewares.iter().map(|(_, step)| step.clone())),
        [
            Cors {
                origins: vec!["https://a".into(), "https://b".into()],
                origin_regexes: vec![],
                preflight: pairs(&[
                    ("Access-Control-Allow-Credentials", "true"),
                    ("Access-Control-Allow-Methods", "GET,PUT"),
                    ("Access-Control-Max-Age", "0")
                ]),
                response: pairs(&[("Access-Control-Allow-Credentials", "true")]),
                varies: false,
            },
            RedirectScheme { scheme: "https".into(), port: None, permanent: true },
            Headers {
                request: pairs(&[("X-Debug", "")]),
                response: pairs(&[
                    ("referrer-policy", "origin"),
                    ("X-Frame-Options", "SAMEORIGIN"),
                    ("X-Content-Type-Options", "nosniff")
                ]),
                secure_response: pairs(&[(
                    "Strict-Transport-Security",
                    "max-age=60; includeSubDomains; preload"
                )]),
                secure_signs: pairs(&[("X-Forwarded-Proto", "https")]),
            },
            AllowedHosts { hosts: vec!["a".into()], headers: vec!["X-Forwarded-Host".into()] },
        ]
    );
}

#[test]
fn a_middleware_that_cannot_be_obeyed_closes_its_router() {
    for (keys, cause) in [
        ("basicauth.users=ines:plum", "the hash of \"ines\" is not bcrypt"),
        ("basicauth.users=ines:$$apr1$$k3Jq8wZp$$plum", "doubled only in stack files"),
        ("basicauth.users=ines:$2y$31$plum", "cost"),
        ("basicauth.users=", "basicauth.users is missing"),
        ("basicauth.user=plum", "basicauth.user is not understood"),
        ("basicauth.usersfile=/users", "reads no files"),
        ("ipallowlist.sourcerange=10.0.0.0/33", "not an address or subnet"),
        ("ipallowlist.sourcerange=::1 | ipallowlist.ipstrategy.ipv6subnet=64", "ipv6subnet is not"),
        ("headers.customrequestheaders.A B=1", "not a valid header name"),
        ("headers.customrequestheaders.A=\u{1}plum", "control character"),
        ("headers.customresponseheaders.Content-Length=1", "the length of a body"),
        ("headers.accesscontrolalloworiginlistregex=(", "not a regular expression"),
        ("forwardauth.address=auth:80", "not a URL"),
        ("forwardauth.address=http://a:plum@auth/", "user's name"),
        ("forwardauth.address=http://auth:99999/", "not a port"),
        ("forwardauth.address=http://auth | forwardauth.forwardbody=true", "not supported"),
        ("chain.middlewares=m,m", "contains itself"),
        ("compress=true | retry.attempts=1", "both compress and retry"),
        ("errors.status=500 | errors.service=pages", "defines the service pages"),
        ("circuitbreaker.expression=x", "m.circuitbreaker.expression is not understood"),
    ] {
        let table = with(keys);
        assert_problems(&table, &[("app", cause)]);
        assert_outcomes(&table, &[("http://app/", "closed")]);
        assert!(!format!("{table:?}").contains("plum"), "{table:?} shows a secret");
    }
}

#[test]
fn the_address_of_forwardauth_leads_to_tasks_if_it_names_a_service() {
    let asked = |address: &str| {
        let mut services = services(&format!(
            "[app]
            .routers.r.middlewares=m
            .middlewares.m.forwardauth.address={address}
            .services.app.loadbalancer.server.port=80
            [far_auth]
            traefik.enable=false
            [club_auth]
            traefik.enable=false
            [other_a.b]
            traefik.enable=false"
        ));
        services[1].networks = vec![ServiceNetwork {
            aliases: vec!["auth", "far", "twin", "sso.example"],
            ..network("far")
        }];
        services[3].labels.push(("com.docker.stack.namespace", "other"));
        services[2].networks[0].aliases = vec!["auth"];
        services[3].networks = vec![ServiceNetwork { aliases: vec!["twin"], ..network("other") }];
        let table = compile(&settings(), &services, &[]);
        match &table.routers[0].middlewares[..] {
            [(_, ForwardAuth { pool, host, path, .. })] => {
                format!("{} {host}{path} {}", servers(&table, pool), table.networks.len())
            }
            _ => table.problems[0].what.clone(),
        }
    };
    assert_eq!(asked("http://club_auth:4000/c?d=1"), "club_auth:4000 club_auth:4000/c?d=1 2");
    assert_eq!(asked("http://tasks.far_auth"), "far_auth:80 tasks.far_auth/ 2");
    assert_eq!(asked("http://auth"), "club_auth:80 auth/ 2");
    assert_eq!(asked("http://auth.far"), "far_auth:80 auth.far/ 2");
    assert_eq!(asked("http://far?a"), "far_auth:80 far/?a 2");
    assert_eq!(asked("https://sso.example"), "outside sso.example:443 sso.example/ 1");
    assert_eq!(asked("http://[fd00::1]:9"), "outside fd00::1:9 [fd00::1]:9/ 1");
    assert_eq!(asked("http://other_a.b.other"), "other_a.b:80 other_a.b.other/ 2");
    assert_eq!(asked("http://other_a.b"), "outside other_a.b:80 other_a.b/ 1");
    assert!(asked("http://twin").contains("several services have the alias twin"));
}

#[test]
fn the_keys_for_a_login_page_are_read_from_labels_and_configs() {
    let config = "http:\n middlewares:\n  m:\n   errors:\n    status: [401-403]\n    \
                  service: app@swarm\n    statusRewrites: {400-499: 404, 401: 302}";
    let app = "[app]\n.routers.r.middlewares=m@file\n.services.app.loadbalancer.server.port=80";
    let table = compile(&settings(), &services(app), &[("c", Some(config.as_bytes()))]);
    let [(_, Errors { rewrites, .. })] = &table.routers[0].middlewares[..] else {
        panic!("{table:?}")
    };
    assert_eq!(rewrites, &[((401, 401), 302), ((400, 499), 404)]);
    let table = with("forwardauth.address=http://app | forwardauth.authSigninURL=/in");
    let step = &table.routers[0].middlewares[0].1;
    assert!(matches!(step, ForwardAuth { signin_url: Some(url), .. } if url == "/in"));
}

#[test]
fn credentials_for_all_origins_get_a_warning() {
    let all = "headers.accessControlAllowOriginList=*";
    assert_problems(&with(all), &[]);
    let table = with(&format!("{all} | headers.accessControlAllowCredentials=true"));
    assert_problems(&table, &[("app", "every site can read")]);
    assert_eq!(table.routers[0].closed, None);
}
