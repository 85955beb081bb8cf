//! Where Compose and Swarm give one file different meanings.

use super::*;

fn chosen(content: &str, own: &[&str], others: &[&str]) -> ChosenVariables {
    let text = "services: { a: { image: a, env_file: e } }";
    let (stack, _) = read(text, "/", &|_| Ok(content.into()), &|_| None).unwrap();
    let owned = |all: &[&str]| Vec::from_iter(all.iter().map(|entry| entry.to_string()));
    let deployed = owned(&[own, others].concat());
    stack.intents["a"].variables.choose(&owned(own), &deployed.iter().collect())
}

#[test]
fn a_new_stack_gets_the_values_that_compose_reads() {
    let found =
        chosen("\u{feff}A=\"a b\"\r\nB=${A}c # remark\r\nC='x\r\nsecret'\r\nD=d\r\n", &[], &[]);
    assert_eq!(found.env, ["A=a b", "B=a bc", "C=x\nsecret", "D=d"]);
    assert_eq!(found.parsed, ["A", "B", "C"]);
}

#[test]
fn a_value_that_the_stack_runs_with_stays() {
    assert_eq!(chosen("A='a'\nB='b'", &["A='a'"], &[]).env, ["A='a'", "B=b"]);
    assert_eq!(chosen("A='a'", &[], &["A='a'"]).kept, ["A"]);
    assert_eq!(chosen("A='a'", &["A=a"], &["A='a'"]).env, ["A=a"]);
    assert_eq!(chosen("A='open", &["A='open"], &[]).env, ["A='open"]);
}

#[test]
fn a_restart_condition_may_be_a_word_of_restart() {
    for (word, expected) in [("always", "any"), ("unless-stopped", "any"), ("'no'", "none")] {
        let policy = format!("restart_policy: {{ condition: {word} }}");
        let text = format!("services: {{ a: {{ image: a, deploy: {{ {policy} }} }} }}");
        let (stack, _) = read_all(&text).unwrap();
        assert_eq!(stack.services["a"]["TaskTemplate"]["RestartPolicy"]["Condition"], expected);
    }
}

fn with_client(keys: &str) -> Result<Stack, String> {
    let text = format!(
        "services:
  vpn: {{ image: i, container_name: tunnel }}
  first: {{ image: i, network_mode: 'service:vpn' }}
  client: {{ image: i, {keys} }}"
    );
    Ok(requests(read_all(&text)?.0, "s"))
}

#[test]
fn a_service_joins_the_owner_of_a_network_and_has_no_other() {
    for mode in ["service:vpn", "container:tunnel", "service:first"] {
        let healthy = "depends_on: { vpn: { condition: service_healthy } }";
        let stack = with_client(&format!("network_mode: '{mode}', {healthy}")).unwrap();
        let template = &stack.services["client"]["TaskTemplate"];
        assert_eq!(template["Networks"], json!([{ "Target": "none" }]));
        assert_eq!(template["ContainerSpec"]["Labels"]["shoal.network.of"], "s_vpn");
        assert_eq!(template["ContainerSpec"]["Labels"]["shoal.network.wait"], "healthy");
        assert!(stack.services.values().all(|it| it["Labels"]["shoal.placement.group"] == "vpn"));
        assert_eq!(stack.order[0].0, "vpn");
    }
}

#[test]
fn a_network_that_cannot_be_shared_is_rejected() {
    for (keys, expected) in [
        ("network_mode: 'container:other'", "container:other is not a service of this stack"),
        ("network_mode: 'service:client'", "cycle"),
        ("network_mode: 'service:vpn', ports: [80]", "move them to vpn"),
        ("network_mode: 'service:vpn', deploy: { mode: global }", "needs vpn on each node"),
    ] {
        assert!(with_client(keys).unwrap_err().contains(expected), "{keys}");
    }
}

#[test]
fn links_give_a_start_order_unless_they_form_a_circle() {
    let converted = |of_php: &str| {
        let text = format!(
            "services: {{ nginx: {{ image: a, links: [php] }}, php: {{ image: a, links: {of_php} }}, \
             sql: {{ image: a }} }}"
        );
        read(&text, "/", &|_| Ok(Vec::new()), &|_| None).unwrap()
    };
    let (stack, ignored) = converted("['sql:db']");
    assert_eq!(Vec::from_iter(stack.order.iter().map(|(key, _)| key)), ["sql", "php", "nginx"]);
    assert!(ignored.is_empty(), "{ignored:?}");
    let (stack, _) = converted("[nginx]");
    assert!(stack.order.iter().all(|(_, needs)| needs.is_empty()));
    assert!(stack.warnings.concat().contains("nginx -> php -> nginx"), "{:?}", stack.warnings);
}
