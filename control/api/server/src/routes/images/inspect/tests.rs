use super::*;

fn image(config_json: Value) -> Image {
    Image {
        id: "sha256:1".to_owned(),
        repo_tags: Vec::new(),
        repo_digests: Vec::new(),
        size: 7,
        created: None,
        last_tagged: None,
        config: Default::default(),
        config_json,
        layers: Vec::new(),
    }
}

#[test]
fn each_version_has_the_empty_fields_of_docker_s() {
    let image = image(json!({ "config": { "Cmd": ["run"] }, "variant": "" }));
    let config = |version| describe(&image, &[], version)["Config"].take();
    let plain = config(ApiVersion(1, 50));
    assert_eq!((&plain["Cmd"], &plain["WorkingDir"]), (&json!(["run"]), &json!("")));
    assert!(plain.get("Env").is_some_and(Value::is_null) && plain.get("Hostname").is_none());
    assert_eq!(config(ApiVersion(1, 49))["Hostname"], "");
    let old = describe(&image, &[], ApiVersion(1, 43));
    assert_eq!((&old["VirtualSize"], old.get("Variant")), (&json!(7), None));
    assert_eq!(old["Metadata"]["LastTagTime"], times::ZERO);
}

#[test]
fn docker_compose_1_finds_the_volumes_of_an_image() {
    let volumes = |config| {
        let shown = describe(&image(json!({ "config": config })), &[], ApiVersion(1, 51));
        shown["ContainerConfig"].get("Volumes").cloned()
    };
    assert_eq!(volumes(json!({ "Volumes": { "/data": {} } })), Some(json!({ "/data": {} })));
    // It reads the field without asking whether there is one.
    assert_eq!(volumes(json!({})), Some(Value::Null));
}

#[test]
fn layers_are_named_from_the_top() {
    let layers: Vec<PathBuf> = ["/a", "/b", "/c"].map(PathBuf::from).into();
    assert_eq!(graph_data(&layers), json!({ "UpperDir": "/c", "LowerDir": "/b:/a" }));
    assert_eq!(graph_data(&layers[..1]), json!({ "UpperDir": "/a" }));
    assert_eq!(graph_data(&[]), Value::Null);
}
