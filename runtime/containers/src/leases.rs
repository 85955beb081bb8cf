//! Leases on volumes. A container's shim kills it when the lease on a volume that it writes has ended,
//! also while no daemon runs. A volume without a lease's file needs none.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use sha2::{Digest, Sha256};

use crate::disk::{read_json, remove_file, write_atomic};
use crate::error::{IoContext, RuntimeError};
use crate::runtime::Runtime;
use crate::shim::ShimConfig;

/// The time since the host was started. It also runs while the host is suspended, and nobody sets it.
pub fn uptime() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}

fn boot_id() -> io::Result<String> {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
}

/// A file with an [`uptime`].
pub(crate) struct Deadline<'a>(pub(crate) &'a Path);

impl Deadline<'_> {
    pub(crate) fn write(&self, time: Duration) -> Result<(), RuntimeError> {
        let text = format!("{}{}", boot_id().at("write", self.0)?, time.as_millis());
        write_atomic(self.0, text.as_bytes())
    }

    /// `None` without the file. One that is damaged, or of another boot, has passed.
    pub(crate) fn read(&self) -> Option<Duration> {
        // This needs no descriptor, so a lack of those kills no container without a lease.
        if fs::metadata(self.0).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            return None;
        }
        let text = match fs::read_to_string(self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            text => text.unwrap_or_default(),
        };
        let millis = boot_id().ok().and_then(|boot| text.strip_prefix(&boot)?.parse().ok());
        Some(Duration::from_millis(millis.unwrap_or(0)))
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.read().is_some_and(|time| uptime() >= time)
    }
}

/// The leases of a node. They are in its run-time directory, so that a full or slow disk ends none.
#[derive(Clone, Debug)]
pub struct Leases(PathBuf);

impl Leases {
    /// Those beside this [`RuntimeConfig::exec_root`](crate::RuntimeConfig::exec_root).
    pub fn beside(exec_root: &Path) -> Leases {
        Leases(exec_root.with_file_name("leases"))
    }

    /// A plugin's volume may have any name.
    pub(crate) fn path(&self, volume: &str) -> PathBuf {
        self.0.join(hex::encode(&Sha256::digest(volume)[..16]))
    }

    /// Lets the volume be written until this [`uptime`], or until a later one that it has already.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn extend(&self, volume: &str, until: Duration) -> Result<(), RuntimeError> {
        let path = self.path(volume);
        if Deadline(&path).read() >= Some(until) {
            return Ok(());
        }
        fs::create_dir_all(&self.0).at("create", &self.0)?;
        Deadline(&path).write(until)
    }

    /// Makes exactly these volumes need a lease. One that had none has an ended one.
    ///
    /// # Errors
    /// If a file cannot be written or removed.
    pub fn require<'a>(
        &self,
        volumes: impl IntoIterator<Item = &'a String>,
    ) -> Result<(), RuntimeError> {
        let mut kept = Vec::new();
        for volume in volumes {
            self.extend(volume, Duration::ZERO)?;
            kept.push(self.path(volume));
        }
        let files = fs::read_dir(&self.0).into_iter().flatten().flatten().map(|file| file.path());
        files.filter(|path| !kept.contains(path)).try_for_each(|path| remove_file(&path))
    }

    /// Whether the volume needs a lease.
    pub fn is_required(&self, volume: &str) -> bool {
        self.path(volume).exists()
    }

    /// Whether the volume needs a lease, and has none.
    pub fn has_ended(&self, volume: &str) -> bool {
        Deadline(&self.path(volume)).has_passed()
    }
}

impl Runtime {
    /// The leases on its volumes.
    pub fn leases(&self) -> Leases {
        Leases::beside(&self.shared.config.exec_root)
    }

    /// Whether a container's shim watches them. That of an earlier version does not.
    pub fn obeys_leases(&self, reference: &str) -> bool {
        let file = self.shared.find(reference).map(|it| it.dirs.bundle.join("shim.json"));
        matches!(file.and_then(|it| read_json(&it)), Ok(Some(ShimConfig { leases, .. })) if !leases.is_empty())
    }
}
