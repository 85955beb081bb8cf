//! Packets for containers keep the sum that a network card has computed over all their bytes.
use shoal_maps::firewall::ASKED;
use shoal_packet_tests::{Bench, Family, Frame, in_both_families};

use crate::egress::{bench, far};

fn assert_kept(bench: &mut Bench, frame: &Frame) {
    assert_ne!(bench.keeps_complete_sum(&frame.ethernet(), 0), Some(false), "{frame:?}");
}

in_both_families! {
    fn replies_and_errors_from_outside_keep_the_sum(f) {
        let mut bench = bench(f, 100);
        let container = (f.app(2), 4_000);
        let server = (far(f), 443);
        let sent = [Frame::syn(container, server, 1_380), Frame::udp(container, server)];
        let [syn, datagram] = sent.map(|frame| bench.run(&frame).redirected());
        bench.switch("from_uplink");
        assert_kept(&mut bench, &Frame::tcp(server, (f.outside(1), syn.source.port())));
        assert_kept(&mut bench, &Frame::udp(server, (f.outside(1), datagram.source.port())));
        assert_kept(&mut bench, &Frame::unreachable(far(f), &datagram));
    }
    fn packets_to_a_published_port_keep_the_sum(f) {
        let mut bench = bench(f, 100);
        bench.switch("from_uplink");
        bench.tables.endpoint(f.ingress(2), 3, 2, bench.other);
        bench.tables.ingress_task(2, None, f.ingress(2), 2);
        for protocol in [6, 17] {
            bench.tables.port(8_080, protocol, 80, 100, &[2]);
        }
        let client = (far(f), 4_000);
        let published = (f.outside(1), 8_080);
        assert_kept(&mut bench, &Frame::syn(client, published, 9_000));
        assert_kept(&mut bench, &Frame::udp(client, published));
    }
    fn the_firewalls_copy_gains_its_ethernet_header_and_loses_a_hop_of_ipv6(f) {
        let mut bench = Bench::new("from_host");
        let tag = ASKED | bench.other;
        let mut copy = Frame::udp((far(f), 4_000), (f.outside(1), 8_080)).ethernet();
        copy[..12].fill(0);
        assert_ne!(bench.keeps_complete_sum(&copy, tag), Some(true));
        // A test run only reports whether the sum has changed. This address cancels the expected change.
        let cancelling = !u16::from_be_bytes([copy[12], copy[13]]) + u16::from(f == Family::V6);
        copy[10..12].copy_from_slice(&cancelling.to_be_bytes());
        assert_ne!(bench.keeps_complete_sum(&copy, tag), Some(false));
    }
}
