//! Networks of one node: names, isolation, and changes while a container runs.

use super::{Docker, LABEL};
use crate::fixture::{SPARE, cluster};
use anyhow::ensure;
use shoal_tests::{LbDrop, nslookup, patiently, wait_for};
use std::{collections::BTreeSet, net::IpAddr};

#[test]
fn containers_of_one_network_find_each_other_and_others_reach_none() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::OtherNetwork);
    let docker = Docker::on(cluster.node(SPARE));
    docker.network("single-app");
    docker.network("single-other");
    let web = ["--network", "single-app", "--network-alias", "shop"];
    let id = docker.start("single-web", &web, &[]);
    docker.start("single-near", &["--network", "single-app"], &[]);
    docker.start("single-far", &["--network", "single-other"], &[]);
    let short = &id[..12];
    for name in ["single-web", "shop", short] {
        let page = wait_for(name, patiently(), || docker.page("single-near", name)).unwrap();
        assert_eq!(page.task, short, "{name}");
    }
    // The other container can send requests at all.
    wait_for("a page", patiently(), || docker.page("single-far", "single-far")).unwrap();
    for host in ["single-web", &docker.address("single-web", "single-app")] {
        assert!(docker.page("single-far", host).is_err(), "{host} answers another network");
    }
}

#[test]
fn a_container_answers_at_a_link_local_address_on_its_network() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    docker.network("single-app");
    docker.network("single-other");
    let at = |address| ["--network", "single-app", "--link-local-ip", address];
    let id = docker.start("single-web", &at("169.254.8.8"), &[]);
    docker.start("single-near", &at("169.254.8.9"), &[]);
    docker.start("single-guest", &["--network", "single-other"], &[]);
    let format = "{{(index .NetworkSettings.Networks \"single-app\").IPAMConfig.LinkLocalIPs}}";
    assert_eq!(docker.inspect("single-web", format), "[169.254.8.8]");
    let page = wait_for("a page", patiently(), || docker.page("single-near", "169.254.8.8"));
    assert_eq!(page.unwrap().task, id[..12]);
    assert!(docker.page("single-guest", "169.254.8.8").is_err(), "it answers another network");

    let connect = |address| {
        let command = ["network", "connect", "--link-local-ip", address];
        docker.outcome(&[&command[..], &["single-app", "single-guest"]].concat())
    };
    let refused = connect("169.254.8.8").message().unwrap();
    assert!(refused.contains("Address already in use"), "{refused}");
    connect("169.254.8.10").ok().unwrap();
    wait_for("a page", patiently(), || docker.page("single-web", "169.254.8.10")).unwrap();
}

#[test]
fn a_running_container_is_connected_to_a_network_and_disconnected() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    docker.network("single-app");
    docker.start("single-web", &["--network", "single-app"], &[]);
    // On the default network it has no name server for names of containers.
    let id = docker.start("single-guest", &[], &[]);
    wait_for("a page", patiently(), || docker.page("single-guest", "127.0.0.1")).unwrap();
    let address = docker.address("single-web", "single-app");
    let reaches = |host: &str| docker.page("single-guest", host).is_ok();
    assert!(!reaches("single-web") && !reaches(&address));

    docker.ok(&["network", "connect", "--alias", "visitor", "single-app", "single-guest"]);
    wait_for("a page", patiently(), || docker.page("single-guest", "single-web")).unwrap();
    let back = wait_for("a page", patiently(), || docker.page("single-web", "visitor")).unwrap();
    assert_eq!(back.task, id[..12]);
    let networks = "{{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}";
    assert_eq!(docker.inspect("single-guest", networks), "bridge single-app");

    docker.ok(&["network", "disconnect", "single-app", "single-guest"]);
    assert!(!reaches("single-web") && !reaches(&address));
    assert_eq!(docker.inspect("single-guest", networks), "bridge");
}

#[test]
fn the_alias_of_a_link_is_a_name_for_one_container_and_follows_the_linked_one() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    docker.network("single-app");
    let app = ["--network", "single-app"];
    docker.start("single-db", &app, &[]);
    // The network has a container of the same name.
    docker.start("single-other", &[&app[..], &["--network-alias", "sql"]].concat(), &[]);
    docker.start("single-linked", &[&app[..], &["--link", "single-db:sql"]].concat(), &[]);
    let finds = |from: &str, linked: Option<&str>| {
        let address = |name| docker.address(name, "single-app").parse::<IpAddr>().unwrap();
        let expected: BTreeSet<IpAddr> = linked.map(address).into_iter().collect();
        wait_for("the name", patiently(), || {
            let outcome = docker.outcome(&["exec", from, "nslookup", "-type=a", "sql"]);
            let found = nslookup(&outcome.stdout);
            ensure!(found == expected, "{from} finds {found:?}, not {expected:?}");
            Ok(())
        })
        .unwrap();
    };
    // The kernel repeats the first answers.
    for _ in 0..3 {
        finds("single-linked", Some("single-db"));
        finds("single-other", Some("single-other"));
    }
    docker.ok(&["stop", "-t", "1", "single-db"]);
    finds("single-linked", None);
    // It gets the free address.
    docker.start("single-new", &app, &[]);
    docker.ok(&["start", "single-db"]);
    finds("single-linked", Some("single-db"));

    docker.start("single-guest", &[], &[]);
    docker.ok(&["network", "connect", "--link", "single-new:sql", "single-app", "single-guest"]);
    finds("single-guest", Some("single-new"));
    docker.ok(&["rm", "--link", "/single-linked/sql"]);
    finds("single-linked", Some("single-other"));
}

#[test]
fn containers_have_interfaces_on_one_of_the_host() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    let create = ["network", "create", "--label", LABEL, "-d", "macvlan", "-o", "parent=eth0"];
    docker.ok(&[&create[..], &["--subnet", "198.18.7.0/24", "single-lan"]].concat());
    let (lan, mac) = (["--network", "single-lan"], "02:42:c6:12:07:09");
    let fixed = ["--ip", "198.18.7.9", "--mac-address", mac, "-p", "8099:80"];
    docker.start("single-web", &[&lan[..], &fixed].concat(), &[]);
    docker.start("single-guest", &[&lan[..], &["--link", "single-web:www"]].concat(), &[]);
    for name in ["single-web", "www"] {
        wait_for("a page", patiently(), || docker.page("single-guest", name)).unwrap();
    }
    assert_eq!(docker.address("single-web", "single-lan"), "198.18.7.9");
    let shown = docker.exec("single-web", "ip address show dev eth0").unwrap();
    assert!(shown.contains(mac) && shown.contains("198.18.7.9/24"), "{shown}");

    // The next run needs the MAC address of the former one.
    docker.ok(&["restart", "-t", "0", "single-web"]);
    wait_for("a page", patiently(), || docker.page("single-guest", "198.18.7.9")).unwrap();

    docker.start("single-near", &[], &[]);
    docker.ok(&["network", "connect", "single-lan", "single-near"]);
    wait_for("a page", patiently(), || docker.page("single-near", "single-web")).unwrap();
    docker.ok(&["network", "disconnect", "single-lan", "single-near"]);
    assert!(docker.page("single-near", "198.18.7.9").is_err());
}

#[test]
fn a_network_in_use_stays_and_an_unused_one_is_removed() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    docker.network("single-app");
    docker.start("single-web", &["--network", "single-app"], &[]);
    let refused = docker.outcome(&["network", "rm", "single-app"]).message().unwrap();
    assert!(refused.contains("has active endpoints"), "{refused}");
    docker.ok(&["rm", "-f", "single-web"]);
    docker.ok(&["network", "rm", "single-app"]);
}

#[test]
fn a_container_whose_interface_is_down_leaves_a_network() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    docker.network("single-a");
    docker.network("single-b");
    docker.start(
        "single-down",
        &["--cap-add=NET_ADMIN", "--network=single-a", "--network=single-b"],
        &[],
    );
    let [gone, kept] = ["single-a", "single-b"].map(|name| docker.address("single-down", name));
    docker.exec("single-down", "busybox ip link set eth0 down").unwrap();
    docker.ok(&["network", "disconnect", "single-a", "single-down"]);
    let addresses = docker.exec("single-down", "busybox ip address").unwrap();
    assert!(addresses.contains(&kept) && !addresses.contains(&gone), "{addresses}");
}
