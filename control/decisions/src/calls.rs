//! What a user's call on the cluster or one of its objects does to the state.
//!
//! The leader and the API's in-memory cluster both use these functions, so tests of the API see the
//! real objects and errors. The leader also validates specifications, and checks what depends on
//! its quorum, its sessions and its data format.

mod dependencies;
mod errors;
mod networks;
mod nodes;
mod revision;
mod services;
mod swarm;
#[cfg(test)]
mod tests;

pub use dependencies::{create_dependency, dependency_error, find_dependency, update_dependency};
pub use errors::{apply_error, invalid, not_found, out_of_sequence, refuse};
pub use networks::{
    attached_network, create_network, network_name_taken, remove_network, set_attachable,
};
pub use nodes::{check_node_removal, remove_node, update_node};
pub use revision::keep_tasks_for_digest;
pub use services::{new_service, remove_service, replace_service, service_at, updated_service};
pub use swarm::{locks, rotate_credentials};
