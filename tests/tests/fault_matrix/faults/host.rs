//! Other programs change the host's firewall and settings.

use super::{Cause, ENTRANCES_OF_NODE_2, Fault};
use crate::{judge::NoWay, lab::sh, trial::Trial};
use anyhow::ensure;
use shoal_tests::probes::Kind;
use std::{thread, time::Duration};

pub(super) const ALL: &[Fault] = &[
    Fault {
        name: "nft-flush",
        what: "`nft flush ruleset`",
        inject: |trial| trial.once("nft flush ruleset"),
        ..Fault::USUAL
    },
    Fault {
        name: "firewall-reload",
        what: "A firewall that admits Shoal's ports is reloaded",
        inject: firewall_reload,
        ..Fault::USUAL
    },
    Fault {
        name: "firewall-drop",
        what: "A firewall admits only SSH",
        cause: Cause::Required("port-closed|port-blocked"),
        no_way: ENTRANCES_OF_NODE_2,
        must_be_felt: true,
        inject: firewall_drop,
        ..Fault::USUAL
    },
    Fault {
        name: "sysctl-forward",
        what: "`ip_forward` is turned off",
        cause: Cause::Optional("forwarding"),
        inject: forwarding_off,
        ..Fault::USUAL
    },
    Fault {
        name: "sysctl-rp-filter",
        what: "`rp_filter` becomes strict on all interfaces",
        cause: Cause::Optional("rp_filter"),
        inject: |trial| {
            trial.once("for file in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 1 >$file; done")
        },
        ..Fault::USUAL
    },
    Fault {
        name: "foreign-routes",
        what: "A network manager removes all routes and rules that are not its own",
        cause: Cause::Optional("route|rule"),
        inject: foreign_routes,
        ..Fault::USUAL
    },
    Fault {
        name: "qdisc",
        what: "A traffic shaper replaces the uplink's qdiscs",
        inject: qdisc,
        ..Fault::USUAL
    },
    Fault {
        name: "conntrack-full",
        what: "The conntrack table is full, imitated by rules",
        // The kernel's own table is not full, so the node has nothing to find.
        cause: Cause::Optional("conntrack"),
        no_way: &[NoWay::At(Kind::Port, 2), NoWay::At(Kind::Route, 2), NoWay::At(Kind::DnsOut, 2)],
        must_be_felt: true,
        inject: conntrack_full,
        ..Fault::USUAL
    },
];

/// The time for conntrack to learn the existing flows, after the first rule that uses it.
const SETTLING: Duration = Duration::from_secs(5);

/// Returns a script that replaces all rules by a firewall which drops by default.
fn firewall(further_rules: &str) -> String {
    format!(
        "nft 'flush ruleset
        table inet filter {{
            chain input {{
                type filter hook input priority 0; policy drop
                iif lo accept
                ct state established,related accept
                meta l4proto {{ icmp, ipv6-icmp }} accept
                tcp dport 22 accept
                {further_rules}
            }}
            chain forward {{ type filter hook forward priority 0; policy drop; }}
        }}'"
    )
}

fn firewall_reload(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    let load = firewall("tcp dport { 80, 443, 2377, 8080 } accept; udp dport 51820 accept");
    trial.sh(&load)?;
    thread::sleep(SETTLING);
    trial.once(&load)
}

fn firewall_drop(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    trial.begin();
    trial.sh(&firewall(""))?;
    trial.hold();
    trial.sh("nft delete table inet filter")
}

fn forwarding_off(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    // Only a change of this value resets the setting of each interface.
    trial.sh("echo 1 >/proc/sys/net/ipv4/ip_forward")?;
    thread::sleep(Duration::from_secs(1));
    trial.once("echo 0 >/proc/sys/net/ipv4/ip_forward")
}

/// As systemd-networkd does. A route can disappear with another one, so not each removal must succeed.
fn foreign_routes(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    const SCRIPT: &str = r#"
        for family in -4 -6; do
            ip $family -o route show table all | grep -vE 'dev eth0|proto kernel' |
                sed 's/ linkdown//' | while read -r route; do
                    if ip $family route del $route; then echo "$route"; fi
                done
            ip $family rule | grep -vE '^(0|32766|32767):' | cut -d: -f1 | while read -r rule; do
                ip $family rule del pref $rule
            done
        done"#;
    trial.begin();
    let removed = sh(trial.victim(), SCRIPT)?;
    ensure!(!removed.is_empty(), "no route was removed");
    Ok(())
}

fn qdisc(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    trial.once(
        "for qdisc in root ingress clsact; do tc qdisc del dev eth0 $qdisc || true; done
         tc qdisc replace dev eth0 root tbf rate 1gbit burst 1m latency 50ms
         tc qdisc add dev eth0 ingress",
    )
}

/// The table's size is a setting of the whole machine, so rules drop what a full table would drop.
fn conntrack_full(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    trial.sh("nft 'table inet full {
        chain in { type filter hook prerouting priority -199; ct state new counter; }
        chain out { type filter hook output priority -199; ct state new counter; }
    }'")?;
    thread::sleep(SETTLING);
    trial.begin();
    trial.sh(
        "nft 'add rule inet full in ct state new drop; add rule inet full out ct state new drop'",
    )?;
    trial.hold();
    trial.sh("nft delete table inet full")
}
