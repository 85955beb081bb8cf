use crate::cluster::*;
use shoal_routes::*;

const YAML: &str = r#"# Shared by all stacks.
x-house: &house {sourceRange: [198.51.100.0/24]}
http:
  middlewares:
    indoors: {chain: {middlewares: [house, quiet, small]}}
    house: {ipAllowList: {<<: *house}}
    small:
      compress: {}
    quiet:
      headers:
        stsSeconds: 60
        customResponseHeaders: {X-Dns-Prefetch-Control: off}
        contentSecurityPolicy: |
          default-src 'self';
          img-src *
  routers:
    nas: {rule: Host(`nas`), service: nas, tls: {}}
  services:
    nas:
      loadBalancer:
        servers:
          - url: https://192.0.2.7:5001/
          - url: https://app
tcp:
  routers:
    db: {rule: HostSNI(`*`), service: db, entryPoints: [websecure]}
  services:
    db: {loadBalancer: {servers: [{address: "db.example:5432"}]}}
"#;

const TOML: &str = r#"# Shared by all stacks.
[http.middlewares]
indoors.chain.middlewares = ["house", "quiet", "small"]
house.ipAllowList.sourceRange = ["198.51.100.0/24"]
[http.middlewares.small.compress]
[http.middlewares.quiet.headers]
stsSeconds = 60
customResponseHeaders.X-Dns-Prefetch-Control = "off"
contentSecurityPolicy = "default-src 'self'; img-src *"
[http.routers.nas]
rule = "Host(`nas`)"
service = "nas"
[http.routers.nas.tls]
[[http.services.nas.loadBalancer.servers]]
url = "https://192.0.2.7:5001/"
[[http.services.nas.loadBalancer.servers]]
url = "https://app"
[tcp]
routers.db = { rule = "HostSNI(`*`)", service = "db", entryPoints = ["websecure"] }
services.db.loadBalancer.servers = [{ address = "db.example:5432" }]
"#;

fn with(labels: &str, config: Option<&str>) -> RouteTable {
    let services = services(&format!("[app]\n.services.a.loadbalancer.server.port=80\n{labels}"));
    compile(&settings(), &services, &[("shared", config.map(str::as_bytes))])
}

#[test]
fn yaml_and_toml_define_the_same_also_from_windows() {
    let label = ".routers.r.middlewares=indoors@file";
    let table = with(label, Some(YAML));
    assert_problems(&table, &[]);
    assert_outcomes(
        &table,
        &[
            ("http://app/", "house@file > quiet@file > small@file > app:80"),
            ("https://nas/", "app:443 + outside 192.0.2.7:5001"),
        ],
    );
    assert_eq!(
        servers(&table, table.tcp_routers[0].pool.as_ref().unwrap()),
        "outside db.example:5432"
    );
    for text in [YAML, TOML] {
        assert_eq!(with(label, Some(&format!("\u{feff}{}", text.replace('\n', "\r\n")))), table);
    }
}

#[test]
fn a_config_that_cannot_be_read_closes_the_routers_that_need_it() {
    for (config, cause) in [
        (None, "there is no such config"),
        (Some("http:\n  a: [plum\n b"), "not YAML"),
        (Some("[http]\na = plum"), "line 2 is not TOML"),
        (Some("http:\n  a: '{{ env \"A\" }}'"), "template"),
        (Some("entryPoints: {}"), "none of the keys"),
        (Some("http:\n  middleware: {m: {}}"), "http.middleware is not understood"),
        (Some("tls:\n  certificates: [{certFile: a}]"), "come from secrets"),
    ] {
        let table = with(".routers.r.middlewares=m@file", config);
        assert_problems(&table, &[("shared", cause), ("app", "defines the middleware m@file")]);
        assert_outcomes(&table, &[("http://app/", "closed")]);
        assert!(!format!("{table:?}").contains("plum"), "{table:?} quotes the config");
    }
}

#[test]
fn tls_options_that_ask_for_clients_certificates_close_their_routers() {
    let labels = ".routers.a.rule=Host(`a`)
        .routers.a.tls=true
        .routers.b.rule=Host(`b`)
        .routers.b.tls.options=usual@file
        .routers.c.rule=Host(`c`)";
    let config = "tls:
      options:
        default: {clientAuth: {clientAuthType: RequireAndVerifyClientCert}}
        usual: {minVersion: VersionTLS12, cipherSuites: [TLS_AES_128_GCM_SHA256]}";
    let table = with(labels, Some(config));
    assert_outcomes(
        &table,
        &[("https://a/", "closed"), ("https://b/", "app:80"), ("http://c/", "app:80")],
    );
    assert_problems(&table, &[("app", "in shared, tls.options.default.clientAuth.clientAuthType")]);
}

#[test]
fn tls_1_3_is_needed_by_the_names_of_the_routers_that_ask_for_it() {
    let labels = ".routers.a.rule=Host(`a`)
        .routers.a.tls=true
        .routers.b.rule=Host(`b`)
        .routers.b.tls.options=other@file";
    let needs = |default: u8, other: u8| {
        let config = format!(
            "tls.options.default.minVersion = 'VersionTLS{default}'
            tls.options.other.minVersion = 'VersionTLS{other}'"
        );
        format!("{:?}", with(labels, Some(&config)).needs_tls13)
    };
    assert_eq!(needs(12, 12), "{}");
    assert_eq!(needs(12, 13), r#"{"a": false, "b": true}"#);
    assert_eq!(needs(13, 12), r#"{"*": true, "a": true, "b": false}"#);
}

#[test]
fn a_weighted_service_leads_to_pools_that_keep_their_own_transports() {
    let config = "http:
      serversTransports: {blind: {insecureSkipVerify: true}}
      services:
        far: {loadBalancer: {servers: [{url: 'https://far.example'}], serversTransport: blind}}
        mix: {weighted: {services: [{name: a@swarm, weight: 3}, {name: far}, {name: x, weight: 0}]}}
        nest: {weighted: {services: [{name: mix}]}}";
    let table = with(".routers.r.service=mix@file", Some(config));
    assert_problems(&table, &[]);
    assert_outcomes(&table, &[("http://app/", "mix@file > app:80 + outside far.example:443")]);
    let pools = vec![("a".into(), 3), ("far@file".into(), 1)];
    assert_eq!(table.routers[0].middlewares[0].1, Middleware::Weighted { pools, sticky: None });
    assert_eq!(["a", "far@file"].map(|name| table.pools[name].skips_verify), [None, Some(true)]);
    let nested = with(".routers.r.service=nest@file", Some(config));
    assert_problems(&nested, &[("app", "only a router can name the weighted service mix@file")]);
}

#[test]
fn a_url_gives_its_host_and_a_health_check_its_method_and_headers() {
    let config = "http:
      services:
        far:
          loadBalancer:
            servers: [{url: 'http://app:81'}]
            healthCheck: {method: head, headers: {X-Key: 7}, unhealthyInterval: 2s}";
    let pool = &with(".routers.r.service=far@file", Some(config)).pools["far@file"];
    let check = pool.health_check.clone().unwrap();
    assert_eq!((pool.own_host.as_deref(), check.method.as_deref()), (Some("app:81"), Some("HEAD")));
    assert_eq!(check.headers, [("X-Key".into(), "7".into())]);
    assert_eq!(check.failing_interval_ms, Some(2000));
}
