//! Sets the clock of a single daemon. The kernel's clock belongs to the whole machine.

use crate::Node;
use anyhow::Context as _;
use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
};

/// The time of day for one daemon and its child processes. Their timers use the kernel's monotonic
/// clock, so they behave as if the time of day had been set.
#[derive(Debug)]
pub struct Clock {
    library: PathBuf,
    offset: PathBuf,
}

impl Clock {
    /// Creates a correct clock, whose file is in `directory`.
    pub fn new(directory: &Path, name: &str) -> anyhow::Result<Self> {
        let clock = Self { library: library()?, offset: directory.join(format!("clock-{name}")) };
        clock.set(0)?;
        Ok(clock)
    }

    /// Sets the clock to an offset in seconds from the right time, at once. A negative offset is in
    /// the past.
    pub fn set(&self, seconds: i64) -> anyhow::Result<()> {
        // Written under another name first, as the daemon may read the file at any moment.
        let new = self.offset.with_extension("new");
        fs::write(&new, format!("{seconds:+}"))?;
        fs::rename(&new, &self.offset).context("cannot set the clock")
    }

    /// Starts the daemon of a node with this clock.
    pub fn start_daemon(&self, node: &Node) -> anyhow::Result<()> {
        let on = OsStr::new("1");
        node.start_daemon_with(&[
            ("LD_PRELOAD", self.library.as_os_str()),
            ("FAKETIME_TIMESTAMP_FILE", self.offset.as_os_str()),
            ("FAKETIME_NO_CACHE", on),
            ("FAKETIME_DONT_FAKE_MONOTONIC", on),
            ("FAKETIME_DISABLE_SHM", on),
        ])
    }
}

/// Returns the path of libfaketime for programs with threads.
fn library() -> anyhow::Result<PathBuf> {
    let directories = fs::read_dir("/usr/lib")?.filter_map(Result::ok).map(|entry| entry.path());
    let directories = directories.chain(["/usr/lib", "/usr/lib64"].map(PathBuf::from));
    let names = ["faketime/libfaketimeMT.so.1", "libfaketime/libfaketimeMT.so.1"];
    let library = directories.flat_map(|directory| names.map(|name| directory.join(name)));
    let found = library.into_iter().find(|path| path.is_file());
    found.context("there is no libfaketime: apt-get install libfaketime")
}
