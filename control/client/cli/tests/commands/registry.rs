//! `pull`, `login`, `logout` and `--with-registry-auth`, compared with `docker`, at a real
//! registry. Both clients use one file for their credentials.
use crate::fixture::SHOAL;
use serde_json::json;
use shoal_api::{
    Swarm,
    memory::MemorySwarm,
    testserver::{TestServer, run},
};
use shoal_images::{Reference, testimage::parts};
use shoal_model::State;
use shoal_registry::{
    Credentials,
    testregistry::{Options, TestRegistry, USER},
};
use std::{path::Path, process::Command};

const GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

/// Whether a command succeeded, and its output and errors.
fn output(mut command: Command, server: &TestServer, home: &Path, input: &str) -> (bool, String) {
    let host = server.host();
    command.env("DOCKER_HOST", &host).env("SHOAL_HOST", &host).env("DOCKER_CONFIG", home);
    let done = run(command, input.as_bytes()).unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (done.status.success(), text(&done.stdout) + &text(&done.stderr))
}

#[test]
fn both_clients_log_in_for_each_other_and_show_the_same_pull() {
    let registry = TestRegistry::start(Options { password: true, ..Options::default() }).unwrap();
    // One layer: the order in which several arrive is not ours.
    let tar = tar_of("hello");
    let (config, layer) = parts(json!({ "Cmd": ["a"] }), &tar).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(registry.push("team/web:1", config, vec![(layer, GZIP)])).unwrap();
    let server = TestServer::start(MemorySwarm::new()).unwrap();
    let home = tempfile::tempdir().unwrap();
    let (name, image) = (registry.name(), format!("{}/team/web:1", registry.name()));
    let docker = |args: &[&str], input: &str| {
        let mut command = Command::new("docker");
        command.args(args);
        output(command, &server, home.path(), input)
    };
    let shoal = |args: &[&str], input: &str| {
        let mut command = Command::new(SHOAL);
        command.args(args);
        output(command, &server, home.path(), input)
    };
    let login = ["login", "-u", USER.0, "--password-stdin", &name];
    for client in [&shoal as &dyn Fn(&[&str], &str) -> (bool, String), &docker] {
        let (done, text) = client(&["pull", &image], "");
        assert!(!done && text.contains("docker login"), "{text}");
        let (done, text) = client(&login, "other");
        assert!(!done && text.contains("unauthorized"), "{text}");
        let (done, text) = client(&login, USER.1);
        assert!(done && text.contains("Login Succeeded"), "{text}");
        // Each client finds what the other one has stored.
        let (done, shown) = shoal(&["pull", &image], "");
        assert!(done, "{shown}");
        assert!(docker(&["rmi", &image], "").0);
        let (done, by_docker) = docker(&["pull", &image], "");
        assert!(done, "{by_docker}");
        assert_eq!(shown, by_docker);
        assert!(docker(&["rmi", &image], "").0);
        let (done, text) = client(&["logout", &name], "");
        assert!(done && text.contains(&format!("Removing login credentials for {name}")), "{text}");
    }
}

#[test]
fn a_service_keeps_the_credentials_that_were_sent_with_it() {
    let registry = TestRegistry::start(Options { password: true, ..Options::default() }).unwrap();
    let (config, layer) = parts(json!({ "Cmd": ["a"] }), &tar_of("hello")).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(registry.push("team/web:1", config, vec![(layer, GZIP)])).unwrap();
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let home = tempfile::tempdir().unwrap();
    let (name, image) = (registry.name(), format!("{}/team/web:1", registry.name()));
    let call = |program: &str, args: &[&str], input: &str| {
        let mut command = Command::new(program);
        command.args(args);
        let (done, text) = output(command, &server, home.path(), input);
        assert!(done, "{program} {args:?}: {text}");
    };
    // The user name that nodes would send to the registry, and whether they would get the image.
    let pulls = |service: &str| {
        let mut kept = None;
        let mut look = |state: &State| {
            let service = state.service_named(service).unwrap();
            kept = service.registry_auth.as_ref().map(|auth| auth.bytes().to_vec());
        };
        server.swarm.read(&mut look).unwrap();
        let kept = String::from_utf8(kept.unwrap_or_default()).unwrap();
        let credentials = Credentials::decode(&kept).unwrap();
        let image = Reference::parse(&image).unwrap();
        let found = server.ctx.puller.registries().inspect(&image, &credentials);
        (credentials.username.clone(), server.handle.block_on(found).is_ok())
    };
    call(SHOAL, &["login", "-u", USER.0, "--password-stdin", &name], USER.1);
    let create = |program, service: &str, more: &[&str]| {
        let args = ["service", "create", "-d", "--name", service];
        call(program, &[&args[..], more, &[&image]].concat(), "");
    };
    create(SHOAL, "without", &[]);
    assert_eq!(pulls("without"), (String::new(), false));
    for (program, service) in [(SHOAL, "ours"), ("docker", "theirs")] {
        create(program, service, &["--with-registry-auth"]);
        assert_eq!(pulls(service), (USER.0.to_owned(), true), "{program}");
        // An update that sends none keeps it.
        call(program, &["service", "update", "-d", "--label-add", "a=b", service], "");
        assert_eq!(pulls(service), (USER.0.to_owned(), true), "{program}");
    }
    call(SHOAL, &["service", "update", "-d", "--with-registry-auth", "without"], "");
    assert_eq!(pulls("without"), (USER.0.to_owned(), true));
}

/// A tar with one empty file.
fn tar_of(name: &str) -> Vec<u8> {
    let layer = tempfile::tempdir().unwrap();
    std::fs::write(layer.path().join(name), "").unwrap();
    let mut tar = Command::new("tar");
    let output = tar.args(["-C", layer.path().to_str().unwrap(), "-c", name]).output().unwrap();
    assert!(output.status.success());
    output.stdout
}
