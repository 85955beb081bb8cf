//! An engine whose device is deleted or down.

use crate::support::{DEVICE, Net, Node, eventually, pair};
use shoal_overlay::Engine;

#[test]
fn an_engine_whose_device_was_deleted_ends_so_that_another_can_be_started() {
    let net = Net::new(1);
    let node = Node::start(&net, 0);
    assert!(node.engine.is_running());
    node.ip(&format!("link del {DEVICE}"));
    eventually("it has ended", || !node.engine.is_running());
    drop(node);
    Node::start(&net, 0);
}

#[test]
fn a_node_whose_device_is_down_does_not_look_alive() {
    let net = Net::new(2);
    let [caller, callee] = pair(&net);
    assert!(caller.pings(callee.overlay4()));
    callee.ip(&format!("link set {DEVICE} down"));
    eventually("it is unresponsive", || {
        caller.gets_no_echo(callee.overlay4()) && caller.status_of(&callee).unresponsive
    });
    let received = caller.status_of(&callee).rx_packets;
    let refused = callee.drops("device_refused");
    eventually("more requests have arrived", || callee.drops("device_refused") >= refused + 2);
    assert_eq!(caller.status_of(&callee).rx_packets, received);
    callee.ip(&format!("link set {DEVICE} up"));
    eventually("it responds again", || !caller.status_of(&callee).unresponsive);
}
