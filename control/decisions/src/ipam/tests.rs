use super::*;
use serde_json::{Value, json};

fn request(config: Value) -> docker::NetworkCreateRequest {
    serde_json::from_value(json!({ "Name": "app", "IPAM": { "Config": config } })).unwrap()
}

#[test]
fn what_a_network_keeps_free_is_not_allocated() {
    let subnet = "10.1.0.0/24".parse().unwrap();
    let subnet6 = "fd00:5::/64".parse().unwrap();
    let numbers = |config: Value| HostNumbers::of(&request(config), subnet, Some(subnet6));
    let plain = numbers(json!([]));
    assert_eq!((plain.range.clone(), plain.count()), (2..=254, 253));
    let full = numbers(json!([
        { "Subnet": "10.1.0.0/24", "Gateway": "10.1.0.66", "IPRange": "10.1.0.64/28",
          "AuxiliaryAddresses": { "printer": "10.1.0.70", "old": "10.1.0.9" } },
        { "Subnet": "fd00:5::/64", "Gateway": "fd00:5::47", "AuxiliaryAddresses": {} },
    ]));
    assert_eq!(full.range, 64..=79);
    assert_eq!(full.reserved, BTreeSet::from([9, 66, 70, 0x47]));
    assert_eq!(full.count(), 13);
    assert_eq!(numbers(json!([{ "IPRange": "10.1.0.0/30" }])).range, 2..=3);
    assert_eq!(numbers(json!([{ "IPRange": "10.1.0.0/32" }])).count(), 0);
}

#[test]
fn addresses_must_be_in_their_subnet() {
    let verdict = |config: Value| check_ipam(&request(json!([config])));
    for right in [
        json!({}),
        json!({ "Gateway": "", "IPRange": "", "AuxiliaryAddresses": null }),
        // From Docker's manual.
        json!({ "Subnet": "10.11.0.0/16", "Gateway": "10.11.0.2" }),
        json!({ "Subnet": "172.28.0.0/16", "IPRange": "172.28.5.0/24", "Gateway": "172.28.5.254" }),
        json!({ "Subnet": "fd00:5::/64", "Gateway": "fd00:5::99" }),
    ] {
        assert_eq!(verdict(right.clone()), Ok(()), "{right}");
    }
    for (wrong, reason) in [
        (json!({ "Gateway": "10.1.0.1" }), "need a subnet"),
        (json!({ "IPRange": "10.1.0.0/24" }), "need a subnet"),
        (json!({ "Subnet": "10.1.0.0/24", "Gateway": "10.2.0.1" }), "invalid address 10.2.0.1"),
        (
            json!({ "Subnet": "10.1.0.0/24", "AuxiliaryAddresses": { "a": "b" } }),
            "invalid address b",
        ),
        (json!({ "Subnet": "10.1.0.0/24", "IPRange": "10.1.0.0/16" }), "invalid address range"),
        (json!({ "Subnet": "fd00:5::/64", "IPRange": "fd00:5::/80" }), "IPv6 address range"),
    ] {
        let error = verdict(wrong.clone()).unwrap_err();
        assert!(error.contains(reason), "{wrong}: {error}");
    }
}

#[test]
fn a_network_with_a_configuration_network_has_no_settings_of_its_own() {
    let verdict = |field: &str, value: Value| {
        let mut request = json!({
            "Name": "web", "ConfigFrom": { "Network": "lan" }, "EnableIPv4": true, "Options": {},
            "IPAM": { "Driver": "default", "Options": {}, "Config": [] }, "Labels": {},
        });
        request[field] = value;
        check_without_settings(&serde_json::from_value(request).unwrap())
    };
    assert_eq!(verdict("Driver", json!("macvlan")), Ok(()));
    for (field, value, reason) in [
        ("IPAM", json!({ "Config": [{ "Subnet": "10.1.0.0/24" }] }), "user-specified"),
        ("IPAM", json!({ "Driver": "dhcp" }), "user-specified"),
        ("Labels", json!({ "a": "b" }), "user-specified"),
        ("EnableIPv6", json!(true), "user-specified"),
        ("Options", json!({ "parent": "eth0" }), "network driver options are not supported"),
    ] {
        let error = verdict(field, value).unwrap_err();
        assert!(error.contains(reason), "{field}: {error}");
    }
}
