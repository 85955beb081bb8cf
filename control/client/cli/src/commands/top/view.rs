//! The lines of the screen. Pure.
use super::{
    columns::{Layout, Row},
    pairs::{NONE, Table},
    rates::{Rate, Rates, ServiceRate, TaskRate},
};
use crate::{
    commands::requests::{gaps, number},
    text::{natural, size, task_name},
};
use clap::ValueEnum;
use shoal_model::BackendState;
use shoal_routes::RequestOverview;
use std::cmp::Ordering;

/// Number of lines around the table: totals, headings, drops, keys.
const AROUND: usize = 4;
/// Reverse video, and back (ECMA-48, SGR).
const REVERSE: &str = "\x1b[7m";
const PLAIN: &str = "\x1b[0m";
const KEYS: &str = "q quit  s tasks  sort: c new  a active  b bytes  e errors  l latency  n name";
const REQUEST_KEYS: &str = "q quit  sort: c requests  e errors  l latency  n name";

/// The requests of the cluster, or why they are not known.
pub(super) type Requests = Result<RequestOverview, String>;

/// Order of services and tasks.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    /// Most new connections, or requests, first
    Connections,
    /// Most open connections first
    Active,
    /// Most bytes first
    Bytes,
    /// Most failed and broken connections, or the largest share of failed requests, first
    Errors,
    /// Slowest responses first
    Latency,
    /// By name
    Name,
}

impl Order {
    pub(super) fn of_key(key: u8) -> Option<Order> {
        Some(match key {
            b'c' => Order::Connections,
            b'a' => Order::Active,
            b'b' => Order::Bytes,
            b'e' => Order::Errors,
            b'l' => Order::Latency,
            b'n' => Order::Name,
            _ => return None,
        })
    }

    fn compare(self, a: (&str, &Rate), b: (&str, &Rate)) -> Ordering {
        let order = match self {
            Order::Connections => b.1.connections.total_cmp(&a.1.connections),
            Order::Active => b.1.active.cmp(&a.1.active),
            Order::Bytes => b.1.bytes.total_cmp(&a.1.bytes),
            Order::Errors => (b.1.errors + b.1.broken).total_cmp(&(a.1.errors + a.1.broken)),
            Order::Latency => b.1.mean_response_micros().cmp(&a.1.mean_response_micros()),
            Order::Name => Ordering::Equal,
        };
        order.then_with(|| natural(a.0, b.0))
    }
}

/// The user's settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct View {
    pub(super) order: Order,
    /// Whether tasks are shown below their services.
    pub(super) tasks: bool,
}

impl View {
    /// All lines, for a pipe or a file.
    pub(super) fn all(&self, rates: &Rates, requests: &RequestOverview) -> Vec<String> {
        let rows = self.rows(rates, usize::MAX);
        let mut lines = vec![totals(rates)];
        lines.extend(Layout::whole(&rows).lines(&rows));
        lines.push(drops(rates));
        lines.extend(missing(rates));
        if !requests.pairs.is_empty() {
            lines.push(String::new());
            lines.extend(self.all_requests(requests));
        }
        lines.into_iter().map(|line| line.trim_end().to_owned()).collect()
    }

    /// The same for the requests alone.
    pub(super) fn all_requests(&self, requests: &RequestOverview) -> Vec<String> {
        let tables = [Table::of_pairs(requests, self.order), Table::of_tasks(requests, self.order)];
        let width = tables.iter().map(Table::width).max().unwrap_or(0);
        let mut lines: Vec<String> = tables.iter().flat_map(|table| table.lines(width)).collect();
        lines.extend(lines.is_empty().then(|| NONE.to_owned()));
        lines.extend(gaps(requests));
        lines
    }

    /// As many lines and columns as the terminal has. Requests get up to half of them.
    pub(super) fn screen(
        &self,
        rates: &Rates,
        requests: &RequestOverview,
        (columns, height): (usize, usize),
    ) -> Vec<String> {
        let mut notes = Vec::from_iter(missing(rates));
        if !requests.pairs.is_empty() {
            notes.extend(gaps(requests));
        }
        let room = height.saturating_sub(AROUND + notes.len());
        let layout = Layout::fitted(columns, self.order);
        let pairs = Table::of_pairs(requests, self.order).lines(layout.width());
        let rows = self.rows(rates, room - pairs.len().min(room / 2));
        let services = layout.lines(&rows);
        let mut lines = vec![cut(&totals(rates), columns)];
        lines.extend(table(services, columns).chain(table(pairs, columns)));
        lines.resize(room + 2, String::new());
        notes.extend([drops(rates), KEYS.to_owned()]);
        lines.extend(notes.iter().map(|note| cut(note, columns)));
        lines.truncate(height);
        lines
    }

    /// The same for the requests alone. Tasks get at least half of the lines, if they need them.
    pub(super) fn screen_of_requests(
        &self,
        requests: &Requests,
        (columns, height): (usize, usize),
    ) -> Vec<String> {
        let (mut pairs, tasks, mut notes) = match requests {
            Ok(all) => {
                let tables = [Table::of_pairs(all, self.order), Table::of_tasks(all, self.order)];
                let [pairs, tasks] = tables.map(|table| table.lines(columns));
                let none = (pairs.is_empty() && tasks.is_empty()).then(|| NONE.to_owned());
                (pairs, tasks, none.into_iter().chain(gaps(all)).collect())
            }
            Err(reason) => (Vec::new(), Vec::new(), vec![reason.replace(char::is_control, " ")]),
        };
        notes.push(REQUEST_KEYS.to_owned());
        let room = height.saturating_sub(notes.len());
        pairs.truncate(room - tasks.len().min(room / 2));
        let mut lines: Vec<String> = table(pairs, columns).chain(table(tasks, columns)).collect();
        lines.resize(room, String::new());
        lines.extend(notes.iter().map(|note| cut(note, columns)));
        lines.truncate(height);
        lines
    }

    fn rows(&self, rates: &Rates, max: usize) -> Vec<Row> {
        let mut services: Vec<&ServiceRate> = rates.services.iter().collect();
        services.sort_by(|a, b| self.order.compare((&a.name, &a.rate), (&b.name, &b.rate)));
        let mut rows = Vec::new();
        for service in services {
            if rows.len() >= max {
                break;
            }
            let in_use = || service.tasks.iter().filter(|t| t.state != BackendState::Out);
            let serving = in_use().filter(|t| t.state == BackendState::Serving).count();
            let state = format!("{serving}/{}", in_use().count());
            rows.push(Row { name: service.name.clone(), state, rate: service.rate });
            if self.tasks {
                let mut tasks: Vec<&TaskRate> = in_use().collect();
                tasks.sort_by(|a, b| self.order.compare((&a.name, &a.rate), (&b.name, &b.rate)));
                rows.extend(tasks.into_iter().map(|task| {
                    let name = format!("  {} {}", task.node, task_name(&task.name));
                    Row { name, state: task.state.as_str().to_owned(), rate: task.rate }
                }));
            }
        }
        rows.truncate(max);
        rows
    }
}

/// Cuts the lines of a table, and marks the first one.
fn table(lines: impl IntoIterator<Item = String>, columns: usize) -> impl Iterator<Item = String> {
    lines.into_iter().enumerate().map(move |(at, line)| match at {
        0 => format!("{REVERSE}{}{PLAIN}", cut(&line, columns)),
        _ => cut(&line, columns),
    })
}

fn missing(rates: &Rates) -> Option<String> {
    let names = rates.missing.join(", ");
    (!names.is_empty()).then(|| format!("No response from {}", names.escape_debug()))
}

fn totals(rates: &Rates) -> String {
    let Rate { active, connections, bytes, errors, .. } = rates.total;
    format!(
        "{}: {} services, {active} connections open, {}/s new, {}/s, {} errors/s",
        rates.node,
        rates.services.len(),
        number(connections),
        amount(bytes),
        number(errors),
    )
}

fn drops(rates: &Rates) -> String {
    let all: Vec<String> =
        rates.drops.iter().map(|(reason, rate)| format!("{reason} {}", number(*rate))).collect();
    format!("Drops/s: {}", if all.is_empty() { "none".to_owned() } else { all.join(", ") })
}

fn cut(line: &str, columns: usize) -> String {
    line.chars().take(columns).collect()
}

fn amount(bytes: f64) -> String {
    size(bytes as i64)
}

#[cfg(test)]
mod tests;
