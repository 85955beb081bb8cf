//! The result of one trial, and its row in the Markdown table.

use crate::{
    faults::{Cause, Fault},
    judge::{Judgement, Outage},
    status::{Naming, Sighting},
};
use std::{fmt, fs, ops::Range, path::PathBuf, time::Duration};

pub(crate) const HEAD: &str = "\
    | Fault | What happens | Outage while it lasts | Outage after it | Healed after | Status | Result |\n\
    |---|---|---|---|---|---|---|";

pub(crate) struct Measurement {
    pub(crate) judgement: Judgement,
    pub(crate) naming: Naming,
    pub(crate) sightings: Vec<Sighting>,
    /// Damage that the probes do not show.
    pub(crate) problems: Vec<String>,
    /// When the fault stood, by the clock of the probers' logs.
    pub(crate) period: Range<Duration>,
}

pub(crate) struct Row {
    pub(crate) fault: &'static Fault,
    pub(crate) measurement: anyhow::Result<Measurement>,
    /// The directory with the trial's logs.
    pub(crate) evidence: PathBuf,
}

impl Row {
    /// Whether the claims hold that do not depend on the machine's speed.
    pub(crate) fn is_sound(&self) -> bool {
        self.measurement.as_ref().is_ok_and(|measured| {
            measured.judgement.healed_after.is_some()
                && measured.problems.is_empty()
                && !self.lacks_cause(measured)
        })
    }

    /// Whether the clients' outages were within the limits, whatever the status said.
    pub(crate) fn is_within_limits(&self) -> bool {
        self.measurement.as_ref().is_ok_and(|measured| {
            measured.judgement.is_within_limits() && measured.problems.is_empty()
        })
    }

    /// Returns what a developer needs to look into a failed row.
    pub(crate) fn explanation(&self) -> String {
        let mut lines = vec![format!("{}: logs in {}", self.fault.name, self.evidence.display())];
        match &self.measurement {
            Err(error) => lines.push(format!("{error:#}")),
            Ok(Measurement { sightings, problems, period, .. }) => {
                lines.push(format!("in the probers' logs, the fault lasts {period:.1?}"));
                lines.extend(problems.iter().cloned());
                for Sighting { after, finding } in sightings {
                    lines.push(format!("status after {after:.0?}: {finding}"));
                }
            }
        }
        lines.join("\n  ")
    }

    pub(crate) fn discard_evidence(&self) {
        if let Err(error) = fs::remove_dir_all(&self.evidence) {
            eprintln!("cannot remove {}: {error}", self.evidence.display());
        }
    }

    fn lacks_cause(&self, measured: &Measurement) -> bool {
        matches!(self.fault.cause, Cause::Required(_))
            && !matches!(measured.naming, Naming::Cause(_))
    }

    fn result(&self, measured: &Measurement) -> String {
        let judgement = &measured.judgement;
        let mut parts = vec![if self.is_within_limits() { "ok" } else { "**over**" }.to_owned()];
        if self.lacks_cause(measured) {
            parts.push("**the cause is not named**".to_owned());
        }
        if !measured.problems.is_empty() {
            parts.push("**other damage**".to_owned());
        }
        if judgement.broken > 0 {
            parts.push(format!("broken connections: {}", judgement.broken));
        }
        if !judgement.ended.is_empty() {
            parts.push(format!("ended streams: {}", judgement.ended.len()));
        }
        if let Some(stall) = judgement.stall {
            parts.push(format!("the machine stalled for {}", seconds(stall)));
        }
        parts.join("; ")
    }
}

impl fmt::Display for Row {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "| `{}` | {} | ", self.fault.name, self.fault.what)?;
        let measured = match &self.measurement {
            Ok(measured) => measured,
            Err(error) => {
                let reason = format!("{error:#}").replace(['\n', '|'], " ");
                return write!(formatter, "| | | | **not measured**: {reason} |");
            }
        };
        let cells = [
            outages(&measured.judgement.during),
            outages(&measured.judgement.after),
            measured.judgement.healed_after.map_or_else(|| "**not healed**".to_owned(), seconds),
            status(&measured.naming),
            self.result(measured),
        ];
        write!(formatter, "{} |", cells.join(" | "))
    }
}

pub(crate) fn summary(rows: &[Row]) -> String {
    let faults = Vec::from_iter(rows.iter().filter(|row| !row.fault.is_control()));
    let good = faults.iter().filter(|row| row.is_within_limits()).count();
    format!("{good} of {} faults are within their limits.", faults.len())
}

fn outages(outages: &[Outage]) -> String {
    if outages.is_empty() {
        return "none".to_owned();
    }
    let describe = |outage: &Outage| {
        let nodes = String::from_iter(outage.nodes.iter().map(u8::to_string));
        let percent = 100.0 * outage.failed as f64 / outage.probes as f64;
        format!("{}@{nodes} {} ({percent:.0}%)", outage.kind, seconds(outage.length))
    };
    Vec::from_iter(outages.iter().map(describe)).join(", ")
}

fn status(naming: &Naming) -> String {
    match naming {
        Naming::Cause(after) => format!("the cause after {:.0} s", after.as_secs_f64()),
        Naming::Other(codes) => {
            format!(
                "only {}",
                Vec::from_iter(codes.iter().map(|code| format!("`{code}`"))).join(", ")
            )
        }
        Naming::Silent => "nothing".to_owned(),
    }
}

fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
