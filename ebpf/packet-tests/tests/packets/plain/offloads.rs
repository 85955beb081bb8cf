//! The test of a path's offloads. The outside host reflects all plain packets, so the node is its own peer.
use super::{PORT, Pair, TOKEN, payload, syn};
use shoal_lb::offloads::{
    Message, OffloadCheck,
    OffloadFault::{Checksum, Segmentation},
    OffloadState::{self, Failed, Passed, Untested},
    SegmentSocket, marker,
};
use shoal_maps::plain::{PROBE, overhead};
use shoal_packet_tests::{Family, Port, in_both_families, ip};
use shoal_test_support::PATIENCE;
use std::{
    net::UdpSocket,
    process::Command,
    thread,
    time::{Duration, Instant},
};

/// Matches VXLAN with TCP inside. Offsets are bits from the UDP header.
const INNER_TCP: &str = "@th,312,8 6";

struct Mirror {
    pair: Pair,
    segments: SegmentSocket,
    udp: UdpSocket,
    mtu: u16,
}

impl Mirror {
    fn new(f: Family) -> Mirror {
        let mut pair = Pair::new(f);
        pair.node.loopback();
        ip("link set uplink mtu 1450");
        let mtu = 1_450 - overhead(f == Family::V6) as u16;
        pair.configure(pair.node.uplink, mtu, &[]);
        let device = sh("ip -o link show shoal-plain | cut -d: -f1");
        let segments = SegmentSocket::open(device.trim().parse().expect("an index"));
        let udp = UdpSocket::bind((f.outside(1), 0)).expect("a UDP socket");
        Mirror { pair, segments: segments.expect("a packet socket"), udp, mtu }
    }

    /// Reflects packets after they have passed this rule.
    fn set_rule(&self, rule: &str) {
        let f = self.pair.f;
        let ip = if f == Family::V4 { "ip" } else { "ip6" };
        let mac = self.pair.node.mac_of_uplink().map(|byte| format!("{byte:02x}")).join(":");
        let swap = format!("{ip} saddr set {} {ip} daddr set {}", f.outside(9), f.outside(1));
        let command = format!(
            "nft 'flush ruleset; table netdev mirror {{ chain in {{ \
             type filter hook ingress device eth0 priority 0; udp dport {PORT} {rule}; \
             udp dport {PORT} {swap} ether daddr set {mac} fwd to eth0; }}; }}'"
        );
        self.pair.node.run(Port::Outside, move || sh(&command));
    }

    /// Runs a new check as the daemon does, until it has a result.
    fn check(&mut self) -> OffloadState {
        let peer = self.pair.f.outside(9);
        let index = self.pair.maps.index(peer).expect("the peer is trusted");
        let send = |bytes: Vec<u8>| self.udp.send_to(&bytes, (peer, PORT)).expect("it is sent");
        // IPv6 inside, which no rule matches.
        send(payload(PROBE, 0, TOKEN, &syn(Family::V6.app(2), Family::V6.app(7))));
        self.segments.receive();
        let mut check = OffloadCheck::default();
        let start = Instant::now();
        while check.state() == Untested && start.elapsed() < PATIENCE {
            for arrival in self.segments.receive() {
                match arrival.message {
                    Message::Test(receipt) => _ = send(receipt.datagram(arrival.token)),
                    Message::Response(receipt) => check.handle_receipt(receipt),
                }
            }
            if let Some(round) = check.handle_tick(self.pair.maps.read(peer), 0) {
                self.segments.send(index, TOKEN, self.mtu, round).expect("they are sent");
                send(marker(TOKEN, round));
            }
            thread::sleep(Duration::from_millis(5));
        }
        check.state()
    }

    /// A stalled kernel may deliver packets too late for one check, so it is repeated.
    #[track_caller]
    fn expect(&mut self, rule: &str, expected: OffloadState) {
        self.set_rule(rule);
        let start = Instant::now();
        loop {
            let state = self.check();
            if state == expected {
                return;
            }
            assert!(start.elapsed() < PATIENCE, "{state:?} with the rule {rule}");
        }
    }
}

fn sh(command: &str) -> String {
    let output = Command::new("sh").args(["-c", command]).output().expect("a shell");
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

in_both_families! {
    fn a_path_passes_only_if_tcp_arrives_intact_whichever_offloads_are_on(f) {
        let mut mirror = Mirror::new(f);
        // A veth passes GSO packets on in one piece.
        let drop_gso = "meta length > 2000 drop";
        mirror.expect(drop_gso, Failed(Segmentation));
        for offloads in ["tx on", "tx-udp_tnl-segmentation off", "tx off", "gro on", "rx off"] {
            sh(&format!("ethtool -K uplink {offloads}"));
            if offloads == "gro on" {
                // A veth merges only what its other end could not have sent in one piece.
                mirror.pair.node.run(Port::Outside, || sh("ethtool -K eth0 tso off"));
            }
            mirror.expect("counter", Passed);
            mirror.expect(&format!("{INNER_TCP} drop"), Failed(Checksum));
            // Two bytes of the payload.
            mirror.expect(&format!("{INNER_TCP} @th,800,16 set 0xffff"), Failed(Checksum));
        }
        // Only the TCP checksum.
        mirror.expect(&format!("{INNER_TCP} @th,528,16 set 1"), Failed(Checksum));
        mirror.expect(drop_gso, Passed);
    }
}
