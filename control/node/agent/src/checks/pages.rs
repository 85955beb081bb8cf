//! Splits a node's results into pages that each fit into a datagram. Pure.
//!
//! A request names the last task that the caller has, so the responding node keeps no state.
use serde::{Deserialize, Serialize};
use shoal_model::checks::{NodeResults, ResultReport, ResultVersion, TaskResults};
use std::ops::Bound::{Excluded, Unbounded};

const TASKS_PER_PAGE: usize = 8;
/// Results of Traefik's checks that need the room of one task.
const ROUTE_RESULTS_PER_TASK: usize = 6;
/// Room for 10,000 tasks with all checks. A node that sends more pages is treated as unreachable.
pub(super) const MAX_PAGES: usize = 5_000;

/// A random number that ties a response to its request, so that a delayed one is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RequestId(pub(super) u64);

/// A datagram's payload, as JSON.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Message {
    ReadinessRequest { id: RequestId, after: String },
    ReadinessResponse { id: RequestId, page: Page },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Page {
    pub(super) results: NodeResults,
    pub(super) is_last: bool,
    #[serde(default)]
    pub(super) version: ResultVersion,
}

impl Page {
    /// The results of the first tasks whose IDs sort after `after`.
    pub(super) fn of(all: &ResultReport, after: &str) -> Page {
        let mut rest = all.results.range::<str, _>((Excluded(after), Unbounded)).peekable();
        let size = |own: &TaskResults| 1 + own.routes.len().div_ceil(ROUTE_RESULTS_PER_TASK);
        let mut results = NodeResults::new();
        let mut used = 0;
        while let Some((task, own)) = rest.next_if(|(_, own)| used + size(own) <= TASKS_PER_PAGE) {
            used += size(own);
            results.insert(task.clone(), own.clone());
        }
        Page { results, is_last: rest.next().is_none(), version: all.version }
    }
}

/// The value of `after` that requests the next page.
pub(super) fn cursor(received: &NodeResults) -> &str {
    received.keys().next_back().map_or("", String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::checks::{CheckResult, MAX_ROUTE_CHECKS};
    use shoal_net::NodeDatagram;

    fn longest_results(tasks: usize) -> ResultReport {
        let result = CheckResult::Exit { code: i32::MIN };
        let results = TaskResults { main: result, second: result, ..TaskResults::default() };
        let results = (0..tasks).map(|task| (format!("{task:025}"), results.clone())).collect();
        ResultReport { version: ResultVersion(u64::MAX), results }
    }

    #[test]
    fn the_pages_add_up_to_all_results() {
        for tasks in [0, 1, TASKS_PER_PAGE, TASKS_PER_PAGE + 1, 10_000] {
            let all = longest_results(tasks);
            let mut received = NodeResults::new();
            let is_complete = (0..MAX_PAGES).any(|_| {
                let page = Page::of(&all, cursor(&received));
                received.extend(page.results);
                page.is_last
            });
            assert!(is_complete);
            assert_eq!(received, all.results);
        }
    }

    #[test]
    fn removing_a_task_between_two_pages_skips_no_other() {
        let mut all = longest_results(TASKS_PER_PAGE + 1);
        let first = Page::of(&all, "").results;
        all.results.remove(cursor(&first));
        let second = Page::of(&all, cursor(&first)).results;
        assert_eq!(second, NodeResults::from_iter(all.results.pop_last()));
    }

    #[test]
    fn the_longest_page_fits_into_a_datagram() {
        for checks in 0..=MAX_ROUTE_CHECKS {
            let mut all = longest_results(100);
            for own in all.results.values_mut() {
                own.routes = (0..checks).map(|check| (format!("{check:08x}"), false)).collect();
            }
            let page = Page::of(&all, "");
            assert!(page.results.len() * MAX_PAGES >= 10_000);
            let message = Message::ReadinessResponse { id: RequestId(u64::MAX), page };
            assert!(serde_json::to_vec(&message).unwrap().len() <= NodeDatagram::MAX_PAYLOAD);
        }
    }
}
