//! A machine outside the cluster on one of its networks, by `shoal connect` and by wireguard-go.

use crate::fixture::{own_swarm, sh, sh_fails, sh_until};
use shoal_tests::{Cluster, LbDrop, Outcome, patiently, shoal, wait_for};
use std::{
    thread::{scope, sleep},
    time::Duration,
};

/// Sends everything into the tunnel, which the file does not ask for.
const WIREGUARD_GO: &str = "mkdir -p /run/wireguard; mount -t tmpfs none /run/wireguard
    wireguard-go guest >/dev/null 2>&1
    grep -Ev '^(Address|DNS|MTU)' guest.conf | sed 's,^AllowedIPs.*,AllowedIPs = 0.0.0.0/0,' >wg.conf
    wg setconf guest wg.conf; ip link set guest mtu 1280 up
    ip address add $(sed -n 's/^Address = //p' guest.conf) dev guest; ip route add 10.0.0.0/16 dev guest
    sed -n 's/^DNS = \\(.*\\),.*/nameserver \\1/p' guest.conf >/etc/resolv.conf";

fn on_laptop(cluster: &Cluster, script: &str) -> anyhow::Result<String> {
    let mut shell = cluster.client(0).command("sh");
    shell.env("SHOAL", shoal()?).env("HOME", cluster.node(0).data_root());
    Outcome::of(shell.args(["-ec", &format!("cd; {script}")]))?.ok()
}

fn get(cluster: &Cluster, host: &str) -> anyhow::Result<String> {
    on_laptop(cluster, &format!("curl -sS --noproxy '*' -m 2 http://{host}"))
}

fn reaches(cluster: &Cluster, host: &str) -> String {
    wait_for(host, patiently(), || get(cluster, host)).unwrap()
}

/// The service `web` on each node, on the network `back`.
fn shop() -> Cluster {
    let cluster = own_swarm(2);
    sh(
        cluster.node(0),
        "shoal network create -d overlay back; shoal service create -d --name web --network back --mode global shoal-web:1",
    );
    cluster.wait_for_tasks("web", 2, patiently()).unwrap();
    on_laptop(
        &cluster,
        "echo nameserver 127.0.0.1 >resolv.conf; mount --bind resolv.conf /etc/resolv.conf",
    )
    .unwrap();
    cluster
}

#[test]
fn a_guest_finds_services_until_it_is_revoked_and_the_next_one_obeys_the_policies() {
    let cluster = shop();
    let [one, two] = [0, 1].map(|index| cluster.node(index));
    sh_fails(two, "shoal network invite back laptop", "not a swarm manager");
    sh_fails(one, "shoal network invite ingress laptop", "ingress");
    sh(one, "shoal network invite back laptop >guest.conf");
    on_laptop(&cluster, "$SHOAL connect guest.conf >connect.log 2>&1 & echo $! >connect.pid")
        .unwrap();
    let address = sh(one, "shoal network guests --format '{{.Address}}'");
    assert!(reaches(&cluster, "web").contains(&address));
    let back = cluster.network_id("back").unwrap();
    for task in cluster.running_tasks("web").unwrap() {
        cluster.exec(&task, "yes | head -c 500000 >/www/long").unwrap();
        assert_eq!(
            reaches(&cluster, &format!("{}/long", task.address_on(&back).unwrap())).len(),
            499_999
        );
    }
    assert_eq!(reaches(&cluster, "web.back/long").len(), 499_999);
    on_laptop(&cluster, "RES_OPTIONS=use-vc getent ahostsv4 web").unwrap();

    one.restart_daemon().unwrap();
    assert!(reaches(&cluster, "web").contains(&address));
    sh(one, "shoal node promote node2");
    cluster.wait_until_ready(2).unwrap();
    sh_until(two, "shoal network guests", "connected from");
    sh_fails(two, "shoal network invite back laptop", "guest.laptop exists");
    sh(two, "shoal network revoke laptop");
    assert!(get(&cluster, &cluster.vip("web", "back").unwrap().to_string()).is_err());
    on_laptop(&cluster, "kill $(cat connect.pid)").unwrap();
    sh_until(one, "head -1 resolv.conf", "nameserver 127.0.0.1");
    assert_eq!(sh(one, "ss -Hlun sport = 4790"), "");

    wireguard_go_reaches_what_the_policies_allow_and_nothing_else(&cluster);
}

fn wireguard_go_reaches_what_the_policies_allow_and_nothing_else(cluster: &Cluster) {
    cluster.expect_drops(LbDrop::Denied);
    cluster.expect_drops(LbDrop::OtherNetwork);
    let one = cluster.node(0);
    sh(one, "shoal network create -d overlay other
        shoal service create -d --name apart --network other -p 8080:80 shoal-web:1
        shoal service create -d --name db --network back --label shoal.policy.allow-from=web shoal-web:1
        shoal network invite back laptop >guest.conf");
    let [apart, db] =
        ["apart", "db"].map(|name| cluster.wait_for_tasks(name, 1, patiently()).unwrap().remove(0));
    on_laptop(cluster, WIREGUARD_GO).unwrap();
    reaches(cluster, "web");
    let published = format!("{}:8080", cluster.node(1).addr());
    reaches(cluster, &published);
    on_laptop(cluster, &format!("ip route add {} dev guest", cluster.node(1).addr())).unwrap();
    let gateway = on_laptop(cluster, "cut -d' ' -f2 /etc/resolv.conf").unwrap();
    let [db, apart] = [(db, "back"), (apart, "other")].map(|(task, network)| {
        task.address_on(&cluster.network_id(network).unwrap()).unwrap().to_string()
    });
    // Each attempt takes until its timeout.
    let gateway = format!("{gateway}:8080");
    scope(|scope| {
        for host in ["db", &db, &apart, &published, &gateway] {
            scope.spawn(move || assert!(get(cluster, host).is_err(), "{host}"));
        }
    });
    sh(one, "shoal service update -d --label-add shoal.policy.allow-from=guest.laptop:80 db");
    reaches(cluster, "db");

    sh(one, "shoal network invite --for 2s back brief");
    sleep(Duration::from_secs(3));
    assert_eq!(sh(one, "shoal network guests --format '{{.Name}}'"), "laptop");
}
