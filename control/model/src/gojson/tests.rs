use super::*;
use crate::{docker, docker::ServiceSpec};
use proptest::prelude::*;
use serde_json::{Value, json};

fn spec(text: &str) -> Parsed<ServiceSpec> {
    from_slice(text.as_bytes()).unwrap()
}

fn refusal(text: &str) -> String {
    from_slice::<ServiceSpec>(text.as_bytes()).unwrap_err().to_string()
}

/// What the docker client sends for `service create` with about every flag, in Go's names.
fn as_docker_sends_it() -> Value {
    json!({
        "Name": "web", "Labels": { "Team": "a", "healthcheck": "kept", "NAME": "kept" },
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "i:1", "Env": ["A=b"], "TTY": true, "Labels": { "tty": "kept" },
                "Healthcheck": { "Test": ["CMD-SHELL", "true"], "Interval": 5_000_000_000_i64 },
                "Mounts": [{ "Type": "tmpfs", "Target": "/t", "TmpfsOptions": { "SizeBytes": 5 } }],
                "DNSConfig": { "Search": ["x"] },
            },
            "RestartPolicy": { "Condition": "on-failure", "MaxAttempts": 3 },
            "Resources": { "Limits": { "NanoCPUs": 5 }, "Reservations": {} },
            "Networks": [{ "Target": "app", "Aliases": ["w"] }], "ForceUpdate": 0,
        },
        "Mode": { "Replicated": { "Replicas": 3 } },
        "UpdateConfig": { "Parallelism": 2, "Order": "start-first", "MaxFailureRatio": 0.5 },
        "EndpointSpec": { "Ports": [{ "Protocol": "udp", "TargetPort": 53, "PublishMode": "host" }] },
    })
}

fn flip(text: &str, flips: &mut impl Iterator<Item = bool>) -> String {
    let other = |c: char| match c.is_ascii_lowercase() {
        true => c.to_ascii_uppercase(),
        false => c.to_ascii_lowercase(),
    };
    text.chars().map(|c| if flips.next() == Some(true) { other(c) } else { c }).collect()
}

/// The same text with some letters of keys and words in another case; what is the user's own stays.
fn respelled(value: &Value, flips: &mut impl Iterator<Item = bool>) -> Value {
    const WORDS: [&str; 6] = ["Protocol", "PublishMode", "Type", "Condition", "Order", "Mode"];
    match value {
        Value::Object(map) => {
            let mut out = serde_json::Map::new();
            for (key, value) in map {
                let name = flip(key, flips);
                let value = match value {
                    Value::String(word) if WORDS.contains(&key.as_str()) => {
                        flip(word, flips).into()
                    }
                    value if key == "Labels" => value.clone(),
                    value => respelled(value, flips),
                };
                out.insert(name, value);
            }
            Value::Object(out)
        }
        Value::Array(items) => items.iter().map(|item| respelled(item, flips)).collect(),
        other => other.clone(),
    }
}

proptest! {
    #[test]
    fn the_case_of_keys_and_words_makes_no_difference(flips in prop::collection::vec(any::<bool>(), 1..900)) {
        let sent = as_docker_sends_it();
        let other = respelled(&sent, &mut flips.into_iter());
        let (plain, other) = (spec(&sent.to_string()), spec(&other.to_string()));
        prop_assert!(plain.unknown.is_empty(), "{:?}", plain.unknown);
        prop_assert_eq!(plain, other);
    }

    /// Go leaves a field alone that is `null`.
    #[test]
    fn null_is_the_same_as_a_missing_field(which in 0_usize..40) {
        let mut sent = as_docker_sends_it();
        let mut left = which;
        let pointer = nth(&sent, "", &mut left);
        prop_assume!(pointer.is_some());
        let pointer = pointer.unwrap();
        *sent.pointer_mut(&pointer).unwrap() = Value::Null;
        let with_null = spec(&sent.to_string());
        let (parent, key) = pointer.rsplit_once('/').unwrap();
        sent.pointer_mut(parent).unwrap().as_object_mut().unwrap().remove(key);
        prop_assert_eq!(with_null, spec(&sent.to_string()));
    }

    #[test]
    fn no_text_makes_it_panic(text in ".{0,60}") {
        let _ = from_slice::<ServiceSpec>(text.as_bytes());
    }
}

/// A pointer to the `left`th field of a structure.
fn nth(value: &Value, at: &str, left: &mut usize) -> Option<String> {
    for (key, value) in value.as_object()? {
        let here = format!("{at}/{key}");
        if *left == 0 {
            return Some(here);
        }
        *left -= 1;
        if key != "Labels"
            && let Some(found) = nth(value, &here, left)
        {
            return Some(found);
        }
    }
    None
}

#[test]
fn go_s_name_of_the_health_check_is_understood() {
    let check = |name| {
        let text =
            format!(r#"{{"TaskTemplate":{{"ContainerSpec":{{"{name}":{{"Test":["NONE"]}}}}}}}}"#);
        let container = spec(&text).value.task_template.unwrap().container_spec.unwrap();
        container.health_check.unwrap().test.unwrap()
    };
    for name in ["Healthcheck", "HealthCheck", "healthcheck"] {
        assert_eq!(check(name), ["NONE"], "{name}");
    }
}

#[test]
fn a_rollback_that_would_be_rolled_back_is_paused() {
    let action = |word: &str| {
        let text = format!(r#"{{"RollbackConfig":{{"FailureAction":"{word}"}}}}"#);
        spec(&text).value.rollback_config.unwrap().failure_action.unwrap().to_string()
    };
    // In stack files, both configurations are often one block.
    assert_eq!(["rollback", "pause", "continue"].map(action), ["pause", "pause", "continue"]);
    let wrong = refusal(r#"{"RollbackConfig":{"FailureAction":"retry"}}"#);
    assert!(wrong.contains("FailureAction"), "{wrong}");
}

#[test]
fn of_a_key_given_twice_the_last_counts_and_objects_are_one() {
    assert_eq!(spec(r#"{"Name":"a","name":"b"}"#).value.name.unwrap(), "b");
    assert_eq!(spec(r#"{"name":"b","Name":"a"}"#).value.name.unwrap(), "a");
    let mode =
        spec(r#"{"Mode":{"Global":{}},"mode":{"replicated":{"replicas":2}}}"#).value.mode.unwrap();
    assert!(mode.global.is_some() && mode.replicated.unwrap().replicas == Some(2));
    let exact: Parsed<Cases> = from_slice(br#"{"word":1,"Word":2,"WORD":3}"#).unwrap();
    assert_eq!((exact.value.lower, exact.value.upper), (3, 2), "the exact name first");
}

#[derive(serde::Deserialize)]
struct Cases {
    #[serde(rename = "word")]
    lower: u8,
    #[serde(rename = "Word")]
    upper: u8,
}

#[test]
fn null_in_maps_and_lists_is_an_empty_text() {
    let given =
        spec(r#"{"Labels":{"a":null},"TaskTemplate":{"ContainerSpec":{"Args":[null,"x"]}}}"#).value;
    assert_eq!(given.labels.unwrap()["a"], "");
    assert_eq!(given.task_template.unwrap().container_spec.unwrap().args.unwrap(), ["", "x"]);
    let driver: Parsed<docker::Driver> = from_slice(br#"{"Name":null}"#).unwrap();
    assert_eq!(driver.value.name, "");
}

#[test]
fn a_command_may_be_a_single_word() {
    let read = |text: &str| from_slice::<docker::ContainerCreateBody>(text.as_bytes());
    let body = read(r#"{"Cmd":"top","entrypoint":"sh","HostConfig":{"CapAdd":"ALL"}}"#).unwrap();
    assert_eq!(body.value.cmd.unwrap(), ["top"]);
    assert_eq!(body.value.entrypoint.unwrap(), ["sh"]);
    assert_eq!(body.value.host_config.unwrap().cap_add.unwrap(), ["ALL"]);
    assert!(read(r#"{"Env":"A=b"}"#).unwrap_err().to_string().starts_with("Env: invalid type"));
}

#[test]
fn keys_without_a_field_are_named() {
    let text = r#"{"version":5,"TaskTemplate":{"Networks":[{"Target":"a"},{"Colour":"red"}]}}"#;
    assert_eq!(spec(text).unknown, ["version", "TaskTemplate.Networks[1].Colour"]);
    let many: String = (0..50).map(|n| format!("\"x{n}\":1,")).collect();
    assert_eq!(spec(&format!("{{{many}\"Name\":\"a\"}}")).unknown.len(), MAX_UNKNOWN);
}

#[test]
fn a_wrong_type_is_reported_with_field_and_position() {
    let text = "{\"Name\":\"a\",\n \"taskTemplate\": {\"ContainerSpec\": {\"Env\": [\"A=b\", 5]}}}";
    let message = refusal(text);
    assert!(
        message.starts_with("taskTemplate.ContainerSpec.Env[1]: invalid type: integer `5`"),
        "{message}"
    );
    assert!(message.contains("line 2 column 51"), "{message}");
    for (text, words) in [
        (
            r#"{"Mode":{"Replicated":{"Replicas":"3"}}}"#,
            "Mode.Replicated.Replicas: invalid type: string",
        ),
        (
            r#"{"Mode":{"Replicated":{"Replicas":1.5}}}"#,
            "Mode.Replicated.Replicas: invalid type: floating point",
        ),
        (r#"{"EndpointSpec":{"Mode":"x"}}"#, "EndpointSpec.Mode: unknown variant `x`"),
        (r#"{"Name":"a","Name":5}"#, "Name: invalid type: integer `5`"),
        ("[1]", "invalid type: sequence"),
        ("\u{feff}{}", "byte order mark"),
    ] {
        let message = refusal(text);
        assert!(message.contains(words), "{text}: {message}");
    }
}

#[test]
fn errors_of_the_syntax_have_go_s_words() {
    for (text, words) in [
        (
            "{no",
            "invalid character 'n' looking for beginning of object key string at line 1 column 2",
        ),
        (
            "{\"Name\":\n}",
            "invalid character '}' looking for beginning of value at line 2 column 1",
        ),
        ("{\"a\":1,}", "invalid character '}' looking for beginning of object key string"),
        ("{\"a\":[1,]}", "invalid character ']' looking for beginning of value"),
        ("{\"a\" 1}", "invalid character '1' after object key"),
        ("{\"a\":1 'b'}", "invalid character '\\'' after object key:value pair"),
        ("{\"a\":[1;2]}", "invalid character ';' after array element"),
        ("{\"a\":trUe}", "invalid character 'U' in literal true, false or null"),
        ("{\"\u{e4}\":\u{e4}}", "invalid character '\u{e4}' looking for beginning of value"),
        ("{\"a\":", "unexpected EOF"),
        ("{} {}", "unexpected content after JSON at line 1 column 4"),
    ] {
        let message = refusal(text);
        assert!(message.starts_with(words), "{text}: {message}");
    }
}

#[test]
fn an_unknown_restart_policy_is_refused_in_docker_s_words() {
    let text = br#"{"HostConfig":{"RestartPolicy":{"Name":"often"}}}"#;
    let message = from_slice::<docker::ContainerCreateBody>(text).unwrap_err().to_string();
    assert!(
        message.contains("invalid restart policy: unknown policy 'often'; use one of 'no'"),
        "{message}"
    );
}

#[test]
fn bytes_that_are_no_text_are_replaced_as_go_does() {
    let given: Parsed<ServiceSpec> = from_slice(b"{\"Name\":\"a\xff\"}").unwrap();
    assert_eq!(given.value.name.unwrap(), "a\u{fffd}");
}

#[test]
fn answers_are_read_the_same_way() {
    let answer = json!({ "Spec": { "TaskTemplate": { "ContainerSpec": { "Healthcheck": { "Retries": 2 } } } } });
    let service: docker::Service = from_value(&answer).unwrap();
    let container = service.spec.unwrap().task_template.unwrap().container_spec.unwrap();
    assert_eq!(container.health_check.unwrap().retries, Some(2));
}

#[test]
fn an_empty_mount_type_is_docker_s_first() {
    let read = spec(
        r#"{"TaskTemplate":{"ContainerSpec":{"Mounts":[{"Type":"","Source":"/a","Target":"/b"}]}}}"#,
    );
    let container = read.value.task_template.unwrap().container_spec.unwrap();
    assert_eq!(container.mounts.unwrap()[0].typ, Some(docker::MountType::BIND));
    let unknown = r#"{"TaskTemplate":{"ContainerSpec":{"Mounts":[{"Type":"x"}]}}}"#;
    assert!(refusal(unknown).contains("unknown variant `x`"));
}

#[test]
fn a_containers_words_are_read_to_the_letter() {
    let read = |host: &str| {
        let body = format!(r#"{{"hostconfig":{host}}}"#);
        from_slice::<docker::ContainerCreateBody>(body.as_bytes()).is_ok()
    };
    assert!(read(r#"{"Mounts":[{"Type":"bind"}],"Isolation":"Default","CgroupnsMode":""}"#));
    for host in [
        r#"{"Mounts":[{"Type":"Bind"}]}"#,
        r#"{"Mounts":[{"Type":""}]}"#,
        r#"{"Mounts":[{"Type":{"bind":null}}]}"#,
        r#"{"Mounts":[{"Type":"bind","BindOptions":{"Propagation":"RShared"}}]}"#,
        r#"{"CgroupnsMode":"Host"}"#,
    ] {
        assert!(!read(host), "{host}");
    }
}

#[test]
fn a_key_given_twice_never_means_something_else_than_in_go() {
    let read = |body: &str| from_slice::<docker::ContainerCreateBody>(body.as_bytes());
    assert_eq!(read("{\"User\":\"0\",\"U\u{17f}er\":\"5\"}").unwrap().value.user.unwrap(), "5");
    assert!(read(r#"{"User":"5","user":null}"#).is_err());
    assert!(read(r#"{"HostConfig":{"Mounts":[{"ReadOnly":true}],"Mounts":[{}]}}"#).is_err());
}
