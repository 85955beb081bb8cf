//! The HTTP proxy, compared with nginx, HAProxy and Traefik. Each has one thread for requests, and
//! shares the loopback of a network namespace with the client and the backend.

mod loads;
mod proxies;

use crate::{
    report::{Aim, Measured, Row, middle},
    usage::cpu_seconds,
};
use anyhow::Context as _;
use loads::Load;
use proxies::{Ground, Kind, Ports};
use shoal_http::Tuning;
use shoal_tests::in_network_of;
use std::{
    collections::BTreeMap,
    io::Read as _,
    process::{Command, ExitCode, Stdio},
};

/// Routes, each with a service and a certificate of its own, in the large table.
const ROUTES: usize = 5_000;

/// The proxies in the order of their turns, with what is measured of each.
const TURNS: [(Kind, &[Load]); 5] = [
    (Kind::Shoal(ROUTES), &[Load::Http1, Load::Http2]),
    (Kind::Shoal(1), &[Load::Idle, Load::Http1, Load::Http2, Load::Handshakes]),
    (Kind::Nginx, &[Load::Idle, Load::Http1, Load::Http2, Load::Handshakes]),
    (Kind::Haproxy, &[Load::Http1, Load::Http2]),
    (Kind::Traefik, &[Load::Http1, Load::Http2]),
];

type Round = BTreeMap<(Kind, Load), f64>;

/// Is Shoal's proxy.
pub(crate) fn serve(config: &str) -> ExitCode {
    // Without a subscriber, as `shoal` has one, the libraries' spans would take a slower way.
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    shoal_http::serve_with(config, Tuning { workers: 1, ..Tuning::default() })
}

pub(crate) fn run(quick: bool) -> anyhow::Result<Vec<Row>> {
    let (runs, seconds) = if quick { (1, 1) } else { (5, 4) };
    let mut holder = Command::new("unshare");
    holder.args(["--net", "sh", "-c", "ip link set lo up && echo && read -r end"]);
    let mut holder = holder.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let is_up = holder.stdout.take().expect("it is piped").read_exact(&mut [0]);
    let rounds = is_up.context("cannot create a namespace: run this as root").and_then(|()| {
        in_network_of(holder.id(), || {
            let ground = Ground::new(ROUTES)?;
            (0..runs).map(|_| round(&ground, seconds)).collect()
        })?
    });
    holder.wait()?;
    let rounds: Vec<Round> = rounds?;

    let (ours, large) = (Kind::Shoal(1), Kind::Shoal(ROUTES));
    let row = |what: &str, load, ours, peers: &[Kind], aim: &dyn Fn(Measured) -> Aim| {
        let best =
            |round: &Round| peers.iter().map(|peer| round[&(*peer, load)]).fold(0.0, f64::max);
        let [ours, peer] = middle(rounds.iter().map(|r| [r[&(ours, load)], best(r)]).collect())?;
        let unit = if load == Load::Idle { "KiB" } else { "for a second of CPU time" };
        anyhow::Ok(Row { what: what.to_owned(), unit, ours, aim: aim(peer) })
    };
    let least = |least| move |peer| Aim::Ratio { peer, least };
    let mut rows = Vec::new();
    for (name, load, of_traefik) in
        [("HTTP/1.1", Load::Http1, 4.0), ("HTTP/2 over TLS", Load::Http2, 5.0)]
    {
        let what = |more| format!("requests, {name}{more}");
        let (better, many) =
            (" (peer: the better of nginx and HAProxy)", ", 5,000 routes (peer: one route)");
        rows.push(row(&what(better), load, ours, &[Kind::Nginx, Kind::Haproxy], &least(1.0))?);
        rows.push(row(
            &what(" (peer: Traefik)"),
            load,
            ours,
            &[Kind::Traefik],
            &least(of_traefik),
        )?);
        rows.push(row(&what(many), load, large, &[ours], &least(0.95))?);
    }
    let what = "new TLS connections (peer: nginx)";
    rows.push(row(what, Load::Handshakes, ours, &[Kind::Nginx], &least(1.5))?);
    let what = "memory for each of 5,000 idle TLS connections (peer: nginx)";
    rows.push(row(what, Load::Idle, ours, &[Kind::Nginx], &|peer| Aim::RatioAtMost {
        peer,
        most: 1.0,
    })?);
    rows.push(crate::control::route_change(runs)?);
    Ok(rows)
}

/// Starts each proxy anew, and measures it. They take turns of a second, as the machine's speed changes.
fn round(ground: &Ground, seconds: usize) -> anyhow::Result<Round> {
    let mut proxies = Vec::new();
    for (number, (kind, loads)) in (0..).zip(TURNS) {
        let ports = Ports::new(number);
        let proxy = ground.start(kind, ports).with_context(|| format!("cannot start {kind:?}"))?;
        proxies.push((kind, loads, ports, proxy));
    }
    let mut round = Round::new();
    let measured = |load| proxies.iter().filter(move |(_, loads, ..)| loads.contains(&load));
    for (kind, _, ports, proxy) in measured(Load::Idle) {
        let kib = loads::idle(proxy.pid(), *ports).with_context(|| format!("idle at {kind:?}"))?;
        round.insert((*kind, Load::Idle), kib);
    }
    for (load, send) in loads::SENDERS {
        let mut sums = BTreeMap::<Kind, [f64; 2]>::new();
        for turn in 0..=seconds {
            for (kind, _, ports, proxy) in measured(load) {
                let before = cpu_seconds(proxy.pid())?;
                let requests = send(*ports).with_context(|| format!("{load:?} at {kind:?}"))?;
                // The first turn warms up.
                if turn > 0 {
                    let [all, cpu] = sums.entry(*kind).or_default();
                    *all += requests;
                    *cpu += cpu_seconds(proxy.pid())? - before;
                }
            }
        }
        round.extend(sums.into_iter().map(|(kind, [all, cpu])| ((kind, load), all / cpu)));
    }
    Ok(round)
}
