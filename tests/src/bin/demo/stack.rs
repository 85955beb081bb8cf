//! The eighth step: the real docker client deploys a stack file, updates it under load and removes
//! it.

use crate::stage::{Stage, seconds};
use anyhow::{Context as _, ensure};
use shoal_images::testimage::busybox_archive;
use shoal_tests::{Cluster, Load, Outcome, busybox, patiently, wait_for};
use std::{collections::BTreeSet, fs, path::Path, time::Instant};

const STACK: &str = "shop";
const IMAGE: &str = "shoal-shop:1";
/// The published port.
const PORT: u16 = 8090;
/// Content of the secret.
const KEY: &str = "open-sesame";

/// The first task on a node writes its host name into the volume.
const COMMAND: &str = "trap 'exit 0' TERM; [ -e /data/first ] || hostname >/data/first; \
     httpd -f -p 80 -h /www & wait";

/// This page shows the container's configuration.
const PAGE: &str = "#!/bin/sh\n\
    read -r key </run/secrets/key; read -r first </data/first\n\
    printf 'Content-Type: text/plain\\r\\n\\r\\n%s %s %s\\n' \"$RELEASE\" \"$key\" \"$first\"\n";

fn file(release: u32) -> String {
    format!(
        r#"version: "3.8"
services:
  web:
    image: {IMAGE}
    environment:
      RELEASE: "{release}"
    ports:
      - "{PORT}:80"
    volumes:
      - orders:/data
    secrets:
      - key
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1/
      interval: 1s
    deploy:
      replicas: 3
      update_config:
        order: start-first
        monitor: 1s
volumes:
  orders:
secrets:
  key:
    file: ./key
"#
    )
}

/// A response of the service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Answer {
    release: String,
    key: String,
    first: String,
}

pub(crate) fn stack(cluster: &Cluster) -> anyhow::Result<()> {
    let mut stage =
        Stage::start(8, "A stack file, with an image that one node has, is deployed and updated");
    // A manager, as a worker cannot resolve names of cluster objects.
    let first = cluster.node(0);
    let directory = cluster.directory().join(STACK);
    fs::create_dir_all(&directory)?;
    let files: [(&str, &[u8], u32); 1] = [("www/cgi-bin/index.cgi", PAGE.as_bytes(), 0o755)];
    let image = busybox_archive(busybox()?, IMAGE, &["/bin/sh", "-c", COMMAND], &files)?;
    fs::write(directory.join("shop.tar"), image)?;
    fs::write(directory.join("key"), format!("{KEY}\n"))?;
    docker(&stage, first, &directory, "load -i shop.tar")?;

    fs::write(directory.join("shop.yml"), file(1))?;
    stage.show(&file(1));
    let request = Instant::now();
    docker(&stage, first, &directory, &format!("stack deploy -c shop.yml {STACK}"))?;
    let before = wait_for("all nodes to serve it", patiently(), || release(cluster, "1"))?;
    ensure!(before.iter().all(|answer| answer.key == KEY), "the secret is not there: {before:?}");
    ensure!(before.len() == 3, "not every node has a task and a volume: {before:?}");
    stage.tick(&format!(
        "three nodes serve it, {} after the request: image, volume and secret are there",
        seconds(request.elapsed())
    ));

    let urls: Vec<String> =
        cluster.nodes().iter().map(|node| format!("http://{}:{PORT}/", node.addr())).collect();
    let load = Load::from_host(cluster.client(0), 2, 1, &urls)?;
    fs::write(directory.join("shop.yml"), file(2))?;
    stage.command(first.name(), "sed -i 's/RELEASE: \"1\"/RELEASE: \"2\"/' shop.yml");
    docker(&stage, first, &directory, &format!("stack deploy -c shop.yml {STACK}"))?;
    let after =
        wait_for("all tasks to be of the new release", patiently(), || release(cluster, "2"))?;
    let requests = load.stop()?;
    ensure!(requests.lost == 0, "requests failed during the update: {requests:?}");
    // Two of the new tasks may be on the same node.
    let kept = |answer: &Answer| before.iter().any(|earlier| earlier.first == answer.first);
    ensure!(after.iter().all(kept), "a volume was lost: {before:?}, {after:?}");
    stage.tick(&format!(
        "updated during {} requests from outside, none failed; the volumes kept their data",
        requests.answered
    ));

    docker(&stage, first, &directory, &format!("stack rm {STACK}"))?;
    wait_for("nothing to be left of it", patiently(), || {
        for kind in ["service", "network", "secret"] {
            let names = first.docker(&[kind, "ls", "--format", "{{.Name}}"])?.ok()?;
            let left = names.lines().find(|name| name.starts_with(&format!("{STACK}_")));
            ensure!(left.is_none(), "{kind} {left:?} is");
        }
        Ok(())
    })?;
    stage.tick("removed, with its network and its secret");
    stage.done();
    Ok(())
}

/// Runs the docker client in the stack file's directory, like a user.
pub(crate) fn docker(
    stage: &Stage,
    node: &shoal_tests::Node,
    directory: &Path,
    arguments: &str,
) -> anyhow::Result<String> {
    stage.command(node.name(), &format!("docker {arguments}"));
    Outcome::of(node.docker_command().current_dir(directory).args(arguments.split(' ')))?.ok()
}

/// Returns the answers of the three tasks, once all have this release and no other task runs.
fn release(cluster: &Cluster, wanted: &str) -> anyhow::Result<BTreeSet<Answer>> {
    /// The load balancer chooses a task for each request. This many requests reach all three.
    const REQUESTS: usize = 30;
    let tasks = cluster.running_tasks(&format!("{STACK}_web"))?;
    ensure!(tasks.len() == 3, "{} tasks run", tasks.len());
    let mut answers = BTreeSet::new();
    for node in cluster.nodes().iter().cycle().take(REQUESTS) {
        let page = cluster.client(0).http_get(&format!("http://{}:{PORT}/", node.addr()))?;
        ensure!(page.status == 200, "{} answers {}", node.name(), page.status);
        let mut words = page.body.split_whitespace().map(str::to_owned);
        let mut word = || words.next().with_context(|| format!("unexpected page: {:?}", page.body));
        answers.insert(Answer { release: word()?, key: word()?, first: word()? });
    }
    ensure!(answers.iter().all(|answer| answer.release == wanted), "{answers:?}");
    Ok(answers)
}
