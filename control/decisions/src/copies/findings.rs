//! What the status says about a volume's copies.
use super::{kept, listing::of_kept};
use crate::{diagnosis::finding, utc};
use shoal_common::kept_volumes::Reason;
use shoal_model::{Fault, Finding, Node, Severity, State};

/// A notice for each standby's copy that was kept because its writer lost the content.
pub fn findings(state: &State) -> Vec<Finding> {
    state.nodes.values().flat_map(kept_on).collect()
}

fn kept_on(node: &Node) -> impl Iterator<Item = Finding> {
    kept::all_on(node).filter(|kept| kept.reason == Reason::Standby).map(|kept| {
        let volume = kept.volume;
        let what = format!(
            "{} has its standby copy of {}, which may have writes that no other copy has",
            of_kept(node, &kept),
            utc(kept.time)
        );
        let remedy = format!(
            "compare the copies: `shoal volume recover --list {volume}`; if you do not need this one, \
             remove that volume on {}",
            node.hostname()
        );
        finding(Severity::Notice, Fault::CopyKept, &format!("volume {volume}"), what, remedy)
    })
}
