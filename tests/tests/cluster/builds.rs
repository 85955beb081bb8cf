//! `docker build` on nodes. The cache, secrets and bad contexts are tested in `runtime/build`.

use crate::fixture::{SPARE, Scene, cluster, own_swarm, sh, sh_fails};
use anyhow::ensure;
use shoal_tests::{Node, Outcome, Page, WEB_IMAGE, patiently, wait_for};
use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

/// `docker build` of a context that has only this Dockerfile.
fn build(node: &Node, dockerfile: &str, options: &[&str]) -> Command {
    let context = node.data_root().with_file_name("context");
    fs::create_dir_all(&context).unwrap();
    fs::write(context.join("Dockerfile"), dockerfile).unwrap();
    let mut command = node.docker_command();
    command.env("DOCKER_BUILDKIT", "0").arg("build").args(options).arg(context);
    command
}

#[test]
fn a_build_has_the_images_and_networks_of_the_cluster() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("building", &["--attachable"]);
    scene.service("sources", 1, &["--network", "building"], &[]);
    let (manager, worker) = (cluster.node(0), cluster.node(1));
    let base = format!("FROM {WEB_IMAGE}\nRUN echo base >/note");
    Outcome::of(&mut build(manager, &base, &["-t", "built-base"])).unwrap().ok().unwrap();

    let dockerfile =
        "FROM built-base\nRUN grep 192.0.2.7.extra /etc/hosts && wget -O /page sources";
    let options = ["-q", "--network", "building", "--add-host", "extra:192.0.2.7"];
    // The leader hears of the base, and the node of the service, a moment later.
    let id = wait_for("the build", patiently(), || {
        Outcome::of(&mut build(worker, dockerfile, &options))?.ok()
    });
    let id = id.unwrap();
    let seen =
        worker.docker(&["run", "--rm", id.trim(), "cat", "/note", "/page"]).unwrap().ok().unwrap();
    Page::parse(seen.strip_prefix("base\n").expect(&seen)).unwrap();
    worker.docker(&["rmi", id.trim(), "built-base"]).unwrap().ok().unwrap();
    manager.docker(&["rmi", "built-base"]).unwrap().ok().unwrap();
}

#[test]
fn a_build_ends_with_its_client_and_with_its_daemon() {
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let rules = || Outcome::of(&mut node.command("iptables-save")).unwrap().ok().unwrap();
    let rules =
        || Vec::from_iter(rules().lines().filter(|it| it.starts_with("-A")).map(str::to_owned));
    let before = rules();
    let endless = format!("FROM {WEB_IMAGE}\nRUN grep ^0:: /proc/self/cgroup; sleep 86399");
    for kills_daemon in [false, true] {
        let mut client = build(node, &endless, &[]).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(client.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line.starts_with("0::")));
        assert_eq!(rules(), before);
        let builds = node.cgroup().trim_start_matches('/').to_owned() + "/builds";
        let cgroups =
            ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(|root| format!("{root}/{builds}"));
        let has_cgroup = || cgroups.iter().any(|path| fs::exists(path).unwrap());
        assert!(has_cgroup());
        if kills_daemon {
            node.kill_daemon().unwrap();
            node.start_daemon().unwrap();
        }
        client.kill().unwrap();
        client.wait().unwrap();
        wait_for("the end of the build", patiently(), || {
            ensure!(!has_cgroup(), "it has a cgroup");
            let mounts = Outcome::of(node.command("cat").arg("/proc/self/mountinfo"))?.ok()?;
            let own = [node.data_root(), node.exec_root()].map(|root| root.join("build"));
            ensure!(own.iter().all(|path| !mounts.contains(&*path.to_string_lossy())), "{mounts}");
            Ok(())
        })
        .unwrap();
    }
    let cache =
        || node.docker(&["system", "df", "--format", "{{.Type}} {{.Size}}"]).unwrap().ok().unwrap();
    assert!(!cache().contains("Build Cache 0B"));
    node.docker(&["builder", "prune", "-f"]).unwrap().ok().unwrap();
    assert!(cache().contains("Build Cache 0B"));
}

#[test]
fn additional_contexts_are_directories_images_and_other_services() {
    let cluster = cluster();
    let node = cluster.node(0);
    let directory = cluster.directory().join("contexts");
    let file = format!(
        r#"
services:
  app:
    deploy: {{ replicas: 0 }}
    build:
      context: app
      tags: [contexts-result]
      dockerfile_inline: "FROM parent\nCOPY --from=lib . /got\nCOPY . /got"
      additional_contexts: {{ parent: "service:base", lib: ./lib }}
  base:
    deploy: {{ replicas: 0 }}
    build:
      dockerfile_inline: "FROM alpine\nWORKDIR /got/base"
      additional_contexts: ["alpine:latest=docker-image://{WEB_IMAGE}"]
"#
    );
    for name in ["app/own", "lib/shared", "lib/.hidden", "lib/.dockerignore"] {
        fs::create_dir_all(directory.join(name).parent().unwrap()).unwrap();
        fs::write(directory.join(name), ".*").unwrap();
    }
    let path = directory.join("compose.yml").display().to_string();
    fs::write(&path, file).unwrap();
    let shoal = |words: &[&str]| node.shoal(words).unwrap().ok().unwrap();
    shoal(&["stack", "deploy", "--build", "-d", "-c", &path, "contexts"]);
    shoal(&["stack", "rm", "--detach=false", "contexts"]);
    let seen = shoal(&["run", "--rm", "contexts-result", "ls", "-A", "/got"]);
    assert_eq!(seen.trim(), "base\nown\nshared");
    for id in shoal(&["images", "-q", "contexts_*"]).lines() {
        shoal(&["rmi", "-f", id]);
    }
}

#[test]
fn a_plain_up_ships_a_build_unless_it_was_rolled_back_or_refused() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    let in_project = |line: &str| format!("mkdir -p shop; cd shop; {line}");
    let run = |line: &str| sh(node, &in_project(line));
    let after_up = |flags: &str| {
        run(&format!("shoal compose up -d {flags} >&2; shoal compose exec web cat /release"))
    };
    run(&format!(
        "printf 'FROM {WEB_IMAGE}\\nCOPY release /\\n' >Dockerfile; echo 1 >release
         echo 'services: {{ web: {{ build: ., stop_signal: SIGKILL }} }}' >compose.yaml
         echo 'services: {{ web: {{ networks: [gone] }} }}
networks: {{ gone: {{ external: true }} }}' >refused.yaml"
    ));
    assert_eq!(after_up(""), "1");
    run("echo 2 >release");
    assert_eq!(after_up("--build"), "2");
    run("shoal stack rollback shop");
    assert_eq!(after_up(""), "1");
    run("shoal compose build");
    assert_eq!(after_up(""), "2");

    let refused = "echo 3 >release; shoal compose -f compose.yaml -f refused.yaml up -d --build";
    sh_fails(node, &in_project(refused), "could not be found");
    assert_eq!(after_up(""), "2");
    run("shoal compose down");
    assert_eq!(after_up(""), "2");
    run("echo 'services: { web: { pull_policy: build } }' >compose.override.yaml");
    assert_eq!(after_up(""), "3");
}
