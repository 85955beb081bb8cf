//! The commands that the status advises for services, volumes and the membership of a host.

use super::{advised, healthy};
use crate::fixture::{Scene, cluster, own_swarm, sh, sh_until};
use shoal_tests::{Clock, Cluster, web_image};

#[test]
fn tasks_that_have_ended_run_again() {
    const HUNGRY: &str = "trap 'exit 0' TERM; until [ -e /tmp/eat ]; do sleep 0.2; done; \
                          exec dd if=/dev/zero of=/dev/null bs=100M count=1";
    let cluster = cluster();
    let (mut scene, one) = (Scene::on(&cluster), cluster.node(0));
    let once =
        ["--update-monitor=100ms", "--restart-condition=none", "--constraint=node.hostname==node1"];
    scene.begin("st-once", 1, &once, &[]);
    scene.begin(
        "st-bound",
        1,
        &[&once[..], &["--limit-memory=32M"]].concat(),
        &["sh", "-c", HUNGRY],
    );
    scene.begin("st-free", 1, &once, &["sh", "-c", HUNGRY]);
    scene.begin(
        "st-job",
        1,
        &["--mode=replicated-job", "-l=shoal.schedule=@every 8000h"],
        &["false"],
    );
    let [killed, bound, free] =
        ["st-once", "st-bound", "st-free"].map(|name| scene.tasks(name, 1).remove(0).container);
    // A limit that the service does not know stands for a node without memory.
    sh(
        one,
        &format!(
            "shoal service update -d --force st-job; shoal kill {killed}
         limit() {{ find /sys/fs/cgroup -path \"*/{free}/memory.$1\" -exec sh -c \"echo $2 >{{}}\" ';' || true; }}
         limit max 32M; limit swap.max 0; limit limit_in_bytes 32M; limit swappiness 0
         shoal exec -d {bound} touch /tmp/eat; shoal exec -d {free} touch /tmp/eat"
        ),
    );
    let size = [("SIZE", "200M")];
    advised(one, "restart-loop", "service st-once")
        .look()
        .follow("shoal service update --force *", &[]);
    advised(one, "restart-loop", "service st-bound")
        .follow("shoal service update --limit-memory SIZE *", &size);
    advised(one, "restart-loop", "service st-free")
        .follow("shoal service update --reserve-memory SIZE *", &size);
    let failed = advised(one, "scheduled-run", "service st-job").look();
    sh(one, "shoal service update -d --args true st-job");
    failed.follow("shoal service update --force *", &[]);
}

#[test]
fn tasks_that_wait_for_a_node_or_a_volume_start() {
    let cluster = own_swarm(3);
    let [one, two, three] = [0, 1, 2].map(|index| cluster.node(index));
    let create = |name: &str, options: &str| {
        sh(
            one,
            &format!(
                "shoal service create -d --restart-delay 0s --name {name} {options} shoal-web:1"
            ),
        );
    };
    let set = |change: &str| sh(one, &format!("shoal node update {change}"));
    let has_copy = |row: &str| {
        sh_until(one, "shoal volume ls --cluster --format '{{.Name}} {{.Node}} {{.State}}'", row);
    };
    set("--availability pause node2");
    create("bound", "--constraint node.hostname==node2");
    advised(one, "no-suitable-node", "service bound")
        .look()
        .follow("shoal node update --availability active *", &[]);
    set("--availability pause node2");
    advised(one, "node-inactive", "node node2")
        .look()
        .follow("shoal node update --availability active *", &[]);

    let names = ["rows", "cache", "files"];
    sh(three, "for name in rows cache files; do shoal volume create $name; done");
    has_copy("files node3");
    names.iter().for_each(|name| create(name, &format!("--mount src={name},dst=/data")));
    names.iter().for_each(|name| has_copy(&format!("{name} node3 current")));
    sh(two, "shoal volume create rows");
    set("--availability drain node3");
    has_copy("rows node2");
    advised(one, "volume-unavailable", "service rows")
        .follow("shoal volume use * NODE", &[("NODE", "node2")]);
    advised(one, "volume-unavailable", "service cache").follow("shoal volume start-empty *", &[]);
    advised(one, "volume-unavailable", "service files")
        .follow("shoal node update --availability active *", &[]);

    create("both", "--mount src=rows,dst=/a,ro --mount src=files,dst=/b,ro");
    advised(one, "volume-unavailable", "service both").follow("shoal volume move * *", &[]);

    // The readers have made a copy before the volume has an owner.
    set("--label-add reads=1 node2");
    create("readers", "--replicas 2 --constraint node.labels.reads==1 --mount src=news,dst=/d,ro");
    has_copy("news node2");
    create("writer", "--constraint node.hostname==node1 --mount src=news,dst=/d");
    let split = advised(one, "volume-split", "service readers");
    set("--label-add reads=1 node1");
    split.follow("shoal volume use * NODE", &[("NODE", "node1")]);
    healthy(&cluster);

    sh(three, "head -c 12M /dev/urandom >volumes/rows/_data/rows");
    sh(two, "mount -t tmpfs -o size=8m small volumes");
    sh(one, "shoal service rm both; shoal volume move -d rows node2");
    advised(one, "move-failed", "volume rows")
        .follow("shoal volume move * NODE", &[("NODE", "node1")]);
}

#[test]
fn hosts_begin_join_and_leave_a_cluster() {
    let cluster = Cluster::builder().nodes(2).start().unwrap();
    cluster.expect_error("node.json is damaged");
    let [one, two] = [0, 1].map(|index| cluster.node(index));
    cluster.load_image(&web_image().unwrap()).unwrap();
    advised(one, "other", "node node1").follow("shoal init", &[]);
    sh(one,
        "shoal network rm ingress <<<y; shoal network create -d overlay --ingress --subnet 10.9.0.0/29 ingress
         shoal service create -d --name many --replicas 5 -p 80 shoal-web:1");
    advised(one, "addresses-exhausted", "service many");
    let token = format!("{}@{}:2377", sh(one, "shoal swarm join-token -q worker"), one.addr());
    advised(two, "other", "node node2").follow("shoal join TOKEN", &[("TOKEN", &token)]);

    let tag = |number: usize| {
        let path = format!("/images/shoal-web:1/tag?repo=more&tag={number}");
        assert_eq!(two.api("POST", &path, "").unwrap().status, 201);
    };
    (1..64).for_each(tag);
    advised(one, "too-many-images", "node node2")
        .on(two)
        .follow("shoal rmi NAME", &[("NAME", "more:1")]);
    tag(1);
    advised(one, "too-many-images", "node node2").on(two).follow("shoal image prune -a", &[]);

    let full = advised(one, "addresses-exhausted", "node node2");
    sh(one, "shoal service rm many");
    sh_until(one, "shoal ps -aq | wc -l", "0");
    full.follow("shoal network rm ingress && shoal network create -d overlay --ingress --subnet SUBNET ingress", &[("SUBNET", "10.9.1.0/24")]);
    sh(two, "shoal swarm leave");
    advised(one, "node-down", "node node2").follow("shoal node rm *", &[]);

    // A manager that stands still leaves a join waiting.
    sh(one, &format!("kill -STOP {}", one.daemon_pid().unwrap()));
    sh(two, &format!("(shoal swarm join --token {}) &>/dev/null &", token.replace('@', " ")));
    advised(two, "managers-unreachable", "node node2").follow("shoal swarm leave", &[]);

    one.kill_daemon().unwrap();
    sh(one, "echo damaged >swarm/node.json");
    one.start_daemon().unwrap();
    advised(one, "other", "node node1").follow("shoal swarm leave --force", &[]);
}

#[test]
fn a_root_certificate_near_its_end_is_replaced() {
    /// The root is valid for twenty years.
    const AGE: i64 = (20 * 365 - 10) * 24 * 3_600;
    let cluster = Cluster::builder().nodes(1).without_daemons().start().unwrap();
    let (node, clock) = (cluster.node(0), Clock::new(cluster.directory(), "root").unwrap());
    clock.set(-AGE).and_then(|()| clock.start_daemon(node)).unwrap();
    sh(node, &format!("shoal swarm init --cert-expiry 175200h --advertise-addr {}", node.addr()));
    node.restart_daemon().unwrap();
    advised(node, "certificate-expires", "cluster").follow("shoal swarm ca --rotate", &[]);
}

#[test]
fn a_token_that_expires_soon_is_named_until_it_is_removed() {
    // A cluster remembers its removed tokens, so this does not use the shared one.
    let cluster = Cluster::builder().swarm().start().unwrap();
    let node = cluster.node(0);
    sh(node, "shoal token create brief --role admin --expires 1h");
    advised(node, "token-expires", "token brief")
        .saying("expires in")
        .follow("shoal token rm *", &[]);
}
