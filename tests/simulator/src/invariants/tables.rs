//! The assignment that a node builds from differences equals that of the state.
use super::Verdict;
use shoal_decisions::assignment;
use shoal_model::{NodeAssignment, State};

/// A node gets an assignment that was made from a state.
pub(super) fn check_assignment(state: &State, node: &str, assigned: &NodeAssignment) -> Verdict {
    let due = assignment(state, node);
    let differs = if assigned.tasks != due.tasks {
        "its tasks"
    } else if assigned.dependencies != due.dependencies {
        "what they use"
    } else if assigned.table != due.table {
        "its table"
    } else {
        return Ok(());
    };
    Err(format!(
        "{node} gets other content from differences than in the full assignment: {differs}"
    ))
}
