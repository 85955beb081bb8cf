//! Time that the socket programs add to a `connect()`. Measured with UDP, which sends no packet.
//! With TCP the kernel's own work would hide the difference.

use super::{
    ground::Ground,
    program::{self, Size},
};
use crate::report::{Aim, Row, median};
use anyhow::ensure;
use shoal_lb::Caller;
use std::{
    net::{Ipv4Addr, SocketAddrV4, UdpSocket},
    process::Command,
    time::Instant,
};

/// Maximum additional nanoseconds for an address that is no VIP, and for a VIP.
const OTHER_AIM: f64 = 150.0;
const VIP_AIM: f64 = 350.0;
const ROUNDS: u32 = 41;
const CALLS: u32 = 5_000;
/// An address outside all networks.
const OTHER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);

pub(super) fn rows(runs: usize, quick: bool) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for services in [1, if quick { 1_000 } else { 10_000 }] {
        let size = Size { services, backends: 10 };
        let (mut other, mut vip) = (vec![], vec![]);
        for _ in 0..runs {
            let (a, b) = Ground::with(|ground| longer(ground, &size))?;
            other.push(a);
            vip.push(b);
        }
        for (what, ours, aim) in [("no VIP", other, OTHER_AIM), ("a VIP", vip, VIP_AIM)] {
            rows.push(Row {
                what: format!("connect() to {what} longer by, {services} services"),
                unit: "ns",
                ours: median(ours)?,
                aim: Aim::AtMost(aim),
            });
        }
    }
    Ok(rows)
}

/// Returns the additional nanoseconds of a call with the programs, for another address and for a
/// VIP.
///
/// The process alternately enters and leaves the programs' control group, for a few thousand calls
/// each. Other load on the machine changes more slowly than that.
fn longer(ground: &Ground, size: &Size) -> anyhow::Result<(f64, f64)> {
    for command in ["link set lo up", "route add local default dev lo"] {
        let done = Command::new("ip").args(command.split(' ')).status()?;
        ensure!(done.success(), "ip {command} failed");
    }
    let mut lb = ground.open()?;
    let mut table = program::table(size);
    let network = table.callers[0].network.clone();
    table.callers =
        vec![Caller { netns_cookie: ground.netns_cookie()?, task: "c".into(), network }];
    lb.apply(&table)?;
    let vip = program::vip(size.services / 2);
    let (mut other, mut to_vip) = (vec![], vec![]);
    for _ in 0..ROUNDS {
        let without = [call(OTHER)?, call(vip)?];
        ground.enter()?;
        let with = [call(OTHER)?, call(vip)?];
        ground.leave()?;
        other.push(with[0] - without[0]);
        to_vip.push(with[1] - without[1]);
    }
    let given: u64 = lb.counters()?.backends.values().map(|backend| backend.connections).sum();
    ensure!(given >= u64::from(CALLS * ROUNDS), "only {given} calls went to a backend");
    lb.release_pins()?;
    Ok((median(other)?.value, median(to_vip)?.value))
}

/// Returns the nanoseconds of a call on one socket.
fn call(to: Ipv4Addr) -> anyhow::Result<f64> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    let to = SocketAddrV4::new(to, 80);
    let start = Instant::now();
    for _ in 0..CALLS {
        socket.connect(to)?;
    }
    Ok(start.elapsed().as_nanos() as f64 / f64::from(CALLS))
}
