//! What managers read of clients, and nodes of managers.

use super::Part;
use crate::input::{labels, texts};
use serde_json::Value;
use shoal_model::{
    MemberRow, NetAddresses, PeerRow, Row, ServiceOptions, ServiceRow, docker::ServiceSpec, gojson,
    node_options,
};
use std::{collections::BTreeMap, net::Ipv4Addr};

pub(super) const JSON: Part =
    Part { seeds: || texts(include_str!("../../seeds/services.txt")), start: || Box::new(json) };
pub(super) const ROWS: Part = Part { seeds: row_seeds, start: || Box::new(rows) };
pub(super) const OPTIONS: Part =
    Part { seeds: || texts(include_str!("../../seeds/options.txt")), start: || Box::new(options) };

/// Only JSON is accepted, and a specification that is sent back as it was inspected stays the same.
fn json(input: &[u8]) -> bool {
    let Ok(read) = gojson::from_slice::<ServiceSpec>(input) else { return false };
    serde_json::from_str::<Value>(&String::from_utf8_lossy(input)).unwrap();
    assert!(read.unknown.len() <= gojson::MAX_UNKNOWN);
    let again =
        gojson::from_slice::<ServiceSpec>(&serde_json::to_vec(&read.value).unwrap()).unwrap();
    assert!(
        again.value == read.value && again.unknown.is_empty(),
        "it reads otherwise the second time"
    );
    true
}

/// Nodes compare rows by the digests of their encodings, so a row has only one.
fn rows(input: &[u8]) -> bool {
    let (mut packed, mut unpacker) = (Vec::new(), shoal_row_packing::RowUnpacker::default());
    shoal_row_packing::RowPacker::default().pack(input, &mut packed);
    assert_eq!(unpacker.unpack(&packed).unwrap(), input);
    drop(unpacker.unpack(input));
    let Ok(rows) = Row::read_all(input).collect::<Result<Vec<_>, _>>() else { return false };
    assert_eq!(Vec::from_iter(Row::split(input).flatten()).concat(), input);
    for row in &rows {
        let again = Row::read(&row.write()).unwrap();
        assert!(again == *row && again.write() == row.write(), "{:?} has changed", row.key());
    }
    !rows.is_empty()
}

fn row_seeds() -> Vec<Vec<u8>> {
    let (name, v4) = (|| "a".to_owned(), Ipv4Addr::new(10, 0, 0, 1));
    let at = NetAddresses {
        network_id: name(),
        v4,
        v6: Some(v4.to_ipv6_mapped()),
        aliases: vec![name()],
    };
    let all = [
        Row::Node { overlay: Some(v4), data_path_port: 4_789, no_relay: true },
        Row::Peer(PeerRow {
            network_id: name(),
            node_id: name(),
            hostname: name(),
            public_key: name(),
            endpoint: (v4, 1).into(),
            overlay: v4,
            accepts_aes: true,
            drain_addr: Some((v4, 2).into()),
            other_endpoints: vec![(v4, 3).into()],
            control_port: Some(2),
            no_relay: true,
        }),
        Row::Service(ServiceRow {
            network_id: name(),
            id: name(),
            name: name(),
            ports: Vec::new(),
            vip: Some(at.clone()),
            options: [(name(), name())].into(),
        }),
        Row::Member(MemberRow {
            service_id: name(),
            id: name(),
            name: name(),
            slot: 1,
            node_id: name(),
            serving: true,
            at,
            ended: false,
            host_names: vec![name()],
        }),
    ];
    all.iter().map(Row::write).collect()
}

/// Nodes enforce what the manager has accepted, and a policy that is printed means the same.
fn options(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let given =
        BTreeMap::from_iter(labels(&text).map(|(k, v)| (format!("shoal.{k}"), v.to_owned())));
    let spec =
        ServiceSpec { labels: Some(given.clone().into_iter().collect()), ..Default::default() };
    let on_node = ServiceOptions::from_accepted_labels(&node_options(&spec, &[]));
    let guard = shoal_labels::ALLOW_FROM.to_owned();
    assert!(!given.contains_key(&guard) || on_node.checks_callers(), "a policy is lost");
    let Ok(accepted) = ServiceOptions::parse(&given) else { return false };
    // Only the managers set these two.
    assert_eq!(
        ServiceOptions { reaches: accepted.reaches.clone(), bound: Vec::new(), ..on_node },
        accepted
    );
    if let Some(entries) = accepted.policy() {
        let again = ServiceOptions::parse([(&guard, &entries.join(","))]).unwrap();
        assert_eq!((again.allow_from, again.limited), (accepted.allow_from, accepted.limited));
    }
    true
}
