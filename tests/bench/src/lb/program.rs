//! Time to write the kernel's tables: 10,000 services, then one more backend.

use super::ground::{Ground, nft};
use crate::report::{Aim, Row, median};
use anyhow::{Context as _, ensure};
use shoal_lb::{BackendEntry, Caller, EndpointEntry, LbTable, VipEntry};
use std::{fmt::Write as _, net::Ipv4Addr, process::Command, time::Instant};

const NETWORK: &str = "bench";
/// Maximum time for all services in seconds, and for one update in milliseconds.
const ALL_AIM: f64 = 0.5;
const CHANGE_AIM: f64 = 1.0;

pub(super) struct Size {
    pub(super) services: u32,
    pub(super) backends: u32,
}

pub(super) fn rows(runs: usize, quick: bool) -> anyhow::Result<Vec<Row>> {
    let size = Size { services: if quick { 1_000 } else { 10_000 }, backends: 10 };
    let (mut all, mut change, mut nft_all, mut nft_change) = (vec![], vec![], vec![], vec![]);
    for _ in 0..runs {
        let (a, c) = Ground::with(|ground| ours(ground, &size))?;
        all.push(a);
        change.push(c);
        let (a, c) = Ground::with(|_| nftables(&size))?;
        nft_all.push(a);
        nft_change.push(c);
    }
    let Size { services, backends } = size;
    let what = format!("{services} services of {backends} backends written");
    Ok(vec![
        Row { what: what.clone(), unit: "s", ours: median(all)?, aim: Aim::AtMost(ALL_AIM) },
        Row {
            what: "the same by one nftables map".to_owned(),
            unit: "s",
            ours: median(nft_all)?,
            aim: Aim::Shown { peer: None },
        },
        Row {
            what: format!("one backend more among {services} services"),
            unit: "ms",
            ours: median(change)?,
            aim: Aim::AtMost(CHANGE_AIM),
        },
        Row {
            what: "the same by one nftables map".to_owned(),
            unit: "ms",
            ours: median(nft_change)?,
            aim: Aim::Shown { peer: None },
        },
    ])
}

/// Returns the time for all services in seconds, and for one more backend in milliseconds.
fn ours(ground: &Ground, size: &Size) -> anyhow::Result<(f64, f64)> {
    let mut lb = ground.open()?;
    lb.apply(&LbTable::default())?;
    let mut table = table(size);
    let start = Instant::now();
    let changes = lb.apply(&table)?;
    let all = start.elapsed().as_secs_f64();
    ensure!(changes > (size.services * size.backends) as usize, "only {changes} changes");
    let service = size.services / 2;
    let before = one(&table, service);
    add(&mut table, service, size.backends);
    let after = one(&table, service);
    let start = Instant::now();
    let changes = lb.apply_incremental(&before, &after)?.context("the service stands alone")?;
    let change = start.elapsed().as_secs_f64() * 1e3;
    ensure!((3..50).contains(&changes), "{changes} changes for one backend");
    lb.release_pins()?;
    Ok((all, change))
}

/// Returns a table of services whose tasks are on other nodes. A local client shares their network.
pub(super) fn table(size: &Size) -> LbTable {
    let mut table = LbTable::default();
    table.callers.push(Caller { netns_cookie: 1, task: String::new(), network: NETWORK.into() });
    for service in 0..size.services {
        table.vips.push(VipEntry {
            service: format!("service{service}"),
            network: NETWORK.into(),
            address: vip(service).into(),
            backends: Vec::new(),
        });
        (0..size.backends).for_each(|backend| add(&mut table, service, backend));
    }
    table
}

/// Returns the part of the table for one service.
fn one(table: &LbTable, service: u32) -> LbTable {
    let vip = table.vips[service as usize].clone();
    let own = |address| vip.backends.iter().any(|backend| backend.address == address);
    let endpoints = table.endpoints.iter().filter(|e| own(e.address)).cloned().collect();
    LbTable { endpoints, vips: vec![vip.clone()], ..LbTable::default() }
}

fn add(table: &mut LbTable, service: u32, backend: u32) {
    let address = backend_address(service, backend).into();
    let task = format!("task{service}.{backend}");
    let network = NETWORK.to_owned();
    table.vips[service as usize].backends.push(BackendEntry { task: task.clone(), address });
    table.endpoints.push(EndpointEntry { address, network, task: Some(task), local: None });
}

pub(super) fn vip(service: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 1, 0, 0).to_bits() + service)
}

fn backend_address(service: u32, backend: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 128, 0, 0).to_bits() + service * 16 + backend)
}

/// The fastest configuration of nftables: one map for all services. Its size does not affect the
/// cost per packet.
fn nftables(size: &Size) -> anyhow::Result<(f64, f64)> {
    let mut rules = format!(
        "table ip bench {{\n map backends {{\n  typeof ip daddr . numgen random mod {} : ip daddr\n  \
         elements = {{\n",
        size.backends
    );
    for service in 0..size.services {
        for backend in 0..size.backends {
            let to = backend_address(service, backend);
            writeln!(rules, "   {} . {backend} : {to},", vip(service))?;
        }
    }
    write!(
        rules,
        "  }}\n }}\n chain prerouting {{\n  type nat hook prerouting priority dstnat;\n  dnat to ip \
         daddr . numgen random mod {} map @backends\n }}\n}}\n",
        size.backends
    )?;
    let start = Instant::now();
    nft(Command::new("nft"), &rules)?;
    let all = start.elapsed().as_secs_f64();
    let one = format!(
        "add element ip bench backends {{ {} . 0 : {} }}\n",
        vip(size.services),
        backend_address(size.services, 0)
    );
    let start = Instant::now();
    nft(Command::new("nft"), &one)?;
    Ok((all, start.elapsed().as_secs_f64() * 1e3))
}
