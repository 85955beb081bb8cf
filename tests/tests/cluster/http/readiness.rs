//! A release whose server cannot be reached.

use super::{LABEL, NAME, Proxied, attempt, load, none_lost, own_root, served, shoal};
use crate::fixture::Scene;

#[test]
fn a_release_that_listens_only_on_loopback_is_explained_and_the_old_task_stays() {
    let proxied = Proxied::on();
    let (cluster, mut scene) = (&*proxied.0, Scene::on(&proxied.0));
    let script = super::SERVER[2].replace("-p 80", "-p ${AT}80");
    let options = [
        LABEL,
        "--update-order=start-first",
        "--update-failure-action=rollback",
        "--rollback-monitor=1s",
    ];
    let before = scene.service("deaf", 1, &options, &["sh", "-c", &script]);
    let root = own_root(cluster);
    served(cluster, NAME, &root);
    let load = load(cluster, NAME, &root);
    let update = attempt(
        cluster,
        "service update --label-add shoal.start.timeout=4s --env-add AT=127.0.0.1: deaf",
    );
    none_lost(load, "the update");
    assert!(!update.status.success(), "{update:?}");
    assert_eq!(cluster.running_tasks("deaf").unwrap(), before);
    let tasks = shoal(cluster, "service ps --no-trunc deaf");
    assert!(tasks.contains("it listens only on 127.0.0.1:80"), "{tasks}");
}
