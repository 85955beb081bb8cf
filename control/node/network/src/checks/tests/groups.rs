use super::*;
use crate::tables::{lost_addresses, public_zone};
use shoal_decisions::traffic::Silence;

/// The database with a service for each task. Only `web`, which has task `a`, publishes a port.
fn members() -> NodeTable {
    let mut table = database();
    let first = &mut table.services[0];
    first.options.checks.as_mut().unwrap().group = Some("db".into());
    let mut second = first.clone();
    second.tasks = first.tasks.split_off(1);
    second.id = "t".into();
    second.name = "other".into();
    second.ports.clear();
    second.vips.truncate(1);
    second.vips[0].v4 = [10, 0, 1, 4].into();
    second.options.second_vips[0].v4 = [10, 0, 1, 5].into();
    table.services.extend([second]);
    table
}

fn local() -> Endpoints {
    Endpoints::from([("a".into(), attached_endpoint())])
}

/// The tasks behind each IPv4 address of a name.
fn reached(table: &NodeTable, name: &str) -> Vec<String> {
    let lb = lb_table(table, &node(), &local());
    contents(&lb, &Contents::default()).unwrap();
    let names = name_table(table, &Default::default());
    let addresses = names.find(&["app".into()], name).unwrap().0;
    let vips = lb.vips.into_iter().chain(lb.second_vips);
    vips.filter(|vip| addresses.contains(&vip.address)).map(|vip| backends(&[vip])).collect()
}

#[test]
fn all_addresses_and_ports_of_a_group_lead_to_its_primary_and_a_replica_is_no_problem() {
    let known = known(REPLICA, PRIMARY);
    let table = known.applied_to(&members());
    assert_eq!(reached(&table, "db"), ["b", "b"]);
    assert_eq!(reached(&table, "read"), ["a", "a"]);
    assert_eq!(*lb_table(&table, &node(), &local()).ports[0].tasks, [12]);
    assert_eq!(known.problems(&table), []);
    assert!(unserved(&table).is_empty());
}

#[test]
fn a_members_own_name_leads_to_its_withdrawn_task() {
    let names = name_table(&known(REPLICA, PRIMARY).applied_to(&members()), &Default::default());
    assert_eq!(names.find(&["app".into()], "web").unwrap().0, [IpAddr::from([10, 0, 1, 11])]);
}

/// [`members`], where the VIP of `web` is a static address.
fn members_with_static_address() -> NodeTable {
    let mut table = members();
    let web = &mut table.services[0];
    web.options.group_vips = vec![NetAddresses { v4: [10, 0, 1, 6].into(), ..web.vips[0].clone() }];
    table
}

#[test]
fn a_members_static_address_leads_to_its_own_task_whichever_is_the_primary() {
    let members = members_with_static_address();
    let own = IpAddr::from(members.services[0].vips[0].v4);
    for (of_a, of_b, primary) in
        [(REPLICA, PRIMARY, "b"), (PRIMARY, REPLICA, "a"), (REPLICA, REPLICA, "")]
    {
        let table = known(of_a, of_b).applied_to(&members);
        assert_eq!(reached(&table, "db"), [primary, primary]);
        assert!(
            !name_table(&table, &Default::default())
                .find(&["app".into()], "db")
                .unwrap()
                .0
                .contains(&own)
        );
        let lb = lb_table(&table, &node(), &local());
        assert_eq!(lb.member_vips[0].address, own);
        assert_eq!(backends(&lb.member_vips), "a");
        let maps = contents(&lb, &Contents::default()).unwrap();
        assert_eq!(maps.vips[&own.into()].count, 1);
        assert_ne!(maps.vips[&own.into()].policy, 0, "the member's policy applies");
    }
}

#[test]
fn a_members_static_address_leads_to_its_starting_task_only_within_its_stack() {
    let mut table = members_with_static_address();
    table.services[0].tasks[0].serving = false;
    table.services[0].tasks[0].host_names = vec!["first".into()];
    let behind = |table: &NodeTable| backends(&lb_table(table, &node(), &local()).member_vips);
    assert_eq!(behind(&table), "");
    table.services[0].options.stack_networks = vec!["app".into()];
    assert_eq!(behind(&table), "a");
}

#[test]
fn another_members_port_does_not_bypass_a_policy() {
    let restrictions: [fn(&mut ServiceOptions); 2] = [
        |options| options.allow_from = Some(vec!["web".into()]),
        |options| options.clients.allow = Some(Vec::new()),
    ];
    for restrict in restrictions {
        let mut table = known(REPLICA, PRIMARY).applied_to(&members());
        restrict(&mut table.services[1].options);
        assert!(lb_table(&table, &node(), &local()).ports[0].tasks.is_empty());
    }
}

#[test]
fn the_public_name_of_a_members_port_leads_to_the_primarys_node() {
    let zone = |mut table: NodeTable| {
        table.services[0].options.networks = vec!["app".into()];
        public_zone(&known(REPLICA, PRIMARY).applied_to(&table), &node(), None, &local())
    };
    assert_eq!(zone(members()), zone(database()));
}

#[test]
fn two_members_cannot_both_be_the_primary() {
    let known = known(PRIMARY, PRIMARY);
    assert_eq!(reached(&known.applied_to(&members()), "db"), ["", ""]);
    assert_eq!(known.problems(&members())[0].fault, Fault::SeveralPrimaries);
}

#[test]
fn a_service_of_another_stack_does_not_join_a_group() {
    let mut table = members();
    table.services[1].options.stack = Some("foreign".into());
    assert_eq!(reached(&known(PRIMARY, PRIMARY).applied_to(&table), "db"), ["a", "b"]);
}

#[test]
fn clients_leave_a_dead_member_although_its_service_has_no_other_task() {
    let mut table = known(PRIMARY, REPLICA).applied_to(&members());
    let mut node = node();
    node.silent.insert(table.peers[0].public_key.clone(), Silence::Lasting);
    let second_vips = lb_table(&table, &node, &local()).second_vips;
    assert_eq!(Vec::from_iter(second_vips.chunks(1).map(backends)), ["", ""]);
    table.services[1].tasks[0].serving = false;
    assert!(lost_addresses(&table, &node).contains(&IpAddr::from([10, 0, 1, 12])));
}
