//! Keeps a task with the current copy of its local volumes.
//!
//! A task *owns* a writable named volume if its service has one task, or if the name depends on the
//! slot. Replicas that share one copy all own it.
//!
//! Once the task's node reports that volume, the node gets a *claim*. From then on the owner
//! and the tasks that share the volume run there or wait, until an operator chooses another copy.
//! Volumes on servers and in plugins are never reported, and so never claimed.
//!
//! | module | content |
//! |---|---|
//! | `mounts` | which volumes a task mounts and owns |
//! | `templates` | which data a mount with a template stands for |
//! | `host_paths` | which bind mounts count as volumes |
//! | `anonymous` | anonymous volumes that pass to the next task |
//! | `claims` | makes and drops claims, for the orchestrator |
//! | `placement` | where a task may run and why it waits, for the scheduler |
//! | `one_copy` | the label that makes replicas share one copy |
//! | `dangers` | what a new specification would do to the data that exists |
//! | `other_stacks`, `programs` | a second stack that runs the same program on a volume |
//! | `usage` | which stacks use a volume, or have used it |
//! | `deletion` | which volumes a stack's command may delete |
//! | `losses` | tasks that wait on their node for a volume that was deleted |
//! | `choice` | an operator's choice of a copy, and the list of current ones |
//! | `moves` | the steps by which the current copy passes to another node |
//! | `course` | the order of those steps, further attempts, and giving up |
//! | `conversion` | the steps by which any data becomes a named volume |
//! | `generations` | finds claims that are behind the copies, as after a restore |
//! | `sharing` | the volumes and services that have to stay on one node |
//! | `sole_writers` | tasks whose successor on shared storage has to wait for their end |
//! | `succession` | whether a service has the data that a removed one had |
//! | `standing` | whether a standalone container may mount a node's copy, and a user delete it |
//! | `starts` | what a node checks before it starts a task on its volumes |
pub mod anonymous;
mod choice;
mod claims;
pub mod conversion;
pub mod course;
pub mod dangers;
pub mod deletion;
pub mod generations;
pub(crate) mod host_paths;
pub(crate) mod losses;
mod mounts;
pub mod moves;
pub(crate) mod one_copy;
pub(crate) mod other_stacks;
mod placement;
mod programs;
pub(crate) mod sharing;
pub(crate) mod sole_writers;
mod standing;
pub mod starts;
pub(crate) mod succession;
pub(crate) mod templates;
#[cfg(test)]
mod tests;
pub mod usage;

pub(crate) use choice::pass_to_standby;
pub use choice::{VolumeError, choose_copy, current_volumes, strand_volumes, volume_copies};
pub(crate) use claims::{
    ClaimEdits, claimed_node, current as current_claims, has_data, is_apart_from_data, is_missing,
    is_tied, of_service as claim_of_service,
};
pub(crate) use mounts::{
    local_volumes, may_have_data, mounts_data, mounts_volumes, own_named_volumes, own_volumes,
    owned_by_slot, writes_remote_storage, written_volumes,
};
pub use placement::suitable_nodes;
pub(crate) use placement::{Constraints, Placement, Volumes, Wait};
pub use standing::volume_standing;
