//! The ninth step: one label gives a stack HTTPS on all nodes, and an update loses no request.

use crate::{stack::docker, stage::Stage};
use anyhow::ensure;
use shoal_tests::{Cluster, Load, Node, Page, Site, WEB_IMAGE, patiently, wait_for};
use std::{collections::BTreeSet, fs};

const STACK: &str = "blog";
/// No public CA can check this name.
const NAME: &str = "blog.internal";

/// The server has no health check, and exits at its signal.
fn file(release: u32) -> String {
    format!(
        r#"services:
  web:
    image: {WEB_IMAGE}
    environment:
      RELEASE: "{release}"
    deploy:
      replicas: 3
      update_config:
        monitor: 1s
      labels:
        shoal.http.host: {NAME}
"#
    )
}

pub(crate) fn https(cluster: &Cluster) -> anyhow::Result<()> {
    let mut stage = Stage::start(9, "One label gives HTTPS on every node, also during an update");
    let (first, client) = (cluster.node(0), cluster.client(0));
    let directory = cluster.directory().join(STACK);
    fs::create_dir_all(&directory)?;
    shoal(&stage, first, "http enable --ca own")?;
    fs::write(directory.join("blog.yml"), file(1))?;
    stage.show(&file(1));
    let deploy = format!("stack deploy -c blog.yml {STACK}");
    docker(&stage, first, &directory, &deploy)?;
    let service = format!("{STACK}_web");
    let before = cluster.wait_for_tasks(&service, 3, patiently())?;
    shoal(&stage, first, "http routes")?;

    let root = directory.join("root.pem");
    stage.command(first.name(), "shoal http certificates --root >root.pem");
    let ask = || first.shoal(&["http", "certificates", "--root"])?.ok();
    fs::write(&root, wait_for("the cluster's own CA", patiently(), ask)?)?;
    let site = Site::new(NAME, &root)?;
    let mut urls = Vec::new();
    for node in cluster.nodes() {
        let (address, url) = (node.addr(), format!("https://{}/", node.addr()));
        let curl = format!("curl --cacert root.pem --connect-to ::{address}: https://{NAME}/");
        stage.command(client.name(), &curl);
        let page = wait_for("its answer", patiently(), || {
            let answer = client.in_network(|| site.get(&url))??;
            Page::parse(&answer.body).map(|_| answer.body)
        })?;
        stage.show(&page);
        urls.push(url);
    }
    stage
        .tick(&format!("all three nodes answer as {NAME}, with a certificate of the cluster's CA"));

    let load = Load::over_tls(client, (NAME, &root), 2, 1, &urls)?;
    fs::write(directory.join("blog.yml"), file(2))?;
    stage.command(first.name(), "sed -i 's/RELEASE: \"1\"/RELEASE: \"2\"/' blog.yml");
    docker(&stage, first, &directory, &deploy)?;
    let old: BTreeSet<&str> = before.iter().map(|task| task.id.as_str()).collect();
    wait_for("all tasks to be of the new release", patiently(), || {
        let tasks = cluster.running_tasks(&service)?;
        let new = tasks.iter().filter(|task| !old.contains(task.id.as_str())).count();
        ensure!(new == 3, "{new} are");
        Ok(())
    })?;
    let requests = load.stop()?;
    ensure!(requests.lost == 0, "requests failed during the update: {requests:?}");
    stage.tick(&format!("updated during {} requests over TLS, none failed", requests.answered));
    stage.done();
    Ok(())
}

/// Runs Shoal's own client, and shows its output.
fn shoal(stage: &Stage, node: &Node, arguments: &str) -> anyhow::Result<()> {
    stage.command(node.name(), &format!("shoal {arguments}"));
    stage.show(&node.shoal(&arguments.split(' ').collect::<Vec<_>>())?.ok()?);
    Ok(())
}
