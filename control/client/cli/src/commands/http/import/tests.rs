mod reliance;

use super::{
    files::{File, Files},
    plan::{Plan, plan},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use shoal_routes::Challenge;

const BASE: &str = "--providers.swarm --entrypoints.web.address=:80";

/// A service that publishes 80 and 81, and 443 for its port 8443.
fn service(flags: &str, variables: &[&str]) -> Value {
    let ports = [(80, 80), (81, 81), (443, 8443)].map(|(published, target)| {
        json!({ "Protocol": "tcp", "PublishedPort": published, "TargetPort": target })
    });
    let container = json!({ "Args": shell_words::split(flags).unwrap(), "Env": variables });
    json!({
        "ID": "id",
        "Version": { "Index": 7 },
        "Spec": { "Name": "edge_traefik", "TaskTemplate": { "ContainerSpec": container } },
        "Endpoint": { "Ports": ports },
    })
}

/// Plans with files, each of which is also found by its directory.
fn planned(service: &Value, given: &[(&str, &str)]) -> Result<Plan, String> {
    let mut files = Files::default();
    for (path, text) in given {
        let file =
            File { path: (*path).into(), content: text.as_bytes().to_vec().into(), config: None };
        for key in [*path, path.rsplit_once('/').unwrap().0] {
            let found = files.known.entry(key.into()).or_insert(Ok(Vec::new()));
            found.as_mut().unwrap().push(file.clone());
        }
    }
    plan(service, &mut files, None)
}

#[test]
fn an_empty_file_of_certificates_that_the_user_gives_stops_the_import() {
    let service = service(&format!("{BASE} --certificatesresolvers.le.acme.tlschallenge"), &[]);
    let stops = plan(&service, &mut Files::default(), Some(b"\n")).unwrap().stops;
    assert!(stops.iter().any(|stop| stop.contains("the given file is empty")), "{stops:?}");
}

#[test]
fn flags_variables_yaml_and_toml_give_the_same_settings() {
    let flags = "--providers.docker.swarmMode=true --providers.docker.exposedByDefault=false \
        --providers.docker.network public --entryPoints.web.address=:80 --log.level DEBUG \
        --entrypoints.web.http.redirections.entryPoint.to=:443 --accesslog \
        --entrypoints.secure.address=0.0.0.0:8443/tcp --entrypoints.secure.http.tls.certResolver=le \
        --entrypoints.secure.forwardedHeaders.trustedIPs=10.0.0.0/8,192.0.2.1 \
        --entrypoints.secure.http.middlewares=lock@file \
        --certificatesresolvers.le.acme.tlschallenge=true --certificatesresolvers.le.acme.email=a@b.test";
    let variables = [
        "TRAEFIK_PROVIDERS_SWARM_EXPOSEDBYDEFAULT=0",
        "TRAEFIK_PROVIDERS_SWARM_NETWORK=public",
        "TRAEFIK_ACCESSLOG=true",
        "TRAEFIK_ENTRYPOINTS_WEB_ADDRESS=:80",
        "TRAEFIK_ENTRYPOINTS_WEB_HTTP_REDIRECTIONS_ENTRYPOINT_TO=secure",
        "TRAEFIK_ENTRYPOINTS_SECURE_ADDRESS=:8443",
        "TRAEFIK_ENTRYPOINTS_SECURE_HTTP_TLS_CERTRESOLVER=le",
        "TRAEFIK_ENTRYPOINTS_SECURE_HTTP_MIDDLEWARES=lock@file",
        "TRAEFIK_ENTRYPOINTS_SECURE_FORWARDEDHEADERS_TRUSTEDIPS=10.0.0.0/8, 192.0.2.1",
        "TRAEFIK_CERTIFICATESRESOLVERS_LE_ACME_TLSCHALLENGE=true",
        "TRAEFIK_CERTIFICATESRESOLVERS_LE_ACME_EMAIL=a@b.test",
    ];
    let yaml = "\u{feff}providers: {swarm: {exposedByDefault: false, network: public}}\r
accessLog: {}\r
entryPoints:\r
  web: {address: ':80', http: {redirections: {entryPoint: {to: secure, scheme: https}}}}\r
  secure:\r
    address: ':8443'\r
    http: {tls: {certResolver: le}, middlewares: [lock@file]}\r
    forwardedHeaders: {trustedIPs: [10.0.0.0/8, 192.0.2.1]}\r
certificatesResolvers: {le: {acme: {email: a@b.test, tlsChallenge: {}}}}\r
";
    let toml = r#"
        providers.swarm = { exposedByDefault = false, network = "public" }
        [accessLog]
        [entryPoints.web]
        address = ":80"
        http.redirections.entryPoint.to = "secure"
        [entryPoints.secure]
        address = ":8443"
        http = { tls.certResolver = "le", middlewares = ["lock@file"] }
        forwardedHeaders.trustedIPs = ["10.0.0.0/8", "192.0.2.1"]
        [certificatesResolvers.le.acme]
        email = "a@b.test"
        [certificatesResolvers.le.acme.tlsChallenge]"#;
    let acme = ("/acme.json", "");
    let first = planned(&service(flags, &[]), &[acme]).unwrap();
    let (settings, secure) = (&first.settings, &first.settings.entry_points["secure"]);
    assert_eq!((secure.port, secure.tls, secure.trusted.len()), (443, true, 2));
    assert_eq!(secure.middlewares, ["lock@file"]);
    assert_eq!(settings.entry_points["web"].redirect_to.as_deref(), Some("secure"));
    assert_eq!(settings.resolvers["le"].challenge, Challenge::TlsAlpn);
    assert_eq!(settings.resolvers["default"], settings.resolvers["le"]);
    assert!(settings.access_log && !settings.exposed_by_default);
    assert_eq!(settings.check(), Ok(()));
    let script = format!("sh -c 'mkdir -p /x && exec /entrypoint.sh {flags}'");
    for other in [
        planned(&service("", &variables), &[acme]),
        planned(&service(&script, &[]), &[acme]),
        planned(&service("", &[]), &[acme, ("/etc/traefik/traefik.yml", yaml)]),
        planned(&service("--configFile=c/t.toml", &[]), &[acme, ("/c/t.toml", toml)]),
    ] {
        let other = other.unwrap();
        assert_eq!((&other.settings, &other.notes), (settings, &first.notes), "{}", other.source);
        assert_eq!(other.stops, [""; 0]);
    }
}

#[test]
fn a_file_hides_the_flags_as_in_traefik() {
    let file = ("/traefik.yml", "providers: {swarm: {}}");
    let plan = planned(&service("--entrypoints.web.address=:8443", &[]), &[file]).unwrap();
    assert_eq!(plan.settings.entry_points.keys().collect::<Vec<_>>(), ["http"]);
    assert!(plan.settings.exposed_by_default);
    assert_eq!(plan.notes, ["Traefik ignores its flags, since it has /traefik.yml"]);
}

#[test]
fn the_senders_of_the_proxy_protocol_are_taken_over() {
    for (key, first) in [("trustedIPs=10.0.0.1,::1", "10.0.0.1/32"), ("insecure", "0.0.0.0/0")] {
        let flags = format!("{BASE} --entrypoints.web.proxyProtocol.{key}");
        let plan = planned(&service(&flags, &[]), &[]).unwrap();
        let senders = plan.settings.entry_points["web"].proxy_protocol.clone().unwrap();
        assert_eq!((&*senders[0].to_string(), senders.len(), plan.stops.len()), (first, 2, 0));
        assert!(plan.notes.concat().contains("requires the PROXY protocol"));
    }
}

#[test]
fn what_protects_and_cannot_be_taken_over_stops_the_import() {
    let mutual = ("/d/tls.yml", "tls: {options: {default: {clientAuth: {caFiles: [/ca]}}}}");
    for (flags, reason) in [
        ("--experimental.plugins.bouncer.version=v1", "plugin bouncer"),
        ("--providers.file.directory=/d/", "clients' certificates"),
        ("--providers.redis.endpoints=r:6379", "providers.redis"),
        ("--entrypoints.web.asDefault --entrypoints.inner.address=:81", "asDefault"),
        ("--entrypoints.web.http.redirections.entrypoint.to=gone", "not published"),
        ("--certificatesresolvers.le.acme.storage=/gone.json", "--acme-file"),
        ("--certificatesresolvers.le.acme.dnschallenge.provider=gandi", "gandi"),
        ("--certificatesresolvers.le.acme.dnschallenge.provider=cloudflare", "CF_DNS_API_TOKEN"),
    ] {
        let service = service(&format!("{BASE} {flags}"), &[]);
        let stops = planned(&service, &[mutual, ("/acme.json", "{}")]).unwrap().stops;
        assert!(stops.len() == 1 && stops[0].contains(reason), "{flags}: {stops:?}");
    }
}

#[test]
fn paths_that_traefik_did_not_sanitize_stay_raw() {
    for sanitizes in [false, true] {
        let flags = format!("{BASE} --entrypoints.web.http.sanitizePath={sanitizes}");
        let plan = planned(&service(&flags, &[]), &[]).unwrap();
        assert_eq!(plan.settings.entry_points["web"].raw_paths, !sanitizes);
    }
}

#[test]
fn what_has_no_counterpart_is_named_without_its_value() {
    let flags = format!("{BASE} --tracing.token=hush --entrypoints.inner.address=:9000 --api");
    let plan = planned(&service(&flags, &[]), &[]).unwrap();
    assert_eq!(plan.notes[0], "entry point inner is left out: 9000 is not published");
    assert_eq!(plan.notes[2], "these have no counterpart: tracing.token");
    assert!(planned(&service("-f -h /www", &[]), &[]).is_err());
}

#[test]
fn certificates_tokens_and_files_are_stored() {
    let flags = format!(
        "{BASE} --providers.file.directory=/rules --certificatesResolvers.Zone.acme.storage=/c/a.json \
         --certificatesresolvers.Zone.acme.dnschallenge.provider=cloudflare \
         --certificatesresolvers.Zone.acme.dnschallenge.resolvers=192.0.2.1,192.0.2.2:5353"
    );
    let [certificate, key] = ["chain", "key"].map(|text| BASE64_STANDARD.encode(text));
    let kept = json!([{ "domain": { "main": "a.test" }, "certificate": certificate, "key": key }]);
    let acme = json!({ "Zone": { "Certificates": kept }, "old": { "Certificates": null } });
    let acme = acme.to_string();
    let files = [("/c/a.json", &*acme), ("/rules/a.yml", "http: {}"), ("/rules/README", "{")];
    let plan = planned(&service(&flags, &["CF_DNS_API_TOKEN=hush"]), &files).unwrap();
    assert_eq!(plan.stops, [""; 0]);
    let [certificate] = &plan.certificates[..] else { panic!("one certificate") };
    assert_eq!(
        (&*certificate.resolver, &*certificate.chain, &**certificate.key),
        ("Zone", "chain", "key")
    );
    let [config, token] = &plan.stored[..] else { panic!("a config and a secret") };
    assert_eq!(plan.settings.configs, [config.name.as_str()]);
    assert_eq!((&*token.name, &**token.content), ("edge_traefik-Zone-dns-7", &b"hush"[..]));
    assert_eq!(plan.settings.resolvers["Zone"].name_servers, ["192.0.2.1:53", "192.0.2.2:5353"]);

    let mut with_secret = service(&flags, &["CF_DNS_API_TOKEN_FILE=/run/secrets/cf"]);
    with_secret["Spec"]["TaskTemplate"]["ContainerSpec"]["Secrets"] =
        json!([{ "SecretName": "edge_cf", "File": { "Name": "cf" } }]);
    let challenge = &planned(&with_secret, &files).unwrap().settings.resolvers["Zone"].challenge;
    assert_eq!(
        *challenge,
        Challenge::Cloudflare { secret: "edge_cf".into(), api: None, zone_secret: None }
    );
}

#[test]
fn middlewares_of_traefiks_own_service_are_kept_without_its_dashboard() {
    let mut service = service(BASE, &[]);
    service["Spec"]["Labels"] = json!({
        "com.docker.stack.namespace": "edge",
        "traefik.enable": "true",
        "traefik.http.routers.board.rule": "Host(`board.test`)",
        "traefik.http.routers.board.service": "api@internal",
    });
    assert_eq!(planned(&service, &[]).unwrap().keeper, None);
    let middleware = "traefik.http.middlewares.up.redirectscheme.scheme";
    service["Spec"]["Labels"][middleware] = "https".into();
    let keeper = planned(&service, &[]).unwrap().keeper.unwrap();
    assert_eq!(keeper["Labels"], json!({ "traefik.enable": "true", middleware: "https" }));
    service["Spec"]["Labels"]["traefik.http.routers.board.tls.domains[0].main"] = "*.test".into();
    let keeper = planned(&service, &[]).unwrap().keeper.unwrap();
    assert_eq!(keeper["Labels"]["traefik.http.routers.board.rule"], "Host(`board.test`)");
}

#[test]
fn certificates_in_files_become_secrets() {
    let rules = "tls:\n  certificates: [{certFile: /c/a.crt, keyFile: /c/a.key}]\n  \
                 stores: {default: {defaultCertificate: {certFile: /c/a.crt, keyFile: /c/a.key}}}";
    let service = service(&format!("{BASE} --providers.file.filename=/d/tls.yml"), &[]);
    let files = [("/d/tls.yml", rules), ("/c/a.crt", "chain"), ("/c/a.key", "key")];
    let plan = planned(&service, &files).unwrap();
    let [secret, _config] = &plan.stored[..] else { panic!("a secret and a config") };
    assert_eq!(
        (secret.label, &**secret.content),
        (Some("shoal.http.certificate"), &b"chain\nkey"[..])
    );
    assert_eq!(plan.settings.default_certificate.as_ref(), Some(&secret.name));
    let stops = planned(&service, &files[..2]).unwrap().stops;
    assert_eq!(stops[0], "a certificate of /d/tls.yml: /c/a.key does not exist");
}
