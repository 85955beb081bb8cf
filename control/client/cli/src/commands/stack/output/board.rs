//! The latest state of each service, as lines that fit a window or as one line for a log. Pure.

use crate::text::ellipsis;
use std::collections::BTreeMap;

/// Services that a line in a log names.
const MAX_LOGGED: usize = 3;

#[derive(Clone, Copy)]
pub(super) struct Window {
    pub(super) rows: usize,
    pub(super) columns: usize,
}

#[derive(Default)]
pub(super) struct Board {
    /// In the order of deployment, so a service comes before the services that wait for it.
    entries: Vec<Entry>,
    positions: BTreeMap<String, usize>,
}

#[derive(PartialEq)]
struct Entry {
    service: String,
    text: String,
    is_ready: bool,
}

impl Board {
    /// Returns whether anything has changed.
    pub(super) fn set(&mut self, service: &str, text: &str, is_ready: bool) -> bool {
        // The text may quote a container's output.
        let plain = |text: &str| text.replace(char::is_control, " ");
        let entry = Entry { service: plain(service), text: plain(text), is_ready };
        let position = *self.positions.entry(service.to_owned()).or_insert(self.entries.len());
        match self.entries.get_mut(position) {
            Some(former) if *former == entry => return false,
            Some(former) => *former = entry,
            None => self.entries.push(entry),
        }
        true
    }

    /// The last state of a service that is ready.
    pub(super) fn result(&self, service: &str) -> Option<&str> {
        let entry = &self.entries[*self.positions.get(service)?];
        entry.is_ready.then_some(entry.text.as_str())
    }

    /// One line for each service. If the window is too low, the ready services are left out first.
    pub(super) fn lines(&self, window: Window) -> Vec<String> {
        // The cursor needs a row, and a character in the last column would be erased.
        let rows = window.rows.saturating_sub(1);
        let columns = window.columns.saturating_sub(1);
        let mut shown = Vec::from_iter(&self.entries);
        let mut total = None;
        if shown.len() > rows {
            shown.sort_by_key(|entry| entry.is_ready);
            shown.truncate(rows.saturating_sub(1));
            let hidden = self.entries.len() - shown.len();
            total = Some(format!("{} ({hidden} not shown)", self.count()));
        }
        let longest = self.entries.iter().map(|entry| entry.service.chars().count()).max();
        let width = longest.unwrap_or(0).min(columns / 2);
        let line =
            |entry: &Entry| format!("{:width$}  {}", tail(&entry.service, width), entry.text);
        shown.into_iter().map(line).chain(total).map(|line| ellipsis(&line, columns)).collect()
    }

    /// How many services are ready, and the states of the first that are not.
    pub(super) fn log_line(&self) -> String {
        let pending = self.entries.iter().filter(|entry| !entry.is_ready).take(MAX_LOGGED);
        let mut line = self.count();
        line.extend(pending.map(|entry| format!("; {}: {}", entry.service, entry.text)));
        line
    }

    fn count(&self) -> String {
        let ready = self.entries.iter().filter(|entry| entry.is_ready).count();
        format!("{ready} of {} services ready", self.entries.len())
    }
}

/// Keeps the end of a name, because all names begin with the stack's.
fn tail(name: &str, width: usize) -> String {
    match name.chars().count().saturating_sub(width) {
        0 => name.to_owned(),
        excess => ['…'].into_iter().chain(name.chars().skip(excess + 1)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn board(services: usize, ready: usize) -> Board {
        let mut board = Board::default();
        for number in 0..services {
            board.set(&format!("shop_web{number}"), "starting", false);
        }
        for number in 0..ready {
            board.set(&format!("shop_web{number}"), "converged", true);
        }
        board
    }

    #[test]
    fn each_service_keeps_its_line() {
        let lines = board(2, 1).lines(Window { rows: 3, columns: 80 });
        assert_eq!(lines, ["shop_web0  converged", "shop_web1  starting"]);
    }

    #[test]
    fn a_low_window_and_a_log_show_the_services_that_are_not_ready() {
        let lines = board(9, 8).lines(Window { rows: 3, columns: 80 });
        assert_eq!(lines, ["shop_web8  starting", "8 of 9 services ready (8 not shown)"]);
        assert_eq!(board(9, 8).log_line(), "8 of 9 services ready; shop_web8: starting");
    }

    #[test]
    fn no_text_leaves_the_window() {
        let mut board = board(5, 5);
        board.set("shop_db", "failed:\n\x1b[2Jé".repeat(9).as_str(), false);
        for rows in 2..9 {
            for columns in 2..40 {
                let lines = board.lines(Window { rows, columns });
                assert!(lines.len() < rows, "{lines:?}");
                assert!(lines.iter().all(|line| line.chars().count() < columns), "{lines:?}");
                assert!(!lines.concat().contains(char::is_control), "{lines:?}");
            }
        }
    }
}
