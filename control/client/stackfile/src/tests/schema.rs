//! What Compose's schema has beyond the files of Swarm.

use super::*;

fn with(keys: &str) -> Result<(Stack, Vec<String>), String> {
    read_all(&format!(
        "services:\n  web: {{ image: web, {keys} }}\n  db: {{ image: db, volumes: ['d:/d', /e] }}\n\
         ---\nvolumes: {{ d: }}\nsecrets: {{ k: {{ file: k }} }}\nmodels: {{ m: {{ model: m }} }}"
    ))
}

fn task(keys: &str, pointer: &str) -> Value {
    with(keys).unwrap().0.services["web"]["TaskTemplate"].pointer(pointer).cloned().into()
}

#[test]
fn a_mode_means_the_same_in_every_form() {
    for mode in ["0440", "'0440'", "0o440", "'0o440'", "288", "'440'", "'288'", "'${M:-0440}'"] {
        let secret = format!("secrets: [{{ source: k, mode: {mode} }}]");
        assert_eq!(task(&secret, "/ContainerSpec/Secrets/0/File/Mode"), 0o440, "{mode}");
        let tmpfs = format!("volumes: [{{ type: tmpfs, target: /t, tmpfs: {{ mode: {mode} }} }}]");
        assert_eq!(task(&tmpfs, "/ContainerSpec/Mounts/0/TmpfsOptions/Mode"), 0o440, "{mode}");
    }
}

#[test]
fn keys_for_one_host_have_their_effect() {
    for (keys, pointer, expected) in [
        (
            "security_opt: ['no-new-privileges:true']",
            "/ContainerSpec/Privileges/NoNewPrivileges",
            json!(true),
        ),
        (
            "security_opt: [seccomp=./app.conf]",
            "/ContainerSpec/Privileges/Seccomp/Mode",
            json!("custom"),
        ),
        ("network_mode: none", "/Networks", json!([{ "Target": "none" }])),
        ("container_name: www", "/Networks/0/Aliases", json!(["web", "www"])),
        ("mem_limit: 1k, memswap_limit: 3k", "/Resources/SwapBytes", json!(2048)),
        ("cpu_quota: '50000'", "/Resources/Limits/NanoCPUs", json!(500_000_000)),
        ("pids_limit: -1", "/Resources/Limits/Pids", json!(0)),
        ("volumes_from: ['db:ro']", "/ContainerSpec/Mounts/0/ReadOnly", json!(true)),
        ("entrypoint: []", "/ContainerSpec/Command", json!([""])),
        ("read_only: 'True'", "/ContainerSpec/ReadOnly", json!(true)),
        (
            "label_file: app.env, labels: [A=1]",
            "/ContainerSpec/Labels",
            json!({ "A": "1", "B": "file" }),
        ),
        ("extra_hosts: { a: ['::1', '::2'] }", "/ContainerSpec/Hosts", json!(["::1 a", "::2 a"])),
    ] {
        assert_eq!(task(keys, pointer), expected, "{keys}");
    }
    let db = &with("links: ['db:sql']").unwrap().0.services["db"];
    assert_eq!(db["TaskTemplate"]["Networks"][0]["Aliases"], json!(["db", "sql"]));
}

#[test]
fn what_is_not_applied_is_named_and_a_lost_protection_has_its_reason() {
    let ignored = with("cpu_shares: 2, runtime: runc").unwrap().1;
    assert_eq!(ignored, ["services.web.cpu_shares", "services.web.runtime"]);
    for (keys, expected) in [
        ("network_mode: 'service:db', hostname: h", "hostname is not applied"),
        ("security_opt: [apparmor=strict]", "apparmor=strict is not applied"),
        ("secrets: [{ source: k, mode: 440 }]", "is the mode 0670; did you mean 0440?"),
    ] {
        assert!(with(keys).unwrap().0.warnings.concat().contains(expected), "{keys}");
    }
    for keys in [
        "runtime: runsc",
        "pre_start: [{}]",
        "volumes: [{ type: image }]",
        "post_start: [{ command: x, privileged: true }]",
    ] {
        assert!(with(keys).unwrap_err().contains("cannot work: "), "{keys}");
    }
}

#[test]
fn hooks_become_labels_of_the_containers() {
    let keys = "privileged: true, pre_stop: [], post_start: [{ command: 'chown \"a b\"', user: 0 }, \
                { command: [warm], environment: [A=1, UNSET], working_dir: /srv, privileged: true }]";
    let web = with(keys).unwrap().0.services["web"].clone();
    let labels = &web["TaskTemplate"]["ContainerSpec"]["Labels"];
    let hooks: Value =
        serde_json::from_str(labels[shoal_labels::POST_START].as_str().unwrap()).unwrap();
    let expected = json!([
        { "Command": ["chown", "a b"], "User": "0" },
        { "Command": ["warm"], "Env": ["A=1"], "WorkingDir": "/srv" },
    ]);
    assert_eq!(hooks, expected);
    assert!(labels[shoal_labels::PRE_STOP].is_null());
    assert!(with("pre_stop: [{ user: root }]").unwrap_err().contains("pre_stop: a hook needs a"));
}

#[test]
fn an_env_file_keeps_its_quotes_only_where_dockers_client_reads_it() {
    for (entry, content, expected, differing) in [
        ("e", "A='a'", "A='a'", 1),
        ("e", "export A='a'", "A=a", 0),
        ("{ path: e }", "A='a'", "A=a", 0),
        ("{ path: e, format: raw }", "A='a'", "A='a'", 0),
    ] {
        let text = format!("services: {{ a: {{ image: a, env_file: [{entry}] }} }}");
        let (stack, _) = read(&text, "/", &|_| Ok(content.into()), &|_| None).unwrap();
        assert_eq!(stack.services["a"]["TaskTemplate"]["ContainerSpec"]["Env"], json!([expected]));
        assert_eq!(stack.intents["a"].variables.differing().len(), differing, "{entry}");
    }
}
