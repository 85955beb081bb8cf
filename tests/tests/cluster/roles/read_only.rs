//! The socket that only reads, beside the services `shop_web` and `blog_web`.

use crate::{
    fixture::{sh, sh_fails, sh_until},
    monitoring::{Prometheus, programs},
};
use anyhow::ensure;
use shoal_tests::{Cluster, Node, patiently, provided, wait_for};
use std::process::Stdio;

const DISCOVERY: &str = "scrape_configs:
- job_name: all
  dockerswarm_sd_configs: [{ host: 'unix:///run/read-only.sock', role: tasks, refresh_interval: 1s }]
  docker_sd_configs: [{ host: 'unix:///run/read-only.sock', refresh_interval: 1s }]
";

pub(super) fn hides_and_refuses(node: &Node) {
    let reader =
        "export DOCKER_HOST=unix:///run/read-only.sock; id=$(shoal ps -q -f name=shop_web)";
    sh(node, "shoal service exec shop_web echo argument-of-exec");
    let shown = sh(node, &format!(
        "{reader}; shoal inspect $id; shoal service inspect shop_web blog_web; shoal config inspect blog_key
         shoal ps --no-trunc; shoal inspect $(shoal service ps -q blog_web); shoal events --since 1h --until 0s"
    ));
    assert!(shown.contains("\"team\": \"a\"") && shown.contains("exec_create"), "{shown}");
    assert!(
        ["variable-of", "argument-of", "Y29udGVudC1vZi"].iter().all(|it| !shown.contains(it)),
        "{shown}"
    );
    for command in [
        "logs $id",
        "cp $id:/etc/hosts -",
        "top $id",
        "stop $id",
        "service logs shop_web",
        "swarm join-token worker",
        "service rm shop_web",
        "audit",
    ] {
        sh_fails(node, &format!("{reader}; shoal {command}"), "only lists and inspects");
    }
}

pub(super) fn serves_prometheus_and_traefik(cluster: &Cluster, node: &Node) {
    let what = "the clients of the read-only socket";
    let Some((programs, traefik)) = programs(what).zip(provided("SHOAL_TRAEFIK", what)) else {
        return;
    };
    sh(
        node,
        "shoal service update -d blog_web --label-add traefik.http.services.blog.loadbalancer.server.port=80",
    );
    sh(node, "shoal run -d --name site --stop-signal KILL -p 8091:80 web:1");
    let mut command = node.command(traefik);
    command.args([
        "--providers.swarm.endpoint=unix:///run/read-only.sock",
        "--providers.swarm.refreshseconds=1",
        "--entrypoints.traefik.address=127.0.0.1:8099",
        "--entrypoints.web.address=127.0.0.1:8098",
        "--api.insecure",
        "--global.checknewversion=false",
    ]);
    let mut traefik = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
    let prometheus =
        Prometheus::start(&programs, node, &cluster.directory().join("prometheus"), DISCOVERY);
    wait_for("Prometheus' targets", patiently(), || {
        let targets = prometheus.get("/api/v1/targets")?.to_string();
        let labels = [
            r#""__meta_dockerswarm_service_name":"blog_web""#,
            r#""__meta_docker_container_name":"/site""#,
        ];
        ensure!(labels.iter().all(|label| targets.contains(label)), "{targets}");
        Ok(())
    })
    .unwrap();
    sh_until(node, "curl -s --noproxy '*' 127.0.0.1:8099/api/http/services/blog@swarm", ":80\"");
    traefik.kill().and_then(|()| traefik.wait()).unwrap();
}
