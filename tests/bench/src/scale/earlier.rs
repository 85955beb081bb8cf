//! The start of many tasks, in turn with these sources' managers and with those of an earlier version.

use super::{Rows, Size, form, join, start_tasks};
use crate::report::{Aim, Row, middle};
use shoal_tests::shoal;
use std::path::Path;

/// Aims against 0.3.0.
const RATE_AIM: f64 = 2.0;
const BYTES_AIM: f64 = 0.25;

pub(crate) fn compare(
    earlier: &Path,
    size: Size,
    managers: usize,
    quick: bool,
) -> anyhow::Result<Vec<Row>> {
    let measure = |program: &Path| {
        let cluster = form(program, managers, size)?;
        let mut rows = Rows { rows: Vec::new(), size, managers };
        let mut agents = join(&cluster, size, &mut rows)?;
        rows.rows.clear();
        start_tasks(&cluster, &mut agents, &mut rows)?;
        anyhow::Ok(rows.rows)
    };
    let run = |_| Ok([measure(&shoal()?)?, measure(earlier)?]);
    let runs: Vec<[Vec<Row>; 2]> =
        (0..if quick { 1 } else { 5 }).map(run).collect::<anyhow::Result<_>>()?;
    let compared = runs[0][0].iter().enumerate().map(|(at, row)| {
        let values = runs.iter().map(|run| run.each_ref().map(|rows| rows[at].ours.value));
        let [ours, peer] = middle(values.collect())?;
        let aim = match row.unit {
            "1/s" => Aim::Ratio { peer, least: crate::aim_against_earlier(RATE_AIM) },
            "kB" => Aim::RatioAtMost { peer, most: crate::aim_against_earlier(BYTES_AIM) },
            _ => Aim::Shown { peer: Some(peer) },
        };
        Ok(Row { what: format!("{} / the earlier version", row.what), unit: row.unit, ours, aim })
    });
    compared.collect()
}
