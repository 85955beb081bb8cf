//! The connection table across restarts of the daemon with another size.
use crate::bench::{Bench, bench_by};
use aya::maps::{HashMap, Map, MapData};
use shoal_lb::{FlowSettings, LbConfig, LbTable, NodeSettings, probe_host};
use shoal_maps::{
    Address, Flow, FlowAction, FlowKey, LAYOUT_VERSION, UdpForward, UdpForwardKey, state_flags,
};
use std::{collections::BTreeMap, fs};

fn bench(name: &str, test: impl FnOnce(&Bench) + Send) {
    bench_by(probe_host().hook(), name, test);
}

fn table(bench: &Bench, name: &str) -> HashMap<MapData, FlowKey, Flow> {
    let path = bench.config.bpf_root.join(format!("v{LAYOUT_VERSION}")).join(name);
    Map::LruHashMap(MapData::from_pin(path).unwrap()).try_into().unwrap()
}

fn key(port: u16) -> FlowKey {
    FlowKey {
        source: Address::v4([192, 0, 2, 9]),
        destination: Address::v4([192, 0, 2, 1]),
        source_port: port.to_be_bytes(),
        destination_port: 8_080_u16.to_be_bytes(),
        protocol: 6,
        pad: [0; 3],
    }
}

fn flow(seen: u64) -> Flow {
    Flow {
        seen,
        action: FlowAction::MeshForward as u32,
        state_flags: state_flags::OPEN,
        ..Flow::default()
    }
}

fn open(bench: &Bench, size: u32) -> shoal_lb::Lb {
    let flows = FlowSettings { size, ..FlowSettings::default() };
    let config = LbConfig { flows, ..bench.config.clone() };
    shoal_lb::Lb::open_with_hook(bench.hook, &config).map_err(crate::bench::chain).unwrap()
}

/// A time at which the machine was running, ns since its start.
const THEN: u64 = 1_000_000_000;

#[test]
fn connections_move_to_a_table_of_another_size() {
    bench("resize", |bench| {
        drop(open(bench, 4_096));
        let mut flows = table(bench, "FLOWS");
        (1..=1_000)
            .for_each(|port| flows.insert(&key(port), &flow(THEN + u64::from(port)), 0).unwrap());
        for size in [8_192, 2_048] {
            let lb = open(bench, size);
            let flows = table(bench, "FLOWS");
            assert_eq!(flows.keys().count(), 1_000, "in a table of {size}");
            assert_eq!(flows.get(&key(77), 0).unwrap(), flow(THEN + 77));
            let used = lb.flows().unwrap();
            assert_eq!(used.tables["FLOWS"], (1_000, u64::from(size)));
            assert_eq!(used.connections["established"], 1_000);
        }
    });
}

#[test]
fn connections_outlive_a_change_of_the_layout() {
    const UPLINK: u32 = 5;
    bench("former", |bench| {
        // Only a layout with attached programs has connections to take over.
        open(bench, 4_096).load_group(shoal_lb::ProgramGroup::Containers).unwrap();
        // Layout 6 had the task's key where the interface is today.
        let reply = Flow { action: FlowAction::MeshReply as u32, ingress_task: 77, ..flow(THEN) };
        let by_other_node = Flow { node: Address::v4([10, 0, 0, 2]), ..reply };
        let mut flows = table(bench, "FLOWS");
        for (port, flow) in [(1, flow(THEN)), (2, reply), (3, by_other_node)] {
            flows.insert(&key(port), &flow, 0).unwrap();
        }
        let root = &bench.config.bpf_root;
        fs::rename(root.join(format!("v{LAYOUT_VERSION}")), root.join("v6")).unwrap();

        let mut lb = open(bench, 4_096);
        // The former programs still work, and add connections.
        flows.insert(&key(4), &reply, 0).unwrap();
        let node = NodeSettings { uplink_ifindex: UPLINK, ..NodeSettings::default() };
        lb.apply(&LbTable { node, ..LbTable::default() }).unwrap();
        assert!(!root.join("v6").exists());
        let flows = table(bench, "FLOWS");
        let now = [1, 2, 3, 4].map(|port| flows.get(&key(port), 0).unwrap());
        let complete = Flow { ingress_task: UPLINK, ..reply };
        assert_eq!(now, [flow(THEN), complete, by_other_node, complete]);
    });
}

#[test]
fn expired_connections_are_not_counted() {
    bench("expired", |bench| {
        let lb = open(bench, 4_096);
        let mut flows = table(bench, "FLOWS");
        flows
            .insert(
                &key(1),
                &Flow { state_flags: state_flags::OPEN | state_flags::CLIENT_RST, ..flow(THEN) },
                0,
            )
            .unwrap();
        flows.insert(&key(2), &flow(THEN), 0).unwrap();
        let used = lb.flows().unwrap();
        assert_eq!((used.tables["FLOWS"].0, used.connections["close"]), (1, 0));
    });
}

#[test]
fn open_connections_of_published_ports_are_counted_by_task() {
    bench("published", |bench| {
        let lb = open(bench, 4_096);
        let now = u64::try_from(shoal_lb::monotonic_now().as_nanos()).unwrap();
        let mut flows = table(bench, "FLOWS");
        let published = Flow { task: 7, ..flow(now) };
        let ended = Flow { state_flags: state_flags::OPEN | state_flags::CLIENT_RST, ..published };
        let vip = Flow { action: FlowAction::VipForward as u32, ..published };
        for (port, flow) in [(1, published), (2, published), (3, ended), (4, vip)] {
            flows.insert(&key(port), &flow, 0).unwrap();
        }
        assert_eq!(lb.flows().unwrap().published, BTreeMap::from([(7, 2)]));
    });
}

#[test]
fn udp_flows_to_an_ended_task_are_removed_and_no_others() {
    bench("udp-ended", |bench| {
        let lb = open(bench, 4_096);
        let entries = [
            (17, "ended", FlowAction::MeshForward),
            (17, "ended", FlowAction::VipForward),
            (17, "ended", FlowAction::MeshReturn),
            (17, "living", FlowAction::MeshForward),
            (6, "ended", FlowAction::MeshForward),
        ];
        for name in ["FLOWS", "HALF_OPEN"] {
            for (port, (protocol, task, action)) in (0..).zip(entries) {
                let flow = Flow { task: shoal_maps::id(task), action: action as u32, ..flow(THEN) };
                table(bench, name).insert(&FlowKey { protocol, ..key(port) }, &flow, 0).unwrap();
            }
        }
        let path = bench.config.bpf_root.join(format!("v{LAYOUT_VERSION}/UDP_FORWARD"));
        let mut sockets: HashMap<_, UdpForwardKey, UdpForward> =
            Map::LruHashMap(MapData::from_pin(path).unwrap()).try_into().unwrap();
        for (socket, task) in [(1, "ended"), (2, "living")] {
            let forward = UdpForward { backend: Address::NONE, task: shoal_maps::id(task) };
            sockets.insert(&UdpForwardKey { socket, ..Default::default() }, &forward, 0).unwrap();
        }
        assert_eq!(lb.sweeper().remove_udp_flows(&["ended".to_owned()].into()).unwrap(), 5);
        assert_eq!(sockets.keys().map(|key| key.unwrap().socket).collect::<Vec<_>>(), [2]);
        for name in ["FLOWS", "HALF_OPEN"] {
            let flows = table(bench, name);
            let mut left: Vec<u8> = flows.keys().map(|key| key.unwrap().source_port[1]).collect();
            left.sort_unstable();
            assert_eq!(left, [2, 3, 4], "{name}");
        }
    });
}

#[test]
fn ended_connections_are_removed_from_a_full_table_and_open_ones_stay() {
    bench("sweep", |bench| {
        let lb = open(bench, 4_096);
        let now = u64::try_from(shoal_lb::monotonic_now().as_nanos()).unwrap();
        let put = |ports: std::ops::Range<u16>, seconds: u64, state_flags| {
            let mut flows = table(bench, "FLOWS");
            let seen = now.saturating_sub(seconds * 1_000_000_000).max(1);
            for port in ports {
                flows.insert(&key(port), &Flow { state_flags, ..flow(seen) }, 0).unwrap();
            }
        };
        let left = || {
            let keys = table(bench, "FLOWS").keys().map(|key| key.unwrap()).collect::<Vec<_>>();
            let open = keys.iter().filter(|key| u16::from_be_bytes(key.source_port) >= 1_000);
            (keys.len(), open.count())
        };
        let ended = state_flags::OPEN | state_flags::BOTH_FIN | state_flags::FIN_ANSWERED;
        put(0..500, 3, ended);
        put(500..1_000, 70, ended);
        put(1_000..1_100, 3_600, state_flags::OPEN);
        assert_eq!(lb.sweeper().sweep().unwrap(), 500, "what has expired");
        assert_eq!(left(), (600, 100));
        // More than half of the table is in use, so ended connections are removed before their
        // timeout.
        put(2_000..3_600, 1, state_flags::OPEN);
        assert_eq!(lb.sweeper().sweep().unwrap(), 500);
        assert_eq!(left(), (1_700, 1_700));
    });
}

#[test]
fn an_idle_udp_flow_of_a_published_port_is_renewed_until_the_table_is_crowded() {
    const SECOND: u64 = 1_000_000_000;
    bench("renew", |bench| {
        let lb = open(bench, 1_024);
        let now = u64::try_from(shoal_lb::monotonic_now().as_nanos()).unwrap();
        let Some(long_ago) = now.checked_sub(200 * SECOND) else { return };
        let udp = |port| FlowKey { protocol: 17, ..key(port) };
        let reply = Flow { action: FlowAction::MeshReply as u32, ..flow(now - 61 * SECOND) };
        for name in ["FLOWS", "HALF_OPEN"] {
            table(bench, name).insert(&udp(1), &reply, 0).unwrap();
        }
        // It was renewed before, and has had no packet for longer than its timeout.
        let sequence = u32::try_from(long_ago / SECOND).unwrap().max(1);
        let overdue = Flow { sequence, ..flow((now / SECOND - 5) * SECOND) };
        let mut flows = table(bench, "FLOWS");
        flows.insert(&udp(2), &overdue, 0).unwrap();
        assert_eq!(lb.sweeper().sweep().unwrap(), 0);
        for name in ["FLOWS", "HALF_OPEN"] {
            assert!(table(bench, name).get(&udp(1), 0).unwrap().seen > now - 4 * SECOND, "{name}");
        }
        assert_eq!(lb.flows().unwrap().published, BTreeMap::new());

        (1_000..1_600).for_each(|port| flows.insert(&key(port), &flow(now), 0).unwrap());
        assert_eq!(lb.sweeper().sweep().unwrap(), 1);
        assert!(flows.get(&udp(2), 0).is_err());
    });
}
