//! A stack takes over a running Compose project, under Docker and under Shoal.

use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    status::advised,
};
use shoal_tests::{Node, patiently, provided};
use std::path::Path;

/// Each start of `db` adds a line to a path, a named volume and an anonymous one. With `CHECK=false`,
/// the stack fails after `db` has written.
const PROJECT: &str = r#"
mkdir -p /var/lib/shop; cd /var/lib/shop
cat >compose.yml <<'END'
x-common: &common {image: "app:1", stop_signal: SIGKILL}
services:
  db:
    <<: *common
    restart: always
    entrypoint: [sh, -c, "echo $WHO | tee -a /path/log /named/log /anonymous/log; touch /up; sleep 9999"]
    healthcheck: {test: [CMD, ls, /up], interval: 200ms, retries: 500}
    volumes: ["./data:/path", "rows:/named", /anonymous]
  check:
    <<: *common
    entrypoint: ["${CHECK:-true}"]
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *common
    restart: always
    ports: ["8151:80"]
    depends_on: {check: {condition: service_completed_successfully}}
volumes: {rows: }
networks: {default: {ipam: {config: [{subnet: 172.29.7.0/24}]}}}
END"#;
const DEPLOY: &str = "shoal stack deploy --resolve-image never -c /var/lib/shop/compose.yml shop";
const LOGS: &str = "shoal service exec shop_db cat /path/log /named/log /anonymous/log | xargs";

/// Returns the command for Compose.
fn fail_and_then_take_over(node: &Node, compose: &Path, socket: &Path) -> String {
    let host = format!("DOCKER_HOST=unix://{}", socket.display());
    let compose = format!("WHO=compose {host} {} -f /var/lib/shop/compose.yml", compose.display());
    let state = format!(
        "{host} docker inspect -f '{{{{.State.Running}}}} {{{{.HostConfig.RestartPolicy.Name}}}}' shop-db-1"
    );
    sh(node, &format!("export {host}; docker load -i web.tar; docker tag shoal-web:1 app:1"));
    sh(node, PROJECT);
    sh(node, &format!("{compose} up -d"));
    sh_fails(node, &format!("WHO=beside {DEPLOY}"), "--take-over=shop");
    let plan = sh(node, &format!("WHO=dry {DEPLOY} --take-over --dry-run"));
    assert!(plan.contains("stops container shop-db-1"), "{plan}");

    sh_fails(node, &format!("WHO=failed CHECK=false {DEPLOY} --take-over"), "takeover is undone");
    assert_eq!(sh(node, "shoal service ls -q"), "");
    assert_eq!(sh(node, &state), "true always");
    sh(node, &format!("{host} docker exec shop-db-1 wget -q -O /dev/null http://web/"));

    sh(node, &format!("WHO=stack {DEPLOY} --take-over"));
    assert_eq!(sh(node, &state), "false no");
    sh(node, &format!("{compose} down -v"));
    assert_eq!(sh(node, LOGS), ["compose failed compose stack"; 3].join(" "));
    compose
}

#[test]
fn a_project_of_docker_loses_no_write_whether_the_stack_fails_or_starts() {
    let what = "taking over from Docker";
    let Some(compose) = provided("SHOAL_COMPOSE", what) else { return };
    let Some(programs) = provided("SHOAL_DOCKERD", what) else { return };
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    let socket = node.start_dockerd_beside(&programs, &[]).unwrap();
    // The node has its own /run.
    sh(node, &format!("cp {} /var/run/docker.pid", socket.with_extension("pid").display()));
    fail_and_then_take_over(node, &compose, &socket);
}

#[test]
fn a_project_of_shoal_loses_no_write_and_compose_cannot_remove_its_volume() {
    let Some(compose) = provided("SHOAL_COMPOSE", "taking over from Shoal") else { return };
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    let compose = fail_and_then_take_over(node, &compose, &node.api_socket());
    sh(node, "shoal stack rm --detach=false shop");
    sh_until(node, "echo left=$(shoal ps -aq | wc -l)", "left=0");
    sh(node, &format!("{compose} down -v || true; shoal volume inspect shop_rows"));
    sh(node, "shoal volume rm shop_rows");
}

#[test]
fn the_status_reports_an_orphan_and_a_container_that_write_a_services_data() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    for name in ["db", "postgres"] {
        let service = "{image: 'shoal-web:1', stop_signal: SIGKILL, volumes: ['rows:/data']}";
        let file =
            format!("{{version: '3.8', services: {{{name}: {service}}}, volumes: {{rows: }}}}");
        sh(node, &format!("echo \"{file}\" | docker stack deploy --resolve-image never -c - shop"));
        cluster.wait_for_tasks(&format!("shop_{name}"), 1, patiently()).unwrap();
    }
    advised(node, "second-writer", "service shop_db").follow("shoal service rm *", &[]);
    sh(node, "shoal run -d -v shop_rows:/data shoal-web:1");
    advised(node, "second-writer", "service shop_postgres").follow("shoal rm -f *", &[]);
}
