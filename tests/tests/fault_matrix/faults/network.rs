//! The network between the nodes drops packets, or changes a node's address.

use super::{ALL_OF_NODE_2, Cause, ENTRANCES_OF_NODE_2, Fault};
use crate::{
    lab::{Shape, VICTIM, index},
    trial::Trial,
};
use shoal_tests::probes::OUTSIDE;
use std::{fs, thread, time::Duration};

pub(super) const ALL: &[Fault] = &[
    Fault {
        name: "udp-busy",
        what: "UDP is blocked while the node is busy",
        cause: Cause::Required("port-blocked"),
        inject: |trial| dropping(trial, &[UDP_FROM_NODE_2, UDP_TO_NODE_2]),
        ..Fault::USUAL
    },
    Fault {
        name: "udp-one-way",
        what: "UDP is blocked towards the node",
        cause: Cause::Required("port-blocked"),
        inject: |trial| dropping(trial, &[UDP_TO_NODE_2]),
        ..Fault::USUAL
    },
    Fault {
        name: "udp-idle",
        what: "UDP is blocked while the node is idle, and other nodes call it 5 s later",
        cause: Cause::Required("port-blocked"),
        no_way: ENTRANCES_OF_NODE_2,
        inject: udp_idle,
        ..Fault::USUAL
    },
    Fault {
        name: "partition",
        what: "Nodes 2 and 3 cannot reach each other",
        cause: Cause::Required("port-blocked.*relay"),
        inject: |trial| {
            dropping(trial, &["iifname node2 oifname node3", "iifname node3 oifname node2"])
        },
        ..Fault::USUAL
    },
    Fault {
        name: "loss",
        what: "20% of the packets to the node are lost",
        cause: Cause::Required("packet-loss"),
        no_way: ALL_OF_NODE_2,
        inject: |trial| dropping(trial, &["oifname node2 numgen random mod 100 < 20"]),
        ..Fault::USUAL
    },
    Fault {
        name: "nat-redial",
        what: "The node's NAT router gets another address and forgets its connections",
        shape: Shape::Nat,
        inject: nat_redial,
        ..Fault::USUAL
    },
];

/// All datagrams except DNS.
const UDP_FROM_NODE_2: &str = "iifname node2 udp sport > 53 udp dport > 53";
const UDP_TO_NODE_2: &str = "oifname node2 udp sport > 53 udp dport > 53";

fn dropping(trial: &mut Trial<'_>, matches: &[&str]) -> anyhow::Result<()> {
    trial.begin();
    trial.switch().drop(matches)?;
    trial.hold();
    trial.switch().pass()
}

fn udp_idle(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    /// After this time without traffic, nodes no longer test their paths to each other.
    const IDLE: Duration = Duration::from_secs(45);
    const UNNOTICED: Duration = Duration::from_secs(5);
    let files = &trial.lab.files;
    let callers = [1, 3].map(|node| files.rest(node));
    let others = [VICTIM, OUTSIDE].map(|node| files.rest(node));
    callers.iter().chain(&others).try_for_each(|rest| fs::write(rest, ""))?;
    thread::sleep(IDLE);
    trial.switch().drop(&[UDP_FROM_NODE_2, UDP_TO_NODE_2])?;
    thread::sleep(UNNOTICED);
    trial.begin();
    callers.iter().try_for_each(fs::remove_file)?;
    trial.hold();
    trial.switch().pass()?;
    Ok(others.iter().try_for_each(fs::remove_file)?)
}

fn nat_redial(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    /// The last byte of an address that no host has.
    const NEW_ADDRESS: u8 = 32;
    trial.begin();
    trial.lab.cluster.reconnect_router(index(VICTIM), NEW_ADDRESS)
}
