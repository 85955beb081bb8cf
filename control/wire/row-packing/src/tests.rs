use super::*;
use proptest::prelude::*;
use shoal_model::{MemberRow, NetAddresses, PeerRow, Row, TableNetwork, row_digest};

#[derive(Default)]
struct Session(RowPacker, RowUnpacker);

impl Session {
    /// Checks that the rows arrive, and returns their packed length.
    fn send(&mut self, rows: &[u8]) -> usize {
        let mut packed = Vec::new();
        self.0.pack(rows, &mut packed);
        assert!(self.1.unpack(&packed).unwrap() == rows);
        packed.len()
    }
}

fn id(kind: u8, number: u16) -> String {
    let [high, low] = number.to_be_bytes();
    (0..25)
        .map(|at| char::from(DIGITS[(row_digest(&[kind, high, low, at]) % 36) as usize]))
        .collect()
}

fn peer(network: u16, node: u16) -> Vec<u8> {
    let row = PeerRow {
        network_id: id(0, network),
        node_id: id(1, node),
        hostname: format!("host{node}"),
        public_key: format!("{node:044}"),
        endpoint: ([192, 0, 2, 1], 51_820).into(),
        overlay: u32::from(node).into(),
        accepts_aes: true,
        drain_addr: None,
        other_endpoints: Vec::new(),
        control_port: None,
        no_relay: false,
    };
    Row::Peer(row).write()
}

fn member(task: u16, serving: bool) -> Vec<u8> {
    let (v4, slot) = (u32::from(task).into(), u64::from(task / 4));
    let row = MemberRow {
        service_id: id(2, task % 4),
        id: id(3, task),
        name: format!("shop_web{}.{slot}.{}", task % 4, id(3, task)),
        host_names: Vec::new(),
        slot,
        node_id: id(1, task),
        serving,
        ended: false,
        at: NetAddresses { network_id: id(0, 1), v4, v6: None, aliases: Vec::new() },
    };
    Row::Member(row).write()
}

fn mesh(subnets: impl Iterator<Item = u8>) -> Vec<u8> {
    let row = TableNetwork {
        id: id(0, 0),
        name: "ingress".into(),
        ingress: true,
        internal: false,
        subnet: "10.0.0.0/24".parse().unwrap(),
        subnet6: None,
        overlays: subnets.map(|n| format!("10.1.{n}.0/24").parse().unwrap()).collect(),
        multicast_rate: 0,
        trust: None,
    };
    Row::Network(row).write()
}

#[test]
fn what_a_node_has_got_before_takes_few_bytes() {
    let mut session = Session::default();
    let mut each =
        |row: fn(u16) -> Vec<u8>| session.send(&Vec::from_iter((0..200).flat_map(row))) / 200;
    assert!(each(|node| peer(0, node)) > 80);
    assert!(each(|node| peer(1, node)) <= 6, "the same peers on another network");
    assert!(each(|task| member(task, false)) <= 52, "new tasks on known nodes");
    assert!(each(|task| member(task, true)) <= 20, "they become backends");
    let whole = session.send(&mesh((0..250).filter(|n| *n != 99)));
    assert!(session.send(&mesh(0..250)) < whole / 5, "one more subnet");
}

#[test]
fn rows_arrive_also_when_their_pieces_were_pushed_out() {
    let mut session = Session::default();
    for n in (0..3_000).chain((0..3_000).rev()) {
        session.send(&[peer(n % 7, n), member(n, true)].concat());
    }
}

#[test]
fn a_node_keeps_nothing_of_secrets_and_credentials() {
    for (json, is_kept) in [
        (r#"{"Task":{"service_name":"web"}}"#, true),
        (r#"{"Task":{"service_name":"web","registry_auth":"c2VjcmV0"}}"#, false),
        (r#"{"Dependency":{"content":"c2VjcmV0"}}"#, false),
    ] {
        let (mut session, length) = (Session::default(), json.len() as u8);
        session.send(&[&[10, length + 2, 10, length][..], json.as_bytes()].concat());
        assert_eq!(session.1.slots.iter().any(Option::is_some), is_kept, "{json}");
    }
}

#[test]
fn invalid_instructions_are_refused() {
    let mut doubling = RowPacker::default();
    doubling.literal(b"x");
    for power in 0..40 {
        doubling.instruct(REPEAT, 1 << power);
        doubling.number(1 << power);
    }
    let cases: [&[u8]; 7] =
        [&[8, 1], &[0, 1], &[1], &[2, 1], &[4, 9, 11, 1], &[0x82, 0x80, 1, 0], &doubling.packed];
    for packed in cases {
        assert_eq!(RowUnpacker::default().unpack(packed), Err(BadPacking), "{packed:?}");
    }
}

proptest! {
    #[test]
    fn any_bytes_arrive_as_they_were(damage in prop::collection::vec(any::<(usize, u8)>(), 1..6)) {
        let mut rows = [peer(1, 1), member(1, true), mesh(0..3)].concat();
        let (mut session, length) = (Session::default(), rows.len());
        for (at, byte) in damage {
            rows[at % length] = byte;
            session.send(&rows);
        }
    }
}
