use super::{
    cluster::{Membership, Node, Role, manager_count},
    facts::Facts,
    firewall::Firewall,
    network::Network,
    package::{Package, Source, choose},
    upgrade::{Health, Service, check_quorum, check_step, is_needed, outdated, position},
    version::Version,
};
use crate::Problem;
use serde_json::json;
use shoal_model::{Fault, Finding};

fn version(text: &str) -> Version {
    Version::parse(text).expect("a valid version")
}

fn node(name: &str, role: Role, is_up: bool) -> Node {
    Node {
        id: name.to_owned(),
        name: name.to_owned(),
        version: Version::parse("0.4.0+aa"),
        role,
        is_leader: name == "leader",
        is_up,
        manager_address: String::new(),
    }
}

#[test]
fn all_spellings_of_a_version_are_the_same_build() {
    let binary = version("0.5.0-rc.1+ab");
    assert!(binary.is_same_build(&version("0.5.0~rc.1.1700000000+ab")));
    assert!(binary.is_same_build(&version("0.5.0.rc.1.1700000000.ab")));
    assert!(!binary.is_same_build(&version("0.5.0.rc.1.1700000000.cd")));
    assert!(version("0.5.0+ab").is_same_build(&version("0.5.0")));
}

#[test]
fn previews_sort_before_their_release() {
    let rising = [
        "0.5.0~dev.1700000000+ff",
        "0.5.0~dev.1700000001+00",
        "0.5.0-rc.2",
        "0.5.0-rc.10",
        "0.5.0",
        "0.10.0-dev",
    ];
    for pair in rising.windows(2) {
        assert!(version(pair[0]).compare(&version(pair[1])).is_lt(), "{pair:?}");
    }
}

#[test]
fn a_release_cannot_be_skipped() {
    assert!(version("0.5.0").check_compatible(&[version("0.4.2"), version("0.6.0")]).is_ok());
    assert!(version("0.5.0").check_compatible(&[version("0.4.0"), version("0.3.0")]).is_err());
}

#[test]
fn a_host_gets_the_newest_package_for_its_system_unless_the_cluster_is_older() {
    let names = [
        "shoal_0.4.0_amd64.deb",
        "shoal_0.5.0_amd64.tar.xz",
        "shoal_0.5.0_amd64.deb",
        "shoal-0.5.0-1.aarch64.rpm",
        "shoal-dbgsym_0.6.0_amd64.deb",
        "shoal_0.6.0+$(x)_amd64.deb",
    ];
    let packages = names.iter().filter_map(|name| Package::parse(name, 0, Source::Manager));
    let packages: Vec<Package> = packages.collect();
    let chosen = |machine: &str, format: &str, cluster: &str| {
        let host =
            Facts::parse(&format!("system=Linux\nmachine={machine}\nformats={format} .tar.xz"));
        let package = choose(&packages, &host, Version::parse(cluster).as_ref());
        package.map(|package| package.name.clone()).unwrap_or_default()
    };
    assert_eq!(chosen("amd64", ".deb", "0.4.0-dev+aa"), names[0]);
    assert_eq!(chosen("x86_64", ".rpm", ""), names[1]);
    assert_eq!(chosen("amd64", ".deb", ""), names[2]);
    assert_eq!(chosen("aarch64", ".rpm", ""), names[3]);
    assert_eq!(chosen("arm64", ".deb", ""), "");
}

#[test]
fn a_firewall_passes_only_if_it_allows_both_ports() {
    let ports = Network::new(&json!({}), 2).unwrap().ports(&json!({}));
    let ufw = |rules: &str| Firewall::Ufw(rules.to_owned()).check(&ports).is_ok();
    assert!(ufw("2377/tcp (Shoal)  ALLOW IN  Anywhere\n80,51000:52000/udp  ALLOW IN  10.0.0.2"));
    assert!(ufw("Anywhere on eth1  ALLOW IN  Anywhere"));
    assert!(!ufw("2377,51820/tcp  ALLOW IN  Anywhere\n51820/udp  DENY IN  Anywhere"));
    let firewalld = |rules: &str| Firewall::Firewalld(rules.to_owned()).check(&ports).is_ok();
    assert!(firewalld("services: shoal ssh") && firewalld("ports: 2377/tcp 51820/udp"));
    assert!(!firewalld("target: default\nservices: ssh\nports: 2377/tcp"));
    assert!(Firewall::parse(&["Status: inactive"], &[]).is_none());
}

#[test]
fn peers_are_tested_on_the_advertised_interface() {
    let host =
        Facts::parse("address=eth0 192.0.2.1\naddress=eth1 fd00::1\naddress=docker0 172.17.0.1");
    let candidates = |flag: &str| {
        let network = Network::new(&json!({ "AdvertiseAddr": flag }), 2).unwrap();
        format!("{:?}", network.candidates(&host))
    };
    assert_eq!(candidates(""), "[192.0.2.1:2377, [fd00::1]:2377]");
    assert_eq!(candidates("eth1:99"), "[[fd00::1]:99]");
}

#[test]
fn three_or_more_hosts_get_three_managers() {
    assert_eq!([1, 2, 3, 9].map(|hosts| manager_count(None, hosts).unwrap()), [1, 1, 3, 3]);
    assert!(manager_count(Some(0), 3).is_err());
}

#[test]
fn a_member_of_another_cluster_cannot_join() {
    let info = json!({ "Swarm": { "LocalNodeState": "active", "NodeID": "a" } });
    let host = Membership::parse(&info);
    assert_eq!(host.check_joinable(&[node("a", Role::Worker, true)]), Ok(()));
    assert_eq!(host.check_joinable(&[node("b", Role::Worker, true)]), Err(Problem::OtherCluster));
}

#[test]
fn a_node_is_upgraded_until_its_daemon_runs_the_package_and_never_downgraded() {
    let old = node("a", Role::Worker, true);
    let needs = |facts: &str, target: &str| is_needed(&Facts::parse(facts), &old, &version(target));
    assert_eq!(needs("binary=0.4.0+aa", "0.4.0"), Ok(false));
    assert_eq!(needs("binary=0.4.0+aa", "0.5.0"), Ok(true));
    assert_eq!(needs("binary=0.5.0+bb", "0.5.0"), Ok(true));
    assert!(matches!(needs("binary=0.4.0+aa", "0.3.0"), Err(Problem::Downgrade { .. })));
}

#[test]
fn an_upgrade_skips_no_release_on_its_host_or_on_another_node() {
    let nodes = [node("a", Role::Manager, true)];
    let step =
        |facts: &str, target: &str| check_step(&Facts::parse(facts), &nodes, &version(target));
    assert_eq!(step("binary=0.4.0+aa", "0.5.0"), Ok(()));
    assert_eq!(step("binary=0.3.0+aa", "0.4.0"), Ok(()));
    assert!(matches!(step("binary=0.3.0+aa", "0.5.0"), Err(Problem::Incompatible { .. })));
    assert!(matches!(step("binary=0.5.0+aa", "0.6.0"), Err(Problem::Incompatible { .. })));
}

#[test]
fn a_worker_that_is_too_old_does_not_hold_up_its_own_upgrade_unless_it_is_silent() {
    let with = |faults: &[Fault]| {
        let finding = |&fault| Finding { fault, object: "node a".to_owned(), ..Finding::default() };
        let findings = faults.iter().map(finding).collect();
        Health { nodes: vec![node("a", Role::Worker, false)], findings, ..Health::default() }
    };
    assert_eq!(with(&[Fault::NodeTooOld]).regression(&Health::default()), None);
    assert!(with(&[Fault::NodeTooOld, Fault::NodeDown]).regression(&Health::default()).is_some());
}

#[test]
fn followers_are_upgraded_before_the_leader_and_workers_last() {
    let nodes = [
        node("a", Role::Manager, true),
        node("leader", Role::Manager, true),
        node("b", Role::Worker, true),
    ];
    assert_eq!(nodes.each_ref().map(position), [0, 1, 2]);
}

#[test]
fn a_manager_is_not_restarted_while_the_quorum_depends_on_it() {
    let may_restart = |up: usize, total: usize| {
        let nodes = (0..total).map(|index| node(&index.to_string(), Role::Manager, index < up));
        let nodes: Vec<Node> = nodes.collect();
        check_quorum(&nodes, &nodes[0]).is_ok()
    };
    assert!(may_restart(1, 1) && may_restart(2, 2) && may_restart(3, 3) && may_restart(4, 5));
    assert!(!may_restart(2, 3) && !may_restart(3, 4) && !may_restart(3, 5));
}

#[test]
fn nodes_that_are_still_old_are_listed() {
    let nodes = [node("a", Role::Worker, true)];
    assert_eq!(outdated(&nodes, &[version("0.5.0")]), ["a (0.4.0+aa)"]);
    assert!(outdated(&nodes, &[version("0.4.0+aa")]).is_empty());
}

#[test]
fn only_tolerated_problems_let_an_upgrade_continue() {
    let with_tasks = |running: u64| {
        let status = json!({ "RunningTasks": running, "DesiredTasks": 3 });
        let services = json!([
            { "Spec": { "Name": "job", "Mode": { "GlobalJob": {} } }, "ServiceStatus": status },
            { "Spec": { "Name": "web" }, "ServiceStatus": status },
        ]);
        Health { services: Service::parse_list(&services), ..Health::default() }
    };
    assert_eq!(with_tasks(3).regression(&Health::default()), None);
    assert_eq!(with_tasks(1).regression(&with_tasks(2)).unwrap(), "service web runs 1 of 3 tasks");
    let finding = Finding { fault: Fault::DataPlaneFailed, ..Finding::default() };
    for broken in [
        with_tasks(2),
        Health { nodes: vec![node("a", Role::Worker, false)], ..Health::default() },
        Health { findings: vec![finding], ..Health::default() },
    ] {
        assert!(broken.regression(&Health::default()).is_some());
        assert_eq!(broken.regression(&broken), None);
    }
}

#[test]
fn an_address_is_ambiguous_only_if_the_daemon_has_no_preference() {
    let is_clear = |flag: &str, more: &str| {
        let host = Facts::parse(&format!(
            "address=eth0 192.0.2.1\naddress=eth0 fd00::1\naddress=eth1 10.0.0.1\n{more}"
        ));
        let network = Network::new(&json!({ "AdvertiseAddr": flag }), 2).unwrap();
        network.check_default_address(&host).and(network.check_named_addresses(&host)).is_ok()
    };
    assert!(is_clear("", "physical=eth0") && is_clear("", "down=eth1") && is_clear("eth0", ""));
    assert!(!is_clear("", "physical=eth0\nphysical=eth1"));
    assert!(!is_clear("eth1", "address=eth1 10.0.0.2"));
}
