//! What applications and renewals have relied on is kept, or named.
use super::{
    super::{
        neighbours::{self, Cluster},
        preview::give_up,
        service::take_over,
    },
    *,
};
use shoal_routes::RouteTable;

const DNS: &str = "--certificatesresolvers.le.acme.dnschallenge";

fn of(flags: &str, variables: &[&str]) -> Plan {
    let files = [("/acme.json", "{}"), ("/run/secrets/key", "hush\n")];
    planned(&service(&format!("{BASE} {flags}"), variables), &files).unwrap()
}

#[track_caller]
fn says(lines: &[String], part: &str) {
    assert!(lines.iter().any(|line| line.contains(part)), "{part}: {lines:#?}");
}

/// Traefik is on the network `public`, with the routed service `app`.
fn among(mut traefik: Value, app: Value) -> Plan {
    traefik["Spec"]["TaskTemplate"]["Networks"] =
        json!([{ "Target": "public", "Aliases": ["traefik", "Login.test"] }]);
    let networks = [("ingress", "10.0.0.0/24"), ("public", "10.0.1.0/24")].map(|(name, subnet)| {
        let ipam = json!({ "Config": [{ "Subnet": subnet }] });
        json!({ "Name": name, "Driver": "overlay", "Ingress": name == "ingress", "IPAM": ipam })
    });
    let data = BASE64_STANDARD.encode("set_real_ip_from 10.0.1.7;");
    let configs = vec![json!({ "ID": "c", "Spec": { "Name": "site", "Data": data } })];
    let mut app = json!({ "ID": "app", "Spec": app });
    app["Spec"]["Name"] = "app".into();
    let cluster =
        Cluster { services: vec![traefik.clone(), app], networks: networks.into(), configs };
    let table =
        RouteTable { networks: [("app".into(), "public".into())].into(), ..RouteTable::default() };
    let mut plan = planned(&traefik, &[("/acme.json", "{}")]).unwrap();
    take_over(&mut plan, &traefik, &cluster);
    neighbours::judge(&mut plan, &traefik, &cluster, &table);
    plan
}

#[test]
fn a_false_is_kept_or_named_unless_it_is_the_default() {
    let keys = [
        "http.encodedCharacters.allowEncodedSlash",
        "http.encodedCharacters.allowEncodedHash",
        "observability.accessLogs",
        "reusePort",
    ];
    let plan = of(&keys.map(|key| format!("--entrypoints.web.{key}=false")).join(" "), &[]);
    assert_eq!(plan.settings.entry_points["web"].refuse_encoded.as_deref(), Some("/#"));
    assert_eq!(plan.notes, ["these have no counterpart: entrypoints.web.observability.accessLogs"]);
}

#[test]
fn no_section_hides_a_key_that_matters() {
    says(&of("--global.notAppendXForwardedFor", &[]).notes, "notAppendXForwardedFor");
    says(&of("--accesslog.fields.names.ClientHost=drop", &[]).notes, "accessLog.fields");
    says(&of("--certificatesresolvers.le.acme.keytype=RSA2048", &[]).notes, "keyType");
    says(&of("--entrypoints.web.http.tls.options=modern@file", &[]).stops, "modern@file");
    says(&of("--serverstransport.rootcas=/ca", &[]).stops, "rootCAs");
    assert_eq!(of("--entrypoints.own.address=127.0.0.1:81", &[]).settings.entry_points.len(), 1);
}

#[test]
fn a_resolver_keeps_its_profile() {
    let plan = of("--certificatesResolvers.le.acme.profile=shortlived", &[]);
    assert_eq!(plan.settings.resolvers["le"].profile.as_deref(), Some("shortlived"));
}

#[test]
fn a_resolver_keeps_its_waits_and_both_tokens() {
    let variables = [
        "CF_DNS_API_TOKEN=a",
        "CF_ZONE_API_TOKEN_FILE=/run/secrets/key",
        "CLOUDFLARE_PROPAGATION_TIMEOUT=900",
        "CLOUDFLARE_TTL=120",
    ];
    for (key, waits) in [
        ("delayBeforeCheck=90", (90, 900)),
        ("propagation.delayBeforeChecks=1m30s", (90, 900)),
        ("propagation.disableChecks", (2, 0)),
    ] {
        let plan = of(&format!("{DNS} {DNS}.provider=cloudflare {DNS}.{key}"), &variables);
        let resolver = &plan.settings.resolvers["le"];
        assert_eq!(resolver.delay_seconds.zip(resolver.propagation_seconds), Some(waits));
        assert_eq!(json!(resolver.challenge)["cloudflare"]["zone-secret"], plan.stored[1].name);
        assert_eq!(*plan.stored[1].content, b"hush");
        assert_eq!(plan.notes, ["resolver le does not use CLOUDFLARE_TTL"]);
    }
}

#[test]
fn a_program_keeps_its_variables_and_their_files() {
    let variables = ["EXEC_PATH=/set", "PATH=/x", "TOKEN= it's", "KEY_FILE=/run/secrets/key"];
    let mut plan = of(&format!("{DNS}.provider=exec"), &variables);
    assert_eq!(*plan.stored[0].content, b"KEY_FILE='file:base64,aHVzaAo='\nTOKEN=' it's'\n");
    let (program, secret) = ("/set".into(), Some(plan.stored[0].name.clone()));
    assert_eq!(plan.settings.resolvers["le"].challenge, Challenge::Command { program, secret });
    let refusal = "resolver le cannot order: no program";
    assert_eq!([give_up(&mut plan, refusal), give_up(&mut plan, refusal)], [true, false]);
    says(&plan.stops, "no program");
}

#[test]
fn the_services_names_become_aliases_and_its_other_ports_are_named() {
    let traefik =
        service(&format!("{BASE} --entrypoints.secure.address=:8443"), &["https_proxy=x"]);
    let plan = among(traefik, json!({}));
    assert_eq!(plan.settings.aliases["public"], ["edge_traefik", "login.test", "traefik"]);
    assert_eq!(plan.stops, [""; 0]);
    for part in ["8443 of an alias must call 443", "port 81/tcp closes", "https_proxy: "] {
        says(&plan.notes, part);
    }
}

#[test]
fn settings_that_trust_only_traefiks_addresses_and_shared_volumes_are_named() {
    let variables = [
        "NARROW=127.0.0.1,10.0.1.0/24",
        "TRUSTED_PROXIES=traefik",
        "WIDE=10.0.0.0/8",
        "BOTH=10.0.1.0/24 10.0.0.0/24",
        "URL=traefik",
        "WORKERS=10",
    ];
    let (mut traefik, mounts) = (service(BASE, &[]), json!([{ "Source": "acme", "Target": "/a" }]));
    let app = json!({ "Env": variables, "Configs": [{ "ConfigID": "c" }], "Mounts": mounts });
    traefik["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"] = mounts;
    let notes = among(traefik, json!({ "TaskTemplate": { "ContainerSpec": app } })).notes;
    says(&notes, "in 10.0.0.0/24 (ingress), not in 10.0.1.0/24");
    says(&notes, "app shares acme");
    let named = notes.iter().filter_map(|note| note.strip_prefix("app: ")?.split(" seems").next());
    assert_eq!(Vec::from_iter(named), ["NARROW", "TRUSTED_PROXIES", "the config site"]);
}

#[test]
fn policies_and_a_ca_that_only_containers_reach_stop_the_import() {
    let policy = |from: &str| {
        let labels =
            json!({ "com.docker.stack.namespace": "edge", "shoal.policy.allow-from": from });
        among(service(BASE, &[]), json!({ "Labels": labels })).stops
    };
    says(&policy("db,traefik:80"), "'shoal.policy.allow-from=db,traefik:80,outside' app");
    assert_eq!(policy("traefik,outside"), [""; 0]);
    let mut traefik = service(
        &format!("{BASE} --certificatesresolvers.le.acme.caserver=https://app:9000/a"),
        &[],
    );
    traefik["Spec"]["Labels"] = json!({ "shoal.policy.allow-clients": "192.0.2.0/24" });
    traefik["Spec"]["Labels"]["shoal.publish.addresses"] = "80=127.0.0.1".into();
    let stops = among(traefik, json!({})).stops;
    says(&stops, "only containers reach app");
    says(&stops, "allow-clients");
    says(&stops, "port 80 is published at some addresses");
}
