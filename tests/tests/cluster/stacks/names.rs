//! Names and addresses that Compose files rely on.

use super::Stack;
use crate::{
    fixture::{Scene, cluster, patient_wget},
    upstream::Serving,
};
use anyhow::ensure;
use shoal_tests::{in_network_of, nslookup, patiently, wait_for};
use std::net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket};

fn wait_for_answer(stack: &Stack<'_>, caller: &str, name: &str, expected: Ipv4Addr) {
    wait_for(name, patiently(), || {
        let found = nslookup(&stack.in_task(caller, &format!("nslookup -type=a {name}. || true")));
        ensure!(found == [IpAddr::V4(expected)].into(), "{found:?}, not {expected}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn stacks_on_a_shared_network_each_find_their_own_database() {
    const FILE: &str = "
services:
  app: { BASE, networks: [twins] }
  db: { BASE, networks: [twins] }
networks: { twins: { external: true } }
";
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("twins", &[]);
    let stacks = ["twin-a", "twin-b"].map(|name| Stack::new(&cluster, name, FILE));
    for stack in &stacks {
        stack.deploy(&[]).unwrap();
    }
    for stack in &stacks {
        let own = cluster.vip(&format!("{}_db", stack.name), "twins").unwrap();
        wait_for_answer(stack, &format!("{}_app", stack.name), "db", own);
    }
}

#[test]
fn a_task_is_reached_by_its_services_name_before_it_is_healthy() {
    const FILE: &str = r#"
services:
  db:
    BASE
    entrypoint: [sh, -c, "httpd -p $$(nslookup -type=a db. | sed -n 's/^Address: //p'):81 -h /etc && httpd -f -vv -p 82 -h /etc 2>/calls"]
    healthcheck: { test: "grep -q hosts /calls && echo GET /hosts | nc -w 1 db 81 | grep -q HTTP", interval: 200ms, retries: 500 }
  setup:
    BASE
    entrypoint: [sh, -c, "until { echo GET /hosts HTTP/1.0; echo; } | nc -w 1 db 82 | grep -q HTTP; do sleep 0.2; done; sleep 1000"]
    depends_on: [db]
"#;
    let cluster = cluster();
    Stack::new(&cluster, "unready", FILE).deploy(&[]).unwrap();
}

#[test]
fn a_stack_that_is_deployed_again_while_its_old_tasks_stop_serves_at_its_former_vips() {
    const FILE: &str = r#"
services:
  admin: { BASE, stop_grace_period: 8s, entrypoint: [sh, -c, "echo admin >/tmp/id; httpd -h /tmp; sleep 1d"] }
  shop: { BASE, stop_grace_period: 8s, entrypoint: [sh, -c, "echo shop >/tmp/id; httpd -h /tmp; sleep 1d"] }
"#;
    let cluster = cluster();
    let stack = Stack::new(&cluster, "again", FILE);
    stack.deploy(&[]).unwrap();
    let names = ["admin", "shop"];
    let vips = || names.map(|name| cluster.vip(&format!("again_{name}"), "again_default").unwrap());
    let before = vips();
    stack.shoal("stack rm --detach=true again");
    let mut scene = Scene::on(&cluster);
    scene.network("again-other", &[]);
    stack.deploy(&[]).unwrap();
    assert_eq!(vips(), before);
    for (name, vip) in names.into_iter().zip(before) {
        assert_eq!(stack.in_task("again_shop", &patient_wget(&format!("{vip}/id"))), name);
    }
}

#[test]
fn the_static_address_of_a_groups_member_leads_to_that_member_and_the_name_to_the_primary() {
    const FILE: &str = r#"
x-member: &member { labels: { shoal.lb.group: db, shoal.lb.check: "http:80/primary" } }
services:
  one:
    BASE
    entrypoint: [sh, -c, "echo one >/tmp/id; touch /tmp/primary; exec httpd -f -h /tmp"]
    networks: { default: { ipv4_address: 172.29.165.11 } }
    deploy: *member
  two:
    BASE
    entrypoint: [sh, -c, "echo two >/tmp/id; exec httpd -f -h /tmp"]
    networks: { default: { ipv4_address: 172.29.165.12 } }
    deploy: *member
networks: { default: { ipam: { config: [{ subnet: 172.29.165.0/24 }] } } }
"#;
    let cluster = cluster();
    let stack = Stack::new(&cluster, "members", FILE);
    stack.deploy(&["--detach=true"]).unwrap();
    let wait_for_page = |host: &str, expected: &str| {
        wait_for(host, patiently(), || {
            let script = format!("timeout 5 wget -qO- {host}/id || true");
            let page = stack.in_task("members_one", &script);
            ensure!(page == expected, "{page:?}, not {expected}");
            Ok(())
        })
        .unwrap();
    };
    wait_for_page("db", "one");
    wait_for_page("172.29.165.12", "two");
    stack.in_task("members_one", "rm /tmp/primary");
    stack.in_task("members_two", "touch /tmp/primary");
    wait_for_page("db", "two");
    wait_for_page("172.29.165.11", "one");
}

#[test]
fn a_dns_server_at_a_fixed_address_serves_a_service_that_was_created_earlier() {
    const FILE: &str = "
services:
  app: { BASE, dns: 172.29.53.2 }
  resolver: { BASE, depends_on: [app], networks: { default: { ipv4_address: 172.29.53.2 } } }
networks: { default: { ipam: { config: [{ subnet: 172.29.53.0/24 }] } } }
";
    let cluster = cluster();
    let stack = Stack::new(&cluster, "fixed", FILE);
    stack.deploy(&[]).unwrap();
    let resolver = cluster.wait_for_tasks("fixed_resolver", 1, patiently()).unwrap().remove(0);
    let udp = in_network_of(resolver.pid, || UdpSocket::bind("0.0.0.0:53").unwrap()).unwrap();
    let _tcp = in_network_of(resolver.pid, || TcpListener::bind("0.0.0.0:53").unwrap()).unwrap();
    let answer = Ipv4Addr::new(203, 0, 113, 53);
    let _serving = Serving::start(udp, answer);
    wait_for_answer(&stack, "fixed_app", "www.example.net", answer);
    let app = cluster.vip("fixed_app", "fixed_default").unwrap();
    wait_for_answer(&stack, "fixed_resolver", "app", app);
}
