//! The virtual address of a service from inside: through sockets, and packet by packet.

use crate::{
    fixture::{Scene, cluster, patient_wget},
    overlay::drops,
    upstream::Serving,
};
use anyhow::{Context as _, ensure};
use serde_json::Value;
use shoal_tests::{
    Cluster, LbDrop, Outcome, Page, RunningTask, in_network_of, nslookup, patiently, wait_for,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, UdpSocket},
    ops::RangeInclusive,
    thread,
};

/// Returns the tasks that answer `count` requests in a row.
pub(crate) fn answers(
    cluster: &Cluster,
    probe: &RunningTask,
    url: &str,
    count: usize,
) -> anyhow::Result<Vec<String>> {
    let script =
        format!("i=0; while [ $i -lt {count} ]; do timeout 5 wget -q -O - {url}; i=$((i+1)); done");
    let pages = cluster.exec(probe, &script)?.ok()?;
    pages.lines().map(|line| Ok(Page::parse(line)?.task)).collect()
}

/// Without open connections, the one of two random tasks that has had fewer gets the next. So the
/// task that is behind gets two thirds of the requests, and the one that is ahead none. The margin
/// is exceeded less than once in a million runs, but in two of five if tasks are chosen by chance
/// alone.
#[test]
fn requests_through_the_vip_reach_every_task_evenly() {
    const REQUESTS: usize = 300;
    const EVEN: RangeInclusive<usize> = 90..=110;
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("vip-even", &[]);
    scene.begin("vip-even-web", 3, &["--network", "vip-even"], &[]);
    let probe = scene.probe("vip-even-probe", "vip-even");
    // No request goes through the VIP before it has all tasks, as the others would be ahead.
    scene.wait_for_paths(&probe, &scene.tasks("vip-even-web", 3), "vip-even");
    let inspect = ["lb", "inspect", "vip-even-web", "-o", "json"];
    let inspect = || cluster.node(probe.node).shoal(&inspect)?.ok();
    wait_for("three backends", patiently(), || {
        let shown: Value = serde_json::from_str(&inspect()?)?;
        let backends = shown[0]["Backends"].as_array().into_iter().flatten();
        ensure!(backends.filter(|backend| backend["State"] == "serving").count() == 3, "{shown}");
        Ok(())
    })
    .unwrap();
    let tasks = answers(&cluster, &probe, "http://vip-even-web/", REQUESTS).unwrap();
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for task in &tasks {
        *counts.entry(task.clone()).or_default() += 1;
    }
    assert_eq!(counts.values().sum::<usize>(), REQUESTS, "{counts:?}");
    let is_even = counts.len() == 3 && counts.values().all(|count| EVEN.contains(count));
    // A task is ejected for one SYN without an answer. The drops tell where that was lost.
    assert!(is_even, "{counts:?}\n{}{}", inspect().unwrap(), drops(&cluster));
}

#[test]
fn a_vip_answers_ping_and_udp() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("vip-udp", &[]);
    scene.begin("vip-udp-names", 1, &["--network", "vip-udp"], &[]);
    let probe = scene.probe("vip-udp-probe", "vip-udp");
    let task = scene.tasks("vip-udp-names", 1).remove(0);
    let vip = cluster.vip("vip-udp-names", "vip-udp").unwrap();
    let script = format!("ping -c 1 -W 2 {vip}");
    wait_for("a ping", patiently(), || cluster.exec(&probe, &script)?.ok()).unwrap();
    // busybox' only UDP client is its DNS client. The answering server is in the task's network
    // namespace.
    let own = task.address_on(&cluster.network_id("vip-udp").unwrap()).unwrap();
    let answer = Ipv4Addr::new(203, 0, 113, 9);
    let socket = in_network_of(task.pid, || UdpSocket::bind((own, 53)).unwrap()).unwrap();
    let serving = Serving::start(socket, answer);
    let result = wait_for("an answer", patiently(), || {
        let script = format!("nslookup -type=a anything.example {vip}");
        let found = nslookup(&cluster.exec(&probe, &script)?.stdout);
        ensure!(found == BTreeSet::from([IpAddr::from(answer)]), "{found:?}");
        Ok(())
    });
    drop(serving);
    result.unwrap();
}

#[test]
fn a_container_on_another_network_gets_neither_name_nor_packet() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::OtherNetwork);
    let mut scene = Scene::on(&cluster);
    scene.network("vip-mine", &[]);
    scene.network("vip-theirs", &[]);
    scene.begin("vip-mine-web", 3, &["--network", "vip-mine"], &[]);
    scene.begin("vip-theirs-web", 1, &["--network", "vip-theirs"], &[]);
    let same_network = scene.probe("vip-mine-probe", "vip-mine");
    let other_network = scene.probe("vip-theirs-probe", "vip-theirs");
    let tasks = scene.tasks("vip-mine-web", 3);
    let wget = |address: Ipv4Addr| format!("timeout 2 wget -q -O - http://{address}/");
    // The other network works: its client reaches services there by name, by packet and by ping.
    let own = cluster.vip("vip-theirs-web", "vip-theirs").unwrap();
    wait_for("a page on the other network", patiently(), || {
        cluster.exec(&other_network, "timeout 2 wget -q -O - http://vip-theirs-web/")?.ok()?;
        cluster.exec(&other_network, &format!("ping -c 1 -W 1 {own}"))?.ok()
    })
    .unwrap();
    let own_network = cluster.network_id("vip-mine").unwrap();
    let mut addresses = vec![cluster.vip("vip-mine-web", "vip-mine").unwrap()];
    addresses.extend(tasks.iter().map(|task| task.address_on(&own_network).unwrap()));
    for &address in &addresses {
        // A client on the right network shows that the address is correct.
        wait_for("an answer on the same network", patiently(), || {
            cluster.exec(&same_network, &wget(address))?.ok()
        })
        .unwrap();
    }
    // Each attempt can take until its timeout, so all addresses are tried at once.
    thread::scope(|scope| {
        let cluster: &Cluster = &cluster;
        let from = &other_network;
        for address in addresses {
            scope.spawn(move || {
                cluster.exec(from, &wget(address)).unwrap().message().unwrap();
                let ping = format!("ping -c 1 -W 1 {address}");
                cluster.exec(from, &ping).unwrap().message().unwrap();
            });
        }
    });
    let lookup = cluster.exec(&other_network, "nslookup vip-mine-web").unwrap();
    assert!(nslookup(&lookup.stdout).is_empty(), "{}", lookup.stdout);
}

#[test]
fn a_vip_works_over_ipv6_where_the_network_has_it() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("vip-six", &["--ipv6"]);
    scene.begin("vip-six-web", 2, &["--network", "vip-six"], &[]);
    let probe = scene.probe("vip-six-probe", "vip-six");
    let tasks = scene.tasks("vip-six-web", 2);
    // Clients expect one address for each network, and take it for an IPv4 address.
    let service = cluster.object("/services/vip-six-web").unwrap();
    let vips = service["Endpoint"]["VirtualIPs"].as_array().unwrap();
    assert_eq!(vips.len(), 1, "{vips:?}");
    for task in tasks {
        let task = cluster.object(&format!("/tasks/{}", task.id)).unwrap();
        let attachments = task["NetworksAttachments"].as_array().unwrap();
        let addresses = attachments.iter().flat_map(|a| a["Addresses"].as_array().unwrap());
        assert_eq!((attachments.len(), addresses.count()), (1, 1), "{attachments:?}");
    }
    let lookup = || cluster.exec(&probe, "nslookup -type=aaaa vip-six-web").unwrap().stdout;
    let vip = wait_for("an IPv6 address", patiently(), || {
        let found = nslookup(&lookup());
        found.into_iter().find(|a| a.is_ipv6()).ok_or_else(|| anyhow::anyhow!("{}", lookup()))
    })
    .unwrap();
    let script = format!("timeout 5 wget -q -O - 'http://[{vip}]/'");
    let page = wait_for("an answer over IPv6", patiently(), || cluster.exec(&probe, &script)?.ok());
    assert!(Page::parse(&page.unwrap()).unwrap().client.is_ipv6());
}

#[test]
fn a_container_on_two_networks_comes_to_each_from_its_address_there() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let networks = ["vip-left", "vip-right"];
    for network in networks {
        scene.network(network, &[]);
        scene.begin(&format!("{network}-web"), 2, &["--network", network], &[]);
        scene.begin(&format!("{network}-neighbour"), 1, &["--network", network], &[]);
    }
    let both = ["--network", networks[0], "--network", networks[1]];
    let probe = scene.service("vip-both", 1, &both, &[]).remove(0);
    for network in networks {
        let own = probe.address_on(&cluster.network_id(network).unwrap()).unwrap();
        let script = format!("timeout 5 wget -q -O - http://{network}-web/");
        wait_for("an answer", patiently(), || cluster.exec(&probe, &script)?.ok()).unwrap();
        let script = patient_wget(&format!("http://{network}-web/"));
        for _ in 0..6 {
            let page = Page::parse(&cluster.exec(&probe, &script).unwrap().ok().unwrap()).unwrap();
            assert_eq!(page.client, IpAddr::from(own), "on {network}");
        }
        // A task that is only on one network reaches the service there.
        let neighbour = scene.tasks(&format!("{network}-neighbour"), 1).remove(0);
        let script = "timeout 5 wget -q -O - http://vip-both/";
        let page = wait_for("its answer", patiently(), || cluster.exec(&neighbour, script)?.ok());
        let task = Page::parse(&page.unwrap()).unwrap().task;
        assert!(probe.container.starts_with(&task), "{task} answered");
    }
}

/// Docker inside a container puts its own containers behind NAT like this.
#[test]
fn a_nested_network_namespace_reaches_a_vip() {
    const NESTED_REQUEST: &str = r#"
        echo 1 >/proc/sys/net/ipv4/ip_forward
        nft 'add table nested
            add chain nested out { type nat hook postrouting priority 100; }
            add rule nested out ip saddr 172.30.9.2 masquerade'
        unshare --net --fork sh -ec '
            ip link add inner type veth peer name outer netns $0
            nsenter --target $0 --net sh -ec "ip address add 172.30.9.1/30 dev outer; ip link set outer up"
            ip address add 172.30.9.2/30 dev inner
            ip link set inner up
            ip route add default via 172.30.9.1
            curl --silent --show-error --noproxy "*" --max-time 120 $1' "$0" "$1""#;
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("vip-nested", &[]);
    scene.begin("vip-nested-web", 1, &["--network", "vip-nested"], &[]);
    let probe = scene.probe("vip-nested-probe", "vip-nested");
    let url = format!("http://{}/", cluster.vip("vip-nested-web", "vip-nested").unwrap());
    let server = wait_for("a response to the container itself", patiently(), || {
        answers(&cluster, &probe, &url, 1)?.pop().context("there is none")
    });

    let mut shell = probe.command("sh").unwrap();
    shell.args(["-ec", NESTED_REQUEST, &probe.pid.to_string(), &url]);
    let page = Outcome::of(&mut shell).unwrap().ok().unwrap();
    assert_eq!(Page::parse(&page).unwrap().task, server.unwrap());
}
