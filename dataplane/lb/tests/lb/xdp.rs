//! The XDP program, attached to a real link.
use crate::bench::{Bench, bench_by, bench_each, run};
use shoal_lb::{DirectTable, LbTable, Protocol, XdpPlace, XdpUplink};
use std::{fs, process::Command};

fn uplink() -> XdpUplink {
    XdpUplink {
        ifname: "up.0".into(),
        address: Some([192, 0, 2, 1].into()),
        mtu: 1_500,
        device: false,
        has_generic_xdp: false,
    }
}

fn add_uplink() {
    run("ip link add up.0 type veth peer name other");
    run("ip link set up.0 up");
}

/// Whether the kernel shows an XDP program on the link.
fn has_xdp_program() -> bool {
    let output = Command::new("ip").args(["link", "show", "up.0"]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().contains("prog/xdp id ")
}

fn pins(bench: &Bench, part: &str) -> usize {
    // The BPF file system also has the kernel's own files beside the directories.
    let layouts = fs::read_dir(&bench.config.bpf_root).unwrap().map(|entry| entry.unwrap().path());
    let pins = layouts.filter(|path| path.is_dir()).flat_map(|path| fs::read_dir(path).unwrap());
    pins.filter(|pin| pin.as_ref().unwrap().file_name().to_string_lossy().contains(part)).count()
}

#[test]
fn the_program_outlives_the_daemon_is_replaced_by_the_next_one_and_detached_on_request() {
    bench_by(shoal_lb::probe_host().hook(), "xdp", |bench| {
        add_uplink();
        let mut lb = bench.open();
        lb.attach_post(&crate::bench::uplink("up.0")).unwrap();
        lb.apply(&LbTable::default()).unwrap();
        assert!(!has_xdp_program(), "unasked");
        lb.attach_xdp(&uplink()).unwrap();
        assert!(has_xdp_program());
        drop(lb);
        assert!(has_xdp_program(), "gone with the daemon");
        let mut lb = bench.open();
        assert!(has_xdp_program(), "taken away by the next daemon");
        lb.attach_xdp(&uplink()).unwrap();
        lb.apply(&LbTable::default()).unwrap();
        assert_eq!(pins(bench, "link-xdp-"), 1);
        lb.detach_xdp().unwrap();
        assert!(!has_xdp_program() && pins(bench, "link-xdp-") == 0);
        lb.attach_xdp(&uplink()).unwrap();
        lb.release_pins().unwrap();
        assert!(!has_xdp_program(), "left behind by a node that left");
    });
}

#[test]
fn a_drivers_refusal_is_reported_and_the_driver_is_tried_again() {
    bench_by(shoal_lb::probe_host().hook(), "xdp-mode", |bench| {
        add_uplink();
        // The veth driver refuses a program if its peer can send frames of more than a page.
        run("ip link set other mtu 65000");
        let mut lb = bench.open();
        let device = XdpUplink { device: true, ..uplink() };
        assert!(matches!(lb.attach_xdp(&device).unwrap(), XdpPlace::Refused(_)));
        assert!(has_xdp_program());
        let generic = XdpUplink { has_generic_xdp: true, ..device.clone() };
        assert!(matches!(lb.attach_xdp(&generic).unwrap(), XdpPlace::Refused(_)));
        run("ip link set other mtu 1500");
        assert!(matches!(lb.attach_xdp(&generic).unwrap(), XdpPlace::Driver));
        assert!(matches!(lb.attach_xdp(&device).unwrap(), XdpPlace::Driver));
        lb.release_pins().unwrap();
    });
}

#[test]
fn other_nodes_are_trusted_outside_the_tunnel_only_while_a_service_is_direct() {
    bench_each("direct", |bench| {
        add_uplink();
        let mut lb = bench.open();
        lb.attach_post(&crate::bench::uplink("up.0")).unwrap();
        let direct = DirectTable {
            ports: vec![(Protocol::Tcp, 80)],
            nodes: [([10, 0, 0, 3].into(), [192, 0, 2, 3].into())].into(),
        };
        lb.apply(&LbTable::default()).unwrap();
        assert_eq!(pins(bench, "-from_node-"), 0);
        lb.apply(&LbTable { direct, ..LbTable::default() }).unwrap();
        assert_eq!(pins(bench, "-from_node-"), 1);
        // It also removes what an earlier daemon has written.
        drop(lb);
        let mut lb = bench.open();
        lb.attach_post(&crate::bench::uplink("up.0")).unwrap();
        lb.apply(&LbTable::default()).unwrap();
        assert_eq!(pins(bench, "-from_node-"), 0);
        lb.release_pins().unwrap();
        run("ip link del up.0");
    });
}
