//! The table of results, and its aims.

use super::{Role, Sample, Side, clusters::SERVICES};
use crate::report::{Aim, Measured, Row, median};

const WRITTEN_MB_PER_DAY_AIM: f64 = 10.0;

/// A row that is compared with Docker Swarm without services.
struct Measure {
    name: &'static str,
    unit: &'static str,
    value: fn(&Sample) -> f64,
    /// The highest ratio for a manager without services.
    aim_empty: Option<f64>,
    /// The highest ratio for a manager with services and the proxy.
    aim_serving: Option<f64>,
}

impl Measure {
    fn new(name: &'static str, unit: &'static str, value: fn(&Sample) -> f64) -> Measure {
        Measure { name, unit, value, aim_empty: None, aim_serving: None }
    }
}

fn measures() -> [Measure; 7] {
    [
        Measure {
            aim_empty: Some(0.6),
            aim_serving: Some(0.8),
            ..Measure::new("all memory", "MiB", |sample| sample.memory.total())
        },
        Measure::new("process memory", "MiB", |sample| sample.memory.anonymous),
        Measure::new("program pages", "MiB", |sample| sample.memory.files),
        Measure::new("kernel memory", "MiB", |sample| sample.memory.kernel),
        Measure {
            aim_empty: Some(0.7),
            ..Measure::new("CPU", "% of a core", |sample| sample.activity.cpu_percent)
        },
        Measure::new("wake-ups", "1/s", |sample| sample.activity.wake_ups_per_second),
        Measure {
            aim_empty: Some(1.0),
            ..Measure::new("traffic", "MB/day", |sample| sample.activity.traffic_mb_per_day)
        },
    ]
}

pub(super) fn compare(empty: &Side, serving: &Side, docker: &Side) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (role, name) in
        [(Role::Leader, "leader"), (Role::Follower, "follower"), (Role::Worker, "worker")]
    {
        let title = format!("{name} without services");
        rows.extend(of_side(&title, role, empty, docker, |measure| measure.aim_empty)?);
        let title = format!("{name} with {SERVICES} services");
        rows.extend(of_side(&title, role, serving, docker, |measure| measure.aim_serving)?);
        // Docker may write nothing, so there is no ratio.
        let title = format!("Docker Swarm's {name}");
        rows.push(written(&title, role, docker, Aim::Shown { peer: None }));
    }
    Ok(rows)
}

fn of_side(
    title: &str,
    role: Role,
    side: &Side,
    docker: &Side,
    aim_of: fn(&Measure) -> Option<f64>,
) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for measure in measures() {
        let ours = median(by_window(side, role, measure.value))?;
        let peer = median(by_window(docker, role, measure.value))?;
        let aim = match aim_of(&measure) {
            Some(most) if role != Role::Worker => Aim::RatioAtMost { peer, most },
            _ => Aim::Shown { peer: Some(peer) },
        };
        rows.push(Row {
            what: format!("{title}: {}", measure.name),
            unit: measure.unit,
            ours,
            aim,
        });
    }
    rows.push(written(title, role, side, Aim::AtMost(WRITTEN_MB_PER_DAY_AIM)));
    Ok(rows)
}

/// Reports the mean, because the median would hide a write that happens every two minutes.
fn written(title: &str, role: Role, side: &Side, aim: Aim) -> Row {
    let windows = by_window(side, role, |sample| sample.activity.written_mb_per_day);
    let ours = Measured::mean(windows);
    Row { what: format!("{title}: written to disk"), unit: "MB/day", ours, aim }
}

/// Returns each window's mean over the nodes that have a role.
fn by_window(side: &Side, role: Role, value: fn(&Sample) -> f64) -> Vec<f64> {
    let means = side.windows.iter().map(|samples| {
        let with_role = samples.iter().filter(|sample| sample.role == role);
        Measured::mean(with_role.map(value).collect()).value
    });
    means.collect()
}
