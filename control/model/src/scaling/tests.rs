use super::*;
use serde_json::{Value, json};

/// A service with labels such as `min=0,max=3`, and with these other fields.
fn spec(labels: &str, mut fields: Value) -> docker::ServiceSpec {
    for (label, value) in labels.split(',').filter_map(|label| label.split_once('=')) {
        let prefix = if label.contains('.') { "" } else { "shoal.scale." };
        fields["Labels"][format!("{prefix}{label}")] = value.into();
    }
    fields["Name"] = "web".into();
    serde_json::from_value(fields).unwrap()
}

fn replicated(labels: &str, replicas: u64) -> docker::ServiceSpec {
    spec(labels, json!({"Mode": {"Replicated": {"Replicas": replicas}}}))
}

#[test]
fn labels_are_read_with_their_defaults() {
    let read = |labels| Scaling::parse(&spec(labels, json!({}))).unwrap();
    let down_after = DEFAULT_DOWN_AFTER;
    let sleeper = Scaling { min: 0, max: 1, requests: None, millicores: None, down_after };
    assert_eq!(read("other.label=1"), None);
    assert_eq!(read("min=0,shoal.http.host=a"), Some(sleeper));
    assert_eq!(read("min=3,max=3"), Some(Scaling { min: 3, max: 3, ..sleeper }));
    let all = "max= 8\r,requests=0.7,cpu=150 %,down-after=1m30s,traefik.enable=true";
    let (requests, millicores, down_after) = (Some(0.7), Some(1_500), Duration::from_secs(90));
    assert_eq!(read(all), Some(Scaling { min: 1, max: 8, requests, millicores, down_after }));
}

#[test]
fn what_cannot_work_is_refused_with_its_reason() {
    let (none, sleeps) = (json!({}), "min=0,shoal.http.ports=80");
    let port = |mode| json!({"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishMode": mode}]}});
    let limit = json!({"TaskTemplate": {"Resources": {"Limits": {"NanoCPUs": 500_000_000}}}});
    for (labels, fields, expected) in [
        ("min=-1", &none, "min: \"-1\" is not allowed"),
        ("max=0", &none, "max: \"0\" is not allowed"),
        ("max=10001,cpu=5%", &none, "max: \"10001\" is not allowed"),
        ("max=2,requests=NaN", &none, "requests: \"NaN\" is not allowed"),
        ("max=2,cpu=0.5", &none, "per cent of one CPU"),
        ("max=2,cpu=2", &none, "per cent of one CPU"),
        ("max=2,cpu=5%,down-after=25h", &none, "down-after: \"25h\""),
        ("min=3,max=2", &none, "2 is less than"),
        ("max=2", &none, "which say when to scale"),
        ("cpu=50%", &none, "max: it is missing"),
        ("max=2,requests=5", &none, "only a proxy counts"),
        ("min=0", &none, "has to wait in a proxy"),
        (sleeps, &port("ingress"), "published ports"),
        (sleeps, &port("host"), "published ports"),
        (sleeps, &json!({"EndpointSpec": {"Mode": "dnsrr"}}), "needs a VIP"),
        (sleeps, &json!({"Mode": {"Global": {}}}), "a global service has no replicas"),
        ("min=0,shoal.http.ports=80,shoal.lb.canary-of=api", &none, "a canary without a task"),
        ("max=2,cpu=50%", &limit, "specify at most 42%"),
    ] {
        let spec = spec(labels, fields.clone());
        let refusal = Scaling::parse(&spec).unwrap_err().to_string();
        assert!(refusal.contains(expected), "{labels}: {refusal}");
        assert_eq!(Scaling::of(&spec), None);
    }
}

#[test]
fn a_users_number_is_only_the_first_and_is_warned_of_later() {
    let labels = "min=2,max=6,cpu=50%";
    let stored = |present: Option<docker::ServiceSpec>, labels, asked| {
        let spec = replicated(labels, asked);
        let warnings = scaling_warnings(present.as_ref(), &spec).len();
        (replicas_of(&with_scaled_replicas(present.as_ref(), spec)), warnings)
    };
    assert_eq!([1, 3, 9].map(|asked| stored(None, labels, asked)), [(2, 0), (3, 0), (6, 1)]);
    assert_eq!(stored(Some(replicated("", 5)), labels, 3), (3, 0));
    let scaled = || Some(replicated(labels, 5));
    assert_eq!(stored(scaled(), labels, 3), (5, 1));
    assert_eq!(stored(scaled(), "max=4,cpu=50%", 5), (4, 0));
    assert_eq!(stored(scaled(), "", 1), (1, 0));
    let published = json!({"EndpointSpec": {"Ports": [{"TargetPort": 80}]}});
    let published = spec("max=2,requests=1,shoal.http.ports=80", published);
    assert!(scaling_warnings(None, &published)[0].contains("not counted"));
}

#[test]
fn a_service_whose_connections_wait_may_sleep_without_a_proxy() {
    let refusal = |more: &str, protocol: &str| {
        let ports = json!({"EndpointSpec": {"Ports": [{"TargetPort": 80, "Protocol": protocol}]}});
        let parsed = Scaling::parse(&spec(&format!("min=0,shoal.lb.wait=9s,{more}"), ports));
        parsed.err().map(|error| error.to_string()).unwrap_or_default()
    };
    assert_eq!(refusal("", "tcp"), "");
    assert!(refusal("", "udp").contains("would not wake"));
    assert!(refusal("down-after=1s", "tcp").contains("at least 5s"));
    assert!(refusal("max=2,requests=5", "tcp").contains("only a proxy counts"));
}
