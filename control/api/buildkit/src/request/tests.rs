use super::*;

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn solve(kind: &str, options: &[(&str, &str)]) -> SolveRequest {
    let exporters = vec![Exporter { kind: kind.to_owned(), options: map(options) }];
    SolveRequest { session: "own".to_owned(), exporters, ..SolveRequest::default() }
}

fn bridge(options: &[(&str, &str)]) -> BridgeRequest {
    BridgeRequest { frontend: "dockerfile.v0".into(), options: map(options), ..Default::default() }
}

#[test]
fn options_become_the_parameters_of_the_classic_builder() {
    let options = [
        ("add-hosts", "db=2001:db8::1,host=192.0.0.8"),
        ("build-arg:A:B", "1"),
        ("force-network-mode", "host"),
        ("image-resolve-mode", "pull"),
        ("label:team", "x"),
        ("no-cache", ""),
        ("target", "web"),
        ("ulimit", "nofile=1:2"),
        ("vcs:revision", "abc"),
    ];
    let request =
        BuildRequest::read(&solve("moby", &[("name", "a:1,b")]), bridge(&options)).unwrap();
    let parameters = request.parameters.iter().map(|(name, value)| format!("{name}={value}"));
    let mut parameters = Vec::from_iter(parameters);
    let limits = parameters.remove(6).replace("ulimits=", "");
    let limits: serde_json::Value = serde_json::from_str(&limits).unwrap();
    assert_eq!(limits, json!([{ "Name": "nofile", "Soft": 1, "Hard": 2 }]));
    let expected = [
        "extrahosts=db:2001:db8::1",
        "extrahosts=host:host-gateway",
        "networkmode=host",
        "pull=1",
        "nocache=1",
        "target=web",
        "t=a:1",
        "t=b",
        r#"buildargs={"A:B":"1"}"#,
        r#"labels={"team":"x"}"#,
    ];
    assert_eq!(parameters, expected);
    assert_eq!(request.warnings, [""; 0]);
}

#[test]
fn contexts_come_from_shared_sessions_images_and_other_targets() {
    let mut bridge = bridge(&[
        ("local-sessionid:context", "shared"),
        ("context:lib", "local:lib"),
        ("context:alpine", "docker-image://alpine:3"),
        ("context:base", "input:0-base"),
    ]);
    bridge.inputs.insert("0-base".to_owned(), Definition::of_image("sha256:12"));
    let request = BuildRequest::read(&solve("moby", &[]), bridge).unwrap();
    let directory = |session: &str, name: &str| Directory {
        session: session.to_owned(),
        name: name.to_owned(),
        hint: String::new(),
    };
    assert_eq!(request.context, Source::Local(directory("shared", "context")));
    assert_eq!(request.dockerfile_directory, Some(directory("own", "dockerfile")));
    assert_eq!(request.contexts["lib"], Source::Local(directory("own", "lib")));
    assert_eq!(request.contexts["alpine"], Source::Image("alpine:3".to_owned()));
    assert_eq!(request.contexts["base"], Source::Image("sha256:12".to_owned()));
}

#[test]
fn what_buildah_cannot_do_names_the_container_builder() {
    let moby = || solve("moby", &[]);
    let with_policy = SolveRequest { source_policy: Some(crate::messages::Empty {}), ..moby() };
    for (solve, bridge, what) in [
        (solve("local", &[]), bridge(&[]), "--output type=local"),
        (solve("image", &[("push", "true")]), bridge(&[]), "--output type=image"),
        (with_policy, bridge(&[]), "source policies"),
        (moby(), BridgeRequest::default(), "build graphs"),
        (moby(), bridge(&[("platform", "linux/amd64,linux/arm64")]), "several platforms"),
        (moby(), bridge(&[("requestid", "frontend.lint")]), "--check"),
        (moby(), bridge(&[("attest:sbom", "")]), "attestations"),
        (moby(), bridge(&[("brand-new", "1")]), "brand-new"),
    ] {
        let text = BuildRequest::read(&solve, bridge).unwrap_err().to_string();
        assert!(text.contains(what) && text.contains("docker-container"), "{text}");
    }
}

#[test]
fn a_policy_in_a_remote_context_is_left_for_the_build_to_find() {
    let probe = BuildRequest::read(&solve("moby", &[]), BridgeRequest::default());
    assert!(probe.unwrap_err().to_string().contains("not found"));
    let policy_file = |session: &str, options| {
        let solve = SolveRequest { source_policy_session: session.into(), ..solve("moby", &[]) };
        BuildRequest::read(&solve, bridge(options)).unwrap().policy_file
    };
    let remote = [("context", "git://host/a"), ("filename", "ci/File")];
    assert_eq!(policy_file("own", &remote).unwrap(), "ci/File.rego");
    assert_eq!(policy_file("", &remote), None);
    assert_eq!(policy_file("own", &[]), None);
}
