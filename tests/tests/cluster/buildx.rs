//! Docker's newest client with buildx and Compose, and no variable set. The protocol's rules are tested in
//! `control/api/buildkit`.

use crate::fixture::{SPARE, cluster};
use anyhow::ensure;
use shoal_tests::{Node, patiently, provided, wait_for};
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

/// A directory with the clients, and with a project below it.
struct Workplace<'a> {
    node: &'a Node,
    directory: PathBuf,
}

impl<'a> Workplace<'a> {
    fn new(node: &'a Node, directory: PathBuf) -> Option<Workplace<'a>> {
        fs::create_dir_all(directory.join("cli-plugins")).unwrap();
        for (variable, name) in [
            ("SHOAL_NEWEST_DOCKER", "docker"),
            ("SHOAL_BUILDX", "cli-plugins/docker-buildx"),
            ("SHOAL_COMPOSE", "cli-plugins/docker-compose"),
        ] {
            symlink(provided(variable, "builds with buildx")?, directory.join(name)).unwrap();
        }
        Some(Workplace { node, directory })
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.directory.join("project").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Runs a script in the project, and returns both of its outputs.
    fn run(&self, script: &str) -> String {
        let directory = self.directory.display();
        let settings = format!("export DOCKER_CONFIG={directory} PATH={directory}:$PATH");
        let script = format!("{settings}; unset DOCKER_BUILDKIT; cd {directory}/project; {script}");
        let outcome = self.node.shell(&format!("{{ {script}\n}} 2>&1")).unwrap();
        outcome.ok().unwrap()
    }
}

const DOCKERFILE: &str = "FROM shoal-web:1 AS web
ARG WORD
COPY . /src
COPY --from=lib note /src/lib
RUN --mount=type=secret,id=key echo $WORD $(cat /run/secrets/key) >/src/made
FROM web AS broken
RUN echo its last words; exit 3
FROM web AS endless
RUN echo running; sleep 86399
";

#[test]
fn buildx_builds_and_then_sends_only_what_has_changed() {
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let Some(place) = Workplace::new(node, cluster.directory().join("buildx")) else { return };
    place.write("app/Dockerfile", DOCKERFILE);
    place.write("app/.dockerignore", "Dockerfile\n.*\nprivé");
    place.write("app/privé", "ignored");
    place.write("app/large", vec![b'x'; 3_000_000]);
    place.write("lib/note", "shared\n");
    let build = "KEY=secret docker build --build-context lib=lib --secret id=key,env=KEY \
        --build-arg WORD=given app";
    let web = format!("{build} --target web -t buildx-web --label team=a --iidfile id");
    let first = place.run(&web);
    assert!(first.contains("transferring context: 3.00MB"), "{first}");
    let inspect = "docker inspect -f '{{.Id}} {{.Config.Labels.team}}' buildx-web";
    assert_eq!(place.run(inspect).trim(), place.run("echo $(cat id) a").trim());

    place.write("app/small", "new\n");
    let second = place.run(&web);
    assert!(!second.contains("MB") && second.contains("COPY . /src"), "{second}");
    let seen =
        place.run("docker run --rm -w /src buildx-web sh -c 'ls -A; cat lib made; wc -c <large'");
    assert_eq!(seen.trim(), "large\nlib\nmade\nsmall\nshared\ngiven secret\n3000000");

    let failed = place.run(&format!("! {build} --target broken"));
    for words in ["CACHED", "its last words", "did not complete successfully: exit code: 3"] {
        assert!(failed.contains(words), "{failed}");
    }
    assert!(place.run(&format!("! {build} --output out")).contains("docker-container"));
    let huge = format!("truncate -s 8T app/huge; ! {web}; rm app/huge");
    assert!(place.run(&huge).contains("not enough space"));

    let until_running = "timeout 120 sh -c 'until grep -qs \" running$\" log; do sleep 0.1; done'";
    place.run(&format!(
        "set -m; {build} --target endless 2>log & {until_running}; kill -KILL -- -$!"
    ));
    wait_for("the end of the build", patiently(), || {
        ensure!(is_empty(&node.data_root().join("build/jobs")), "it has files");
        Ok(())
    })
    .unwrap();
    let audit = place.run("shoal audit");
    assert!(audit.contains("buildx-web") && !audit.contains("/grpc"), "{audit}");
    place.run("docker rmi buildx-web; docker image prune -f");
    let pruned = place.run("docker builder prune -f; docker system df");
    assert!(pruned.contains("Total:") && !pruned.contains("Total:\t0B"), "{pruned}");
    assert!(is_empty(&node.data_root().join("build/contexts")), "{pruned}");
}

fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory).unwrap().next().is_none()
}

/// Two services share a context and a step, and the third builds a Git repository on one of them.
const PROJECT: &str = r#"name: baked
services:
  one: &service
    build: app
    init: true
    command: sleep 86399
  two: *service
  three:
    <<: *service
    build:
      context: "http://127.0.0.1:8133/.git#main:inner"
      additional_contexts: { parent: "service:one" }
"#;

#[test]
fn compose_bakes_shared_linked_and_remote_contexts() {
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let Some(place) = Workplace::new(node, cluster.directory().join("baked")) else { return };
    place.write("compose.yml", PROJECT);
    place.write("app/Dockerfile", "FROM shoal-web:1\nCOPY note /notes\n");
    place.write("app/note", "local\n");
    place.write("remote/inner/Dockerfile", "FROM parent\nCOPY note /more\n");
    place.write("remote/inner/note", "remote\n");
    let seen = place.run(
        "(cd remote; git init -qb main; git add .; git -c user.name=a -c user.email=a@b commit -qm a
            git update-server-info)
        busybox httpd -f -p 127.0.0.1:8133 -h remote >/dev/null 2>&1 &
        trap \"kill $!; docker compose down -t 0 --rmi local >/dev/null 2>&1\" EXIT
        docker compose up -d --build
        before=$(docker compose ps -q)
        docker compose up -d --build
        test \"$(docker compose ps -q)\" = \"$before\"
        docker compose exec -T three cat /notes /more",
    );
    assert!(seen.trim_end().ends_with("local\nremote"), "{seen}");
}

#[test]
fn the_newest_buildx_builds_remote_contexts_unless_they_have_a_policy() {
    let Some(buildx) = provided("SHOAL_NEWEST_BUILDX", "builds with policies") else { return };
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let Some(place) = Workplace::new(node, cluster.directory().join("policies")) else { return };
    symlink(buildx, place.directory.join("newest")).unwrap();
    place.write("open/Dockerfile", "FROM shoal-web:1\n");
    place.write("strict/Dockerfile", "FROM shoal-web:1\n");
    place.write("strict/Dockerfile.rego", "package docker\ndecision := {\"allow\": false}\n");
    let seen = place.run(
        "git init -qb main; git add .; git -c user.name=a -c user.email=a@b commit -qm a
        git update-server-info
        busybox httpd -f -p 127.0.0.1:8134 >/dev/null 2>&1 &
        trap \"kill $!\" EXIT
        tar -C open -c . | newest build -q -
        newest build -q http://127.0.0.1:8134/.git#main:open
        for context in strict http://127.0.0.1:8134/.git#main:strict; do
            newest build -q $context 2>&1 | grep -c 'support source policies' || true
        done",
    );
    let lines = Vec::from_iter(seen.lines());
    assert!(matches!(lines[..], [first, second, "1", "1"] if first == second), "{seen}");
}
