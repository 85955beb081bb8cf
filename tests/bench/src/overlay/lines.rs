//! Transfers and requests over emulated internet lines. A worker behind the line serves visitors
//! through the manager's published ports.

mod cubic;
mod home;
mod stream;
mod two_homes;
mod visitors;

use crate::report::{Aim, Measured, Row, median};
use anyhow::Context as _;
use home::{Home, Transfer};
use shoal_tests::{Cluster, Line};
use std::{collections::BTreeMap, time::Duration};
pub(crate) use stream::{receive_stream, send_streams};
use visitors::Latency;

/// Limits for a request during a transfer, as multiples of the idle line's time.
const MEDIAN_AIM: f64 = 1.3;
const P95_AIM: f64 = 2.0;
const WITHOUT_UDP_AIM: f64 = 2.5;
/// Minimum throughput, as a multiple of plain TCP's, of the line's rate and of wireguard-go's.
const PLAIN_AIM: f64 = 0.85;
const RATE_AIM: f64 = 0.75;
const WIREGUARD_GO_AIM: f64 = 8.0;

const MODEM: Line = Line {
    up: 20.0,
    down: 100.0,
    round_trip: Duration::from_millis(30),
    buffer: Duration::from_millis(300),
    loss: 0.0,
    swing: None,
};
const LOSSY: Line = Line {
    up: 50.0,
    down: 50.0,
    round_trip: Duration::from_millis(60),
    buffer: Duration::from_millis(100),
    loss: 0.005,
    swing: None,
};
const FIBRE: Line = Line {
    up: 1_000.0,
    down: 1_000.0,
    round_trip: Duration::from_millis(10),
    buffer: Duration::from_millis(20),
    loss: 0.0,
    swing: None,
};
const MOBILE: Line = Line {
    up: 30.0,
    down: 80.0,
    round_trip: Duration::from_millis(45),
    buffer: Duration::from_millis(500),
    loss: 0.0,
    swing: Some(Duration::from_secs(2)),
};
const OVERSEAS: Line = Line {
    up: 100.0,
    down: 100.0,
    round_trip: Duration::from_millis(150),
    buffer: Duration::from_millis(50),
    loss: 0.001,
    swing: None,
};

/// One transfer's figures in all runs.
#[derive(Default)]
struct Runs {
    megabits: Vec<f64>,
    latencies: Vec<Latency>,
}

/// Everything that was measured on one line.
struct Results {
    name: &'static str,
    idle: Vec<Latency>,
    transfers: BTreeMap<Transfer, Runs>,
}

struct Plan<'a> {
    home: &'a Home<'a>,
    runs: usize,
    length: Duration,
}

pub(super) fn rows(runs: usize, quick: bool) -> anyhow::Result<Vec<Row>> {
    let between_homes = two_homes::row(MODEM, runs, quick)?;
    let _allowed = cubic::Allowed::new()?;
    let cluster = Cluster::builder().nodes(2).clients(1).without_daemons().start()?;
    let home = Home::start(&cluster)?;
    let plan = Plan { home: &home, runs, length: Duration::from_secs(if quick { 5 } else { 8 }) };
    let mut rows = Vec::new();

    let loads = [Transfer::Download, Transfer::VolumeMove, Transfer::EightDownloads];
    rows.extend(plan.beside_requests("20 Mbit/s, 30 ms", MODEM, &loads)?);
    rows.extend(plan.with_loss()?);
    for (name, line) in [
        ("1 Gbit/s, 10 ms", FIBRE),
        ("15 to 30 Mbit/s, 45 ms", MOBILE),
        ("100 Mbit/s, 150 ms, 0.1 % loss", OVERSEAS),
    ] {
        rows.extend(plan.beside_requests(name, line, &[Transfer::Download])?);
    }

    home.block_udp()?;
    let results = plan.measure("20 Mbit/s, 30 ms, no UDP", MODEM, &[Transfer::Download])?;
    rows.push(results.delay(Transfer::Download, "median", |of| of.median, WITHOUT_UDP_AIM)?);
    rows.push(between_homes);
    Ok(rows)
}

impl Plan<'_> {
    fn beside_requests(
        &self,
        name: &'static str,
        line: Line,
        loads: &[Transfer],
    ) -> anyhow::Result<Vec<Row>> {
        let results = self.measure(name, line, &[&[Transfer::PlainTcp], loads].concat())?;
        let plain = results.megabits(Transfer::PlainTcp)?;
        let mut rows = Vec::new();
        for &load in loads {
            rows.push(results.delay(load, "median", |of| of.median, MEDIAN_AIM)?);
            rows.push(results.delay(load, "p95", |of| of.p95, P95_AIM)?);
            rows.push(results.throughput(load, "plain TCP", plain.clone(), PLAIN_AIM)?);
        }
        let mut for_comparison =
            results.delay(Transfer::PlainTcp, "median", |of| of.median, 0.0)?;
        for_comparison.aim = Aim::Shown { peer: Some(results.idle(|of| of.median)?) };
        rows.push(for_comparison);
        Ok(rows)
    }

    fn with_loss(&self) -> anyhow::Result<Vec<Row>> {
        let loads = [Transfer::Download, Transfer::VolumeMove, Transfer::GrpcStream];
        let all = [&loads[..], &[Transfer::PlainTcp, Transfer::WireguardGo]].concat();
        let results = self.measure("50 Mbit/s, 60 ms, 0.5 % loss", LOSSY, &all)?;
        let rate = median(vec![LOSSY.up; self.runs])?;
        let mut rows = Vec::new();
        for load in loads {
            rows.push(results.throughput(load, "the line's rate", rate.clone(), RATE_AIM)?);
        }
        for (peer, least) in
            [(Transfer::PlainTcp, PLAIN_AIM), (Transfer::WireguardGo, WIREGUARD_GO_AIM)]
        {
            let theirs = results.megabits(peer)?;
            rows.push(results.throughput(Transfer::Download, peer.name(), theirs, least)?);
        }
        Ok(rows)
    }

    fn measure(
        &self,
        name: &'static str,
        line: Line,
        transfers: &[Transfer],
    ) -> anyhow::Result<Results> {
        let _emulated = self.home.connect(line)?;
        let mut results = Results { name, idle: Vec::new(), transfers: BTreeMap::new() };
        for _ in 0..self.runs {
            results.idle.push(self.home.idle().with_context(|| format!("{name}: idle"))?);
            for &transfer in transfers {
                let run = self.home.transfer(transfer, line, self.length);
                let run = run.with_context(|| format!("{name}: {}", transfer.name()))?;
                let runs = results.transfers.entry(transfer).or_default();
                runs.megabits.push(run.result);
                runs.latencies.push(run.latency);
            }
        }
        Ok(results)
    }
}

impl Results {
    fn megabits(&self, transfer: Transfer) -> anyhow::Result<Measured> {
        median(self.transfers[&transfer].megabits.clone())
    }

    fn idle(&self, figure: fn(&Latency) -> f64) -> anyhow::Result<Measured> {
        median(self.idle.iter().map(figure).collect())
    }

    fn delay(
        &self,
        transfer: Transfer,
        statistic: &str,
        figure: fn(&Latency) -> f64,
        most: f64,
    ) -> anyhow::Result<Row> {
        let during = transfer.name();
        Ok(Row {
            what: format!("{}: a request during {during}, {statistic}, against idle", self.name),
            unit: "ms",
            ours: median(self.transfers[&transfer].latencies.iter().map(figure).collect())?,
            aim: Aim::RatioAtMost { peer: self.idle(figure)?, most },
        })
    }

    fn throughput(
        &self,
        transfer: Transfer,
        against: &str,
        peer: Measured,
        least: f64,
    ) -> anyhow::Result<Row> {
        Ok(Row {
            what: format!("{}: {}, against {against}", self.name, transfer.name()),
            unit: "Mbit/s",
            ours: self.megabits(transfer)?,
            aim: Aim::Ratio { peer, least },
        })
    }
}
