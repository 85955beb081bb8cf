use super::*;
use crate::{
    input::Input,
    policies::{TaskPolicies, tests::assigned},
    tables::tests::{attached_endpoint, node, table, task},
};
use serde_json::json;
use shoal_decisions::traffic::Silence;
use shoal_labels::ALLOW_TO;
use std::sync::Arc;

const RESOLVER: [u8; 4] = [192, 0, 2, 53];

/// The leader's word that the label `via` means this node.
pub(crate) fn exit_at(via: &str, node_id: &str) -> TableExit {
    let resolvers = vec![RESOLVER.into(), "2001:db8::53".parse().unwrap()];
    TableExit { via: via.parse().unwrap(), node_id: node_id.to_owned(), is_down: false, resolvers }
}

/// The tables of a node whose only task has this label.
pub(crate) fn tables_of(
    table: &NodeTable,
    node: &NodeLinks,
    local: &Endpoints,
    via: &str,
) -> ExitTables {
    let mut assigned = assigned(Some(json!({EGRESS_VIA: via})));
    assigned[0].task.id.clone_from(local.keys().next().unwrap());
    let mut exits = TaskExits::default();
    exits.follow(&assigned, local);
    exits.tables(ExitInput { has_table: true, table, node, local })
}

fn with_exit(exit: Option<TableExit>) -> NodeTable {
    let mut table = table(vec![task("t", "n1", true, 11), task("u", "n2", true, 12)]);
    table.services[0].options.exit = exit.map(Box::new);
    table
}

fn local() -> Endpoints {
    [("t".to_owned(), attached_endpoint())].into()
}

fn way(tables: &ExitTables) -> u32 {
    tables.kernel.tasks[&id("t")].unwrap().way
}

/// The task's name server: its own resolvers, and whether it may forward at all.
fn name_server(tables: ExitTables, local: Endpoints) -> (Vec<IpAddr>, bool) {
    let input = Input {
        table: Arc::new(with_exit(None)),
        local: Arc::new(local),
        exit_users: Arc::new(tables.users),
        ..Input::default()
    };
    let endpoint = input.net_table().endpoints.remove(0);
    (endpoint.resolvers, endpoint.outbound)
}

#[test]
fn a_task_is_closed_unless_the_leader_confirms_its_label_and_it_can_reach_the_exit() {
    let way_with =
        |via, exit, local: &Endpoints| way(&tables_of(&with_exit(exit), &node(), local, via));
    assert_eq!(way_with("node2", Some(exit_at("node2", "n2")), &local()), exit_way::REMOTE);
    assert_eq!(way_with("node1", Some(exit_at("node1", "n1")), &local()), exit_way::HERE);
    let mut off_ingress = local();
    off_ingress.get_mut("t").unwrap().networks.pop();
    for (case, via, exit, local) in [
        ("a leader without exits", "node2", None, local()),
        ("the table of a former label", "node3", Some(exit_at("node2", "n2")), local()),
        ("an exit that is no peer", "node3", Some(exit_at("node3", "n3")), local()),
        ("a label of a later release", "node2 or node3", Some(exit_at("node2", "n2")), local()),
        ("a task that is older than the label", "node2", Some(exit_at("node2", "n2")), off_ingress),
    ] {
        let tables = tables_of(&with_exit(exit), &node(), &local, via);
        assert_eq!(way(&tables), exit_way::CLOSED, "{case}");
        assert!(!tables.statuses[0].is_usable, "{case}");
    }
}

#[test]
fn an_exit_that_is_silent_or_down_takes_no_new_connections() {
    let exit = exit_at("node2", "n2");
    let mut hears_nothing = node();
    hears_nothing.silent.insert("k".to_owned(), Silence::Brief);
    let tables = tables_of(&with_exit(Some(exit.clone())), &hears_nothing, &local(), "node2");
    assert_eq!(way(&tables), exit_way::SILENT);
    let down = with_exit(Some(TableExit { is_down: true, ..exit }));
    assert_eq!(way(&tables_of(&down, &node(), &local(), "node2")), exit_way::SILENT);
}

#[test]
fn only_the_exit_admits_the_tasks_of_other_nodes() {
    let callers = |via, node_id| {
        tables_of(&with_exit(Some(exit_at(via, node_id))), &node(), &local(), via).kernel.callers
    };
    assert_eq!(callers("node2", "n2"), BTreeMap::new());
    let admitted = callers("192.0.2.7", "n1");
    assert!(admitted.keys().eq(&[12]));
    assert_eq!(IpAddr::from(admitted[&12].node), IpAddr::from([10, 0, 0, 3]));
    assert_eq!(IpAddr::from(admitted[&12].source), IpAddr::from([192, 0, 2, 7]));
}

#[test]
fn queries_go_to_the_exits_resolvers_or_nowhere_unless_only_prefixes_take_the_exit() {
    let of = |via, exit, local: Endpoints| {
        name_server(tables_of(&with_exit(exit), &node(), &local, via), local)
    };
    let exit = Some(exit_at("node2", "n2"));
    assert_eq!(of("node2", exit.clone(), local()), (vec![RESOLVER.into()], true));
    assert_eq!(of("node2", None, local()), (vec![], false));
    assert_eq!(of("node2 for 10.9.0.0/16", exit.clone(), local()), (vec![], true));
    let mut with_own = local();
    let own = vec![IpAddr::from([198, 51, 100, 53])];
    with_own.get_mut("t").unwrap().resolvers.clone_from(&own);
    assert_eq!(of("node2", exit, with_own), (own, true));
}

#[test]
fn a_stopping_task_keeps_its_label_and_a_restarted_daemon_keeps_the_maps() {
    let table = with_exit(None);
    let node = node();
    let local = local();
    let input = ExitInput { has_table: true, table: &table, node: &node, local: &local };
    let mut exits = TaskExits::default();
    assert!(exits.tables(input).kernel.unknown.contains(&id("t")));
    assert!(!exits.follow(&assigned(Some(json!({}))), &local), "a task without the label");
    assert!(exits.follow(&assigned(Some(json!({EGRESS_VIA: "node2"}))), &local));
    for removed in [&assigned(None)[..], &[]] {
        assert!(!exits.follow(removed, &local));
        assert_eq!(way(&exits.tables(input)), exit_way::CLOSED);
    }
    assert!(exits.tables(ExitInput { has_table: false, ..input }).kernel.is_provisional);
}

#[test]
fn the_policy_beside_an_exit_applies_in_the_forms_of_both_releases() {
    let allowed = |labels: serde_json::Value| {
        let mut policies = TaskPolicies::default();
        policies.follow(&assigned(Some(labels)), &local());
        policies.of_task("t").map(|(_, policy)| policy.allowed.has_address(RESOLVER.into(), 53))
    };
    for (policy, expected) in [
        (json!({}), None),
        (json!({ALLOW_TO: "192.0.2.53"}), Some(true)),
        (json!({ALLOW_TO: "192.0.2.1"}), Some(false)),
    ] {
        let aside = json!({EGRESS_VIA: "node2", ALLOW_TO: "", "exit-policy": policy.to_string()});
        assert_eq!(allowed(aside), expected);
        let mut plain = policy;
        plain[EGRESS_VIA] = json!("node2");
        assert_eq!(allowed(plain), expected);
    }
}
