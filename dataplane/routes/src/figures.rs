//! Who calls whom, how often and how fast, as the API shows it for the whole cluster.
mod history;

use crate::Tally;
use serde::{Deserialize, Serialize};

pub use history::RequestHistory;

/// The requests of the cluster, or those from and to one service.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RequestOverview {
    /// The time that the present figures cover. It is shorter just after an election.
    pub seconds: u64,
    /// The time that a point of a history covers.
    pub step_seconds: u64,
    /// Pairs with requests in the last minutes: those with errors first, then the busiest.
    pub pairs: Vec<PairFigures>,
    /// The tasks of the one service, the slowest first.
    pub tasks: Vec<TaskFigures>,
    /// Host names of the nodes whose requests are missing.
    pub missing_nodes: Vec<String>,
    /// Whether pairs or tasks are missing because there are too many.
    pub truncated: bool,
}

/// The requests of one caller to one service.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PairFigures {
    /// Name of a service or a single container, or [`crate::OUTSIDE_CALLER`].
    pub caller: String,
    /// Name of the service.
    pub service: String,
    /// Of the last seconds.
    #[serde(flatten)]
    pub now: Figures,
    /// Of the last minutes, the oldest first. Only the first pairs have it, if it was asked for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<Figures>,
}

/// The attempts at one task.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskFigures {
    /// Id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Name.
    pub name: String,
    /// Host name of its node.
    pub node: String,
    /// Of the last seconds. If it had no attempts in them, the time reaches back to its last ones.
    #[serde(flatten)]
    pub now: Figures,
    /// As [`PairFigures::history`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<Figures>,
}

/// Requests within some time. Without any, there are no latencies.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Figures {
    /// Requests a second.
    pub rate: f64,
    /// Errors a second.
    pub error_rate: f64,
    /// The median of the times to the head of the response, microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub median_micros: Option<u32>,
    /// The same for 99 of 100 requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p99_micros: Option<u32>,
}

impl Figures {
    fn of(tally: &Tally, seconds: u64) -> Figures {
        let rate = |count: u64| count as f64 / seconds.max(1) as f64;
        let micros = |share| tally.quantile(share).map(|time| time.as_micros() as u32);
        Figures {
            rate: rate(tally.count),
            error_rate: rate(tally.errors),
            median_micros: micros(0.5),
            p99_micros: micros(0.99),
        }
    }

    /// The share of the requests that failed, from 0 to 1.
    pub fn error_share(&self) -> f64 {
        if self.rate > 0.0 { self.error_rate / self.rate } else { 0.0 }
    }
}
