//! Volumes on one node: the local driver, and other drivers by Docker's volume-plugin protocol.
//!
//! The methods of [`Volumes`] block, so they must be called in a thread that may wait. This crate
//! starts no tokio tasks. Every volume has its own lock. Operations that the kernel, a server or a
//! plugin may block for ever have a time limit. So a volume that hangs blocks only itself.
//!
//! There is no trait for drivers. A volume belongs to the local driver or to a plugin, and
//! `Volume::is_local` distinguishes them.
//!
//! A volume is a directory `root/NAME` with its record `volume.json`. With the local driver, its
//! content is in `_data`, as in Docker. A volume is created and removed by a rename, so after a
//! crash it is complete or does not exist.
//!
//! This crate does not store which containers use a volume. After a restart the container runtime
//! registers them again: [`Volumes::add_user`] and [`Volumes::adopt`], then [`Volumes::unmount_unused`].

mod copy;
mod error;
mod events;
mod first_copy;
mod host_paths;
mod incoming;
mod info;
mod kept;
mod local;
mod losses;
mod marks;
mod mount_table;
mod mounting;
mod name;
mod options;
mod plugins;
mod record;
mod sequence;
mod standby;
mod subpath;
pub mod testserver;
mod volume;
mod volumes;
mod within;
mod written;

pub use error::VolumeError;
pub use events::VolumeEvent;
pub use incoming::{Incoming, Usage};
pub use info::{HeldVolume, Listing, NewVolume, Pruned, VolumeInfo};
pub use marks::{Mark, Standing};
pub use mount_table::MountTable;
pub use name::{ANONYMOUS_LABEL, KEPT_ANONYMOUS, anonymous_name, check_name, check_plugin_name};
pub use options::{HIDDEN, check_options, masked};
pub use plugins::{CallError, PluginDirectories};
pub use standby::STANDBY_DIRECTORY;
pub use subpath::{pin, unpin};
pub use volumes::{LOCAL, Volumes, VolumesConfig};
pub use within::within;
