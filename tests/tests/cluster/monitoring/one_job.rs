//! The manual's Prometheus job, on a manager and a worker behind NAT.

use super::{directory, programs};
use crate::{
    examples::{copy, follow, split, stand_in, wait_for_site},
    fixture::{sh, sh_fails, sh_until},
    status::advised,
};
use serde_json::{Value, json};
use shoal_tests::{Access, LbDrop, Node, Sites, web_image};
use std::{fs, path::Path};

const EXAMPLE: &str = include_str!("../../../../docs/examples/monitoring/README.md");
const PAGE: &str = include_str!("../../../../docs/operate/prometheus.md");

fn blocks(language: &str) -> impl Iterator<Item = &'static str> {
    PAGE.split("```").filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

/// Follows the example until its stack runs, and returns the rest of the page.
fn deploy_example(sites: &Sites, programs: &Path) -> &'static str {
    let mut services = json!({
        "prometheus": stand_in("prometheus-image", &[programs]),
        "grafana": stand_in("grafana", &[]),
    });
    // The test stops the worker's daemon.
    for name in ["prometheus", "grafana"] {
        services[name]["deploy"]["placement"] = json!({ "constraints": ["node.role==manager"] });
    }
    services["grafana"]["stop_signal"] = "SIGKILL".into();
    copy(sites.node(0), "monitoring", &services);
    let (deployment, rest) = split(EXAMPLE, "Stop a node's daemon");
    follow(sites.nodes(), deployment, |command| {
        command
            .replace("/etc/shoal", "../ca")
            .replace("/usr/share/shoal/monitoring", directory().to_str().unwrap())
            .replace("metrics config", "metrics config | sed s/15s/3s/")
    });
    wait_for_site(sites.node(0), "grafana.internal", r#""uid": "shoal-nodes""#);
    wait_for_site(sites.node(0), "grafana.internal/cgi-bin/api/v1/rules", "ShoalNotDiscovered");
    rest
}

/// Queries Prometheus through Grafana's data source.
#[track_caller]
fn wait_for_series(manager: &Node, query: &str) {
    let encoded = String::from_iter(query.bytes().map(|byte| format!("%{byte:02X}")));
    wait_for_site(
        manager,
        &format!("grafana.internal/cgi-bin/api/v1/query?query={encoded}"),
        r#""result":[{"#,
    );
}

#[test]
fn the_manuals_job_scrapes_nodes_and_tasks_behind_nat_and_bad_endpoints_fail_alone() {
    let Some(programs) = programs("one job, with a real Prometheus") else { return };
    let sites = Sites::start(&[Access::Public, Access::Nat]).unwrap();
    sites.expect_drops(LbDrop::Denied);
    sites.expect_drops(LbDrop::Internal);
    let manager = sites.node(0);
    manager.serve_tls(&[]).unwrap();
    sites.form(2).unwrap();
    sites.load_image(&web_image().unwrap()).unwrap();
    fs::write(manager.data_root().join("shop.yml"), include_str!("shop.yml")).unwrap();
    sh(
        manager,
        "shoal stack deploy -d --resolve-image never -c shop.yml shop
         shoal service create -d --name blog_web --constraint node.role==worker shoal-web:1",
    );
    for script in blocks("sh") {
        sh(manager, script);
    }
    let rest_of_example = deploy_example(&sites, &programs);
    let invalid = "shoal service update -d --label-add shoal.metrics=db:80 shop_web";
    sh_fails(manager, invalid, "\"db:80\" is not a port");
    sh_fails(sites.node(1), "shoal metrics config", "not a swarm manager");

    for query in blocks("promql").flat_map(str::lines).chain([
        "count(up{service_name=~'shop_(hang|flood|moved|host)'} == 0) == 4",
        "count(shoal_build_info{job='shoal', instance=~'node[12]'}) == 2",
        "sum(orders_total{service_name='shop_web', stack='shop', node_name=~'node[12]'}) == 84",
        "count(up) == 8",
    ]) {
        wait_for_series(manager, query);
    }
    wait_for_series(manager, "absent(shoal_forged)");
    bad_endpoints_are_reported(manager);
    wait_for_series(manager, "orders_total{service_name='shop_host'}");
    a_token_sees_only_its_stack(manager);

    sites.node(1).stop_daemon().unwrap();
    wait_for_series(manager, "up{instance='node2'} == 0 and on () up{instance='node1'} == 1");
    follow(sites.nodes(), rest_of_example, str::to_owned);
}

fn bad_endpoints_are_reported(manager: &Node) {
    advised(manager, "scrape-fails", "service shop_hang").saying("took longer than");
    advised(manager, "scrape-fails", "service shop_moved").saying("is a redirect");
    // On a busy machine, the flood reaches Prometheus's time limit before the size limit.
    let flood = request(manager, "example/shoal-token", "tasks/$(shoal service ps -q shop_flood)");
    let patient = "-H X-Prometheus-Scrape-Timeout-Seconds:60 -o /dev/null";
    sh_until(manager, &format!("{flood} {patient} || shoal status || true"), "larger than 16 MiB");
    advised(manager, "scrape-fails", "service shop_host")
        .saying("does not listen on port 9323")
        .look()
        .follow(
            "shoal service update -d --label-add *=PORT/PATH *",
            &[("PORT/PATH", "9100/stats")],
        );
}

/// A command that reads a path below `/shoal/metrics` with the token in a file.
fn request(manager: &Node, token: &str, path: &str) -> String {
    format!(
        "curl -sS --noproxy '*' --cacert ca/ca.pem -H \"Authorization: Bearer $(cat {token})\" \
         https://{}:2376/shoal/metrics/{path}",
        manager.addr()
    )
}

fn a_token_sees_only_its_stack(manager: &Node) {
    sh(manager, "for s in blog shop; do shoal token create $s --role viewer --stack $s >$s; done");
    let get = |token: &str, path: &str| sh(manager, &request(manager, token, path));
    let targets = |token| serde_json::from_str::<Vec<Value>>(&get(token, "targets")).unwrap().len();
    assert_eq!([targets("blog"), targets("shop")], [2, 8]);

    let task = sh(manager, "shoal service ps -q shop_host");
    assert!(get("shop", &format!("tasks/{task}")).contains("orders_total 42"));
    assert!(get("blog", &format!("tasks/{task}")).contains("does not belong to its stacks"));
    for path in ["local", &format!("local/{task}")] {
        assert!(get("blog", path).contains("needs the role admin"));
    }
    let unlabelled = get("blog", "tasks/$(shoal service ps -q blog_web)");
    assert!(unlabelled.contains("no such task with a metrics label"), "{unlabelled}");

    let page = get("blog", "nodes/$(shoal node ls -q -f role=worker)");
    assert!(page.contains("\nshoal_task_memory_bytes{"), "{page}");
    for sample in page.lines().filter(|line| !line.starts_with('#')) {
        assert!(sample.contains("service_name=\"blog_web\""), "{sample}");
    }
}
