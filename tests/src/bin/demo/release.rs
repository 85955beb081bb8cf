//! The tenth step: a release that runs but answers 500 is stopped under load.

use crate::stage::Stage;
use anyhow::ensure;
use shoal_tests::{BAD_RELEASE, Cluster, Shop, WEB_IMAGE};

const NAME: &str = "api";
const REPLICAS: usize = 4;
const OPTIONS: &str =
    "--label shoal.update.verify=true --update-failure-action rollback --rollback-monitor 1s";

pub(crate) fn release(cluster: &Cluster) -> anyhow::Result<()> {
    let mut stage = Stage::start(10, "A release that runs, but answers 500, is stopped under load");
    let first = cluster.node(0);
    let create =
        format!("docker service create --name {NAME} --network {NAME} --replicas {REPLICAS}");
    let create = format!("{create} --label shoal.http.ports=80 {OPTIONS} {WEB_IMAGE} sh -c …");
    stage.command(first.name(), &create);
    let shop = Shop::open(cluster, NAME, REPLICAS, OPTIONS)?;
    let before = cluster.running_tasks(NAME)?;
    let load = shop.load(2)?;
    stage.tick("four tasks run, and another service sends them requests");

    let update = ["service", "update", "--env-add", BAD_RELEASE, NAME];
    stage.command(first.name(), &format!("shoal {}", update.join(" ")));
    let outcome = first.shoal(&update)?;
    let requests = load.stop()?;
    stage.show(&format!("{}{}", outcome.stdout, outcome.stderr));
    let is_stopped = !outcome.status.success() && outcome.stderr.contains("requests failed");
    ensure!(is_stopped, "the release was not stopped for its errors");
    let ps = ["service", "ps", "--format", "table {{.Name}}\t{{.DesiredState}}\t{{.Error}}", NAME];
    stage.show(&stage.docker(first, &ps)?);
    let kept = cluster.running_tasks(NAME)?.iter().filter(|task| before.contains(task)).count();
    ensure!(kept == REPLICAS - 1, "{kept} of the old tasks are left");
    stage.tick(&format!(
        "rolled back after one task of four; {} of {} requests failed",
        requests.lost,
        requests.lost + requests.answered
    ));
    shop.close()?;
    stage.done();
    Ok(())
}
