//! The XDP program against a model of its reading of frames. One task on another node has port 8080.

use super::{Check, Part};
use crate::input::number;
use aya::{
    maps::Array,
    programs::{TestRun, TestRunOptions, Xdp},
};
use shoal_maps::{XdpConfig, XdpTask, xdp_port_bit};
use shoal_packet_tests::{Family, Frame, Tables, load_xdp};
use std::net::IpAddr;

pub(super) const FRAMES: Part = Part { seeds, start };

const FAMILIES: [Family; 2] = [Family::V4, Family::V6];
const PORT: u16 = 8_080;
const TASK: u32 = 8;
const TCP: u8 = 6;
const UDP: u8 = 17;
const ETHERNET: usize = 14;
/// Of IPv4, UDP and Geneve.
const OVERHEAD: usize = 36;
const MTU: usize = 1_500;

#[derive(Debug, PartialEq)]
enum Fate<'a> {
    Dropped,
    Passed(&'a [u8]),
    /// With the packet within Geneve.
    Sent(&'a [u8]),
}

fn set<V: aya::Pod>(tables: &mut Tables, map: &str, index: u32, value: V) {
    Array::try_from(tables.object.map_mut(map).unwrap()).unwrap().set(index, &value, 0).unwrap();
}

fn start() -> Check {
    let mut tables = Tables { object: load_xdp().into() };
    <&mut Xdp>::try_from(tables.object.program_mut("xdp_uplink").unwrap()).unwrap().load().unwrap();
    set(
        &mut tables,
        "XDP_CONFIG",
        0,
        XdpConfig { seed: 1, address: [192, 0, 2, 1], mtu: MTU as u32 },
    );
    let task = XdpTask { until: u64::MAX, stats: TASK, node: [192, 0, 2, 8], ..XdpTask::default() };
    set(&mut tables, "XDP_TASKS", TASK, task);
    tables.insert_stats(TASK.into());
    for family in FAMILIES {
        tables.node_address(family.outside(1));
    }
    for protocol in [TCP, UDP] {
        let (word, bit) = xdp_port_bit(protocol, PORT.to_be_bytes());
        set(&mut tables, "XDP_PORTS", word, bit);
        tables.port(PORT, protocol, 80, 100, &[TASK]);
    }
    Box::new(move |frame| {
        if !(ETHERNET..MTU - OVERHEAD).contains(&frame.len()) {
            return false;
        }
        let program = <&Xdp>::try_from(tables.object.program("xdp_uplink").unwrap()).unwrap();
        let mut out = [0; MTU];
        let options =
            TestRunOptions { data_in: Some(frame), data_out: Some(&mut out), ..Default::default() };
        let result = program.test_run(options).unwrap();
        let out = &out[..result.data_size_out as usize];
        let fate = match result.return_value {
            1 => Fate::Dropped,
            2 => Fate::Passed(out),
            3 => Fate::Sent(&out[ETHERNET + OVERHEAD..ETHERNET + number(out, ETHERNET + 2)]),
            other => panic!("the verdict {other}"),
        };
        assert_eq!(fate, model(frame));
        matches!(fate, Fate::Sent(_))
    })
}

fn model(frame: &[u8]) -> Fate<'_> {
    let ip = &frame[ETHERNET..];
    let (header, length, protocol, is_bad, to) = match (number(frame, 12), ip.len()) {
        (0x0800, 28..) if number(ip, 2) != 0 => {
            let is_bad = !matches!(ip[0], 0x45..0x50) || matches!(ip[12], 127 | 224..);
            let protocol = (ip[0] == 0x45 && number(ip, 6) & 0x3fff == 0).then_some(ip[9]);
            let to = IpAddr::from(*ip[16..].first_chunk::<4>().unwrap());
            (usize::from(ip[0] & 15) * 4, number(ip, 2), protocol, is_bad, to)
        }
        (0x86dd, 48..) => {
            let [from, to] = [8, 24].map(|at| IpAddr::from(*ip[at..].first_chunk::<16>().unwrap()));
            let has_v4 = [from, to].iter().any(|address| address.to_canonical().is_ipv4());
            let is_bad = ip[0] >> 4 != 6 || has_v4 || from.is_multicast() || from.is_loopback();
            (40, 40 + number(ip, 4), Some(ip[6]), is_bad, to)
        }
        _ => return Fate::Passed(frame),
    };
    if is_bad || !(header..=ip.len()).contains(&length) {
        return Fate::Dropped;
    }
    let is_published = matches!((protocol, length - header), (Some(TCP), 20..) | (Some(UDP), 8..))
        && number(ip, header + 2) == usize::from(PORT)
        && FAMILIES.iter().any(|family| family.outside(1) == to);
    if is_published { Fate::Sent(&ip[..length]) } else { Fate::Passed(frame) }
}

fn seeds() -> Vec<Vec<u8>> {
    let of_family = |family: Family| {
        let (from, to) = ((family.outside(9), 4_000), (family.outside(1), PORT));
        [Frame::syn(from, to, 1_460), Frame::udp(from, to)].map(|frame| frame.ethernet())
    };
    FAMILIES.map(of_family).concat()
}
