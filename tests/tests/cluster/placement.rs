//! Placement in a cluster whose nodes are far apart.

use crate::{
    fixture::{sh, sh_until},
    status::advised,
};
use serde_json::json;
use shoal_tests::{Cluster, WEB_IMAGE, web_image};
use std::{fs, time::Duration};

const ONE_WAY_DELAY: Duration = Duration::from_millis(20);

#[test]
fn a_caller_starts_at_its_database_s_site_and_returns_there_when_asked() {
    let cluster = Cluster::builder().nodes(2).start().unwrap();
    let _far = cluster.delay(1, ONE_WAY_DELAY).unwrap();
    cluster.form_swarm(2).unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let manager = cluster.node(0);
    sh_until(manager, "shoal node inspect node2", r#""Site": 2"#);

    let quick = json!({"monitor": "100ms"});
    let on_node2 = json!({"constraints": ["node.hostname==node2"]});
    let stack = json!({"services": {
        "db": {"image": WEB_IMAGE, "deploy": {"update_config": quick, "placement": on_node2}},
        "app": {
            "image": WEB_IMAGE,
            "depends_on": ["db"],
            "stop_signal": "SIGKILL",
            "deploy": {"update_config": quick},
        },
    }});
    fs::write(manager.data_root().join("shop.yml"), stack.to_string()).unwrap();
    let summary = sh(manager, "shoal stack deploy --resolve-image never -c shop.yml shop 2>&1");
    let row = summary.lines().rfind(|line| line.starts_with("shop_app ")).unwrap();
    assert!(
        row.split_whitespace().collect::<Vec<_>>().windows(2).any(|cells| cells == ["node2", "2"]),
        "{summary}"
    );

    let nodes = "shoal service ps -f desired-state=running --format '{{.Node}}' shop_app";
    sh(
        manager,
        "shoal node update --availability pause node2; shoal service update -d --force shop_app",
    );
    sh_until(manager, nodes, "node1");
    sh(manager, "shoal node update --availability active node2");
    advised(manager, "caller-far", "service shop_app")
        .saying("ms from shop_db on node2")
        .follow("shoal service update --rebalance *", &[]);
    sh_until(manager, nodes, "node2");
}
