//! The tables of requests: by caller and service, and by task. Pure.
use super::view::Order;
use crate::{
    commands::requests::cells,
    text::{ellipsis, natural, task_name},
};
use shoal_labels::name;
use shoal_routes::{Figures, RequestOverview};
use std::cmp::Ordering;

/// Width of all columns except the first, with the blanks before them.
const COLUMNS: usize = 36;
/// Said in place of an empty table.
pub(super) const NONE: &str = concat!(
    "No requests in the last minutes. They are counted for services with ",
    name!(HTTP_PORTS),
    " or a route."
);

/// Names and figures under a heading.
pub(super) struct Table {
    heading: &'static str,
    rows: Vec<(String, Figures)>,
}

impl Table {
    pub(super) fn of_pairs(overview: &RequestOverview, order: Order) -> Table {
        let rows = overview.pairs.iter().map(|p| (format!("{} -> {}", p.caller, p.service), p.now));
        Table::sorted("CALLER -> SERVICE", rows.collect(), order)
    }

    /// The slow task is what users look for, so it comes first unless they sort by errors or names.
    pub(super) fn of_tasks(overview: &RequestOverview, order: Order) -> Table {
        let rows = overview.tasks.iter();
        let rows =
            rows.map(|t| (format!("{} on {}", task_name(&t.name), t.node.escape_debug()), t.now));
        let order =
            if matches!(order, Order::Errors | Order::Name) { order } else { Order::Latency };
        Table::sorted("TASK", rows.collect(), order)
    }

    fn sorted(heading: &'static str, mut rows: Vec<(String, Figures)>, order: Order) -> Table {
        rows.sort_by(|(a_name, a), (b_name, b)| {
            let order = match order {
                Order::Connections | Order::Active | Order::Bytes => b.rate.total_cmp(&a.rate),
                Order::Errors => b.error_share().total_cmp(&a.error_share()),
                Order::Latency => b.p99_micros.cmp(&a.p99_micros),
                Order::Name => Ordering::Equal,
            };
            order.then_with(|| natural(a_name, b_name))
        });
        Table { heading, rows }
    }

    /// The width that cuts no name.
    pub(super) fn width(&self) -> usize {
        let names = self.rows.iter().map(|(name, _)| name.chars().count());
        names.fold(self.heading.len(), usize::max) + COLUMNS
    }

    /// The headings and the rows. Without rows, nothing.
    pub(super) fn lines(&self, width: usize) -> Vec<String> {
        let first = width.saturating_sub(COLUMNS).max(self.heading.len());
        let line = |name: &str, [rate, errors, median, p99]: [String; 4]| {
            format!("{:first$} {rate:>8} {errors:>8} {median:>8} {p99:>8}", ellipsis(name, first))
        };
        let headings = ["REQ/S", "ERRORS", "MEDIAN", "P99"].map(str::to_owned);
        let headings = (!self.rows.is_empty()).then(|| line(self.heading, headings));
        let rows = self.rows.iter().map(|(name, figures)| line(name, cells(figures)));
        headings.into_iter().chain(rows).collect()
    }
}
