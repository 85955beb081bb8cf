//! Services whose tasks all run, while their clients get nothing.

use super::{advised, healthy, named, status};
use crate::fixture::{Scene, cluster, own_swarm, sh, sh_until};
use shoal_tests::{BAD_RELEASE, Shop, patiently};
use std::{
    net::TcpListener,
    thread::sleep,
    time::{Duration, Instant},
};

/// Has its first argument requested five times a second, by clients that wait for two seconds.
const CLIENT: &str =
    "trap 'exit 0' TERM; while sleep 0.2; do timeout 2 wget -q -O /dev/null $0 & done";

#[test]
fn frozen_tasks_are_named_with_what_has_frozen_them() {
    let cluster = cluster();
    let (mut scene, one) = (Scene::on(&cluster), cluster.node(0));
    let here = "--constraint=node.hostname==node1";
    scene.begin("st-paused", 1, &[], &[]);
    scene.begin("st-stopped", 1, &[], &[]);
    scene.service("st-saved", 1, &[here, "--mount=src=st-rows,dst=/data"], &[]);
    let [paused, stopped] = ["st-paused", "st-stopped"].map(|name| scene.tasks(name, 1).remove(0));
    sh(cluster.node(paused.node), &format!("shoal pause {}", paused.container));
    sh(cluster.node(stopped.node), &format!("shoal kill -s STOP {}", stopped.container));
    sh_until(one, "shoal volume where", "st-rows");
    sh(
        one,
        "head -c 20M /dev/urandom >volumes/st-rows/_data/rows; mkfifo st-read
         (shoal volume backup --in-place st-rows | cat st-read -) &>/dev/null &",
    );
    advised(one, "task-frozen", "service st-saved")
        .saying("a backup")
        .follow("shoal unpause *", &[]);
    sh(one, ": >st-read");
    advised(one, "task-frozen", "service st-paused")
        .on(cluster.node(paused.node))
        .follow("shoal unpause *", &[]);
    advised(one, "task-frozen", "service st-stopped")
        .on(cluster.node(stopped.node))
        .follow("shoal kill --signal CONT *", &[]);
    drop(scene);
    sh_until(one, "shoal volume rm st-rows", "st-rows");
}

#[test]
fn ports_at_which_no_task_accepts_are_named_for_a_vip_and_a_published_port() {
    // The container goes on without its server.
    const SERVER: &str = "trap 'exit 0' TERM; httpd -p 80 -h /www; sleep 1000 & wait";
    let cluster = cluster();
    let (mut scene, one) = (Scene::on(&cluster), cluster.node(0));
    scene.network("st-deaf", &[]);
    let published = format!("http://{}:8197/", cluster.node(1).addr());
    let quick = "--update-monitor=100ms";
    scene.begin("st-inner", 1, &["--network=st-deaf", quick], &["sh", "-c", SERVER]);
    scene.begin("st-outer", 1, &["-p=8197:80", quick], &["sh", "-c", SERVER]);
    scene.begin("st-asks", 1, &["--network=st-deaf"], &["sh", "-c", CLIENT, "http://st-inner/"]);
    for name in ["st-inner", "st-outer"] {
        scene.tasks(name, 1);
        sh_until(one, &format!("shoal service exec {name} killall httpd && echo ended"), "ended");
    }
    std::thread::scope(|scope| {
        let found =
            scope.spawn(|| named(one, &[], "connections-fail", "service st-outer").unwrap());
        while !found.is_finished() {
            assert!(cluster.client(0).http_get(&published).is_err());
            sleep(Duration::from_millis(200));
        }
    });
    for object in ["service st-outer", "service st-inner"] {
        advised(one, "connections-fail", object)
            .saying("port 80")
            .look()
            .follow("shoal service update --force *", &[]);
    }
}

#[test]
fn nothing_is_blamed_when_a_busy_nodes_link_has_returned() {
    // In a shared cluster the return would excuse the faults of the next test, too.
    let cluster = own_swarm(2);
    let (mut scene, one) = (Scene::on(&cluster), cluster.node(0));
    scene.network("app", &[]);
    scene.service("far", 1, &["--network=app", "--constraint=node.role==worker"], &[]);
    scene.service(
        "near",
        1,
        &["--network=app", "--constraint=node.role==manager"],
        &["sh", "-c", CLIENT, "http://far/"],
    );
    cluster.cut(1).unwrap();
    advised(one, "node-down", "node node2");
    // Until two readings have the path.
    sleep(Duration::from_secs(4));
    cluster.heal(1).unwrap();
    let (healed, mut last_down) = (Instant::now(), Instant::now());
    while last_down.elapsed() < Duration::from_secs(3) {
        let said = status(one, &[]).unwrap().to_string();
        let ended = ["port-blocked", "packet-loss", "backend-ejected", "connections-fail"];
        assert!(!ended.iter().any(|fault| said.contains(fault)), "{said}");
        if said.contains("node-down") && healed.elapsed() < patiently() {
            last_down = Instant::now();
        }
        sleep(Duration::from_millis(100));
    }
    healthy(&cluster);
}

#[test]
fn a_proxy_that_does_not_run_is_moved_by_labels() {
    let cluster = own_swarm(2);
    cluster.expect_error("port 80/tcp is in use");
    let [one, two] = [0, 1].map(|index| cluster.node(index));
    sh(
        one,
        "shoal node update --label-add edge=old node1; shoal http enable --ca own --node-label edge=old",
    );
    sh(one, "shoal node update --label-rm edge node1");
    advised(one, "proxy-down", "cluster")
        .follow("shoal node update --label-add * NODE", &[("NODE", "node1")]);
    let _taken = two.in_network(|| TcpListener::bind("0.0.0.0:80")).unwrap().unwrap();
    sh(
        one,
        "shoal node update --label-add edge=old node2; shoal node update --label-add free node1",
    );
    advised(one, "proxy-down", "node node2")
        .follow("shoal http enable --node-label LABEL", &[("LABEL", "free")]);
}

#[test]
fn failing_requests_of_routes_and_between_services_are_named() {
    let cluster = own_swarm(1);
    let one = cluster.node(0);
    sh(one, "shoal http enable --ca own --entry-point raw=7000");
    // The route asks for permission at a port that is closed, and the one for TCP leads to that port.
    let options = "--update-monitor 100ms --rollback-monitor 100ms --stop-grace-period 1s -l traefik.enable=true \
        -l traefik.http.routers.admin.rule=PathPrefix(`/`) -l traefik.http.routers.admin.middlewares=login \
        -l traefik.http.middlewares.login.forwardauth.address=http://shop-caller:81/ \
        -l traefik.http.services.admin.loadbalancer.server.port=80";
    Shop::open(&cluster, "shop", 1, options).unwrap();
    sh(
        one,
        "shoal service update -d shop-caller --label-add traefik.enable=true \
            --label-add 'traefik.tcp.routers.raw.rule=HostSNI(`*`)' \
            --label-add traefik.tcp.routers.raw.entrypoints=raw \
            --label-add traefik.tcp.services.raw.loadbalancer.server.port=81",
    );
    let ask = format!(
        "for port in 80 7000; do curl -sm 2 --noproxy '*' http://{}:$port/ & done &>/dev/null
         shoal status | tee /dev/stderr | grep -c '^CRITICAL: route '",
        one.addr()
    );
    sh_until(one, &ask, "2");
    advised(one, "requests-fail", "route admin").look();
    sh(one, "shoal service rm shop-caller; shoal service update -d --label-rm traefik.enable shop");

    let client = ["service", "create", "-d", "--name=buyer", "--network=shop", "shoal-web:1"];
    one.shoal(&[&client[..], &["sh", "-c", CLIENT, "http://shop/"]].concat())
        .unwrap()
        .ok()
        .unwrap();
    sh(one, &format!("shoal service update --env-add {BAD_RELEASE} shop"));
    advised(one, "requests-fail", "service shop")
        .saying("from buyer")
        .look()
        .follow("shoal service rollback *", &[]);

    // The kernel goes on accepting connections, and the clients give up.
    sh(one, "shoal service exec shop killall -STOP httpd");
    advised(one, "requests-fail", "service shop");
    sh(one, "shoal service scale shop=0");
    advised(one, "requests-fail", "service shop").follow("shoal service scale *=1", &[]);
    healthy(&cluster);
}
