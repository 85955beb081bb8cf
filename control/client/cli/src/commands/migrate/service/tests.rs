use super::*;

fn web() -> Value {
    json!({
        "Name": "web",
        "Labels": { "a": "b" },
        "TaskTemplate": { "Placement": { "Constraints": ["node.role==worker"] } },
        "Mode": { "Replicated": { "Replicas": 3 } },
        "UpdateConfig": { "Parallelism": 2 },
        "EndpointSpec": { "Ports": [{ "PublishedPort": 8080, "TargetPort": 80 }] },
    })
}

#[test]
fn a_service_gets_its_ports_and_then_its_own_settings() {
    let (web, port) = (web(), "/EndpointSpec/Ports/0/PublishedPort");
    let in_stage = |stage| at_stage(&web, stage, &[32_767]);
    let [starting, publishing] = [Stage::Starting, Stage::Publishing].map(in_stage);
    assert_eq!(starting.pointer(port), Some(&json!(32_767)));
    assert_eq!(publishing.pointer(port), Some(&json!(8080)));
    assert_eq!(at(&publishing, "/UpdateConfig/Order"), "start-first");
    assert_eq!(in_stage(Stage::Settled), web);

    let service = json!({ "ID": "s1", "Spec": web });
    let spec = translated(&service, &BTreeMap::new());
    let here = |stage| json!({ "Spec": at_stage(&spec, stage, &[]) });
    assert_eq!(moved_from(&here(Stage::Publishing), "s1"), Some(Stage::Unconfirmed));
    assert_eq!(moved_from(&here(Stage::Settled), "s1"), Some(Stage::Settled));
    assert_eq!(moved_from(&here(Stage::Settled), "s2"), None);
}

#[test]
fn a_port_that_docker_has_chosen_stays() {
    let port = |number: Option<u16>| json!({ "TargetPort": 80, "PublishedPort": number });
    let service = json!({
        "Spec": { "EndpointSpec": { "Ports": [port(None)] } },
        "Endpoint": { "Ports": [port(Some(30_001))] },
    });
    let spec = translated(&service, &BTreeMap::new());
    assert_eq!(spec["EndpointSpec"]["Ports"], json!([port(Some(30_001))]));
}

#[test]
fn a_stopped_service_can_be_started_as_it_was() {
    let mut global = web();
    global["Mode"] = json!({ "Global": {} });
    for spec in [web(), global] {
        let off = stopped(&spec);
        assert!(is_stopped(&off) && !is_stopped(&spec));
        assert_eq!(stopped(&off), off, "stopped twice");
        assert_eq!(restarted(&off), spec);
    }
    assert_eq!(stopped(&web())["Mode"]["Replicated"]["Replicas"], 0);
}

#[test]
fn only_what_two_copies_would_write_counts_as_shared() {
    fn mount(kind: &str, source: &str, read_only: bool) -> Value {
        json!({ "Type": kind, "Source": source, "ReadOnly": read_only })
    }
    let mounts = [
        mount("volume", "db", false),
        mount("volume", "seen", true),
        mount("volume", "", false),
        mount("tmpfs", "", false),
        mount("bind", "/srv/data", false),
        mount("bind", "/var/run/docker.sock", false),
        mount("bind", "/proc", false),
        mount("bind", "/runs", false),
    ];
    let spec = json!({ "TaskTemplate": { "ContainerSpec": { "Mounts": mounts } } });
    assert_eq!(written_files(&spec), ["volume db", "/srv/data", "/runs"]);
}

#[test]
fn a_service_that_was_scaled_up_again_is_not_stopped_whatever_its_labels_say() {
    let mut spec = stopped(&web());
    spec["Mode"]["Replicated"]["Replicas"] = 1.into();
    assert!(!is_stopped(&spec));
    assert_eq!(restarted(&stopped(&spec))["Mode"]["Replicated"]["Replicas"], 1);
}

#[test]
fn the_record_of_places_counts_until_the_service_is_changed() {
    let places: Places = [(1, "a".to_owned()), (2, "b".to_owned())].into();
    let off = stopped_at(&json!({ "Version": { "Index": 7 }, "Spec": web() }), &places);
    assert_eq!(recorded_places(&json!({ "Spec": off, "PreviousSpec": web() })), places);
    assert_eq!(recorded_places(&json!({ "Spec": off, "PreviousSpec": off })), Places::new());
    assert_eq!(restarted(&off), web());
}
