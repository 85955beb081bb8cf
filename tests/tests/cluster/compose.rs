//! Docker Compose on a node that is in no swarm.

use crate::fixture::{SPARE, cluster};
use anyhow::ensure;
use shoal_tests::{Node, Outcome, Page, patiently, provided, wait_for};
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

const PORT: u16 = 8132;

/// A service with a health check, and one that starts when the first is healthy.
fn shop(release: u32) -> String {
    format!(
        r#"name: shop
services:
  web:
    image: shoal-web:1
    environment: {{ RELEASE: "{release}" }}
    ports: ["{PORT}:80"]
    networks: [inner]
    volumes: ["pages:/pages"]
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1/"]
      interval: 300ms
      retries: 100
  client:
    image: shoal-web:1
    command: ["sh", "-c", "trap 'exit 0' TERM; wget -q -O - http://web/; sleep 1000 & wait"]
    depends_on:
      web: {{ condition: service_healthy }}
    networks: [inner]
networks:
  inner:
volumes:
  pages:
"#
    )
}

/// A job that fails, and the server that it needs.
const JOB: &str = r#"name: job
services:
  work:
    image: shoal-web:1
    command: ["sh", "-c", "wget -q -O /dev/null http://server/ && echo worked; exit 3"]
    depends_on:
      server: { condition: service_healthy }
  server:
    image: shoal-web:1
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1/"]
      interval: 300ms
      retries: 100
"#;

/// A service with a link to another one, whose address a third one may get.
const LINKED: &str = r#"name: linked
services:
  first:
    image: shoal-web:1
    expose: ["6000-6002"]
  second:
    image: shoal-web:1
  client:
    image: shoal-web:1
    links: ["first:shop"]
"#;

/// A project of Docker Compose on a node. Dropping the value removes it.
struct Project<'a> {
    node: &'a Node,
    /// Has the project's file, and the docker client's configuration with the plugin.
    directory: PathBuf,
}

impl<'a> Project<'a> {
    fn new(node: &'a Node, plugin: &Path, directory: PathBuf) -> Project<'a> {
        fs::create_dir_all(directory.join("cli-plugins")).unwrap();
        symlink(plugin, directory.join("cli-plugins/docker-compose")).unwrap();
        Project { node, directory }
    }

    fn write(&self, text: &str) {
        fs::write(self.directory.join("compose.yml"), text).unwrap();
    }

    fn compose(&self, args: &[&str]) -> anyhow::Result<Outcome> {
        let mut command = self.node.docker_command();
        command.env("DOCKER_CONFIG", &self.directory).args(["compose", "-f"]);
        Outcome::of(command.arg(self.directory.join("compose.yml")).args(args))
    }

    /// Runs a command that must succeed.
    fn run(&self, args: &[&str]) -> String {
        self.compose(args).unwrap().ok().unwrap()
    }
}

impl Drop for Project<'_> {
    fn drop(&mut self) {
        // Best effort: a successful test has done it.
        self.compose(&["down", "-v", "-t", "1"]).ok();
    }
}

#[test]
fn compose_runs_changes_and_removes_an_application() {
    let Some(plugin) = provided("SHOAL_COMPOSE", "an application of Docker Compose") else {
        return;
    };
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let project = Project::new(node, &plugin, cluster.directory().join("compose-shop"));
    project.write(&shop(1));
    project.run(&["up", "-d"]);
    let listed = project.run(&["ps", "--format", "{{.Service}} {{.State}} {{.Health}}"]);
    let mut listed: Vec<&str> = listed.lines().map(str::trim_end).collect();
    listed.sort_unstable();
    assert_eq!(listed, ["client running", "web running healthy"]);
    // The client has found the server by its name.
    let seen = wait_for("the page in the log", patiently(), || {
        Page::parse(&project.compose(&["logs", "--no-log-prefix", "client"])?.ok()?)
    });
    let ids = |service: &str| project.run(&["ps", "-q", service]);
    let (web, client) = (ids("web"), ids("client"));
    assert!(web.starts_with(&seen.unwrap().task), "{web}");
    let url = format!("http://{}:{PORT}/", node.addr());
    let answers = |id: &str| {
        wait_for("the published port", patiently(), || {
            let page = Page::parse(&cluster.client(0).http_get(&url)?.body)?;
            ensure!(id.starts_with(&page.task), "{page:?} instead of {id}");
            Ok(())
        })
        .unwrap();
    };
    answers(&web);
    project.run(&["exec", "-T", "web", "sh", "-c", "echo kept >/pages/note"]);
    project.run(&["restart", "web"]);
    answers(&web);

    // Only the changed service gets a new container, with the old one's volume.
    project.write(&shop(2));
    project.run(&["up", "-d"]);
    assert_eq!(ids("client"), client);
    let changed = ids("web");
    assert_ne!(changed, web);
    answers(&changed);
    let found = project.run(&["exec", "-T", "web", "sh", "-c", "cat /pages/note; echo $RELEASE"]);
    assert_eq!(found, "kept\n2");

    project.run(&["down", "-v"]);
    let label = "label=com.docker.compose.project=shop";
    for list in [&["ps", "-aq"][..], &["network", "ls", "-q"], &["volume", "ls", "-q"]] {
        let left = node.docker(&[list, &["--filter", label]].concat()).unwrap().ok().unwrap();
        assert_eq!(left, "", "{list:?}");
    }
}

#[test]
fn an_attached_application_shows_its_output_and_ends_with_its_job() {
    let Some(plugin) = provided("SHOAL_COMPOSE", "an attached application of Docker Compose")
    else {
        return;
    };
    let cluster = cluster();
    let directory = cluster.directory().join("compose-job");
    let project = Project::new(cluster.node(SPARE), &plugin, directory);
    project.write(JOB);
    let ended = project.compose(&["up", "--abort-on-container-exit"]).unwrap();
    assert_eq!(ended.status.code(), Some(3), "{ended:?}");
    let printed =
        ended.stdout.lines().any(|line| line.starts_with("work-1") && line.ends_with("| worked"));
    assert!(printed, "{ended:?}");
    assert!(ended.stdout.contains("work-1 exited with code 3"), "{ended:?}");
    let running = project.run(&["ps", "-q", "--status", "running"]);
    assert_eq!(running, "", "the server was stopped, too");
}

#[test]
fn a_linked_service_is_found_after_its_address_has_changed() {
    let Some(plugin) = provided("SHOAL_COMPOSE", "linked services of Docker Compose") else {
        return;
    };
    let cluster = cluster();
    let directory = cluster.directory().join("compose-linked");
    let project = Project::new(cluster.node(SPARE), &plugin, directory);
    project.write(LINKED);
    project.run(&["up", "-d"]);
    let first = project.run(&["ps", "-q", "first"]);
    let finds_first = || {
        wait_for("the linked service", patiently(), || {
            let get = ["exec", "-T", "client", "wget", "-q", "-O", "-", "http://shop/"];
            let page = Page::parse(&project.compose(&get)?.ok()?)?;
            ensure!(first.starts_with(&page.task), "{page:?} instead of {first}");
            Ok(())
        })
        .unwrap();
    };
    finds_first();
    project.run(&["stop", "-t", "1", "first"]);
    // The new container gets the free address.
    project.run(&["up", "-d", "--no-deps", "--scale", "second=2", "second"]);
    project.run(&["start", "first"]);
    finds_first();
}

#[test]
fn compose_builds_an_image_and_replaces_its_container_only_after_a_change() {
    let Some(plugin) = provided("SHOAL_COMPOSE", "a build of Docker Compose") else { return };
    let cluster = cluster();
    let directory = cluster.directory().join("compose-built");
    let project = Project::new(cluster.node(SPARE), &plugin, directory.clone());
    project.write("name: built\nservices:\n  web:\n    build: source\n");
    fs::create_dir(directory.join("source")).unwrap();
    fs::write(directory.join("source/Dockerfile"), "FROM shoal-web:1\nCOPY note /\n").unwrap();
    let up = |note: &str| {
        fs::write(directory.join("source/note"), note).unwrap();
        project.run(&["up", "--build", "-d"]);
        assert_eq!(project.run(&["exec", "-T", "web", "cat", "/note"]).trim(), note);
        project.run(&["ps", "-q"])
    };
    let first = up("one");
    assert_eq!(up("one"), first);
    assert_ne!(up("two"), first);
    project.run(&["down", "--rmi", "local", "-t", "1"]);
}
