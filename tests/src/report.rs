//! Rows of results: Shoal's value, the peer's value and the ratio if there is a peer, the spread of
//! the runs, the aim, and whether it was reached.

use anyhow::{Context as _, ensure};
use std::{fmt, fs, thread};

/// A median and the runs that it is taken from, or a value that was measured once.
#[derive(Clone)]
pub struct Measured {
    /// The value itself.
    pub value: f64,
    /// In the order of the measurements. Empty if there was only one.
    runs: Vec<f64>,
}

/// A result.
pub struct Row {
    /// What was measured.
    pub what: String,
    /// The unit of its values.
    pub unit: &'static str,
    /// What Shoal has reached.
    pub ours: Measured,
    /// What it is to reach.
    pub aim: Aim,
}

/// The aim of a row.
#[derive(Clone)]
pub enum Aim {
    /// Compares with a peer's median. Higher is better.
    Ratio {
        /// What the peer has reached.
        peer: Measured,
        /// Minimum ratio.
        least: f64,
    },
    /// Compares with a peer's median. Lower is better.
    RatioAtMost {
        /// What the peer has reached.
        peer: Measured,
        /// Maximum ratio.
        most: f64,
    },
    /// Minimum value, in the row's unit.
    AtLeast(f64),
    /// Maximum value, in the row's unit.
    AtMost(f64),
    /// No aim: the row is for comparison, and its value under "ours" is another program's.
    Shown {
        /// What a peer has reached.
        peer: Option<Measured>,
    },
}

impl From<f64> for Measured {
    fn from(value: f64) -> Measured {
        Measured { value, runs: Vec::new() }
    }
}

impl Measured {
    /// Takes the mean instead of the median, for rare events that most runs miss.
    pub fn mean(runs: Vec<f64>) -> Measured {
        Measured { value: runs.iter().sum::<f64>() / runs.len() as f64, runs }
    }

    /// Divides the medians, and each run by the peer's run that was made next to it.
    pub fn ratio_to(&self, peer: &Measured) -> Measured {
        let runs = self.runs.iter().zip(&peer.runs).map(|(ours, peer)| ours / peer);
        Measured { value: self.value / peer.value, runs: runs.collect() }
    }

    /// Returns the lowest and the highest run, if there were several.
    pub fn spread(&self) -> Option<[f64; 2]> {
        let runs = || self.runs.iter().copied();
        let spread = [runs().reduce(f64::min)?, runs().reduce(f64::max)?];
        (self.runs.len() > 1).then_some(spread)
    }
}

impl Row {
    fn peer(&self) -> Option<&Measured> {
        match &self.aim {
            Aim::Ratio { peer, .. } | Aim::RatioAtMost { peer, .. } => Some(peer),
            Aim::Shown { peer } => peer.as_ref(),
            Aim::AtLeast(_) | Aim::AtMost(_) => None,
        }
    }

    fn ratio(&self) -> Option<Measured> {
        self.peer().map(|peer| self.ours.ratio_to(peer))
    }

    /// Returns the lowest and the highest ratio of a run. Without a peer they are values.
    fn spread(&self) -> Option<[f64; 2]> {
        match self.ratio() {
            Some(ratio) => ratio.spread(),
            None => self.ours.spread(),
        }
    }

    /// Whether the aim is reached.
    pub fn holds(&self) -> bool {
        let ours = self.ours.value;
        match &self.aim {
            Aim::Ratio { peer, least } => ours / peer.value >= *least,
            Aim::RatioAtMost { peer, most } => ours / peer.value <= *most,
            Aim::AtLeast(least) => ours >= *least,
            Aim::AtMost(most) => ours <= *most,
            Aim::Shown { .. } => true,
        }
    }

    fn verdict(&self) -> &'static str {
        match self.aim {
            Aim::Shown { .. } => "",
            _ if self.holds() => "holds",
            _ => "SHORT",
        }
    }
}

impl fmt::Display for Aim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Aim::Ratio { least, .. } => write!(f, "{least:.2}"),
            Aim::RatioAtMost { most, .. } => write!(f, "≤ {most:.2}"),
            Aim::AtLeast(least) => write!(f, "≥ {least}"),
            Aim::AtMost(most) => write!(f, "≤ {most}"),
            Aim::Shown { .. } => write!(f, "–"),
        }
    }
}

/// Returns the median of an odd number of runs.
pub fn median(runs: Vec<f64>) -> anyhow::Result<Measured> {
    ensure!(!runs.is_empty() && runs.iter().all(|run| run.is_finite()), "odd results: {runs:?}");
    let mut sorted = runs.clone();
    sorted.sort_by(f64::total_cmp);
    Ok(Measured { value: sorted[sorted.len() / 2], runs })
}

/// Returns the run with the median ratio. Each run measured Shoal and the peer at the same time.
/// Other load on the machine affects both values of a run equally, but not different runs.
pub fn middle(runs: Vec<[f64; 2]>) -> anyhow::Result<[Measured; 2]> {
    let ratio = |[ours, peer]: &[f64; 2]| ours / peer;
    ensure!(
        !runs.is_empty() && runs.iter().all(|run| ratio(run).is_finite()),
        "odd results: {runs:?}"
    );
    let mut sorted = runs.clone();
    sorted.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
    let middle = sorted[sorted.len() / 2];
    Ok([0, 1].map(|side| Measured {
        value: middle[side],
        runs: runs.iter().map(|run| run[side]).collect(),
    }))
}

/// Prints the rows as a table.
pub fn print(machine: &str, rows: &[Row]) {
    println!("{machine}");
    println!("| what | ours | peer | ratio | spread | aim | |\n|---|---|---|---|---|---|---|");
    for row in rows {
        let dash = || "–".to_owned();
        let or_dash = |measured: Option<&Measured>, digits: usize| {
            measured.map_or_else(dash, |measured| format!("{:.digits$}", measured.value))
        };
        let spread = row.spread();
        println!(
            "| {}, {} | {:.2} | {} | {} | {} | {} | {} |",
            row.what,
            row.unit,
            row.ours.value,
            or_dash(row.peer(), 2),
            or_dash(row.ratio().as_ref(), 3),
            spread.map_or_else(dash, |[low, high]| format!("{low:.2}–{high:.2}")),
            row.aim,
            row.verdict()
        );
    }
}

/// Returns the rows as JSON.
pub fn json(machine: &str, rows: &[Row]) -> anyhow::Result<String> {
    let rows: Vec<_> = rows
        .iter()
        .map(|row| {
            let (kind, aim) = match row.aim {
                Aim::Ratio { least, .. } => ("least ratio", Some(least)),
                Aim::RatioAtMost { most, .. } => ("greatest ratio", Some(most)),
                Aim::AtLeast(least) => ("at least", Some(least)),
                Aim::AtMost(most) => ("at most", Some(most)),
                Aim::Shown { .. } => ("none", None),
            };
            let value = |measured: &Measured| measured.value;
            let spread = row.spread();
            serde_json::json!({
                "what": row.what, "unit": row.unit, "ours": row.ours.value,
                "peer": row.peer().map(value), "ratio": row.ratio().as_ref().map(value),
                "spread_low": spread.map(|[low, _]| low),
                "spread_high": spread.map(|[_, high]| high),
                "aim": aim, "aim_is": kind, "holds": row.holds(),
            })
        })
        .collect();
    let report = serde_json::json!({ "machine": machine, "rows": rows });
    Ok(serde_json::to_string_pretty(&report)?)
}

/// Returns cores and load, which readers need to judge the results.
pub fn machine() -> anyhow::Result<String> {
    let load = fs::read_to_string("/proc/loadavg")?;
    let load = load.split(' ').next().context("/proc/loadavg is empty")?;
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let cores = thread::available_parallelism()?;
    Ok(format!("{cores} cores, load {load}, Linux {}", kernel.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle_one() {
        assert_eq!(median(vec![3.0, 9.0, 1.0]).unwrap().value, 3.0);
        assert!(median(vec![]).is_err());
    }

    #[test]
    fn the_spread_is_that_of_the_ratios_and_without_a_peer_that_of_the_values() {
        let spread = |ours: &[f64], aim| {
            let ours = median(ours.to_vec()).unwrap();
            Row { what: "x".to_owned(), unit: "1/s", ours, aim }.spread()
        };
        let runs = [80.0, 240.0, 90.0];
        let peer = median(vec![100.0, 200.0, 90.0]).unwrap();
        assert_eq!(spread(&runs, Aim::Ratio { peer, least: 0.9 }), Some([0.8, 1.2]));
        assert_eq!(spread(&runs, Aim::AtLeast(90.0)), Some([80.0, 240.0]));
        assert_eq!(spread(&runs[..1], Aim::AtLeast(90.0)), None, "one run");
    }

    fn verdict(ours: f64, aim: Aim) -> &'static str {
        Row { what: "x".to_owned(), unit: "1/s", ours: ours.into(), aim }.verdict()
    }

    #[test]
    fn what_misses_its_aim_is_short() {
        let peer = || Measured::from(100.0);
        assert_eq!(verdict(89.0, Aim::Ratio { peer: peer(), least: 0.9 }), "SHORT");
        assert_eq!(verdict(90.0, Aim::Ratio { peer: peer(), least: 0.9 }), "holds");
        assert_eq!(verdict(101.0, Aim::RatioAtMost { peer: peer(), most: 1.0 }), "SHORT");
        assert_eq!(verdict(99.0, Aim::RatioAtMost { peer: peer(), most: 1.0 }), "holds");
        assert_eq!(verdict(99.0, Aim::AtLeast(100.0)), "SHORT");
        assert_eq!(verdict(100.0, Aim::AtLeast(100.0)), "holds");
        assert_eq!(verdict(1.51, Aim::AtMost(1.5)), "SHORT");
        assert_eq!(verdict(1.5, Aim::AtMost(1.5)), "holds");
    }
}
