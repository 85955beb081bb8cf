//! Paths within trusted subnets. The operator has asked for the plain ones, and the others work, so both are
//! notices.
use super::finding;
use shoal_model::{Fault, Finding, PlainHealth, Severity};

pub(super) fn findings(object: &str, health: &PlainHealth) -> Vec<Finding> {
    let open = (!health.open.is_empty()).then(|| {
        let more = match health.open_count.saturating_sub(health.open.len()) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let what =
            format!("the node's packets to {}{more} are not encrypted", health.open.join(", "));
        let remedy =
            "if their subnet is no longer trusted: `shoal swarm update --trusted-subnet-rm PREFIX`";
        finding(Severity::Notice, Fault::PlainPaths, object, what, remedy)
    });
    let closed = (!health.closed.is_empty()).then(|| {
        let nodes = health.closed.join(", ");
        let what = format!(
            "the node's unencrypted paths to {nodes} fail their tests, so it uses WireGuard"
        );
        finding(Severity::Notice, Fault::PlainPathClosed, object, what, health.remedy.clone())
    });
    open.into_iter().chain(closed).collect()
}
