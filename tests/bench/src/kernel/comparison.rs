//! Runs workloads on all sides in turn, and makes rows of the results.

use super::{
    Options,
    counters::{segments, with_cpu_seconds},
    sides::{Kind, Side},
};
use crate::report::{Aim, Row, middle};
use anyhow::{Context as _, ensure};
use clap::ValueEnum as _;
use std::collections::BTreeMap;

/// Makes one turn. It gets the side's last rate, if there is one.
pub(super) type Client = Box<dyn Fn(&Side, Option<f64>) -> anyhow::Result<Turn>>;

pub(super) struct Workload {
    /// Words with hyphens. The first names its server.
    pub(super) name: String,
    /// Of the rate, and of the CPU time.
    pub(super) units: [&'static str; 2],
    /// Starts the server, and waits for it.
    pub(super) serve: fn(&Side) -> anyhow::Result<()>,
    pub(super) client: Client,
    /// Whether the client cannot stop by time, and chooses its amount by the last rate. Then a short
    /// turn that does not count comes first.
    pub(super) needs_rate: bool,
    /// Of each side in one run.
    pub(super) turns: usize,
    /// What Shoal with its defaults is to reach against other sides.
    pub(super) aims: Vec<(Kind, Least)>,
}

/// The least ratio of two rates.
#[derive(Clone, Copy)]
pub(super) enum Least {
    Ratio(f64),
    /// A loss counts only if every run shows it.
    WithinSpread,
}

/// What a client reports.
pub(super) struct Turn {
    /// Requests, connections or Gbit.
    pub(super) count: f64,
    pub(super) rate: f64,
    pub(super) p99_micros: Option<f64>,
}

impl Turn {
    /// From the microseconds that each request took.
    pub(super) fn of_times(mut times: Vec<f64>, rate: f64) -> Turn {
        times.sort_by(f64::total_cmp);
        Turn {
            count: times.len() as f64,
            rate,
            p99_micros: times.get(times.len() * 99 / 100).copied(),
        }
    }
}

/// What one side has reached in one workload. The lists have a value for each turn.
#[derive(Default)]
struct Results {
    rates: Vec<f64>,
    p99_micros: Vec<f64>,
    cpu_micros: Vec<f64>,
    /// As [`segments`] returns them.
    segments: [f64; 3],
}

/// Shoal's sides, each with one that it is compared with.
const PAIRS: [(Kind, Kind); 5] = [
    (Kind::Default, Kind::Vxlan),
    (Kind::Engine, Kind::Vxlan),
    (Kind::Trusted, Kind::Vxlan),
    (Kind::Default, Kind::Engine),
    (Kind::Default, Kind::Earlier),
];

/// The rates of all workloads come first, as they have the aims.
pub(super) fn rows(
    mut workloads: Vec<Workload>,
    options: &Options,
    runs: usize,
) -> anyhow::Result<Vec<Row>> {
    let Options { only, sides: chosen, .. } = options;
    let names = Vec::from_iter(workloads.iter().map(|workload| workload.name.as_str())).join(", ");
    for name in only {
        ensure!(workloads.iter().any(|workload| workload.is(name)), "{name} is none of {names}");
    }
    workloads.retain(|workload| only.is_empty() || only.iter().any(|name| workload.is(name)));
    let mut kinds = Kind::value_variants().to_vec();
    kinds.retain(|kind| match chosen.is_empty() {
        true => *kind != Kind::Earlier || crate::earlier_program().is_some(),
        false => chosen.contains(kind),
    });
    kinds.retain(|kind| workloads.iter().any(|workload| workload.runs_on(*kind)));
    ensure!(
        PAIRS.iter().any(|(ours, peer)| kinds.contains(ours) && kinds.contains(peer)),
        "these sides are not compared with each other: add `default` or `vxlan`"
    );
    let mut sides = kinds.into_iter().map(Side::start).collect::<anyhow::Result<Vec<_>>>()?;
    let (mut rates, mut details, mut last_server) = (Vec::new(), Vec::new(), None);
    for workload in &workloads {
        let mut sides = Vec::from_iter(sides.iter_mut().filter(|side| workload.runs_on(side.kind)));
        let server = workload.name.split('-').next();
        if last_server.replace(server) != Some(server) {
            sides.iter().try_for_each(|side| (workload.serve)(side))?;
        }
        let results = workload.measure(&mut sides, runs).context(workload.name.clone())?;
        rates.extend(workload.rates(&results)?);
        details.extend(workload.details(&results)?);
    }
    sides.iter().try_for_each(Side::check_path)?;
    rates.extend(details);
    Ok(rates)
}

impl Workload {
    /// Whether its name begins with these words.
    fn is(&self, words: &str) -> bool {
        format!("{}-", self.name).starts_with(&format!("{words}-"))
    }

    fn aim_against(&self, peer: Kind) -> Option<Least> {
        self.aims.iter().find(|(kind, _)| *kind == peer).map(|(_, least)| *least)
    }

    fn runs_on(&self, kind: Kind) -> bool {
        kind != Kind::Earlier || self.aim_against(kind).is_some()
    }

    fn measure(
        &self,
        sides: &mut [&mut Side],
        runs: usize,
    ) -> anyhow::Result<BTreeMap<Kind, Results>> {
        let mut all = BTreeMap::<_, Results>::new();
        for _ in 0..runs * self.turns {
            for side in sides.iter_mut() {
                let results = all.entry(side.kind).or_default();
                side.warm_up()?;
                self.turn(side, results).context(side.kind.name())?;
            }
        }
        Ok(all)
    }

    fn turn(&self, side: &Side, results: &mut Results) -> anyhow::Result<()> {
        let expected = match results.rates.last() {
            None if self.needs_rate => Some((self.client)(side, None)?.rate),
            last => last.copied(),
        };
        let ends = [side.server, side.path.from];
        let before = segments(ends)?;
        let (turn, cpu) = with_cpu_seconds(|| (self.client)(side, expected))?;
        for (at, after) in segments(ends)?.into_iter().enumerate() {
            results.segments[at] += after - before[at];
        }
        results.rates.push(turn.rate);
        results.p99_micros.extend(turn.p99_micros);
        results.cpu_micros.push(cpu * 1e6 / turn.count);
        Ok(())
    }

    /// The means of the turns of each run, for two sides.
    fn runs(&self, ours: &[f64], peer: &[f64]) -> Vec<[f64; 2]> {
        let mean = |turns: &[f64]| turns.iter().sum::<f64>() / turns.len() as f64;
        let both = ours.chunks(self.turns).zip(peer.chunks(self.turns));
        both.map(|(ours, peer)| [mean(ours), mean(peer)]).collect()
    }

    fn rates(&self, results: &BTreeMap<Kind, Results>) -> anyhow::Result<Vec<Row>> {
        let mut rows = Vec::new();
        for (kind, other) in PAIRS {
            let Some((ours, peer)) = results.get(&kind).zip(results.get(&other)) else { continue };
            let [ours, peer] = middle(self.runs(&ours.rates, &peer.rates))?;
            let least = match (kind, self.aim_against(other)) {
                (Kind::Trusted, _) => Some(1.0),
                (Kind::Default, Some(Least::Ratio(least))) => Some(least),
                (Kind::Default, Some(Least::WithinSpread)) => {
                    let ratio = ours.ratio_to(&peer);
                    ratio.spread().map(|[_, highest]| ratio.value / highest)
                }
                _ => None,
            };
            let aim = match least {
                Some(least) => Aim::Ratio { peer, least },
                None => Aim::Shown { peer: Some(peer) },
            };
            let what = format!("{}: {} / {}", self.name, kind.name(), other.name());
            rows.push(Row { what, unit: self.units[0], ours, aim });
        }
        Ok(rows)
    }

    fn details(&self, results: &BTreeMap<Kind, Results>) -> anyhow::Result<Vec<Row>> {
        let mut rows = Vec::new();
        for (kind, other) in PAIRS {
            let Some((ours, peer)) = results.get(&kind).zip(results.get(&other)) else { continue };
            let figures = [
                ("p99", "µs", self.runs(&ours.p99_micros, &peer.p99_micros)),
                ("CPU time", self.units[1], self.runs(&ours.cpu_micros, &peer.cpu_micros)),
            ];
            for (figure, unit, runs) in figures.into_iter().filter(|(.., runs)| !runs.is_empty()) {
                let [ours, peer] = middle(runs)?;
                let what = format!("{}, {figure}: {} / {}", self.name, kind.name(), other.name());
                rows.push(Row { what, unit, ours, aim: Aim::Shown { peer: Some(peer) } });
            }
        }
        for (kind, Results { segments: [sent, early, again], .. }) in results {
            for (figure, count) in [("out of order", early), ("sent again", again)] {
                let what = format!("{}, {figure}: {}", self.name, kind.name());
                let (ours, aim) = ((count / sent * 1e6).into(), Aim::Shown { peer: None });
                rows.push(Row { what, unit: "of a million segments", ours, aim });
            }
        }
        rows.sort_by(|a, b| a.what.cmp(&b.what));
        Ok(rows)
    }
}
