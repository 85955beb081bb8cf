use super::*;
use crate::tables::{
    LocalEndpoint, NodeLinks, lb_table, net_table,
    tests::{attached_endpoint, table},
};
use shoal_model::{NetAddresses, ServiceOptions, TableNetwork};

/// A service with a VIP at the host number `vip`, and tasks at the next ones. `app` is the stack's
/// own network, and `shared` is not.
fn service(name: &str, networks: &[&str], vip: u8, serving: &[bool]) -> TableService {
    let (stack, short) = name.split_once('_').unwrap();
    let at = |host: u8| {
        Vec::from_iter(networks.iter().map(|network| NetAddresses {
            network_id: (*network).into(),
            v4: [10, 0, if *network == "app" { 1 } else { 2 }, host].into(),
            v6: None,
            aliases: vec![short.into(), "all".into()],
        }))
    };
    let tasks = (1..).zip(serving).map(|(slot, serving): (u8, _)| TableTask {
        id: format!("{name}.{slot}"),
        name: format!("{name}.{slot}"),
        host_names: vec![format!("{short}-host")],
        slot: slot.into(),
        node_id: "n2".into(),
        serving: *serving,
        ended: false,
        admission: Default::default(),
        networks: at(vip + slot),
    });
    TableService {
        id: name.into(),
        name: name.into(),
        vips: at(vip),
        ports: Vec::new(),
        options: ServiceOptions {
            stack: Some(stack.into()),
            stack_networks: vec!["app".into()],
            ..ServiceOptions::default()
        },
        tasks: tasks.collect(),
    }
}

fn table_of(services: &[TableService]) -> NodeTable {
    let mut table = NodeTable { services: services.to_vec().into(), ..table(Vec::new()) };
    let app = table.networks[0].clone();
    table.networks.push(TableNetwork { id: "shared".into(), name: "shared".into(), ..app });
    table
}

/// What a name is for the first task of the first service.
fn ask(services: &[TableService], name: &str) -> String {
    let caller = &services[0].tasks[0];
    let endpoint = LocalEndpoint { networks: caller.networks.clone(), ..attached_endpoint() };
    let net = net_table(
        1,
        &table_of(services),
        &crate::tables::tests::links(),
        &[(caller.id.clone(), endpoint)].into(),
    );
    let (found, _) = net.names.find(&net.endpoints[0].networks, name).unwrap_or_default();
    Vec::from_iter(found.iter().map(IpAddr::to_string)).join(" ")
}

#[test]
fn a_full_name_leads_only_to_its_service_whatever_names_other_stacks_have() {
    let caller = service("c_web", &["shared", "app"], 10, &[true]);
    let by_alias = service("shop_bank_db", &["shared"], 30, &[true]);
    let mut by_others = service("shop_x", &["shared"], 40, &[true]);
    by_others.tasks[0].host_names = vec!["BANK_db".into(), "tasks.bank_db".into()];
    let labels = [("shoal.lb.check", "tcp:1"), ("shoal.lb.group", "bank_db")];
    let labels = labels.map(|(label, value)| (label.to_owned(), value.to_owned()));
    by_others.options.checks = ServiceOptions::from_accepted_labels(&labels.into()).checks;
    for (network, subnet) in [("app", "10.0.1"), ("shared", "10.0.2")] {
        let owner = service("bank_db", &[network], 20, &[true]);
        let services = [caller.clone(), owner, by_alias.clone(), by_others.clone()];
        assert_eq!(ask(&services, "bank_db"), format!("{subnet}.20"));
        assert_eq!(ask(&services, "tasks.bank_db"), format!("{subnet}.21"));
    }
}

#[test]
fn a_short_name_is_that_of_the_callers_stack_on_any_of_its_networks() {
    let mut services = [
        service("a_web", &["shared", "app"], 10, &[true]),
        service("a_db", &["app"], 20, &[true]),
        service("b_db", &["shared"], 30, &[true]),
        service("b_mail", &["shared"], 40, &[true]),
    ];
    for (name, expected) in [
        ("db", "10.0.1.20"),
        ("tasks.db", "10.0.1.21"),
        ("db-host", "10.0.1.21"),
        ("db.shared", "10.0.2.30"),
        ("b_db", "10.0.2.30"),
        ("mail", "10.0.2.40"),
    ] {
        assert_eq!(ask(&services, name), expected, "{name}");
    }
    services[0] = service("a_web", &["shared"], 10, &[true]);
    assert_eq!(ask(&services, "a_db"), "", "a stack opens no network");
    services[1] = service("a_db", &["shared"], 20, &[true]);
    assert_eq!(ask(&services, "db"), "10.0.2.20");
    assert_eq!(ask(&services, "all"), "10.0.2.10 10.0.2.20");
}

#[test]
fn a_task_finds_itself_by_its_services_name_unless_there_are_other_replicas() {
    for (serving, short, full) in [
        (&[false][..], "10.0.1.11", "10.0.1.11"),
        (&[true], "10.0.1.11", "10.0.1.10"),
        (&[false, false], "10.0.1.10", "10.0.1.10"),
        (&[false, true], "10.0.1.10", "10.0.1.10"),
    ] {
        let services = [service("a_web", &["app"], 10, serving)];
        assert_eq!([ask(&services, "web"), ask(&services, "a_web")], [short, full], "{serving:?}");
    }
}

#[test]
fn only_the_stacks_own_network_leads_to_starting_tasks_and_only_while_none_serves() {
    let backends = |serving: &[bool]| {
        let table = table_of(&[service("a_db", &["app", "shared"], 10, serving)]);
        let lb = lb_table(&table, &NodeLinks::default(), &Endpoints::new());
        Vec::from_iter(lb.vips.iter().map(|vip| vip.backends.len()))
    };
    assert_eq!(backends(&[false, false]), [2, 0]);
    assert_eq!(backends(&[false, true]), [1, 1]);
    let mut services =
        [service("a_web", &["app"], 10, &[true]), service("a_db", &["app"], 20, &[false])];
    assert_eq!(ask(&services, "db"), "10.0.1.20");
    services[1].vips.clear();
    assert_eq!(ask(&services, "db"), "10.0.1.21");
}

#[test]
fn a_stacks_wildcard_is_for_its_tasks_and_for_guests_of_its_network_but_never_for_other_stacks() {
    let mut shop = service("shop_web", &["app", "shared"], 30, &[true]);
    shop.vips.iter_mut().for_each(|vip| vip.aliases.push("*.shop.test".into()));
    shop.tasks[0].host_names.push("*.bank.test".into());
    let caller = |name: &str, network: &str, is_in_stack: bool| {
        let mut caller = service(name, &[network], 10, &[true]);
        if !is_in_stack {
            caller.options = ServiceOptions::default();
        }
        caller
    };
    for (caller, expected) in [
        (caller("shop_job", "app", true), "10.0.1.30"),
        (caller("shop_job", "shared", true), "10.0.2.30"),
        (caller("bank_job", "app", true), ""),
        (caller("bank_job", "shared", true), ""),
        (caller("my_tool", "app", false), "10.0.1.30"),
        (caller("my_tool", "shared", false), ""),
    ] {
        let name = caller.name.clone();
        let services = [caller, shop.clone()];
        assert_eq!(ask(&services, "a.shop.test"), expected, "{name}");
        if name != "shop_job" {
            assert_eq!(ask(&services, "www.bank.test"), "", "{name}");
        }
    }
    shop.options = ServiceOptions::default();
    let services = [caller("bank_job", "shared", true), shop];
    assert_eq!(ask(&services, "a.shop.test"), "10.0.2.30", "outside stacks it is for all");
}
