use super::*;
use crate::ServiceOptions;
use proptest::{prelude::*, test_runner::RngSeed};
use serde_json::json;

fn tcp(published: u16, target: u16) -> PublishedPort {
    PublishedPort { protocol: 6, published, target }
}

fn spec(label: &str, ports: &[PublishedPort]) -> docker::ServiceSpec {
    let ports =
        ports.iter().map(|p| json!({ "PublishedPort": p.published, "TargetPort": p.target }));
    let endpoint = json!({ "Ports": Vec::from_iter(ports) });
    let spec = json!({ "Labels": { PUBLISH_ADDRESSES_LABEL: label }, "EndpointSpec": endpoint });
    serde_json::from_value(spec).unwrap()
}

#[test]
fn entries_name_ports_by_number_or_target_and_without_a_protocol_both() {
    let label = " 53 = 127.0.0.1,,53/UDP=[::1]\r\n80-81/tcp=10.8.0.0/24, :80=::ffff:192.0.2.1,";
    let label: PortAddresses = label.parse().unwrap();
    let at = |port| Vec::from_iter(label.at(port).into_iter().flatten().map(address_before_port));
    assert_eq!(at(tcp(53, 1)), ["127.0.0.1"]);
    assert_eq!(at(PublishedPort { protocol: 17, ..tcp(53, 1) }), ["127.0.0.1", "[::1]"]);
    assert_eq!(at(tcp(81, 80)), ["10.8.0.0/24"]);
    assert_eq!(at(tcp(0, 80)), ["192.0.2.1"]);
    assert_eq!(label.at(tcp(82, 80)), None);
}

#[test]
fn a_label_that_is_unreadable_or_misses_its_port_is_refused_and_closes_all() {
    let ports = [tcp(8080, 80), tcp(9090, 90)];
    let long = "8080=::1,".repeat(MAX_ENTRIES + 1);
    let unreadable =
        ["", "127.0.0.1", "8080=", "8080=localhost", "8080=10.0.0.0/33", "9-8=::1", &long];
    for label in unreadable.into_iter().chain(["80=::1", ":80=::1", "8080/udp=::1"]) {
        let spec = spec(label, &ports);
        assert!(PortAddresses::of(&spec).is_err(), "{label}");
        assert_eq!(MeshPorts::of(&spec, &ports), MeshPorts::default(), "{label}");
    }
}

#[test]
fn nodes_get_a_long_range_and_an_assigned_port_in_a_short_option() {
    let mut ports = Vec::from_iter((1..=5_000).rev().map(|number| tcp(number, number)));
    let spec = spec("2-5000=::1,:1=::1", &[&ports[..], &[tcp(0, 1)]].concat());
    ports.push(tcp(30_000, 1));
    let mesh = MeshPorts::of(&spec, &ports);
    assert_eq!((&mesh.open[..], mesh.bound[0].ports.len()), (&[tcp(1, 1)][..], 5_000));
    let option = mesh.option().unwrap();
    assert!(option.1.len() < 300, "{}", option.1);
    assert_eq!(ServiceOptions::from_accepted_labels(&[option].into()).bound, mesh.bound);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn what_is_read_is_written_with_the_same_meaning(
        text in "(:?[0-4](-[3-6])?(/tcp|/udp)?=(::1|10\\.0\\.0\\.1)(/[1-4]2)?,){1,3}[ é=]?",
    ) {
        if let Ok(read) = text.parse::<PortAddresses>() {
            prop_assert_eq!(read.to_string().parse(), Ok(read.clone()));
            let ports = Vec::from_iter((1..8).flat_map(|number| [tcp(number, 1), tcp(0, number)]));
            let again: PortAddresses = read.pairs(ports.clone()).collect();
            prop_assert!(ports.iter().all(|port| again.at(*port) == read.at(*port)));
        }
    }
}
