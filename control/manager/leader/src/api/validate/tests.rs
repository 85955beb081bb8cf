use super::*;
use serde_json::{Value, json};

/// The verdict on a service with this value at a JSON pointer.
fn verdict_of(pointer: &str, value: Value) -> Result<(), String> {
    let mut spec = json!({
        "Name": "web", "EndpointSpec": { "Ports": [{ "TargetPort": 80 }] },
        "TaskTemplate": {
            "ContainerSpec": { "Image": "web:1", "Configs": [] },
            "Networks": [{ "Target": "app" }],
        },
    });
    let (parent, key) = pointer.rsplit_once('/').unwrap();
    let parent = spec.pointer_mut(parent).unwrap();
    parent[key] = value;
    service(&serde_json::from_value(spec).unwrap()).map_err(|refusal| refusal.message)
}

#[test]
fn unsupported_fields_are_refused_by_name() {
    let template = "/TaskTemplate";
    for (pointer, value, name) in [
        ("/PluginSpec", json!({ "Name": "p" }), "TaskTemplate.PluginSpec"),
        (
            "/NetworkAttachmentSpec",
            json!({ "ContainerID": "c" }),
            "TaskTemplate.NetworkAttachmentSpec",
        ),
        ("/Runtime", json!("plugin"), "TaskTemplate.Runtime \"plugin\""),
        (
            "/Networks/0/DriverOpts",
            json!({ "com.docker.network.endpoint.ifname": "web0" }),
            "Networks.DriverOpts com.docker.network.endpoint.ifname",
        ),
        (
            "/ContainerSpec/Configs",
            json!([{ "ConfigID": "c", "ConfigName": "c", "Runtime": {} }]),
            "ContainerSpec.Configs.Runtime",
        ),
    ] {
        let refusal = verdict_of(&format!("{template}{pointer}"), value).unwrap_err();
        assert!(refusal.contains(&format!("{name} is not supported in this version")), "{refusal}");
    }
    // Docker ignores it, too. The API names it in a warning.
    assert_eq!(verdict_of("/TaskTemplate/Networks/0/DriverOpts", json!({ "a": "b" })), Ok(()));
    let sctp = verdict_of("/EndpointSpec/Ports/0/Protocol", json!("sctp")).unwrap_err();
    assert!(sctp.contains("EndpointSpec.Ports.Protocol sctp is not supported"), "{sctp}");
}

#[test]
fn placement_preferences_are_bounded() {
    let spread = json!({ "Spread": { "SpreadDescriptor": "node.labels.zone" } });
    let with = |count| {
        verdict_of("/TaskTemplate/Placement", json!({ "Preferences": vec![&spread; count] }))
    };
    assert_eq!(with(64), Ok(()));
    assert!(with(65).unwrap_err().contains("at most 64 preferences"));
}

#[test]
fn a_service_name_may_have_dots_only_after_its_stack() {
    for (stack, text, is_valid) in [
        ("s", "s_wazuh.manager", true),
        ("s", "s_a..b", false),
        ("s", "guest.laptop", false),
        ("tasks.s", "tasks.s_web", false),
    ] {
        let labels = Some([("com.docker.stack.namespace".to_owned(), stack.to_owned())].into());
        let spec =
            docker::ServiceSpec { name: Some(text.to_owned()), labels, ..Default::default() };
        assert_eq!(service_name(&spec).is_ok(), is_valid, "{text}");
    }
}
