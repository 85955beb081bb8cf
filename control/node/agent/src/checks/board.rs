//! A relay's memory: each linked node's latest report, in the order of their changes. Pure.
//!
//! A reader is only a position in that order. So memory grows with the nodes and not with their
//! pairs, and a slow reader skips to the latest reports.
use super::messages::{Changes, LinkError, Relayed};
use shoal_model::checks::{MAX_ROUTE_CHECKS, ResultReport};
use std::{collections::BTreeMap, sync::Arc};

/// A report beyond these limits ends its sender's link, so that it cannot end the readers' links.
const MAX_TASKS: usize = 10_000;
const MAX_ID_BYTES: usize = 64;
/// A message takes no further report once it has this many nodes and tasks.
const BATCH_ENTRIES: usize = 4_096;
/// Entries of nodes that have left, beyond which those that every reader has seen are dropped.
const MAX_DEPARTED: usize = 1_024;

#[derive(Default)]
pub(super) struct Board {
    /// One for each node.
    readers: BTreeMap<String, Reader>,
    entries: BTreeMap<String, Entry>,
    /// The keys of `entries`, by position.
    order: BTreeMap<u64, String>,
    end: u64,
    opened_links: u64,
}

/// Names one link of a node. It is valid until the node opens another.
pub(super) struct LinkId {
    pub(super) node: String,
    serial: u64,
}

struct Reader {
    serial: u64,
    next_position: u64,
}

struct Entry {
    position: u64,
    relayed: Option<Relayed>,
}

impl Board {
    pub(super) fn handle_open(&mut self, node: &str) -> LinkId {
        self.forget_departed();
        // The new link may be the supervisor's, which runs no checks.
        self.set(node, None);
        self.opened_links += 1;
        let serial = self.opened_links;
        self.readers.insert(node.to_owned(), Reader { serial, next_position: 0 });
        LinkId { node: node.to_owned(), serial }
    }

    /// Takes a link's state, and its new report if there is one.
    pub(super) fn handle_state(
        &mut self,
        link: &LinkId,
        report: Option<ResultReport>,
        is_late: bool,
    ) -> Result<(), LinkError> {
        self.reader(link)?;
        let report = match report {
            Some(report) if is_oversized(&report) => return Err(LinkError::Oversized),
            Some(report) => Some(Arc::new(report)),
            None => self.relayed(&link.node).map(|relayed| Arc::clone(&relayed.report)),
        };
        self.set(&link.node, report.map(|report| Relayed { report, is_late }));
        Ok(())
    }

    pub(super) fn handle_close(&mut self, link: &LinkId) {
        if self.reader(link).is_ok() {
            self.readers.remove(&link.node);
            self.set(&link.node, None);
        }
    }

    /// The next batch of other nodes' changes that the link has not had.
    pub(super) fn poll_changes(&mut self, link: &LinkId) -> Result<Changes, LinkError> {
        let start = self.reader(link)?.next_position;
        let mut next_position = self.end;
        let mut changes = Changes::new();
        let mut size = 0;
        for (position, node) in self.order.range(start..).filter(|(_, node)| **node != link.node) {
            if size >= BATCH_ENTRIES {
                next_position = *position;
                break;
            }
            let relayed = self.relayed(node);
            size += 1 + relayed.map_or(0, |relayed| relayed.report.results.len());
            changes.insert(node.clone(), relayed.cloned());
        }
        self.reader(link)?.next_position = next_position;
        Ok(changes)
    }

    pub(super) fn has_changes(&self, link: &LinkId) -> bool {
        self.readers.get(&link.node).is_some_and(|reader| reader.next_position < self.end)
    }

    /// Rises with each change.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    pub(super) fn links(&self) -> usize {
        self.readers.len()
    }

    fn reader(&mut self, link: &LinkId) -> Result<&mut Reader, LinkError> {
        let reader = self.readers.get_mut(&link.node);
        reader.filter(|reader| reader.serial == link.serial).ok_or(LinkError::Replaced)
    }

    fn relayed(&self, node: &str) -> Option<&Relayed> {
        self.entries.get(node)?.relayed.as_ref()
    }

    fn set(&mut self, node: &str, relayed: Option<Relayed>) {
        if self.relayed(node) == relayed.as_ref() {
            return;
        }
        let position = self.end;
        self.end += 1;
        if let Some(previous) = self.entries.insert(node.to_owned(), Entry { position, relayed }) {
            self.order.remove(&previous.position);
        }
        self.order.insert(position, node.to_owned());
    }

    fn forget_departed(&mut self) {
        if self.entries.len() <= self.readers.len() + MAX_DEPARTED {
            return;
        }
        let slowest = self.readers.values().map(|reader| reader.next_position).min();
        let unread = slowest.unwrap_or(self.end);
        self.entries.retain(|_, entry| entry.relayed.is_some() || entry.position >= unread);
        self.order.retain(|_, node| self.entries.contains_key(node));
    }
}

fn is_oversized(report: &ResultReport) -> bool {
    let mut ids = report.results.iter().flat_map(|(task, own)| own.routes.keys().chain([task]));
    report.results.len() > MAX_TASKS
        || report.results.values().any(|own| own.routes.len() > MAX_ROUTE_CHECKS)
        || ids.any(|id| id.len() > MAX_ID_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::checks::TaskResults;

    fn report(tasks: usize) -> Option<ResultReport> {
        let results = (0..tasks).map(|task| (task.to_string(), TaskResults::default())).collect();
        Some(ResultReport { results, ..ResultReport::default() })
    }

    #[test]
    fn a_replaced_link_can_neither_publish_nor_withdraw() {
        let mut board = Board::default();
        let old = board.handle_open("a");
        board.handle_state(&old, report(1), false).unwrap();
        let new = board.handle_open("a");
        board.handle_state(&new, None, false).unwrap();
        assert_eq!(board.relayed("a"), None, "a supervisor's pings keep no results alive");
        board.handle_state(&new, report(2), false).unwrap();
        assert!(matches!(board.handle_state(&old, report(3), false), Err(LinkError::Replaced)));
        board.handle_close(&old);
        assert_eq!(board.relayed("a").unwrap().report.results.len(), 2);
    }

    #[test]
    fn a_node_with_huge_reports_cannot_crowd_out_another() {
        let mut board = Board::default();
        let [loud, quiet, reader] = ["loud", "quiet", "reader"].map(|node| board.handle_open(node));
        let refusal = board.handle_state(&loud, report(MAX_TASKS + 1), false);
        assert!(matches!(refusal, Err(LinkError::Oversized)));
        board.handle_state(&loud, report(MAX_TASKS), false).unwrap();
        board.handle_state(&quiet, report(1), false).unwrap();
        assert_eq!(Vec::from_iter(board.poll_changes(&reader).unwrap().into_keys()), ["loud"]);
        board.handle_state(&loud, report(MAX_TASKS - 1), false).unwrap();
        assert!(board.poll_changes(&reader).unwrap().contains_key("quiet"));
    }

    #[test]
    fn departed_nodes_are_forgotten_once_every_reader_knows() {
        let mut board = Board::default();
        let reader = board.handle_open("reader");
        for node in 0..2 * MAX_DEPARTED {
            let link = board.handle_open(&node.to_string());
            board.handle_state(&link, report(1), false).unwrap();
            board.handle_close(&link);
        }
        assert_eq!(board.poll_changes(&reader).unwrap().len(), 2 * MAX_DEPARTED);
        board.handle_open("next");
        assert!(board.entries.is_empty() && board.order.is_empty());
    }
}
