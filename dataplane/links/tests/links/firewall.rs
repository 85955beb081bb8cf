//! Shoal's nftables rules on a host whose loopback device has no eBPF program.
use crate::sockets::isolated;
use shoal_links::{EgressRule, PriorityTag, set_egress_rule, set_firewall_rules};
use shoal_test_support::{PATIENCE, eventually};
use socket2::{Domain, Socket, Type};
use std::{
    net::{SocketAddr, UdpSocket},
    process::Command,
};

const TAG: PriorityTag = PriorityTag { mask: 0xfc00_0000, value: 0xd000_0000 };
const EGRESS: EgressRule = EgressRule { tag: TAG, next_hop_at: 2, interface_at: 8 };
const IPV4: &str = "192.0.2.2:9";
const IPV6: &str = "[2001:db8::2]:9";

/// Packets sent by `near` arrive on `far` with the tag. Their link header names 127.0.0.1 as the next
/// hop, and the loopback device as the interface.
///
/// Keep the rate limit: without it, a packet that circles takes every core of the machine.
const HOST: &str = "
    nft 'table inet guard {
        counter copies {}
        chain first {
            type filter hook prerouting priority -2147483648
            iif lo udp dport 9 counter name copies limit rate over 10/second burst 20 packets drop
            iifname far udp dport 9 meta priority set d000:2
        }
    }'
    ip link add near address 02:00:01:00:00:00 type veth peer name far
    ip link set near up
    ip link set far up
    sysctl -q net.ipv4.conf.far.accept_local=1 net.ipv4.conf.far.rp_filter=0 net.ipv4.conf.all.rp_filter=0
    ip address add 192.0.2.1/24 dev near
    ip address add 192.0.2.2/24 dev far
    ip address add 2001:db8::1/64 dev near nodad
    ip address add 2001:db8::2/64 dev far nodad
    ip neighbour add 192.0.2.2 lladdr 01:00:7f:00:00:01 dev near
    ip neighbour add 2001:db8::2 lladdr 01:00:7f:00:00:01 dev near";

/// Chains of one rule that matches its own copies, as releases up to 0.6.0 leave them.
const RELEASED: &str = "
    nft 'table ip shoal { chain input {
        type filter hook input priority 2147483646; meta priority d000:2 dup to 127.0.0.1 device lo drop
    }; }'
    nft 'table ip shoal_egress { chain prerouting {
        type filter hook prerouting priority -2147483647; meta priority d000:2 dup to 127.0.0.1 device lo drop
    }; }'";

fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// How often a tagged packet has arrived on the loopback device.
fn copies() -> u64 {
    let listed = shell("nft list counter inet guard copies");
    let mut words = listed.split_whitespace().skip_while(|word| *word != "packets");
    words.nth(1).unwrap().parse().unwrap()
}

/// Sends one tagged packet, and checks that it is copied once and that no server gets the copy.
fn assert_one_copy(to: &str) {
    let to: SocketAddr = to.parse().unwrap();
    let server = Socket::new(Domain::IPV6, Type::DGRAM, None).unwrap();
    // A child of another test may hold the last call's socket until it has started its program.
    server.set_reuse_address(true).unwrap();
    server.bind(&"[::]:9".parse::<SocketAddr>().unwrap().into()).unwrap();
    let server = UdpSocket::from(server);
    server.set_read_timeout(Some(PATIENCE)).unwrap();
    let before = copies();
    let client = Socket::new(Domain::for_address(to), Type::DGRAM, None).unwrap();
    client.bind_device(Some(b"near")).unwrap();
    client.send_to(b"tagged", &to.into()).unwrap();
    eventually("the packet is copied", || copies() > before);
    assert_eq!(copies() - before, 1, "the copy has circled");

    server.send_to(b"plain", "[::1]:9").unwrap();
    let mut received = [0; 8];
    let length = server.recv(&mut received).unwrap();
    assert_eq!(&received[..length], b"plain");
}

#[test]
fn an_admitted_packet_is_copied_only_once() {
    isolated("admitted", || {
        shell(HOST);
        set_firewall_rules(Some(TAG)).unwrap();
        assert_one_copy(IPV4);
        assert_one_copy(IPV6);
    });
}

#[test]
fn a_packet_that_leaves_by_the_loopback_device_is_copied_only_once() {
    isolated("leaving", || {
        shell(HOST);
        set_egress_rule(Some(EGRESS)).unwrap();
        assert_one_copy(IPV4);
    });
}

#[test]
fn the_rules_of_an_earlier_release_are_replaced_once() {
    isolated("released", || {
        shell(HOST);
        shell(RELEASED);
        let set_all = || {
            set_firewall_rules(Some(TAG)).unwrap();
            set_egress_rule(Some(EGRESS)).unwrap();
            shell("nft --handle list table ip shoal; nft --handle list table ip shoal_egress")
        };
        let replaced = set_all();
        assert!(!replaced.contains("d000:2 dup"), "{replaced}");
        assert_eq!(set_all(), replaced);
    });
}
