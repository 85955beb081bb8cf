//! The proxy takes over from the real Traefik.

use super::{
    Proxied, SERVER, attempt, curl, load, none_lost,
    pebble::{DIRECTORY, Pebble},
    served, shoal,
};
use crate::{fixture::Scene, traefik};
use anyhow::ensure;
use shoal_tests::{Outcome, metric_sum, patiently, provided, wait_for};
use std::fs;

const NAME: &str = "shop.example.com";
const RULES: &str = "[http.middlewares.filed.headers.customResponseHeaders]\nX-Filed = \"yes\"\n";
const LABELS: [&str; 7] = [
    "--network=public",
    "--label=traefik.enable=true",
    "--label=traefik.http.routers.shop.rule=Host(`shop.example.com`)",
    "--label=traefik.http.routers.shop.entrypoints=https",
    "--label=traefik.http.routers.shop.tls.certresolver=le",
    "--label=traefik.http.routers.shop.middlewares=filed@file,shared",
    "--label=traefik.http.services.shop.loadbalancer.server.port=80",
];

#[test]
fn traefiks_ports_certificates_and_middlewares_are_taken_over_without_a_failed_request() {
    let Some(program) = provided("SHOAL_TRAEFIK", "an import from Traefik") else { return };
    let Proxied(cluster) = &Proxied::lock();
    let pebble = Pebble::start(cluster, cluster.node(1).addr());
    let (archive, rules) =
        (cluster.directory().join("traefik.tar"), cluster.directory().join("rules"));
    fs::write(&archive, traefik::image()).unwrap();
    shoal(cluster, &format!("load -i {}", archive.display()));
    fs::remove_file(archive).unwrap();
    fs::create_dir(&rules).unwrap();
    fs::write(rules.join("headers.toml"), RULES).unwrap();

    let mut scene = Scene::on(cluster);
    scene.network("public", &[]);
    scene.remove_at_end("edge");
    scene.remove_at_end("edge-labels");
    let create = format!(
        "service create -d --name edge --no-resolve-image --network public -p 80:80 -p 443:8443 \
         --constraint node.hostname==node1 --env LEGO_CA_CERTIFICATES=/ca.pem \
         --mount type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock \
         --mount type=bind,src={},dst=/usr/bin/traefik,ro \
         --mount type=bind,src={},dst=/ca.pem --mount type=bind,src={},dst=/rules \
         --label traefik.enable=true --label traefik.http.services.none.loadbalancer.server.port=1 \
         --label traefik.http.middlewares.shared.headers.customresponseheaders.X-Shared=yes \
         --label traefik.http.routers.board.rule=Path(`/api/version`) \
         --label traefik.http.routers.board.service=api@internal \
         {} --api --global.checkNewVersion=false --providers.file.directory=/rules \
         --providers.swarm.exposedByDefault=false --providers.swarm.refreshSeconds=1 \
         --entryPoints.http.address=:80 --entryPoints.https.address=:8443 \
         --certificatesResolvers.le.acme.caServer={DIRECTORY} \
         --certificatesResolvers.le.acme.storage=/tmp/acme.json \
         --certificatesResolvers.le.acme.keyType=EC256 \
         --certificatesResolvers.le.acme.httpChallenge.entryPoint=http",
        program.display(),
        pebble.own.display(),
        rules.display(),
        traefik::IMAGE
    );
    shoal(cluster, &create);
    wait_for("Traefik", patiently(), || {
        let url = format!("http://{}/api/version", cluster.node(1).addr());
        ensure!(cluster.client(0).http_get(&url)?.status == 200);
        Ok(())
    })
    .unwrap();
    let behind = scene.service("behind", 1, &LABELS, &SERVER);
    served(cluster, NAME, &pebble.root);

    let asked = attempt(cluster, "http import edge").message().unwrap();
    assert!(
        asked.contains("certificates kept: 1") && asked.contains("nothing was changed"),
        "{asked}"
    );
    assert!(attempt(cluster, "http inspect").message().unwrap().contains("the proxy is off"));

    let requests = load(cluster, NAME, &pebble.root);
    let said = shoal(cluster, "http import --yes edge");
    assert!(said.contains("shoal service rm edge"), "{said}");
    // Requests that Traefik has taken end before its service does.
    for node in cluster.nodes() {
        wait_for("requests at the proxy", patiently(), || {
            let labels = [("code", "200")];
            ensure!(metric_sum(&node.metrics()?, "shoal_http_requests_total", &labels)? >= 10.0);
            Ok(())
        })
        .unwrap();
    }
    shoal(cluster, "service rm edge");
    shoal(cluster, "http enable");
    served(cluster, NAME, &pebble.root);
    none_lost(requests, "the import");
    let mut curl = curl(cluster, cluster.node(2), &pebble.root);
    let answer = Outcome::of(curl.args(["-i", &format!("https://{NAME}/")])).unwrap().ok().unwrap();
    assert!(answer.contains("x-filed: yes") && answer.contains("x-shared: yes"), "{answer}");
    assert_eq!(pebble.orders(), 1);
    wait_for("the proxy by Traefik's name", patiently(), || {
        let said =
            cluster.exec(&behind[0], "timeout 3 wget -qO- http://edge/api/version 2>&1")?.stdout;
        ensure!(said.contains("404"), "{said}");
        Ok(())
    })
    .unwrap();
}
