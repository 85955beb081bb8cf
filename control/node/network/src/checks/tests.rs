mod groups;

use super::*;
use crate::{
    PortBinding,
    names::name_table,
    tables::{
        Endpoints, lb_table,
        tests::{attached_endpoint, node, table, task},
    },
};
use shoal_lb::{Contents, LbTable, VipEntry, contents};
use shoal_model::{NetAddresses, ServiceOptions};
use std::net::IpAddr;

const FAILED: CheckResult = CheckResult::Status { code: 503 };
const PRIMARY: TaskResults =
    TaskResults { main: CheckResult::Passed, second: FAILED, routes: BTreeMap::new() };
const REPLICA: TaskResults =
    TaskResults { main: FAILED, second: CheckResult::Passed, routes: BTreeMap::new() };
const SECOND_VIP: [u8; 4] = [10, 0, 1, 3];

/// Task `a` runs on this node, and `b` on another.
fn database() -> NodeTable {
    let mut table = table(vec![task("a", "n1", true, 11), task("b", "n2", true, 12)]);
    let labels = [
        ("shoal.lb.check", "http:8008/primary"),
        ("shoal.lb.check.single", "true"),
        ("shoal.lb.second-name", "read"),
        ("shoal.lb.second-check", "http:8008/replica"),
        ("shoal.policy.allow-from", "outside"),
    ];
    let labels = labels.map(|(label, value)| (label.to_owned(), value.to_owned()));
    let service = &mut table.services[0];
    service.options = ServiceOptions::from_accepted_labels(&labels.into());
    service.options.second_vips =
        vec![NetAddresses { v4: SECOND_VIP.into(), ..service.vips[0].clone() }];
    table
}

fn known(of_a: TaskResults, of_b: TaskResults) -> KnownResults {
    let mut known = KnownResults::default();
    known.handle_results("n1", [("a".to_owned(), of_a)].into());
    known.handle_results("n2", [("b".to_owned(), of_b)].into());
    known
}

fn balanced(known: &KnownResults) -> LbTable {
    let mut endpoint = attached_endpoint();
    endpoint.ports = vec![PortBinding { protocol: 6, published: 90, target: 80, host_ip: None }];
    lb_table(&known.applied_to(&database()), &node(), &Endpoints::from([("a".into(), endpoint)]))
}

fn backends(vips: &[VipEntry]) -> String {
    vips[0].backends.iter().map(|backend| backend.task.as_str()).collect()
}

fn faults(known: &KnownResults) -> Vec<Fault> {
    known.problems(&database()).iter().map(|problem| problem.fault).collect()
}

#[test]
fn each_name_leads_to_the_tasks_that_pass_its_check_and_members_keep_their_names() {
    let known = known(REPLICA, PRIMARY);
    let lb = balanced(&known);
    assert_eq!(backends(&lb.vips), "b");
    assert_eq!(backends(&lb.second_vips), "a");
    assert_eq!(*lb.ports[0].tasks, [12]);
    let names = name_table(&known.applied_to(&database()), &Default::default());
    let find = |name| names.find(&["app".into()], name).unwrap().0.to_vec();
    assert_eq!(find("read"), [IpAddr::from(SECOND_VIP)]);
    assert_eq!(find("tasks.web").len(), 2);
    assert_eq!(faults(&known), []);
}

#[test]
fn the_second_name_has_the_services_policy() {
    let maps = contents(&balanced(&known(REPLICA, PRIMARY)), &Contents::default()).unwrap();
    assert_eq!(maps.vips[&IpAddr::from(SECOND_VIP).into()].policy, shoal_lb::id("s"));
}

#[test]
fn nothing_falls_back_to_withdrawn_or_unchecked_tasks() {
    for known in [known(REPLICA, REPLICA), KnownResults::default()] {
        let lb = balanced(&known);
        assert_eq!(backends(&lb.vips), "");
        let maps = contents(&lb, &Contents::default()).unwrap();
        assert!(maps.ports.values().all(|port| port.backends == 0));
        assert_eq!(faults(&known)[0], Fault::NoTaskReady);
    }
}

#[test]
fn neither_of_two_primaries_gets_traffic() {
    let known = known(PRIMARY, PRIMARY);
    assert_eq!(backends(&balanced(&known).vips), "");
    assert_eq!(faults(&known), [Fault::SeveralPrimaries]);
}

#[test]
fn a_primary_on_a_silent_node_serves_until_another_task_passes_and_never_again() {
    let mut known = known(REPLICA, PRIMARY);
    known.handle_silence("n2");
    assert_eq!(faults(&known), [Fault::CheckUnreachable]);
    for (of_a, expected) in [(REPLICA, "b"), (PRIMARY, "a"), (REPLICA, "")] {
        known.handle_results("n1", [("a".to_owned(), of_a)].into());
        known.forget_former_primaries(&database());
        assert_eq!(backends(&balanced(&known).vips), expected);
    }
}

#[test]
fn a_node_cannot_answer_for_another_nodes_task() {
    let mut known = known(REPLICA, REPLICA);
    known.handle_results("n2", [("a".to_owned(), PRIMARY)].into());
    assert_eq!(backends(&balanced(&known).vips), "");
}

#[test]
fn a_check_that_hangs_or_flaps_is_a_problem() {
    for second in [CheckResult::TimedOut, CheckResult::Flapping] {
        let known = known(PRIMARY, TaskResults { second, ..REPLICA });
        assert_eq!(faults(&known), [Fault::CheckUnstable]);
    }
}

#[test]
fn results_are_most_urgent_while_a_database_has_no_single_current_primary() {
    let mut table = database();
    table.peers[0].drain_addr = Some(([192, 0, 2, 2], 2377).into());
    let urgency = |known: &KnownResults| known.needs(&table, "n1").peers["n2"].urgency;
    assert_eq!(urgency(&known(PRIMARY, REPLICA)), Urgency::Replica);
    assert_eq!(urgency(&known(PRIMARY, PRIMARY)), Urgency::Contender);
    assert_eq!(urgency(&known(REPLICA, REPLICA)), Urgency::Contender);
    let mut known = known(REPLICA, PRIMARY);
    assert_eq!(urgency(&known), Urgency::Primary);
    known.handle_update("n2", ResultUpdate { report: None, is_current: false });
    assert_eq!(urgency(&known), Urgency::Contender);
}

#[test]
fn a_proxy_gets_the_results_of_traefiks_checks_only_while_they_are_current() {
    let mut table = table(vec![task("b", "n2", true, 12)]);
    table.peers.iter_mut().for_each(|peer| peer.drain_addr = Some(peer.endpoint));
    let routes = BTreeMap::from([("check".to_owned(), false)]);
    let mut known = known(PRIMARY, TaskResults { routes: routes.clone(), ..PRIMARY });
    assert!(known.needs(&table, "n1").peers.is_empty());
    assert!(known.needs(&table, "n2").includes_own);
    known.routed.insert("s".to_owned());
    assert!(known.needs(&table, "n1").peers.contains_key("n2"));
    let admission =
        |known: &KnownResults| known.applied_to(&table).services[0].tasks[0].admission.clone();
    assert_eq!(admission(&known), Admission { routes, ..Admission::default() });
    known.handle_silence("n2");
    assert_eq!(admission(&known), Admission::default());
}
