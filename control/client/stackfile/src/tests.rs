use super::*;

mod addresses;
mod as_compose;
mod schema;

fn read(
    text: &str,
    directory: &str,
    files: ReadFile<'_>,
    variable: Variable<'_>,
) -> Result<(Stack, Vec<String>), String> {
    let source = Source { path: format!("{directory}/stack.yml"), text: text.to_owned() };
    let file = load(&[source], directory, files, variable, &mut Default::default());
    let stack = file.and_then(|file| convert(&file, directory, files, variable, variable));
    stack.map_err(|e| e.to_string())
}

fn read_all(text: &str) -> Result<(Stack, Vec<String>), String> {
    let files = |name: &str| match name {
        "./app.conf" => Ok(b"port 80".to_vec()),
        "app.env" => Ok(b"# colours\nA=file\nB=file\n".to_vec()),
        _ => Err(io::Error::other("no such file")),
    };
    let variable = |name: &str| match name {
        "TAG" => Some("3".to_owned()),
        "HOME_SET" => Some("from outside".to_owned()),
        _ => None,
    };
    read(text, "/srv/shop", &files, &variable)
}

/// The named stack as the API receives it.
fn requests(stack: Stack, name: &str) -> Stack {
    let typed = stack.clone().typed(name).unwrap();
    let services = typed.services.iter().map(|(key, service)| (key, &service.spec));
    let requests = json!({
        "Services": BTreeMap::from_iter(services),
        "Networks": typed.networks,
        "Configs": typed.configs,
        "Secrets": typed.secrets,
    });
    Stack { order: stack.order, ..serde_json::from_value(requests).unwrap() }
}

/// A file with most of what stack files have.
const SHOP: &str = r#"
version: "3.8"
x-log: &log
  logging:
    driver: json-file
    options: { max-size: 10m, max-file: 3 }
services:
  web:
    <<: *log
    image: web:${TAG:-1}
    command: serve --name "my shop"
    environment:
      - A=own
      - HOME_SET
      - MISSING
    env_file: app.env
    ports: ["8080:80", { target: 53, published: 53, protocol: udp, mode: host }]
    networks: [front, edge]
    configs:
      - source: app
        target: /etc/app.conf
        mode: 0440
    secrets: [key]
    depends_on: [db]
    healthcheck: { test: "wget -q localhost", interval: 5s }
    deploy:
      replicas: ${TAG}
      labels: { shoal.lb.affinity: client-ip }
      update_config: { order: start-first, delay: 10s }
      resources:
        limits: { cpus: "0.5", memory: 64M }
        reservations:
          generic_resources: [{ discrete_resource_spec: { kind: gpu, value: 2 } }]
      placement:
        constraints: [node.role == worker]
        preferences: [{ spread: node.labels.rack }]
      restart_policy: { condition: on-failure, max_attempts: 3 }
  db:
    image: db
    environment: { DEBUG: on }
    volumes: ["data:/var/lib/db", "/etc/localtime:/etc/localtime:ro"]
    deploy: { mode: global }
networks:
  front: { driver_opts: { encrypted: "" } }
  edge: { external: true }
volumes: { data: }
configs: { app: { file: ./app.conf } }
secrets: { key: { file: ./key }, other: { external: true } }
"#;

#[test]
fn a_stack_file_becomes_requests_to_the_api() {
    let (stack, ignored) = read_all(SHOP).unwrap();
    assert_eq!(ignored, [""; 0]);
    let db = Need {
        service: "db".to_owned(),
        condition: Condition::Started,
        is_required: true,
        restarts: false,
    };
    assert_eq!(stack.order, [("db".to_owned(), vec![]), ("web".to_owned(), vec![db])]);
    let stack = requests(stack, "shop");
    let second = 1_000_000_000_u64;
    assert_eq!(
        stack.services["web"],
        json!({
            "Name": "shop_web",
            "Labels": { NAMESPACE: "shop", IMAGE: "web:3", "shoal.lb.affinity": "client-ip" },
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": "web:3",
                    "Labels": { NAMESPACE: "shop" },
                    "Args": ["serve", "--name", "my shop"],
                    "Env": ["A=own", "B=file", "HOME_SET=from outside", "MISSING"],
                    "HealthCheck": {
                        "Test": ["CMD-SHELL", "wget -q localhost"],
                        "Interval": 5 * second,
                    },
                    "Configs": [{
                        "ConfigName": "shop_app",
                        "File": { "Name": "/etc/app.conf", "UID": "0", "GID": "0", "Mode": 0o440 },
                    }],
                    "Secrets": [{
                        "SecretName": "shop_key",
                        "File": { "Name": "key", "UID": "0", "GID": "0", "Mode": 0o444 },
                    }],
                },
                "Networks": [
                    { "Target": "shop_front", "Aliases": ["web"] },
                    { "Target": "edge", "Aliases": ["web"] },
                ],
                "Placement": {
                    "Constraints": ["node.role == worker"],
                    "Preferences": [{ "Spread": { "SpreadDescriptor": "node.labels.rack" } }],
                },
                "Resources": {
                    "Limits": { "NanoCPUs": second / 2, "MemoryBytes": 64 << 20 },
                    "Reservations": {
                        "GenericResources": [
                            { "DiscreteResourceSpec": { "Kind": "gpu", "Value": 2 } },
                        ],
                    },
                },
                "RestartPolicy": { "Condition": "on-failure", "MaxAttempts": 3 },
                "LogDriver": {
                    "Name": "json-file",
                    "Options": { "max-size": "10m", "max-file": "3" },
                },
            },
            "Mode": { "Replicated": { "Replicas": 3 } },
            "UpdateConfig": { "Parallelism": 1, "Order": "start-first", "Delay": 10 * second },
            "EndpointSpec": {
                "Ports": [
                    {
                        "TargetPort": 80,
                        "PublishedPort": 8080,
                        "Protocol": "tcp",
                        "PublishMode": "ingress",
                    },
                    {
                        "TargetPort": 53,
                        "PublishedPort": 53,
                        "Protocol": "udp",
                        "PublishMode": "host",
                    },
                ],
            },
        })
    );
    let db = &stack.services["db"]["TaskTemplate"]["ContainerSpec"];
    assert_eq!(db["Env"], json!(["DEBUG=on"]));
    let mounts = &db["Mounts"];
    assert_eq!(mounts[0]["Source"], "shop_data");
    assert_eq!(mounts[0]["VolumeOptions"], json!({ "Labels": { NAMESPACE: "shop" } }));
    assert_eq!((&mounts[1]["Type"], &mounts[1]["ReadOnly"]), (&json!("bind"), &json!(true)));
    let names = |all: &BTreeMap<String, Value>| -> Vec<String> {
        all.values().map(|one| one["Name"].as_str().unwrap_or_default().to_owned()).collect()
    };
    assert_eq!(names(&stack.networks), ["shop_default", "shop_front"]);
    assert_eq!(names(&stack.configs), ["shop_app"]);
    assert_eq!(names(&stack.secrets), ["shop_key"]);
    assert_eq!(stack.configs["app"]["Data"], "cG9ydCA4MA==");
}

#[test]
fn files_are_read_as_people_save_them() {
    let text = "\u{feff}x-script: echo $(date)\r\nservices:\r\n  web:\r\n    image: web\r\n    \
                environment: { V: 1.0, W: 1.5 }\r\n    env_file: saved.env\r\n    \
                networks: { default: { ipv4_address: 10.0.0.5, priority: 1 } }\r\n";
    let files = |_: &str| Ok::<_, io::Error>("\u{feff}A= a b \r\n\r\n# no\r\n".as_bytes().to_vec());
    let (stack, ignored) = read(text, "/srv", &files, &|_| None).unwrap();
    assert_eq!(ignored, ["services.web.networks.default.priority"]);
    assert_eq!(stack.services["web"]["Labels"][shoal_labels::FIXED_ADDRESSES], "10.0.0.5");
    let container = &stack.services["web"]["TaskTemplate"]["ContainerSpec"];
    assert_eq!(container["Env"], json!(["A= a b ", "V=1", "W=1.5"]));
}

#[test]
fn a_service_is_what_dockers_client_makes_of_it() {
    let text = r#"
services:
  web:
    image: web
    restart: on-failure:3
    environment: { EMPTY: "", HOME_SET: "", GONE: }
    extra_hosts: ["db=10.0.0.9", "six:[fd00::1]", "nothing"]
    ports: ["127.0.0.1:8080:80"]
    volumes: ["./html:/www:z", "../common:/common:odd", "old:/old"]
  job: { image: web, restart: "no" }
networks: { unused: {} }
volumes: { old: { external: true } }
"#;
    let (stack, ignored) = read_all(text).unwrap();
    assert!(ignored.is_empty(), "{ignored:?}");
    let stack = requests(stack, "shop");
    assert_eq!(stack.networks.keys().collect::<Vec<_>>(), ["default"]);
    let template = &stack.services["web"]["TaskTemplate"];
    let policy = json!({ "Condition": "on-failure", "MaxAttempts": 3 });
    assert_eq!(template["RestartPolicy"], policy);
    assert_eq!(stack.services["job"]["TaskTemplate"]["RestartPolicy"], Value::Null);
    let container = &template["ContainerSpec"];
    assert_eq!(container["Env"], json!(["EMPTY=", "GONE", "HOME_SET=from outside"]));
    assert_eq!(container["Hosts"], json!(["10.0.0.9 db", "fd00::1 six"]));
    let sources = container["Mounts"].as_array().unwrap().iter().map(|mount| &mount["Source"]);
    assert_eq!(sources.collect::<Vec<_>>(), ["/srv/shop/html", "/srv/common", "old"]);
    assert_eq!(container["Mounts"][2]["VolumeOptions"], Value::Null);
}

#[test]
fn mistakes_are_named() {
    let service = |text: &str| format!("services:\n  web:\n    image: web\n    {text}\n");
    for (file, expected) in [
        ("services: {}".to_owned(), "no services"),
        ("srvices: { web: { image: web } }".to_owned(), "srvices is not allowed"),
        ("services: { web: {} }".to_owned(), "services.web: it has no image"),
        (service("user:\u{a0}a\n    tty: true"), "line 4 has a non-breaking space"),
        (service("imge: x"), "services.web: service: Additional property imge"),
        (service("networks: [front]"), "undefined network \"front\""),
        (service("volumes: [data:/data]"), "undefined volume \"data\""),
        (service("volumes: [{ type: bind, target: /www }]"), "Source must not be empty"),
        (service("restart: sometimes"), "unknown policy \"sometimes\""),
        (service("deploy: { mode: global, replicas: 2 }"), "replicas can only be used"),
        (service("ports: '80:80'"), "services.web: ports must be a list"),
        (service("deploy: { replicas: many }"), "must be an integer"),
        (service("depends_on: [web]"), "depends_on has a cycle: web -> web"),
        (service("depends_on: { db: { condition: up } }"), "depends_on.db: unknown condition"),
        (service("env_file: none.env"), "none.env: no such file"),
    ] {
        let refusal = read_all(&file).unwrap_err();
        assert!(refusal.contains(expected), "{file}: {refusal}");
    }
}

#[test]
fn options_that_one_of_the_clients_drops_are_named() {
    let bind = "{ type: bind, source: /a, target: /a, bind: { create_host_path: true } }";
    let text = format!("services: {{ web: {{ image: web, tmpfs: /run, volumes: [{bind}] }} }}");
    let (stack, ignored) = read_all(&text).unwrap();
    assert!(ignored.is_empty(), "{ignored:?}");
    assert_eq!(stack.bind_sources["/a"], BindSource { is_relative: false, creates: true });
    assert_eq!(stack.dropped_by_docker, ["services.web.tmpfs"]);
}

#[test]
fn one_anchor_may_serve_many_services() {
    let services: String = (0..150).map(|n| format!("  s{n}: *common\n")).collect();
    let text = format!("x-common: &common {{ image: web }}\nservices:\n{services}");
    assert_eq!(read_all(&text).unwrap().0.services.len(), 150);
}

#[test]
fn small_files_cannot_describe_a_huge_stack() {
    let large = "x".repeat(1 << 20);
    let files = |_: &str| Ok(large.clone().into_bytes());
    let variable = |name: &str| (name == "LARGE").then(|| large.clone());
    for keys in
        ["user: $LARGE", "environment: [LARGE]", "extends: base", "security_opt: [seccomp=f]"]
    {
        let mut text = "services:\n  base: { image: a, user: $LARGE }\n".to_owned();
        text.extend((0..70).map(|number| format!("  s{number}: {{ image: a, {keys} }}\n")));
        let error = read(&text, "/", &files, &variable).err();
        assert_eq!(error, Some(StackError::TooLarge.to_string()), "{keys}");
    }
}

#[test]
fn nested_aliases_are_rejected_before_they_are_expanded() {
    let level = |number: u8| format!("x-{number}: &a{number} [*a{0}, *a{0}]\n", number - 1);
    let text = format!("x-0: &a0 x\n{}", String::from_iter((1..30).map(level)));
    assert!(read_all(&text).unwrap_err().ends_with("once aliases are expanded"));
}
