//! What the deployer of `shop` may do beside the stack `blog`.
use crate::{apply, empty_state, merge, permit, put, service, spec};
use serde_json::{Value, json};
use shoal_images::Reference;
use shoal_model::{
    Change, ControlCall, Dependency, DependencyKind, HTTP_SETTINGS, Meta, Network, Object,
    RecordKind, RegistryAuth, Service, State,
    access::{Permit, TokenRole},
};
use shoal_roles::{STACK_LABEL, Scope};
use shoal_routes::Settings;
use std::sync::Arc;

fn container(fields: Value) -> Value {
    json!({ "TaskTemplate": { "ContainerSpec": fields } })
}

fn volume(source: &str) -> Value {
    container(json!({ "Mounts": [{ "Type": "volume", "Source": source, "Target": "/a" }] }))
}

fn labels(labels: Value) -> Value {
    json!({ "Labels": labels })
}

fn network(target: &str, aliases: &[&str]) -> Value {
    json!({ "TaskTemplate": { "Networks": [{ "Target": target, "Aliases": aliases }] } })
}

fn file(name: &str, labels: Value, content: &str) -> Arc<Dependency> {
    let (labels, content) =
        (serde_json::from_value(labels).unwrap(), content.as_bytes().to_vec().into());
    let meta = Meta::default();
    Arc::new(Dependency {
        id: name.into(),
        meta,
        name: name.into(),
        labels,
        content,
        templating: None,
    })
}

fn state() -> State {
    let mut state = empty_state();
    let mut objects = vec![
        Object::Secret(file("shop_key", json!({}), "")),
        Object::Secret(file("blog_key", json!({ STACK_LABEL: "blog" }), "")),
        Object::Secret(file("shop_lent", json!({ STACK_LABEL: "blog" }), "")),
        Object::Secret(file("shop_tls", json!({ "shoal.http.certificate": "true" }), "")),
        Object::Config(file("routes", json!({}), "url: http://nas/\naddress: printer:631")),
    ];
    for (number, name) in
        ["shop_default", "blog_default", "edge", "lan", "wired"].into_iter().enumerate()
    {
        let driver = match name {
            "lan" => "macvlan",
            "wired" => "weave",
            _ => "overlay",
        };
        objects.push(Object::Network(Box::new(Network {
            id: format!("id{number}"),
            meta: Meta::default(),
            spec: serde_json::from_value(json!({ "Name": name, "Driver": driver })).unwrap(),
            ingress: false,
            subnet: format!("10.0.{number}.0/24").parse().unwrap(),
            subnet6: None,
        })));
    }
    apply(&mut state, objects.into_iter().map(Change::Put).collect());
    let settings =
        Settings { configs: vec!["routes".into(), "shop_routes".into()], ..Settings::default() };
    let settings = RecordKind::<Settings>::new(HTTP_SETTINGS).put(&state, "", &settings).unwrap();
    apply(&mut state, settings);
    let site = labels(json!({
        "shoal.http.host": "blog.apps.example",
        "traefik.http.middlewares.login.forwardauth.address": "http://authelia:9091/verify",
    }));
    put(&mut state, service("blog", "web", &site));
    put(&mut state, service("blog", "db", &volume("shop_borrowed")));
    put(&mut state, service("shop_eu", "web", &json!({})));
    let mut agent = volume("shop_scripts");
    merge(
        &mut agent,
        &container(json!({ "CapabilityAdd": ["CAP_SYS_ADMIN"], "Image": "shop_agent:1" })),
    );
    put(&mut state, service("shop", "agent", &agent));
    state
}

fn verdict(state: &State, call: &ControlCall) -> Result<(), String> {
    Scope::new(state, &permit()).check_call(call).map_err(|why| why.to_string())
}

fn creation(more: &Value) -> ControlCall {
    ControlCall::CreateService {
        spec: Box::new(spec("shop", "web", more)),
        auth: RegistryAuth::Present,
    }
}

fn update(short: &str, more: &Value, rollback: bool, auth: RegistryAuth) -> ControlCall {
    let spec = Box::new(spec("shop", short, more));
    ControlCall::UpdateService {
        id: format!("shop_{short}"),
        version: 0,
        spec,
        rollback,
        runs_image: false,
        auth,
    }
}

#[track_caller]
fn refuses(state: &State, call: &ControlCall, words: &str) {
    let refusal = verdict(state, call).expect_err(words);
    assert!(refusal.contains(words), "{refusal:?} lacks {words:?}");
}

#[test]
fn it_shares_a_network_only_with_services_that_are_open_to_it() {
    let mut state = state();
    put(&mut state, service("shop", "vpn", &json!({})));
    let joining = |owner: &str| {
        let mut more = container(json!({ "Labels": { "shoal.network.of": owner } }));
        merge(&mut more, &labels(json!({ "shoal.placement.group": "g" })));
        creation(&more)
    };
    assert_eq!(verdict(&state, &joining("shop_vpn")), Ok(()));
    for foreign in ["blog_web", "shop_eu_web", "vpn"] {
        refuses(&state, &joining(foreign), "a full name that begins with shop_");
    }
    refuses(&state, &joining("shop_agent"), "a service that the token cannot access");
}

#[test]
fn a_run_gets_the_network_rights_only_of_a_service_that_is_open_to_it() {
    let state = state();
    let run_of = |origin: &str| creation(&labels(json!({ "shoal.run.of": origin })));
    assert_eq!(verdict(&state, &run_of("shop_migrate")), Ok(()));
    for foreign in ["blog_web", "shop_eu_web", "migrate"] {
        refuses(&state, &run_of(foreign), "a full name that begins with shop_");
    }
    refuses(&state, &run_of("shop_agent"), "an admin has given service shop_agent more");
}

fn labelled_on(target: &str, label: &str, value: &str) -> Value {
    let mut more = network(target, &[]);
    merge(&mut more, &labels(json!({ label: value })));
    more
}

#[test]
fn no_label_takes_a_name_of_others() {
    let mut state = state();
    for label in ["shoal.lb.group", "shoal.lb.second-name"] {
        let on = |network, name| creation(&labelled_on(network, label, name));
        refuses(&state, &on("edge", "bank_db"), "has to begin with shop_");
        refuses(&state, &on("edge", "shop_EU_db"), "others use the name shop_eu_db");
        assert_eq!(verdict(&state, &on("edge", "shop_read")), Ok(()));
        assert_eq!(verdict(&state, &on("shop_default", "read")), Ok(()));
    }
    refuses(&state, &creation(&json!({ "Name": "shop_EU_db" })), "others use the name");
    let mut member = spec("shop", "web", &labels(json!({ "shoal.lb.group": "db" })));
    member.labels.as_mut().unwrap().remove(STACK_LABEL);
    let call = ControlCall::CreateService { spec: Box::new(member), auth: RegistryAuth::Present };
    refuses(&state, &call, "outside a stack, the group db");

    let mut of_admin = service("old", "site", &network("edge", &["web"]));
    of_admin.spec.labels = None;
    put(&mut state, of_admin);
    put(&mut state, service("shop", "web", &network("shop_default", &["web"])));
    let moved = update("web", &network("edge", &["web"]), false, RegistryAuth::Present);
    refuses(&state, &moved, "others use the name web");
}

#[test]
fn a_reserved_or_requested_address_is_only_kept_and_never_taken() {
    const FIXED: &str = "shoal.fixed-addresses";
    let mut state = state();
    let mut edge = state.network_named("edge").unwrap().clone();
    edge.spec.labels = Some([(FIXED.into(), "10.0.2.53".into())].into());
    apply(&mut state, vec![Change::Put(Object::Network(Box::new(edge)))]);
    let at = |address| labelled_on("edge", FIXED, address);
    put(&mut state, service("blog", "dns", &at("10.0.2.54")));
    for address in ["10.0.2.53", "10.0.2.54"] {
        refuses(&state, &creation(&at(address)), "reserved or in use");
    }
    assert_eq!(verdict(&state, &creation(&at("10.0.2.55"))), Ok(()));
    put(&mut state, service("shop", "web", &at("10.0.2.53")));
    let unchanged = update("web", &at("10.0.2.53"), false, RegistryAuth::Present);
    assert_eq!(verdict(&state, &unchanged), Ok(()));
}

#[test]
fn what_ordinary_stacks_have_is_allowed() {
    let state = state();
    for more in [
        volume("shop_data"),
        volume("shop_data{{.Task.Slot}}"),
        volume("{{.Service.Name}}_data"),
        volume(""),
        network("shop_default", &["web", "api.example.org"]),
        network("edge", &["web", "shop_front"]),
        network("none", &[]),
        container(json!({ "Secrets": [{ "SecretID": "shop_key", "SecretName": "shop_key" }] })),
        container(json!({ "CapabilityDrop": ["ALL"], "CapabilityAdd": ["net_bind_service"] })),
        container(
            json!({ "Privileges": { "CredentialSpec": {}, "SELinuxContext": { "Disable": false } } }),
        ),
        container(
            json!({ "Sysctls": { "net.core.somaxconn": "1024" }, "Ulimits": [{ "Name": "nofile" }] }),
        ),
        container(
            json!({ "Mounts": [{ "Type": "tmpfs", "Target": "/tmp" }], "Image": "shop_web:2" }),
        ),
        json!({ "TaskTemplate": { "LogDriver": { "Name": "json-file", "Options": { "max-size": "1m" } } } }),
        json!({ "EndpointSpec": { "Ports": [{ "PublishedPort": 8081, "PublishMode": "host" }] } }),
        labels(json!({ "shoal.http.host": "Shop.Example., a.b.apps.example", "team": "x" })),
        labels(json!({ "shoal.lb.canary-of": "shop_stable" })),
        labels(json!({
            "traefik.enable": "true",
            "traefik.http.routers.shop.rule": "Host(`shop.example`) && !PathPrefix(`/admin`)",
            "Traefik.HTTP.Routers.shop.Middlewares": "shop_zip@swarm, login@file",
            "traefik.http.routers.shop.tls.domains[0].main": "shop.example",
            "traefik.http.middlewares.shop_zip.compress": "true",
            "traefik.http.services.shop.loadbalancer.server.port": "80",
        })),
    ] {
        assert_eq!(verdict(&state, &creation(&more)), Ok(()), "{more}");
    }
}

#[test]
fn only_its_own_project_files_can_be_mounted_or_seeded() {
    let state = state();
    for (repository, is_allowed) in
        [("shop_files-1", true), ("blog_files-1", false), ("shop_web", false)]
    {
        let image = format!("{repository}:{}", "0".repeat(64));
        for mount in [
            json!({ "Type": "image", "Source": image, "ImageOptions": { "Subpath": "content" } }),
            json!({ "Source": "shop_a", "VolumeOptions": { "Labels": { "shoal.volume.seed": image } } }),
        ] {
            let call = creation(&container(json!({ "Mounts": [mount] })));
            assert_eq!(verdict(&state, &call).is_ok(), is_allowed, "{mount}");
        }
    }
    assert!(Scope::new(&state, &permit()).check_volume("blog_project-path.data").is_err());
}

#[test]
fn nothing_leads_to_the_host() {
    let (state, mount) = (state(), |mount: Value| container(json!({ "Mounts": [mount] })));
    let driver = |config: Value| {
        mount(json!({ "Source": "shop_a", "VolumeOptions": { "DriverConfig": config } }))
    };
    let log = |log: Value| json!({ "TaskTemplate": { "LogDriver": log } });
    let gpu =
        json!({ "GenericResources": [{ "DiscreteResourceSpec": { "Kind": "gpu", "Value": 1 } }] });
    for (more, words) in [
        (mount(json!({ "Type": "bind", "Source": "/", "Target": "/a" })), "type bind"),
        (mount(json!({ "Type": "image", "Source": "blog_web", "Target": "/a" })), "type image"),
        (driver(json!({ "Options": { "o": "bind", "device": "/" } })), "DriverConfig.Options"),
        (driver(json!({ "Name": "sshfs" })), "driver sshfs"),
        (container(json!({ "CapabilityAdd": ["sys_admin"] })), "capability sys_admin"),
        (container(json!({ "CapabilityAdd": ["ALL"] })), "capability ALL"),
        (
            container(json!({ "Privileges": { "Seccomp": { "Mode": "unconfined" } } })),
            "Seccomp mode",
        ),
        (
            container(json!({ "Privileges": { "Seccomp": { "Profile": "e30=" } } })),
            "Seccomp.Profile",
        ),
        (
            container(json!({ "Privileges": { "AppArmor": { "Mode": "disabled" } } })),
            "AppArmor mode",
        ),
        (container(json!({ "Sysctls": { "net.ipv4.ip_forward": "1" } })), "sysctl"),
        (container(json!({ "Ulimits": [{ "Name": "rtprio" }] })), "ulimit rtprio"),
        (container(json!({ "OomScoreAdj": -1000 })), "OomScoreAdj"),
        (container(json!({ "Labels": { "shoal.privileged": "true" } })), "label shoal.privileged"),
        (container(json!({ "Labels": { " Shoal.PID": "host" } })), "label  Shoal.PID"),
        (labels(json!({ "shoal.devices": "/dev/sda" })), "label shoal.devices"),
        (json!({ "TaskTemplate": { "Resources": { "Reservations": gpu } } }), "GenericResources"),
        (json!({ "TaskTemplate": { "Runtime": "plugin" } }), "runtime"),
        (log(json!({ "Name": "syslog" })), "log driver syslog"),
        (log(json!({ "Options": { "syslog-address": "unix:///run/x" } })), "log options"),
        (network("host", &[]), "network host"),
        (network("bridge", &[]), "network bridge"),
        (network("lan", &[]), "not an ordinary overlay"),
        (network("wired", &[]), "not an ordinary overlay"),
        (json!({ "Networks": [{ "Target": "host" }] }), "network host"),
        (json!({ "EndpointSpec": { "Ports": [{ "PublishedPort": 22 }] } }), "port 22"),
        (json!({ "EndpointSpec": { "Ports": [{ "TargetPort": 80 }] } }), "needs a number"),
    ] {
        refuses(&state, &creation(&more), words);
    }
}

#[test]
fn nothing_of_another_stack_can_be_used() {
    let state = state();
    let secret =
        |id: &str| container(json!({ "Secrets": [{ "SecretID": id, "SecretName": "shop_key" }] }));
    for (more, words) in [
        (json!({ "Name": "blog_new" }), "begin with shop_"),
        (json!({ "Name": "shop_eu_new" }), "begin with shop_"),
        (labels(json!({ STACK_LABEL: "blog" })), "belong to the stack shop"),
        (container(json!({ "Labels": { STACK_LABEL: "blog" } })), "has to be shop"),
        (container(json!({ "Labels": { "com.docker.swarm.task.id": "x" } })), "label com.docker"),
        (secret("blog_key"), "secret"),
        (secret("shop_lent"), "secret"),
        (volume("blog_data"), "volume blog_data"),
        (volume("shop_eu_data"), "volume shop_eu_data"),
        (volume("shop_{{ \"eu_data\" }}"), "volume shop_…"),
        (volume("{{ \"blog_data\" }}"), "volume …"),
        (volume("shop_borrowed"), "the token cannot access"),
        (volume("shop_scr{{ \"ipts\" }}"), "the token cannot access"),
        (container(json!({ "Image": "docker.io/library/blog_web:1" })), "another stack"),
        (container(json!({ "Image": "0123abcd" })), "without a name"),
        (network("blog_default", &[]), "network blog_default"),
        (network("id1", &[]), "network blog_default"),
        (network("id", &[]), "network id"),
        (network("edge", &["db"]), "shared network edge"),
        (network("edge", &["shop_x.example.org"]), "shared network edge"),
        (network("shop_default", &["Authelia"]), "others use the name authelia"),
        (network("shop_default", &["nas"]), "others use the name nas"),
        (network("shop_default", &["printer"]), "others use the name printer"),
        (labels(json!({ "shoal.lb.canary-of": "blog_web" })), "full name"),
        (labels(json!({ "shoal.lb.canary-of": "web" })), "full name"),
    ] {
        refuses(&state, &creation(&more), words);
    }
    let mut with_dots = network("edge", &[]);
    with_dots["Name"] = "shop_x.example.org".into();
    refuses(&state, &creation(&with_dots), "shared network edge");
    let mut named_as_others = network("edge", &["blog_db"]);
    named_as_others["Name"] = "shop_blog_db".into();
    refuses(&state, &creation(&named_as_others), "others use the name blog_db");
}

#[test]
fn a_route_gets_no_request_for_another_host_and_leads_to_no_other_server() {
    let state = state();
    for (label, value, words) in [
        ("shoal.http.host", "blog.example", "host blog.example"),
        ("shoal.http.host", "evilshop.example", "host evilshop.example"),
        ("shoal.http.host", "blog.apps.example", "belongs to another stack"),
        ("shoal.http.host", "*.apps.example", "belongs to another stack"),
        ("traefik.http.routers.shop.rule", "Host(`blog.example`)", "host blog.example"),
        ("traefik.http.routers.shop.rule", "Host(`shop.example`) || Path(`/login`)", "only hosts"),
        ("traefik.http.routers.shop.rule", "!Host(`shop.example`)", "only hosts"),
        ("traefik.http.routers.shop.rule", "HostRegexp(`.+`)", "only hosts"),
        ("traefik.http.routers.shop.rule", "Host(`blog.example`", "only hosts"),
        ("traefik.tcp.routers.shop.rule", "HostSNI(`*`)", "only hosts"),
        ("traefik.http.routers.shop.tls.domains[0].sans", "blog.example", "host blog.example"),
        ("traefik.http.routers.blog.priority", "9", "name blog"),
        ("traefik.http.routers.shop.service", "blog@swarm", "name blog"),
        ("traefik.http.routers.shop.service", "shop_nas@file", "name shop_nas@file"),
        ("traefik.http.routers.shop.middlewares", "shop_a,login", "name login"),
        ("traefik.http.routers.shop.middlewares[0]", "login", "only an admin"),
        ("traefik.http.middlewares.shop.errors.service", "api@internal", "name api@internal"),
        ("traefik.http.middlewares.shop.forwardauth.address", "http://blog_db", "only an admin"),
        ("traefik.http.middlewares.shop.basicauth.usersfile", "/etc/shadow", "only an admin"),
        ("traefik.http.services.shop.loadbalancer.server.url", "http://blog_db", "only an admin"),
        ("traefik.frontend.rule", "Host:blog.example", "only an admin"),
    ] {
        let mut all = json!({
            "traefik.http.routers.shop.rule": "Host(`shop.example`)",
            "traefik.http.services.shop.loadbalancer.server.port": "80",
        });
        all[label] = value.into();
        refuses(&state, &creation(&labels(all.clone())), words);
        if label.starts_with("traefik") {
            refuses(&state, &creation(&container(labels(all))), words);
        }
    }
}

#[test]
fn what_an_admin_has_given_can_be_neither_used_nor_brought_back() {
    let (mut state, plain) = (state(), json!({}));
    let present = || RegistryAuth::Present;
    refuses(&state, &update("agent", &plain, false, present()), "an admin has given");
    refuses(&state, &ControlCall::RemoveService { id: "shop_agent".into() }, "an admin has given");
    refuses(
        &state,
        &ControlCall::RemoveService { id: "blog_web".into() },
        "does not belong to the token's",
    );
    assert_eq!(Scope::new(&state, &permit()).closed_services().len(), 1);

    let saved = labels(json!({ "shoal.backup.keep": "daily=7" }));
    let previous_spec = Some(spec("shop", "web", &network("host", &[])));
    put(&mut state, Service { previous_spec, ..service("shop", "web", &plain) });
    put(&mut state, service("shop", "db", &saved));
    assert_eq!(verdict(&state, &update("web", &plain, false, present())), Ok(()));
    refuses(&state, &update("web", &plain, true, present()), "network host");
    assert_eq!(verdict(&state, &update("db", &saved, false, present())), Ok(()));
    refuses(&state, &update("db", &plain, false, present()), "label shoal.backup.keep");
    refuses(&state, &update("web", &saved, false, present()), "label shoal.backup.keep");
}

#[test]
fn a_removed_service_can_be_created_again_with_the_protection_of_its_volume_and_no_other() {
    let with_schedule = |schedule: &str| {
        let mut fields = volume("shop_rows");
        fields["Labels"] = json!({ "shoal.backup": schedule });
        fields
    };
    let mut state = state();
    refuses(&state, &creation(&with_schedule("@daily")), "label shoal.backup");
    let removed = service("shop", "web", &with_schedule("@daily"));
    let records = shoal_decisions::protection::before_removal(&state, &removed);
    apply(&mut state, records);
    assert_eq!(verdict(&state, &creation(&with_schedule("@daily"))), Ok(()));
    refuses(&state, &creation(&with_schedule("none")), "label shoal.backup");
}

#[test]
fn anonymous_volumes_pass_only_within_a_stack_also_after_their_service_is_removed() {
    use shoal_model::{NodeDescription, NodeState};
    for (stack, is_allowed) in [("shop", true), ("blog", false)] {
        let mut state = state();
        let volumes = vec!["anonymous.old.1.a".to_owned()];
        let node = shoal_model::Node {
            description: Some(NodeDescription { volumes, ..NodeDescription::default() }),
            ..shoal_model::Node::new("n1".to_owned(), NodeState::Ready)
        };
        apply(&mut state, vec![Change::Put(Object::Node(Box::new(node)))]);
        let heir = creation(&labels(json!({ "shoal.volume.anonymous-of": "old" })));
        refuses(&state, &heir, "shoal.volume.anonymous-of");
        put(&mut state, Service { id: "old".to_owned(), ..service(stack, "former", &json!({})) });
        assert_eq!(verdict(&state, &heir).is_ok(), is_allowed);
        let removal = shoal_decisions::calls::remove_service(&state, "old").unwrap();
        apply(&mut state, removal);
        assert_eq!(verdict(&state, &heir).is_ok(), is_allowed);
    }
}

#[test]
fn stored_credentials_stay_with_their_repository() {
    let (mut state, image) = (state(), |name: &str| container(json!({ "Image": name })));
    let (login, present) =
        (Some(b"login".to_vec().into()), service("shop", "web", &image("r.example/a:1")));
    let previous_spec = Some(present.spec.clone());
    put(
        &mut state,
        Service {
            registry_auth: login.clone(),
            previous_registry_auth: login,
            previous_spec,
            ..present
        },
    );
    for auth in [RegistryAuth::Present, RegistryAuth::Previous] {
        assert_eq!(
            verdict(&state, &update("web", &image("r.example/a:2"), false, auth.clone())),
            Ok(())
        );
        refuses(&state, &update("web", &image("own.example/a:2"), false, auth), "credentials");
    }
    let own = RegistryAuth::New(b"own".to_vec().into());
    assert_eq!(verdict(&state, &update("web", &image("own.example/a:2"), false, own)), Ok(()));
}

#[test]
fn networks_secrets_configs_and_images_are_made_only_under_the_stacks_names() {
    let state = state();
    let network = |more: Value| {
        let mut base =
            json!({ "Name": "shop_back", "Driver": "overlay", "IPAM": { "Driver": "default" } });
        merge(&mut base, &more);
        ControlCall::CreateNetwork { request: serde_json::from_value(base).unwrap() }
    };
    assert_eq!(verdict(&state, &network(json!({ "Options": { "encrypted": "" } }))), Ok(()));
    for (more, words) in [
        (json!({ "Name": "back", "Labels": { STACK_LABEL: "shop" } }), "begin with shop_"),
        (json!({ "Driver": "macvlan" }), "driver"),
        (json!({ "Driver": "weave" }), "driver"),
        (json!({ "Driver": null }), "driver"),
        (json!({ "IPAM": { "Driver": "infoblox" } }), "IPAM plugin"),
        (json!({ "Ingress": true }), "Ingress"),
        (json!({ "ConfigOnly": true }), "ConfigOnly"),
        (json!({ "IPAM": { "Config": [{ "Subnet": "192.0.2.0/24" }] } }), "IPAM.Config"),
    ] {
        refuses(&state, &network(more), words);
    }
    refuses(
        &state,
        &ControlCall::RemoveNetwork { id: "id2".into() },
        "does not belong to the token's",
    );

    let create = |kind, spec| ControlCall::CreateDependency {
        kind,
        spec: serde_json::from_value(spec).unwrap(),
    };
    let labelled =
        |labels| create(DependencyKind::Secret, json!({ "Name": "shop_new", "Labels": labels }));
    assert_eq!(verdict(&state, &labelled(json!({ "shoal.version-of": "shop_key" }))), Ok(()));
    refuses(&state, &labelled(json!({ "shoal.version-of": "blog_key" })), "full name");
    refuses(&state, &labelled(json!({ "shoal.http.certificate": "true" })), "only an admin");
    refuses(&state, &create(DependencyKind::Secret, json!({ "Name": "blog_new" })), "begin with");
    refuses(&state, &create(DependencyKind::Config, json!({ "Name": "shop_routes" })), "the proxy");
    for id in ["blog_key", "shop_lent", "shop_tls"] {
        let removal = ControlCall::RemoveDependency { kind: DependencyKind::Secret, id: id.into() };
        assert!(verdict(&state, &removal).is_err(), "{id}");
    }

    let loads = |name: &str| {
        Scope::new(&state, &permit()).check_image_name(&Reference::parse(name).unwrap()).is_ok()
    };
    assert!(loads("shop_web:2"));
    for name in
        ["web:1", "shop/web", "shop_x/web", "r.example/shop_web", "shop_eu_web", "shop_agent:2"]
    {
        assert!(!loads(name), "{name}");
    }
}

#[test]
fn a_viewer_changes_nothing_and_a_deployer_nothing_of_the_cluster() {
    let (state, viewer) = (state(), Permit { role: TokenRole::Viewer, ..permit() });
    assert!(Scope::new(&state, &viewer).check_call(&creation(&json!({}))).is_err());
    refuses(&state, &ControlCall::RemoveNode { id: "n".into(), force: true }, "only an admin");
}
