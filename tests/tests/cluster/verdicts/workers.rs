//! Updates that are verified by the tasks' own lookups and connections.

use crate::{
    first_steps::{run, steps},
    fixture::{own_swarm, sh, sh_fails, sh_until},
};
use shoal_tests::{Cluster, LbDrop, WEB_IMAGE, metric_sum};
use std::thread;

const MANUAL: &str = include_str!("../../../../docs/deploy/verify-workers.md");

#[test]
fn the_manuals_worker_with_a_misspelt_database_is_rolled_back() {
    let cluster = Cluster::builder().nodes(1).swarm().start().unwrap();
    let node = cluster.node(0);
    for step in steps(MANUAL) {
        run(node, &step.command, &step.output).unwrap();
    }
    let metrics = node.metrics().unwrap();
    let of_worker = |name| metric_sum(&metrics, name, &[("service", "worker")]).unwrap();
    let failures = of_worker("shoal_dns_failures_total");
    assert!(failures >= 4.0, "{metrics}");
    assert!(of_worker("shoal_dns_query_seconds_count") > failures, "{metrics}");
    assert!(!metrics.contains("postgress"), "{metrics}");
}

#[test]
fn refused_and_forbidden_connections_roll_back_and_an_outage_does_not() {
    let cluster = own_swarm(2);
    cluster.expect_drops(LbDrop::Denied);
    let node = cluster.node(0);
    let create = "shoal service create --network jobs --stop-signal SIGKILL";
    sh(
        node,
        &format!(
            "shoal network create -d overlay --ipv6 jobs
             {create} -d --name vault --label shoal.policy.allow-from=db {WEB_IMAGE}
             {create} -d --name queue {WEB_IMAGE} sh -c 'httpd -p 80; sleep 9999'
             {create} -d --name cache --label shoal.lb.wait=2m {WEB_IMAGE}
             {create} --name db --update-monitor 1s {WEB_IMAGE}"
        ),
    );
    let create_worker = |name: &str, server: &str| {
        let script = format!(
            "{create} --name {name} --replicas 2 --constraint node.role==worker -e TO={server} \
             --label shoal.update.verify=true --label shoal.update.verify.wait=12s \
             --update-failure-action rollback --rollback-monitor 1s \
             {WEB_IMAGE} sh -c 'while sleep 0.5; do wget -q -O /dev/null $TO; done'"
        );
        sh(node, &script);
    };
    let expect_rollback = |name: &str, server: &str, cause: &str| {
        create_worker(name, "db:80");
        sh_fails(node, &format!("shoal service update --env-add TO={server} {name}"), cause);
    };
    thread::scope(|scope| {
        scope.spawn(|| expect_rollback("refused", "db:81", "cannot connect to `db:81`"));
        scope.spawn(|| expect_rollback("denied", "vault:80", "`vault:80`, which a policy forbids"));
        // Its only attempt hangs for the whole update.
        scope.spawn(|| expect_rollback("hanging", "cache:81", "cannot connect to `cache:81`"));
        create_worker("unlucky", "queue:80");
        sh(node, "shoal service exec queue killall httpd");
        sh(node, "shoal service update -d --env-add RELEASE=2 unlucky");
    });
    let message = "shoal service inspect -f '{{.UpdateStatus.Message}}' unlucky";
    sh_until(node, message, "update completed, but not verified");
    assert!(sh(node, message).contains("lookups and connections failed"));
}
