//! Standby copies of volumes, and takeovers. `docs/design/volumes.md` says why two writers never run.
//!
//! ```text
//!             the writer is silent           all leases have ended        the copy is a volume
//! copying ─────────────────────▶ Fencing ───────────────────▶ Installing ──────────────────▶ Done
//!    ▲                              │                              │
//!    └────── the writer is back ────┘                              └── it is back: a new pair
//! ```
//!
//! | module | content |
//! |---|---|
//! | `policy` | what the labels ask for |
//! | `groups` | the volumes that labels want copied, and the nodes that suit them |
//! | `pairs` | the leader's changes of pairs, and the steps of a takeover |
//! | `shared` | pairs without a copy, which lease shared storage |
//! | `directions` | what the leader tells a node |
//! | `former` | when a copy may be overwritten or deleted |
//! | `node` | which directions a node follows, and when it grants a lease |
//! | `findings` | what operators see |
mod directions;
mod findings;
mod former;
mod groups;
mod node;
mod pairs;
mod policy;
mod shared;
#[cfg(test)]
pub(crate) mod tests;

pub use directions::{directed_nodes, directions, is_settled};
pub use findings::{findings, statuses};
pub(crate) use former::is_leaving;
pub use former::is_replaced;
pub use node::{LEASE, StandbyNode};
pub use pairs::{plan, plan_at, take_over};
pub use policy::check_labels;
pub use shared::plan_storage_leases;
pub(crate) use shared::will_be_stopped;

use shoal_model::{
    Node, NodeState, State,
    standby::{PAIRS, Pair, Report, Round, StandbyCopy, Step},
};
use std::collections::BTreeMap;

/// Each node's last response to this leader, or why it gave none.
pub type Reports = BTreeMap<String, Result<Report, String>>;

pub(crate) fn report_of<'a>(reports: &'a Reports, node: &str) -> Option<&'a Report> {
    reports.get(node)?.as_ref().ok()
}

fn copy_of<'a>(reports: &'a Reports, pair: &Pair) -> Option<&'a StandbyCopy> {
    report_of(reports, &pair.standby)?.copies.get(&pair.id)
}

pub(crate) fn round_of<'a>(reports: &'a Reports, pair: &Pair) -> Option<&'a Round> {
    copy_of(reports, pair)?.round.as_ref()
}

/// Whether the writer is known to stop when its lease ends.
fn is_leased(reports: &Reports, pair: &Pair) -> bool {
    pair.lease.is_some() && round_of(reports, pair).is_some_and(|round| round.lease == pair.lease)
}

fn step_of(pair: &Pair) -> Option<&Step> {
    pair.takeover.as_ref().map(|takeover| &takeover.step)
}

pub(crate) fn live_pairs(state: &State) -> Vec<Pair> {
    PAIRS.values(state).into_iter().filter(|pair| !is_done(pair)).collect()
}

fn is_done(pair: &Pair) -> bool {
    matches!(step_of(pair), Some(Step::Done { .. }))
}

/// Whether a node is ready, and has these volumes.
fn has_at_hand(state: &State, node: &str, volumes: &[String]) -> bool {
    state.nodes.get(node).is_some_and(|node| {
        let has = |name: &String| node.has_volume(name) || node.has_unreported_volumes();
        node.status.state == NodeState::Ready && volumes.iter().all(has)
    })
}

fn hostname<'a>(state: &'a State, node: &str) -> &'a str {
    state.nodes.get(node).map_or("a removed node", Node::hostname)
}
