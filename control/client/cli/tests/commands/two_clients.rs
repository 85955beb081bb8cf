//! `docker` and this command line pin images alike, and take turns without replacing tasks.
use crate::fixture::{SHOAL, ok, shoal, text};
use serde_json::json;
use shoal_api::{memory::MemorySwarm, testserver::TestServer};
use shoal_images::testimage::parts;
use shoal_registry::testregistry::{Options, TestRegistry};
use shoal_test_support::eventually;
use std::{fs, process::Command};

const GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

/// What the clients spell or order differently. `IMAGE` stands for an image of a registry.
const STACK: &str = r#"
services:
  web:
    image: IMAGE
    cap_add: [net_admin, KILL, chown]
    cap_drop: [all, KILL]
    environment: { A: "1", A1: "2", A_B: "3" }
    extra_hosts: { z: 192.0.2.9, a.b: 192.0.2.1, a: 192.0.2.2 }
    networks: { front: { aliases: [z, a] }, back: }
    ports: ["8090:90", "8080:80"]
    ulimits: { nproc: 100, nofile: { soft: 5, hard: 6 } }
    volumes: ["data:/data", "/a:/a:ro,rslave", "/anonymous", { type: tmpfs, target: /t }]
    healthcheck: { test: "true", interval: 5s }
    deploy: { resources: { limits: { cpus: "0.5" } }, restart_policy: { delay: 1s } }
  db: { image: docker.io/library/db }
networks: { front: , back: }
volumes: { data: }
"#;

/// Pushes another image as `web:latest`.
fn push(registry: &TestRegistry, version: &str) {
    let (config, layer) = parts(json!({ "Cmd": [version] }), &[0; 1024]).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(registry.push("web:latest", config, vec![(layer, GZIP)])).unwrap();
}

fn docker(server: &TestServer, args: &[&str]) {
    let done = server.docker(args).unwrap();
    assert!(done.status.success(), "{args:?}: {}", text(&done.stderr));
}

#[test]
fn a_stack_keeps_its_tasks_between_the_clients_until_a_tag_moves() {
    let registry = TestRegistry::start(Options::default()).unwrap();
    push(&registry, "1");
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("stack.yml").display().to_string();
    fs::write(&file, STACK.replace("IMAGE", &format!("{}/web", registry.name()))).unwrap();
    let deploy = |resolve| ["stack", "deploy", "-c", &file, "--resolve-image", resolve, "s"];
    let tasks = |service| ok(&server, &["service", "ps", "-q", service]);
    let both = || (tasks("s_web"), tasks("s_db"));

    ok(&server, &deploy("always"));
    // A service with a volume gets its task when the stack has been complete for two seconds.
    eventually("the task of the database", || !tasks("s_db").is_empty());
    let first = both();
    assert!(!first.0.is_empty() && !first.1.is_empty(), "{first:?}");
    docker(&server, &deploy("always"));
    assert_eq!(both(), first, "after docker");
    ok(&server, &deploy("always"));
    assert_eq!(both(), first, "after shoal");

    push(&registry, "2");
    for resolve in ["changed", "never"] {
        ok(&server, &deploy(resolve));
        assert_eq!(both(), first, "{resolve}");
    }
    ok(&server, &["stack", "deploy", "-c", &file, "s"]);
    let second = both();
    assert!(second.0 != first.0 && second.1 == first.1, "{first:?} {second:?}");
    docker(&server, &deploy("always"));
    assert_eq!(both(), second, "docker finds the same digest");
}

#[test]
fn a_service_is_pinned_when_it_gets_an_image_unless_that_is_declined() {
    let registry = TestRegistry::start(Options::default()).unwrap();
    push(&registry, "1");
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let image = format!("{}/web", registry.name());
    let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}} {{json .Spec.TaskTemplate.Placement}}";
    let pinned = |service| ok(&server, &["service", "inspect", "-f", format, service]);
    let create = |name| ["service", "create", "-d", "--name", name, &image];
    ok(&server, &create("ours"));
    docker(&server, &create("theirs"));
    assert!(pinned("ours").contains("/web:latest@sha256:"), "{}", pinned("ours"));
    assert_eq!(pinned("ours"), pinned("theirs"));

    push(&registry, "2");
    ok(&server, &["service", "update", "-d", "--force", "ours"]);
    assert_eq!(pinned("ours"), pinned("theirs"));
    let update = |name| ["service", "update", "-d", "--image", &image, name];
    ok(&server, &update("ours"));
    assert_ne!(pinned("ours"), pinned("theirs"));
    docker(&server, &update("theirs"));
    assert_eq!(pinned("ours"), pinned("theirs"));
    ok(&server, &[&update("ours")[..], &["--no-resolve-image"]].concat());
    assert!(!pinned("ours").contains('@'), "{}", pinned("ours"));
}

#[test]
fn an_unchanged_tag_keeps_its_digest_and_tasks_while_the_registry_is_down() {
    let registry = TestRegistry::start(Options::default()).unwrap();
    push(&registry, "1");
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let image = format!("{}/web", registry.name());
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("stack.yml").display().to_string();
    fs::write(&file, format!("services:\n  web:\n    image: {image}\n")).unwrap();
    let deploy = ["stack", "deploy", "--detach=true", "-c", &file, "s"];
    let template =
        || ok(&server, &["service", "inspect", "-f", "{{json .Spec.TaskTemplate}}", "s_web"]);
    let tasks = || ok(&server, &["service", "ps", "-q", "s_web"]);
    ok(&server, &deploy);
    let before = [template(), tasks()];
    assert!(before[0].contains("@sha256:") && before[0].contains("Platforms"), "{before:?}");

    drop(registry);
    for command in [deploy, ["service", "update", "-d", "--image", &image, "s_web"]] {
        for output in [shoal(&server, &command, b""), server.docker(&command).unwrap()] {
            let errors = text(&output.stderr);
            assert!(output.status.success(), "{errors}");
            assert_eq!(errors.matches("keeps its current digest").count(), 1, "{errors}");
            assert!(errors.contains("Connection refused"), "{errors}");
        }
        assert_eq!([template(), tasks()], before, "{command:?}");
    }
    let other = format!("{image}:2");
    let output = shoal(&server, &["service", "update", "-d", "--image", &other, "s_web"], b"");
    assert!(text(&output.stderr).contains("Connection refused"));
    assert!(!template().contains("@sha256:"), "another tag does not inherit the digest");
}

#[test]
fn a_repeated_deployment_leaves_the_earlier_release_to_roll_back_to() {
    let registry = TestRegistry::start(Options::default()).unwrap();
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("stack.yml").display().to_string();
    fs::write(&file, format!("services:\n  web:\n    image: {}/web\n", registry.name())).unwrap();
    let deploy = |login: &str| {
        let mut command = Command::new(SHOAL);
        let logins = json!({ "auths": { registry.name(): { "auth": login } } });
        command.env("SHOAL_HOST", server.host()).env("DOCKER_AUTH_CONFIG", logins.to_string());
        command.args(["stack", "deploy", "-d", "--with-registry-auth", "-c", &file, "s"]);
        let done = command.output().unwrap();
        assert!(done.status.success(), "{}", text(&done.stderr));
        text(&done.stdout)
    };
    let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
    let image = || ok(&server, &["service", "inspect", "-f", format, "s_web"]);
    push(&registry, "1");
    deploy("YTpi");
    let first = image();
    push(&registry, "2");
    deploy("YTpi");
    assert_ne!(image(), first);
    assert!(deploy("YTpi").contains("up to date"));
    assert!(!deploy("YTpj").contains("up to date"), "a new login is stored");
    ok(&server, &["service", "rollback", "-d", "s_web"]);
    assert_eq!(image(), first);
}
