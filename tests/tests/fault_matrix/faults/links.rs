//! Interfaces and addresses change, Shoal's own and the host's.

use super::{Cause, Fault};
use crate::{
    judge::NoWay,
    lab::{NODES, sh},
    trial::Trial,
};
use anyhow::ensure;
use shoal_tests::probes::Kind;

pub(super) const ALL: &[Fault] = &[
    Fault {
        name: "shoal0-down",
        what: "`shoal0` is set down",
        cause: Cause::Required("shoal0"),
        inject: |trial| trial.once("ip link set shoal0 down"),
        ..Fault::USUAL
    },
    Fault {
        name: "shoal0-deleted",
        what: "`shoal0` is deleted",
        cause: Cause::Required("shoal0"),
        inject: |trial| trial.once("ip link delete shoal0"),
        ..Fault::USUAL
    },
    Fault {
        name: "veth-down",
        what: "The interfaces of all containers are set down",
        cause: Cause::Required("veth|interface|link"),
        inject: veths_down,
        ..Fault::USUAL
    },
    Fault {
        name: "uplink-down",
        what: "The uplink is down",
        cause: Cause::Required("node-down"),
        no_way: CUT_OFF,
        must_be_felt: true,
        inject: uplink_down,
        ..Fault::USUAL
    },
    Fault {
        name: "uplink-renamed",
        what: "The uplink is renamed",
        cause: Cause::Optional("eth0|ens3"),
        inject: uplink_renamed,
        ..Fault::USUAL
    },
    Fault {
        name: "address-lost",
        what: "The uplink loses its IPv4 address",
        cause: Cause::Required("node-down|address"),
        no_way: CUT_OFF,
        must_be_felt: true,
        inject: address_lost,
        ..Fault::USUAL
    },
    Fault {
        name: "second-card",
        what: "A second network card takes the default route",
        cause: Cause::Optional("eth1|default route"),
        inject: second_card,
        ..Fault::USUAL
    },
    Fault {
        name: "uplink-mtu",
        what: "The uplink's MTU drops to 1,300",
        cause: Cause::Required("small-mtu"),
        inject: uplink_mtu,
        ..Fault::USUAL
    },
];

/// What fails if node 2 has no network. Its containers can still use its own tasks.
const CUT_OFF: &[NoWay] = &[
    NoWay::At(Kind::Port, 2),
    NoWay::At(Kind::Route, 2),
    NoWay::At(Kind::Out, 2),
    NoWay::At(Kind::DnsOut, 2),
    NoWay::At(Kind::Db, 1),
    NoWay::At(Kind::Db, 3),
    NoWay::At(Kind::Long, 1),
    NoWay::At(Kind::Long, 2),
];

/// The kernel removes the default route with its interface or address.
const RESTORE_ROUTE: &str = "ip route replace default via 192.0.2.254";

fn veths_down(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    let listing = sh(trial.victim(), "ip -brief link")?;
    let names = listing.lines().filter_map(|line| line.split(['@', ' ']).next());
    let veths = Vec::from_iter(names.filter(|name| name.starts_with("shv-")));
    ensure!(!veths.is_empty(), "there is no container's interface in {listing}");
    let set =
        |state| format!("for link in {}; do ip link set $link {state}; done", veths.join(" "));
    trial.begin();
    trial.sh(&set("down"))?;
    trial.hold();
    trial.sh(&set("up"))
}

fn uplink_down(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    trial.begin();
    trial.sh("ip link set eth0 down")?;
    trial.hold();
    trial.sh(&format!("ip link set eth0 up; {RESTORE_ROUTE}"))
}

fn uplink_renamed(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    let address = trial.victim().addr6();
    trial.once(&format!(
        "ip link set eth0 down
         ip link set eth0 name ens3
         ip link set ens3 up
         ip address replace {address}/64 dev ens3 nodad
         {RESTORE_ROUTE}"
    ))
}

fn address_lost(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    let address = trial.victim().addr();
    trial.begin();
    trial.sh(&format!("ip address delete {address}/24 dev eth0"))?;
    trial.hold();
    trial.sh(&format!("ip address add {address}/24 dev eth0; {RESTORE_ROUTE}"))
}

fn second_card(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    let holder = trial.victim().holder();
    // The router must accept the first card's address on the second link, whatever it has inherited.
    let plug = format!(
        "ip link add eth1 type veth peer name eth1 netns {holder}
         for link in all eth1; do echo 0 >/proc/sys/net/ipv4/conf/$link/rp_filter; done
         ip address add 203.0.113.1/24 dev eth1
         ip link set eth1 up"
    );
    sh(trial.lab.cluster.wire(), &plug)?;
    trial.once(
        "ip address add 203.0.113.12/24 dev eth1
         ip link set eth1 up
         ip route replace default via 203.0.113.1",
    )
}

fn uplink_mtu(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    // A veth passes batches of segments whatever its MTU.
    for node in NODES {
        sh(trial.lab.node(node), "ip link set eth0 gso_max_segs 1")?;
    }
    trial.begin();
    trial.sh("ip link set eth0 mtu 1300")?;
    trial.hold();
    trial.sh("ip link set eth0 mtu 1500")
}
