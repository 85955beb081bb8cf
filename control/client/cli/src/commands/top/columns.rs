//! The columns of the table of services and tasks. Pure.
use super::{rates::Rate, view::Order};
use crate::{
    commands::requests::{latency, number},
    text::{ellipsis, size},
};

/// Minimum width of the names.
const MIN_NAME: usize = 12;
/// A terminal shows all columns only if that leaves this much for a node's and a task's name.
const READABLE_NAME: usize = 30;

const STATE: Column = Column { heading: "STATE", width: 8, cell: |row| row.state.clone() };
const ACTIVE: Column =
    Column { heading: "ACTIVE", width: 7, cell: |row| row.rate.active.to_string() };
const NEW: Column = Column { heading: "NEW/S", width: 7, cell: |row| number(row.rate.connections) };
const BYTES: Column =
    Column { heading: "BYTES/S", width: 8, cell: |row| size(row.rate.bytes as i64) };
const ERRORS: Column = Column { heading: "ERR/S", width: 7, cell: |row| number(row.rate.errors) };
const RETRANSMITS: Column =
    Column { heading: "RETR/S", width: 7, cell: |row| number(row.rate.retransmits) };
const BROKEN: Column =
    Column { heading: "BROKEN/S", width: 8, cell: |row| number(row.rate.broken) };
const LATENCY: Column =
    Column { heading: "LATENCY", width: 7, cell: |row| latency(row.rate.mean_response_micros()) };

/// Scripts may count columns, so new ones go at the end.
const ALL: &[Column] = &[STATE, ACTIVE, NEW, BYTES, ERRORS, RETRANSMITS, BROKEN, LATENCY];
/// The two selections that fit into 80 characters.
const TRAFFIC: &[Column] = &[STATE, ACTIVE, NEW, BYTES, ERRORS, RETRANSMITS];
const TROUBLE: &[Column] = &[STATE, ACTIVE, NEW, ERRORS, BROKEN, LATENCY];

/// A service or a task.
pub(super) struct Row {
    pub(super) name: String,
    pub(super) state: String,
    pub(super) rate: Rate,
}

/// Which columns follow the names, and how wide the names are.
pub(super) struct Layout {
    name_width: usize,
    columns: &'static [Column],
}

struct Column {
    heading: &'static str,
    width: usize,
    cell: fn(&Row) -> String,
}

impl Layout {
    /// Has all columns, and cuts no name.
    pub(super) fn whole(rows: &[Row]) -> Layout {
        let names = rows.iter().map(|row| row.name.chars().count());
        Layout { name_width: names.fold(MIN_NAME, usize::max), columns: ALL }
    }

    /// Fills a terminal. A narrow one gets the columns that explain the order.
    pub(super) fn fitted(terminal_width: usize, order: Order) -> Layout {
        let columns = if terminal_width >= READABLE_NAME + width(ALL) {
            ALL
        } else if matches!(order, Order::Errors | Order::Latency) {
            TROUBLE
        } else {
            TRAFFIC
        };
        Layout { name_width: terminal_width.saturating_sub(width(columns)).max(MIN_NAME), columns }
    }

    pub(super) fn width(&self) -> usize {
        self.name_width + width(self.columns)
    }

    /// The headings and the rows.
    pub(super) fn lines(&self, rows: &[Row]) -> Vec<String> {
        let mut lines = vec![self.line("SERVICE", |column| column.heading.to_owned())];
        lines.extend(rows.iter().map(|row| self.line(&row.name, |column| (column.cell)(row))));
        lines
    }

    fn line(&self, name: &str, cell: impl Fn(&Column) -> String) -> String {
        let mut line = format!("{:1$}", ellipsis(name, self.name_width), self.name_width);
        for column in self.columns {
            line += &format!(" {:>1$}", cell(column), column.width);
        }
        line
    }
}

/// Includes the blank before each column.
fn width(columns: &[Column]) -> usize {
    columns.iter().map(|column| 1 + column.width).sum()
}
