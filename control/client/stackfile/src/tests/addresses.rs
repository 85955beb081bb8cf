//! `ipv4_address` and `ipv6_address`.

use super::*;
use shoal_labels::FIXED_ADDRESSES;

fn with(keys: &str) -> Result<Stack, String> {
    let file = format!(
        "services:\n  a: {{ image: a, networks: {{ default: {{ ipv4_address: 10.1.0.2 }} }} }}\n  \
         b: {{ image: b, networks: {{ default: {{ {keys} }} }} }}"
    );
    read_all(&file).map(|(stack, _)| stack)
}

#[test]
fn a_service_requests_its_addresses_and_its_network_keeps_them_free() {
    let stack = with("ipv4_address: '', ipv6_address: 'FD00::0053'").unwrap();
    assert_eq!(stack.services["b"]["Labels"][FIXED_ADDRESSES], "fd00::53");
    assert_eq!(stack.networks["default"]["Labels"][FIXED_ADDRESSES], "10.1.0.2,fd00::53");
}

#[test]
fn a_wrong_or_repeated_address_is_rejected_with_its_key() {
    for address in ["10.1.0.2", "10.1.0.3/24", "'::1'", "[]"] {
        let error = with(&format!("ipv4_address: {address}")).unwrap_err();
        assert!(error.contains("services.b.networks.default"), "{error}");
    }
}

#[test]
fn an_ipv6_subnet_and_its_addresses_apply_only_with_ipv6() {
    for (switch, is_on) in [("", false), ("enable_ipv6: false", false), ("enable_ipv6: true", true)]
    {
        let file = format!(
            "services: {{ a: {{ image: a, networks: {{ n: {{ ipv6_address: 'fd00::2' }} }} }} }}
networks: {{ n: {{ ipam: {{ config: [subnet: 10.1.0.0/24, subnet: 'fd00::/64'] }}, {switch} }} }}"
        );
        let (stack, _) = read_all(&file).unwrap();
        let requests = json!(stack).to_string();
        assert!(requests.contains("10.1.0.0/24"));
        assert_eq!(requests.contains("fd00::"), is_on, "{requests}");
        assert_eq!(stack.warnings.concat().contains("enable_ipv6"), !is_on);
    }
}
