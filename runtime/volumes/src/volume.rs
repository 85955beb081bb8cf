//! One volume as the daemon knows it.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use crate::error::VolumeError;
use crate::first_copy::Writers;
use crate::marks::Mark;
use crate::options::Device;
use crate::record::Record;
use crate::volumes::LOCAL;

/// A volume of the local driver or of a plugin.
pub(crate) struct Volume {
    pub(crate) name: String,
    pub(crate) record: Record,
    /// Ids of containers that refer to it, running or not.
    pub(crate) containers: Mutex<BTreeSet<String>>,
    /// Path at which its plugin last mounted it. Not used for a local volume.
    pub(crate) remote: Mutex<PathBuf>,
    /// Held while the volume is created, mounted, filled, unmounted or removed.
    pub(crate) state: Mutex<Mounts>,
    /// Never held while the disk works.
    pub(crate) mark: Mutex<Mark>,
    /// Held while the files of the mark change. Locked after `state`.
    pub(crate) marking: Mutex<()>,
}

/// The containers that a volume is mounted for.
#[derive(Default)]
pub(crate) struct Mounts {
    /// The volume was removed, or could not be created.
    pub(crate) gone: bool,
    /// Their ids, each with its path on this host. A plugin may give each container another one.
    pub(crate) mounted_for: BTreeMap<String, PathBuf>,
    /// How often it was mounted since the daemon's start.
    pub(crate) count: u64,
    /// Each attempt to mount the volume's file system holds a clone while it runs. So the number of
    /// references shows whether an earlier attempt still waits for a server.
    pub(crate) attempts: Arc<()>,
}

impl Volume {
    pub(crate) fn new(name: String, record: Record, mark: Mark) -> Arc<Volume> {
        let (containers, remote, state, marking) = Default::default();
        Arc::new(Volume {
            name,
            record,
            containers,
            remote,
            state,
            mark: Mutex::new(mark),
            marking,
        })
    }

    pub(crate) fn is_local(&self) -> bool {
        self.record.driver == LOCAL
    }

    /// The file system to mount for a local volume with options. `None` for all other volumes.
    pub(crate) fn device(&self) -> Option<Device> {
        Device::of(&self.record.options).filter(|_| self.is_local())
    }

    pub(crate) fn writers(&self) -> Writers {
        match self.is_local() && self.device().is_none() {
            true => Writers::ThisHost,
            false => Writers::AnyHost,
        }
    }

    pub(crate) fn not_found(&self) -> VolumeError {
        VolumeError::NotFound { name: self.name.clone() }
    }

    pub(crate) fn refused(&self, action: &'static str) -> impl FnOnce(String) -> VolumeError {
        let (name, driver) = (self.name.clone(), self.record.driver.clone());
        move |reason| VolumeError::Plugin { action, name, driver, reason }
    }
}
