//! Every field of a service's specification, by its name in Docker's Go client. Each reaches the
//! cluster and is read back, and an unknown one is named in a warning. Managers refuse what this
//! version does not support.
use crate::fixture::Fixture;
use serde_json::{Map, Value, json};
use shoal_api::memory::MemorySwarm;

/// Objects with keys that users choose, and one that has no fields.
const WITHOUT_FIELDS: [&str; 5] = ["Labels", "Sysctls", "Options", "DriverOpts", "Runtime"];

/// All fields except the mode, with values that are not defaults.
fn full_spec(secret: &str, config: &str) -> Value {
    let file = json!({ "Name": "file", "UID": "1", "GID": "2", "Mode": 0o400 });
    let container = json!({
        "Image": "i:1", "Labels": { "a": "b" }, "Command": ["run"], "Args": ["x"], "Hostname": "h",
        "Env": ["A=b"], "Dir": "/srv", "User": "me", "Groups": ["audio"],
        "Privileges": {
            "CredentialSpec": { "Config": "c", "File": "f", "Registry": "r" },
            "SELinuxContext":
                { "Disable": true, "User": "u", "Role": "r", "Type": "t", "Level": "l" },
            "Seccomp": { "Mode": "custom", "Profile": "e30=" },
            "AppArmor": { "Mode": "disabled" },
            "NoNewPrivileges": true,
        },
        "Init": true, "StopSignal": "SIGINT", "TTY": true, "OpenStdin": true, "ReadOnly": true,
        "Mounts": [
            {
                "Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": true,
                "Consistency": "cached",
                "BindOptions": {
                    "Propagation": "rslave", "NonRecursive": true, "CreateMountpoint": true,
                    "ReadOnlyNonRecursive": true, "ReadOnlyForceRecursive": true,
                },
            },
            {
                "Type": "volume", "Source": "v", "Target": "/v",
                "VolumeOptions": {
                    "NoCopy": true, "Labels": { "a": "b" }, "Subpath": "x",
                    "DriverConfig": { "Name": "d", "Options": { "type": "nfs" } },
                },
            },
            { "Type": "image", "Source": "i", "Target": "/i", "ImageOptions": { "Subpath": "x" } },
            {
                "Type": "tmpfs", "Target": "/t",
                "TmpfsOptions": { "SizeBytes": 65536, "Mode": 448, "Options": [["exec"]] },
            },
        ],
        "StopGracePeriod": 1, "Hosts": ["10.0.0.1 a"],
        "Healthcheck": {
            "Test": ["CMD", "x"], "Interval": 1_000_000, "Timeout": 2_000_000,
            "StartPeriod": 3_000_000, "StartInterval": 4_000_000, "Retries": 5,
        },
        "DNSConfig": { "Nameservers": ["192.0.2.1"], "Search": ["x"], "Options": ["ndots:2"] },
        "Secrets": [{ "File": file, "SecretID": secret, "SecretName": "s" }],
        "Configs": [
            { "File": file, "ConfigID": config, "ConfigName": "c" },
            { "Runtime": {}, "ConfigID": config, "ConfigName": "c" },
        ],
        "Isolation": "process", "Sysctls": { "net.core.somaxconn": "9" },
        "CapabilityAdd": ["CAP_CHOWN"], "CapabilityDrop": ["CAP_KILL"],
        "Ulimits": [{ "Name": "nofile", "Soft": 1, "Hard": 2 }], "OomScoreAdj": 3,
    });
    let update = json!({
        "Parallelism": 2, "Delay": 3, "FailureAction": "continue", "Monitor": 4,
        "MaxFailureRatio": 0.5, "Order": "start-first",
    });
    json!({
        "Name": "web", "Labels": { "a": "b" },
        "TaskTemplate": {
            "ContainerSpec": container,
            "Resources": {
                "Limits": { "NanoCPUs": 10_000_000, "MemoryBytes": 20_000_000, "Pids": 30 },
                "Reservations": {
                    "NanoCPUs": 1_000_000, "MemoryBytes": 5_000_000,
                    "GenericResources": [
                        { "NamedResourceSpec": { "Kind": "gpu", "Value": "one" } },
                        { "DiscreteResourceSpec": { "Kind": "ssd", "Value": 2 } },
                    ],
                },
                // 0 differs from a missing value.
                "SwapBytes": 0, "MemorySwappiness": 0,
            },
            "RestartPolicy":
                { "Condition": "on-failure", "Delay": 1, "MaxAttempts": 2, "Window": 3 },
            "Placement": {
                "Constraints": ["node.role==worker"], "MaxReplicas": 4,
                "Preferences": [{ "Spread": { "SpreadDescriptor": "node.labels.zone" } }],
                "Platforms": [{ "Architecture": "x86_64", "OS": "linux" }],
            },
            "Networks": [{
                "Target": "backend", "Aliases": ["w"],
                "DriverOpts": { "com.docker.network.endpoint.ifname": "w0" },
            }],
            "LogDriver": { "Name": "journald", "Options": { "tag": "x" } },
            "ForceUpdate": 5,
        },
        "UpdateConfig": update, "RollbackConfig": update,
        "EndpointSpec": {
            "Mode": "dnsrr",
            "Ports": [{
                "Name": "p", "Protocol": "udp", "TargetPort": 53, "PublishedPort": 5353,
                "PublishMode": "host",
            }],
        },
    })
}

fn cluster() -> (Fixture, Value) {
    let f = Fixture::new(MemorySwarm::three_nodes());
    f.post("/networks/create", json!({ "Name": "backend", "Driver": "overlay" }));
    let created = |kind: &str, name: &str| {
        let created = f.post(&format!("/{kind}/create"), json!({ "Name": name, "Data": "YQ==" }));
        created.json()["ID"].as_str().unwrap().to_owned()
    };
    let spec = full_spec(&created("secrets", "s"), &created("configs", "c"));
    (f, spec)
}

/// Paths at which `answered` differs from what was sent.
fn lost(sent: &Value, answered: &Value, path: &str, out: &mut Vec<String>) {
    match (sent, answered) {
        (Value::Object(sent), Value::Object(answered)) => {
            for (key, value) in sent {
                let found = answered.get(key).unwrap_or(&Value::Null);
                lost(value, found, &format!("{path}.{key}"), out);
            }
        }
        (Value::Array(sent), Value::Array(answered)) if sent.len() == answered.len() => {
            for (at, (sent, answered)) in sent.iter().zip(answered).enumerate() {
                lost(sent, answered, &format!("{path}[{at}]"), out);
            }
        }
        _ if sent == answered => {}
        _ => out.push(format!("{path}: {sent} became {answered}")),
    }
}

/// Creates a service and compares the response with what was sent.
fn is_read_back(f: &Fixture, sent: &Value) {
    let created = f.post("/services/create", sent.clone());
    assert_eq!((created.status.as_u16(), &created.json()["Warnings"]), (201, &Value::Null));
    let id = created.json()["ID"].as_str().unwrap().to_owned();
    let mut all = Vec::new();
    lost(sent, &f.get(&format!("/services/{id}")).json()["Spec"], "", &mut all);
    assert!(all.is_empty(), "{all:#?}");
}

#[test]
fn every_field_of_the_go_client_is_read_back() {
    let (f, mut full_spec) = cluster();
    full_spec["Mode"] = json!({ "Replicated": { "Replicas": 2 } });
    is_read_back(&f, &full_spec);
    for (name, mode) in [
        ("global", json!({ "Global": {} })),
        ("job", json!({ "ReplicatedJob": { "MaxConcurrent": 2, "TotalCompletions": 3 } })),
        ("global-job", json!({ "GlobalJob": {} })),
    ] {
        let template = json!({ "ContainerSpec": { "Image": "i:1" } });
        is_read_back(&f, &json!({ "Name": name, "Mode": mode, "TaskTemplate": template }));
    }
}

/// JSON pointers of all objects that have fields, with the paths that warnings have for them.
fn objects(value: &Value, pointer: &str, path: &str, out: &mut Vec<(String, String)>) {
    match value {
        Value::Object(fields) => {
            out.push((pointer.to_owned(), path.to_owned()));
            for (key, value) in fields {
                if !WITHOUT_FIELDS.contains(&key.as_str()) {
                    let path = format!("{path}{}{key}", if path.is_empty() { "" } else { "." });
                    objects(value, &format!("{pointer}/{key}"), &path, out);
                }
            }
        }
        Value::Array(items) => {
            for (at, item) in items.iter().enumerate() {
                objects(item, &format!("{pointer}/{at}"), &format!("{path}[{at}]"), out);
            }
        }
        _ => {}
    }
}

#[test]
fn an_invented_field_is_named_in_a_warning_wherever_it_stands() {
    let (f, full_spec) = cluster();
    let mut all = Vec::new();
    objects(&full_spec, "", "", &mut all);
    assert!(all.len() > 40, "{}", all.len());
    for (number, (pointer, path)) in all.into_iter().enumerate() {
        let mut sent = full_spec.clone();
        sent["Name"] = format!("web{number}").into();
        // No task has to run for this.
        sent["Mode"] = json!({ "Replicated": { "Replicas": 0 } });
        let fields: &mut Map<String, Value> =
            sent.pointer_mut(&pointer).unwrap().as_object_mut().unwrap();
        fields.insert("Invented".to_owned(), 1.into());
        let created = f.post("/services/create", sent);
        let field = format!("{path}{}Invented", if path.is_empty() { "" } else { "." });
        let warning = format!("unknown field {field} is ignored");
        assert_eq!(
            (created.status.as_u16(), &created.json()["Warnings"]),
            (201, &json!([warning])),
            "{}",
            created.text
        );
    }
}
