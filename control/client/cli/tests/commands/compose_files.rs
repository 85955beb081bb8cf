//! `stack deploy` with the files of one host.
use crate::fixture::{SHOAL, ok, outcome, text};
use shoal_api::{memory::MemorySwarm, testserver::TestServer};
use std::{fs, process::Command};

const FILE: &str = "
services:
  db: { image: 'db:$DB_TAG', secrets: [key] }
  web:
    image: web:1
    command: echo $(date) $NOT_SET_ANYWHERE
    expose: [3000]
    labels: ['shoal.http.host=${COMPOSE_PROJECT_NAME}.example', shoal.http.allow=10.0.0.0/8]
    depends_on: { db: { condition: service_started, restart: true } }
secrets: { key: { environment: DB_KEY } }
";

#[test]
fn a_file_of_compose_gets_its_variables_routes_and_restarts() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yml").display().to_string();
    fs::write(&file, FILE).unwrap();
    let deploy = |tag: u8, flag: &str| {
        let variables = format!("DB_TAG={tag}\nDB_KEY=k\nCOMPOSE_PROJECT_NAME=laptop");
        fs::write(directory.path().join(".env"), variables).unwrap();
        let args = ["stack", "deploy", "--resolve-image=never", flag, "-c", &file, "shop"];
        let (done, _, said) = outcome(&server, &args);
        assert!(done, "{said}");
        said
    };
    for said in [deploy(1, "--dry-run"), deploy(1, "--detach")] {
        for part in ["routes of shop_web from `labels:`", ".env: DB_TAG", "empty: NOT_SET_ANY"] {
            assert!(said.contains(part), "{part}: {said}");
        }
    }
    let labels = ok(&server, &["service", "inspect", "-f", "{{json .Spec.Labels}}", "shop_web"]);
    for label in [r#"host":"shop.example"#, r#"port":"3000"#, r#"allow":"10.0.0.0/8"#] {
        assert!(labels.contains(label), "{label}: {labels}");
    }
    let tasks = || ok(&server, &["service", "ps", "-q", "shop_web"]);
    let first = tasks();
    deploy(1, "--detach");
    assert_eq!(tasks(), first);
    deploy(2, "--detach");
    assert_ne!(tasks(), first);
}

#[test]
fn a_new_stack_gets_the_meaning_of_compose_and_a_deployed_one_keeps_that_of_swarm() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yml").display().to_string();
    let app = "image: app:1, env_file: app.env, volumes: ['/var/run/docker.sock:/docker.sock']";
    fs::write(&file, format!("services: {{ app: {{ {app} }} }}")).unwrap();
    fs::write(directory.path().join("app.env"), "PASSWORD='a b'").unwrap();
    let deploy =
        |stack| ["stack", "deploy", "--resolve-image=never", "--detach", "-c", &file, stack];
    assert!(server.docker(&deploy("old")).unwrap().status.success());
    let format = "{{.Spec.TaskTemplate.ContainerSpec.Env}} {{json .Spec.Labels}}";
    for _ in 0..2 {
        let (done, _, said) = outcome(&server, &deploy("old"));
        assert!(done && said.contains("stay in the values of PASSWORD"), "{said}");
        assert!(said.contains("mounts Docker's socket, but may run on any node"), "{said}");
        ok(&server, &deploy("new"));
        let old = ok(&server, &["service", "inspect", "-f", format, "old_app"]);
        let new = ok(&server, &["service", "inspect", "-f", format, "new_app"]);
        assert!(old.contains("[PASSWORD='a b']"), "{old}");
        for part in ["[PASSWORD=a b]", "shoal.restart.may-finish", "shoal.placement.group"] {
            assert!(new.contains(part) && !old.contains(part), "{part}: {new} {old}");
        }
    }
}

#[test]
fn an_endless_file_is_rejected_wherever_it_is_named() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yml").display().to_string();
    for (flag, keys) in [
        ("--compose-file=/dev/zero", ""),
        ("--env-file=/dev/zero", ""),
        ("--detach", "include: [/dev/zero]"),
        ("--detach", "configs: { c: { file: /dev/zero } }"),
        ("--detach", "secrets: { s: { file: /dev/zero } }"),
    ] {
        fs::write(&file, format!("services: {{ a: {{ image: a }} }}\n{keys}")).unwrap();
        let (done, _, errors) = outcome(&server, &["stack", "deploy", flag, "-c", &file, "shop"]);
        assert!(!done && errors.contains("limit of 8 MiB"), "{flag} {keys}: {errors}");
    }
}

#[test]
fn an_override_file_is_applied_or_reported() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yml").display().to_string();
    let second = directory.path().join("docker-compose.override.yaml").display().to_string();
    fs::write(&file, "services: { a: { image: a } }").unwrap();
    fs::write(&second, "services: { a: { image: b } }").unwrap();
    let deploy = ["stack", "deploy", "--resolve-image=never", "-qd", "-c", &file, "shop"];
    let (done, _, errors) = outcome(&server, &deploy);
    assert!(done && errors.contains(&format!("Warning: {second} is not applied")), "{errors}");
    let (done, _, errors) = outcome(&server, &[&deploy[..], &["-c", &second]].concat());
    assert!(done && !errors.contains("not applied"), "{errors}");
}

#[test]
fn a_deployment_prints_dockers_lines_and_ends_with_warnings_services_and_data() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yml").display().to_string();
    let text = "
services:
  a.b: { image: a, dns_search: '', ports: ['8080:80'], labels: [shoal.http.host=a.example] }
  db: { image: a, dns: [''], volumes: ['data:/data'] }
volumes: { data: }";
    fs::write(&file, text).unwrap();
    let deploy = ["stack", "deploy", "--resolve-image=never", "-c", &file, "s"];
    for (step, data) in
        [("Creating service s_db\n", "new"), ("Stack s is up to date\n", "existing")]
    {
        let (done, printed, errors) = outcome(&server, &deploy);
        let warning = "Warning: services.a.b.dns_search, services.db.dns: an empty entry";
        assert!(done && errors.contains(warning), "{errors}");
        assert!(printed.contains(step) && !printed.contains('\x1b'), "{printed}");
        let row = |name: &str| {
            let line = printed.lines().find(|line| line.starts_with(name)).expect(name);
            Vec::from_iter(line.split_whitespace())
        };
        let node = ok(&server, &["service", "ps", "--format", "{{.Node}}", "s_a.b"]);
        assert_eq!(row("s_a.b ")[1..], ["converged", node.trim(), "*:8080->80/tcp,", "a.example"]);
        assert_eq!(row("s_data ")[1..3], [data, row("s_db ")[2]], "{printed}");
    }
}

#[test]
fn an_existing_network_follows_the_attachable_key() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yml").display().to_string();
    for wanted in ["false", "true", "false"] {
        let networks = format!("networks: {{ default: {{ attachable: {wanted} }} }}");
        fs::write(&file, format!("services: {{ app: {{ image: app }} }}\n{networks}")).unwrap();
        ok(&server, &["stack", "deploy", "--resolve-image=never", "-d", "-c", &file, "shop"]);
        let shown = ok(&server, &["network", "inspect", "-f", "{{.Attachable}}", "shop_default"]);
        assert_eq!(shown.trim(), wanted);
    }
}

#[test]
fn an_ignored_key_of_many_services_hides_no_other() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yml").display().to_string();
    let mut text = "services:\n  s.2a: { image: a, uts: host }\n".to_owned();
    text.extend((0..200).map(|number| format!("  s.{number}: {{ image: a, platform: linux }}\n")));
    fs::write(&file, text).unwrap();
    let (_, _, errors) = outcome(&server, &["stack", "config", "-c", &file]);
    assert!(errors.contains("options: platform (200 times), services.s.2a.uts"), "{errors}");
}

#[test]
fn a_named_project_is_stopped_and_removed_whatever_file_is_near() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yml");
    let compose = |command: &[&str]| {
        let mut compose = Command::new(SHOAL);
        compose.env("SHOAL_HOST", server.host()).current_dir(directory.path());
        let done = compose.args(["compose", "-p", "other"]).args(command).output().unwrap();
        assert!(done.status.success(), "{command:?}: {}", text(&done.stderr));
        text(&done.stdout)
    };
    fs::write(&file, "services: { db: { image: a }, web: { image: a } }").unwrap();
    compose(&["up", "-d"]);
    fs::write(&file, "services: { unrelated: { image: '${MISSING:?}' } }").unwrap();
    assert_eq!(compose(&["ps", "--services", "web"]), "web\n");
    assert_eq!(compose(&["stop"]), "Stopping service other_db\nStopping service other_web\n");
    compose(&["down"]);
    assert_eq!(ok(&server, &["service", "ls", "-q"]), "");
}

#[test]
fn a_repeated_deployment_prints_one_line_and_the_summary() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yml").display().to_string();
    let deploy = |image: &str| {
        let services = format!("db: {{ image: a, cpu_shares: 2 }}, web: {{ image: {image} }}");
        fs::write(&file, format!("services: {{ {services} }}")).unwrap();
        outcome(&server, &["stack", "deploy", "-d", "--resolve-image=never", "-c", &file, "s"])
    };
    assert!(deploy("a").2.contains("Ignoring unsupported options"));
    let (_, printed, errors) = deploy("a");
    assert!(printed.starts_with("Stack s is up to date\n\nSERVICE"), "{printed}");
    assert!(errors.lines().all(|line| line.starts_with("Warning: ")), "{errors}");
    let (_, printed, errors) = deploy("b");
    assert!(printed.contains("Updating service s_db (id: "), "{printed}");
    assert!(errors.contains("s_web: image a:latest -> b:latest"), "{errors}");
}
