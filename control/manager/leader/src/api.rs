//! The control API: users' requests to change the cluster. The leader carries them out, by methods
//! of [`crate::Manager`]. On any other manager, `forward` sends them to the leader.

mod canary;
pub(crate) mod dependencies;
pub(crate) mod forward;
mod names;
mod networks;
mod nodes;
mod paths;
mod promotion;
mod rehearsal;
pub(crate) mod root;
mod services;
mod status;
mod swarm;
mod validate;
mod volumes;
