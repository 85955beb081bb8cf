//! The loads, the troubles and the frontends.

use super::replica::State;
use serde::{Deserialize, Serialize};

/// Loads, as shares of a healthy service's capacity. Five replicas can carry the normal one.
const NORMAL: f64 = 0.6;
const HIGH: f64 = 0.8;
/// A third of these requests must fail.
const PEAK: f64 = 1.5;

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum Scenario {
    /// 80 % of the capacity, without trouble
    Calm,
    /// One replica is five times as slow
    Slow,
    /// One replica accepts connections and never responds
    Hangs,
    /// One replica returns 500 at once
    Errors,
    /// One replica resets every second connection
    Resets,
    /// One replica stops answering datagrams
    Udp,
    /// 150 % of the capacity, and then 60 %
    Overload,
}

/// How clients reach a service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Frontend {
    Vip,
    PublishedPort,
    Mesh,
    Route,
    /// The mesh with `shoal.http.max-requests=off`.
    MeshWithoutLimit,
    TunedHaproxy,
    DefaultHaproxy,
}

/// When a scenario starts within its batch.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    pub(super) scenario: Scenario,
    /// It waits for the length of one row, until the overload's peak is over.
    pub(super) is_second: bool,
}

impl Scenario {
    /// The load of each row. The rows follow each other without a pause.
    pub(super) fn loads(self) -> &'static [f64] {
        match self {
            Scenario::Calm => &[HIGH],
            Scenario::Overload => &[PEAK, NORMAL],
            _ => &[NORMAL],
        }
    }

    /// The state of one replica. The others are healthy.
    pub(super) fn trouble(self) -> State {
        match self {
            Scenario::Calm | Scenario::Overload => State::Healthy,
            Scenario::Slow => State::Slow,
            Scenario::Hangs | Scenario::Udp => State::Hanging,
            Scenario::Errors => State::Failing,
            Scenario::Resets => State::Resetting,
        }
    }

    pub(super) fn frontends(self) -> Vec<Frontend> {
        let mut frontends = vec![Frontend::Vip, Frontend::PublishedPort];
        if self == Scenario::Udp {
            return frontends;
        }
        frontends.extend([Frontend::Mesh, Frontend::Route]);
        if self == Scenario::Overload {
            frontends.push(Frontend::MeshWithoutLimit);
        }
        frontends.extend([Frontend::TunedHaproxy, Frontend::DefaultHaproxy]);
        frontends
    }
}

impl Frontend {
    pub(super) fn name(self) -> &'static str {
        match self {
            Frontend::Vip => "VIP",
            Frontend::PublishedPort => "published port",
            Frontend::Mesh => "mesh",
            Frontend::Route => "route",
            Frontend::MeshWithoutLimit => "mesh without a limit",
            Frontend::TunedHaproxy => "tuned HAProxy",
            Frontend::DefaultHaproxy => "default HAProxy",
        }
    }
}

impl Turn {
    pub(super) const fn first(scenario: Scenario) -> Turn {
        Turn { scenario, is_second: false }
    }

    pub(super) const fn second(scenario: Scenario) -> Turn {
        Turn { scenario, is_second: true }
    }
}
