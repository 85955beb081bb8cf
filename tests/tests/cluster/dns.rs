//! DNS names as seen by containers at 127.0.0.11.

use crate::{
    fixture::{MEMBERS, Scene, cluster, own_swarm, sh, sh_fails, sh_until},
    upstream::Serving,
};
use anyhow::ensure;
use shoal_tests::{RunningTask, WEB_IMAGE, metric_sum, nslookup, patiently, wait_for};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, UdpSocket},
};

fn look_up(scene: &Scene<'_>, from: &RunningTask, name: &str) -> BTreeSet<IpAddr> {
    nslookup(&scene.cluster.exec(from, &format!("nslookup -type=a {name}")).unwrap().stdout)
}

#[test]
fn a_service_is_its_vip_until_it_is_removed_and_tasks_dot_service_its_tasks() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("dns-app", &[]);
    scene.begin("dns-web", 3, &["--network", "dns-app"], &[]);
    let probe = scene.probe("dns-probe", "dns-app");
    let tasks = scene.tasks("dns-web", 3);
    let network = cluster.network_id("dns-app").unwrap();
    let vip = IpAddr::from(cluster.vip("dns-web", "dns-app").unwrap());
    let all: BTreeSet<IpAddr> =
        tasks.iter().map(|task| task.address_on(&network).unwrap().into()).collect();
    wait_for("the names", patiently(), || {
        let found = look_up(&scene, &probe, "dns-web");
        ensure!(found == BTreeSet::from([vip]), "dns-web is {found:?}, not {vip}");
        let found = look_up(&scene, &probe, "tasks.dns-web");
        ensure!(found == all, "tasks.dns-web is {found:?}, not {all:?}");
        Ok(())
    })
    .unwrap();

    scene.docker(&["service", "rm", "dns-web"]);
    wait_for("no name", patiently(), || {
        ensure!(look_up(&scene, &probe, "dns-web").is_empty());
        Ok(())
    })
    .unwrap();
}

#[test]
fn the_host_name_of_a_task_is_the_address_at_which_its_neighbours_reach_it() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("dns-ring", &[]);
    let named = ["--network", "dns-ring", "--hostname", "member-{{.Task.Slot}}", "-p", "8171:80"];
    scene.begin("dns-ring-member", 2, &named, &[]);
    let probe = scene.probe("dns-ring-probe", "dns-ring");
    let network = cluster.network_id("dns-ring").unwrap();
    for task in scene.tasks("dns-ring-member", 2).iter().chain([&probe]) {
        let script = "own=$(hostname -i) && echo $(hostname) $own || ! cat /etc/hosts";
        let said = cluster.exec(task, script).unwrap().ok().unwrap();
        let (name, own) = said.split_once(' ').unwrap_or_else(|| panic!("it printed {said:?}"));
        let address = IpAddr::from(task.address_on(&network).unwrap());
        assert_eq!(own, address.to_string());
        wait_for("the host name", patiently(), || {
            let found = look_up(&scene, &probe, name);
            ensure!(found == BTreeSet::from([address]), "{name} is {found:?}, not {address}");
            Ok(())
        })
        .unwrap();
    }
}

#[test]
fn the_kernel_answers_repeated_queries_until_the_names_change() {
    /// Queries of one script.
    const QUERIES: f64 = 50.0;
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("dns-kernel", &[]);
    scene.begin("dns-kernel-web", 1, &["--network", "dns-kernel"], &[]);
    let probe = scene.probe("dns-kernel-probe", "dns-kernel");
    let network = cluster.network_id("dns-kernel").unwrap();
    let answered = || {
        let metrics = cluster.nodes()[probe.node].metrics().unwrap();
        metric_sum(&metrics, "shoal_dns_kernel_answers_total", &[]).unwrap()
    };
    for tasks in [1, 3] {
        scene.docker(&["service", "scale", "-d", &format!("dns-kernel-web={tasks}")]);
        let all: BTreeSet<IpAddr> = scene
            .tasks("dns-kernel-web", tasks)
            .iter()
            .map(|task| task.address_on(&network).unwrap().into())
            .collect();
        // Each attempt repeats the query, so the kernel has an answer from before the change.
        wait_for("the names", patiently(), || {
            let found = look_up(&scene, &probe, "tasks.dns-kernel-web");
            ensure!(found == all, "tasks.dns-kernel-web is {found:?}, not {all:?}");
            Ok(())
        })
        .unwrap();
        let before = answered();
        let script = format!(
            "i=0; while [ $i -lt {QUERIES} ]; do i=$((i + 1)); \
             nslookup -type=a tasks.dns-kernel-web >/dev/null; done"
        );
        cluster.exec(&probe, &script).unwrap().ok().unwrap();
        wait_for("the kernel's answers", patiently(), || {
            let more = answered() - before;
            ensure!(more >= QUERIES / 2.0, "the kernel answered {more} queries");
            Ok(())
        })
        .unwrap();
    }
}

#[test]
fn other_names_are_asked_of_the_hosts_own_resolvers_unless_the_network_is_internal() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("dns-out", &[]);
    let (router, answer) = (Ipv4Addr::new(192, 0, 2, 254), Ipv4Addr::new(203, 0, 113, 7));
    let socket = cluster.wire().in_network(|| UdpSocket::bind((router, 53)).unwrap()).unwrap();
    let serving = Serving::start(socket, answer);
    for node in &cluster.nodes()[..MEMBERS] {
        node.set_resolver(router.into()).unwrap();
    }
    scene.network("dns-closed", &["--internal"]);
    let probe = scene.probe("dns-out-probe", "dns-out");
    let closed = scene.probe("dns-closed-probe", "dns-closed");
    let result = wait_for("an answer from outside", patiently(), || {
        let found = look_up(&scene, &probe, "www.example.net");
        ensure!(found == BTreeSet::from([IpAddr::from(answer)]), "it is {found:?}");
        Ok(())
    });
    let own = look_up(&scene, &closed, "dns-closed-probe");
    let outside = look_up(&scene, &closed, "data.example.net");
    drop(serving);
    result.unwrap();
    assert_eq!((own.len(), outside.len()), (1, 0), "an internal network lets no query out");
}

#[test]
fn running_containers_follow_the_hosts_resolvers_unless_they_have_edited_their_file() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    let idle = format!("--entrypoint sleep {WEB_IMAGE} 1000");
    for (name, network) in
        [("edited", "bridge"), ("plain", "bridge"), ("open", "host"), ("guest", "container:plain")]
    {
        sh(node, &format!("shoal run -d --name {name} --network {network} {idle}"));
    }
    sh(
        node,
        &format!("shoal service create -d --no-resolve-image --name task --network host {idle}"),
    );
    cluster.wait_for_tasks("task", 1, patiently()).unwrap();
    sh(node, "shoal exec edited sh -c 'echo nameserver 192.0.2.99 >/etc/resolv.conf'");
    let all_have = |server: &str| {
        for exec in ["exec plain", "exec open", "exec guest", "service exec task"] {
            sh_until(node, &format!("shoal {exec} cat /etc/resolv.conf"), server);
        }
    };
    node.set_resolver([192, 0, 2, 153].into()).unwrap();
    all_have("192.0.2.153");
    node.stop_daemon().unwrap();
    node.set_resolver([192, 0, 2, 54].into()).unwrap();
    node.start_daemon().unwrap();
    all_have("192.0.2.54");
    assert_eq!(sh(node, "shoal exec edited cat /etc/resolv.conf"), "nameserver 192.0.2.99");
}

#[test]
fn a_wildcard_alias_serves_its_stack_and_no_other() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    let deploy = |stack: &str, aliases: &str| {
        let file = format!(
            "{{services: {{web: {{image: \"{WEB_IMAGE}\", networks: {{shared: {{aliases: [{aliases}]}}}}}}}}, \
             networks: {{shared: {{external: true}}}}}}"
        );
        format!("echo '{file}' | shoal stack deploy -d --resolve-image never -c - {stack}")
    };
    sh(node, "shoal network create -d overlay shared");
    sh_fails(node, &deploy("shop", r#""*.com""#), "top-level domain");
    sh(node, &deploy("shop", r#""*.shop.test""#));
    sh(node, &deploy("bank", "admin.shop.test"));
    let task = |service| cluster.wait_for_tasks(service, 1, patiently()).unwrap().remove(0);
    let vip = |service| BTreeSet::from([IpAddr::from(cluster.vip(service, "shared").unwrap())]);
    let scene = Scene::on(&cluster);
    let shop = task("shop_web");
    let bank = task("bank_web");
    wait_for("the names", patiently(), || {
        ensure!(look_up(&scene, &shop, "a.b.shop.test") == vip("shop_web"));
        ensure!(look_up(&scene, &shop, "admin.shop.test") == vip("bank_web"));
        Ok(())
    })
    .unwrap();
    assert_eq!(look_up(&scene, &bank, "a.b.shop.test"), BTreeSet::new());
}

#[test]
fn series_of_lookups_end_with_their_service_or_container() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    let callers = ["gone-service", "gone-container", "staying"];
    let asking = format!(
        "--network app --init --entrypoint sh {WEB_IMAGE} -c 'nslookup nobody; sleep 1000'"
    );
    sh(node, "shoal network create -d overlay --attachable app");
    sh(node, &format!("shoal run -d --name gone-container {asking}"));
    for service in ["gone-service", "staying"] {
        sh(node, &format!("shoal service create -d --no-resolve-image --name {service} {asking}"));
    }
    let wait_for_series = |expected: &[&str]| {
        wait_for("the series", patiently(), || {
            let metrics = node.metrics()?;
            let has_series = |caller: &&str| {
                metric_sum(&metrics, "shoal_dns_query_seconds_count", &[("service", caller)])
                    .is_ok()
            };
            let found = Vec::from_iter(callers.into_iter().filter(has_series));
            ensure!(found == expected, "{found:?}");
            Ok(())
        })
        .unwrap();
    };
    wait_for_series(&callers);
    sh(node, "shoal rm -f gone-container && shoal service rm gone-service");
    wait_for_series(&["staying"]);
}
