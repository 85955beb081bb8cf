//! Bind mounts of Compose projects. Each host has its own `/var/lib`, so a project there is on one host only.

use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    status::advised,
};
use shoal_tests::{Cluster, Node, web_image};

const PROJECT: &str = r#"
mkdir -p /var/lib/shop/data /var/lib/shop/conf; cd /var/lib/shop
echo one >conf/site; chmod 751 conf/site; echo old >data/old; echo one >data/settings; chown -R 999 data
cat >compose.yml <<'END'
x-common: &common
  image: shoal-web:1
  restart: always
  stop_signal: SIGKILL
  environment: ["RELEASE=${RELEASE:-1}"]
  deploy: &quick {update_config: {monitor: 100ms}, rollback_config: {monitor: 100ms}}
services:
  db: {<<: *common, volumes: ["./data:/data", "./new/logs:/logs", /anonymous]}
  backup: {<<: *common, volumes: ["./data:/data:ro"]}
  web: {<<: *common, volumes: ["./conf:/conf:ro"], deploy: {<<: *quick, mode: global}}
END"#;
const DEPLOY: &str = "shoal stack deploy --resolve-image never -c /var/lib/shop/compose.yml shop";
const TASKS: &str = "shoal stack ps -q shop | sort";

fn inside(manager: &Node, service: &str, script: &str) -> String {
    sh(manager, &format!("shoal service exec shop_{service} sh -c '{script}' | xargs"))
}

fn node_of(manager: &Node, service: &str) -> String {
    sh(
        manager,
        &format!("shoal service ps -f desired-state=running --format {{{{.Node}}}} {service}"),
    )
}

#[test]
fn a_project_on_a_node_keeps_its_data_in_place_and_sends_what_is_only_read() {
    let cluster = own_swarm(2);
    let one = cluster.node(0);
    let two = cluster.node(1);
    sh(one, PROJECT);
    let shown = sh(one, &format!("{DEPLOY} --dry-run; test ! -e /var/lib/shop/new"));
    for words in ["data is used in place on node1", "logs is created on node1", "a read-only copy"]
    {
        assert!(shown.contains(words), "{shown}");
    }
    sh(
        two,
        "mkdir -p /var/lib/shop/data /var/lib/shop/new/logs; echo other >/var/lib/shop/data/old",
    );
    sh_fails(one, DEPLOY, "different content on node1, node2");
    sh(one, "mkdir -p /var/lib/shop/new/logs; shoal volume use /var/lib/shop/data node1");
    sh(one, DEPLOY);
    assert_eq!(
        inside(one, "db", "echo row | tee /anonymous/row >/data/row; stat -c %u /data/old"),
        "999"
    );
    assert_eq!(sh(one, "cat /var/lib/shop/data/row"), "row");
    let on_two =
        "shoal exec $(shoal ps -q -f name=shop_web) sh -c 'stat -c %a /conf/site; cat /conf/site'";
    assert_eq!(sh(two, on_two), "751\none");

    sh(one, &format!("echo two >/var/lib/shop/conf/site; RELEASE=2 {DEPLOY}"));
    assert_eq!(sh(two, on_two), "751\ntwo");
    assert_eq!(inside(one, "db", "cat /data/row /anonymous/row"), "row row");
    assert_eq!(inside(one, "backup", "cat /data/row"), "row");
    let before = sh(one, TASKS);
    assert!(
        !sh(one, &format!("touch /var/lib/shop/conf/site; RELEASE=2 {DEPLOY}")).contains("Sending")
    );
    assert_eq!(sh(one, TASKS), before);
    assert!(!sh(one, "shoal image ls").contains("shop_files"));
    assert!(sh(one, "shoal image ls --all").contains("shop_files"));
    for node in [one, two] {
        sh(node, "shoal container prune -f; shoal image prune -af");
    }
    sh(one, "shoal service rollback shop_web");
    // With so short a monitoring period, the command can return between the two nodes' tasks.
    sh_until(
        one,
        "shoal service inspect -f '{{.UpdateStatus.State}}' shop_web",
        "rollback_completed",
    );
    assert_eq!(sh(two, on_two), "751\none");

    let drained = sh(one, "shoal node update --availability drain node1 2>&1");
    assert!(drained.contains("the path /var/lib/shop/data stays on node1"), "{drained}");
    advised(one, "volume-unavailable", "service shop_backup")
        .follow("shoal volume use * NODE", &[("NODE", "node2")]);
    sh_until(one, "shoal service exec shop_backup cat /data/old", "other");
}

#[test]
fn a_deployer_s_project_is_seeded_merged_moved_and_never_overwrites_a_task() {
    let cluster = Cluster::builder().nodes(3).start().unwrap();
    cluster.form_swarm(2).unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let manager = cluster.node(0);
    let laptop = cluster.node(2);
    manager.serve_tls(&[]).unwrap();
    sh_until(manager, "shoal node ls | grep -c Ready", "2");
    let token = sh(manager, "shoal token create --role deployer --stack shop ci");
    let after = |edit: &str| {
        format!(
            "export SHOAL_TOKEN={token} DOCKER_HOST=tcp://{}:2376 DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={}/ca
             cd /var/lib/shop; {edit}; {DEPLOY}",
            manager.addr(),
            manager.data_root().display()
        )
    };
    sh(laptop, PROJECT);
    sh(laptop, &after(":"));
    assert_eq!(
        inside(manager, "db", "echo row >/data/row; echo task >/data/old; stat -c %u /data"),
        "999"
    );
    sh(laptop, &after("echo two >data/settings"));
    let all = "cd /data; cat settings old row";
    assert_eq!(inside(manager, "backup", all), "two task row");

    let before = sh(manager, TASKS);
    sh_fails(laptop, &after("mv data/settings ."), "shop --keep-files ./data\n");
    sh_fails(
        laptop,
        &after("mv settings data; echo site >.gitignore; mv conf/site conf/README"),
        "./conf lacks deployed files that Git ignores",
    );
    sh(laptop, "rm /var/lib/shop/conf/README");
    sh_fails(laptop, &after("echo mine >data/old; echo two >conf/site"), "  ./data/old\n");
    sh_fails(
        laptop,
        &after("echo old >data/old; ln -s /etc/passwd conf/bad"),
        "points outside the project",
    );
    sh_fails(laptop, &after("rm conf/bad; truncate -s 9G conf/bad"), "limit of 1 GiB");
    sh_fails(laptop, &after("rm conf/bad; sed -i s,./new/logs,/etc, compose.yml"), "type bind");
    assert_eq!(sh(manager, TASKS), before);

    let first = node_of(manager, "shop_db");
    sh(manager, "shoal volume move shop_project-path.data");
    assert_ne!(node_of(manager, "shop_db"), first);
    sh(manager, "shoal service rollback shop_db");
    assert_eq!(inside(manager, "db", all), "one task row");
    assert!(
        sh(manager, "shoal volume backup shop_project-path.data | tar t").contains("content/row")
    );
}

#[test]
fn a_host_path_is_converted_with_its_last_write_or_kept_by_a_label() {
    let cluster = own_swarm(2);
    let manager = cluster.node(0);
    let worker = cluster.node(1);
    sh(worker, "mkdir -m 750 /var/lib/rows; chown 999 /var/lib/rows");
    sh(
        manager,
        "shoal service create -q --name shop_db --update-monitor 100ms --label shoal.standby=1h \
         --constraint node.role==worker --mount src=logs,dst=/logs \
         --mount type=bind,src=/var/lib/rows,dst=/d --entrypoint sh shoal-web:1 \
         -c 'trap \"echo stop >>/d/log; exit\" TERM; echo start >>/d/log; sleep 9999 & wait'",
    );
    sh_until(worker, "cat /var/lib/rows/log", "start");
    sh(
        worker,
        "shoal run -d --pull never --name other --network none -v /var/lib/rows:/d shoal-web:1",
    );
    sh_fails(manager, "shoal volume convert /var/lib/rows rows", "other writes to /var/lib/rows");
    sh_until(worker, "xargs </var/lib/rows/log", "start stop start");
    sh(worker, "shoal rm -f other");

    advised(manager, "standby-incomplete", "service shop_db")
        .advising("volume convert")
        .follow("shoal volume convert * *", &[]);
    sh_until(
        manager,
        "shoal service exec shop_db cat /d/log | xargs",
        "start stop start stop start",
    );
    assert_eq!(inside(manager, "db", "stat -c %u:%a /d"), "999:750");
    assert_eq!(sh(worker, "xargs </var/lib/rows/log"), "start stop start stop");
    assert!(sh(manager, "shoal volume convert /var/lib/rows shop_db-d").contains("already"));
    sh_fails(manager, "shoal volume rm -f shop_db-d", "run the command there");
    assert_eq!(manager.api("DELETE", "/volumes/shop_db-d?force=1", "").unwrap().status, 204);

    the_status_warns_of_a_writable_host_path_until_a_label_keeps_the_task(&cluster);
}

fn the_status_warns_of_a_writable_host_path_until_a_label_keeps_the_task(cluster: &Cluster) {
    let one = cluster.node(0);
    for node in cluster.nodes() {
        sh(node, "mkdir /var/lib/notes");
    }
    sh(
        one,
        "shoal service create -q --name db --update-monitor 100ms --mount type=bind,src=/var/lib/notes,dst=/d shoal-web:1",
    );
    advised(one, "bind-not-kept", "service db")
        .follow("shoal service update --label-add *=keep *", &[]);
    sh_until(
        one,
        "shoal volume where | xargs",
        &format!("/var/lib/notes {} db", node_of(one, "db")),
    );
    assert_eq!(sh(one, "shoal service ps -q db | wc -l"), "1");
}
