//! Keeps every pinned map, program and link open. If another program removes the pins, the kernel then
//! detaches nothing and forgets no connection, and the pins can be made again.
use crate::{
    LbError, attach,
    bpffs::{self, failed},
    kernel::{self, Target},
    programs,
};
use std::{
    collections::BTreeMap,
    fs, io,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::fs::DirEntryExt as _,
    },
    path::Path,
};

/// The objects of one pin directory, by the names of their pins.
#[derive(Default)]
pub(crate) struct HeldPins(BTreeMap<String, Held>);

struct Held {
    object: OwnedFd,
    /// Of the pin. Another inode means that the pin has been replaced.
    inode: u64,
    is_pinned: bool,
}

impl HeldPins {
    /// Opens the new pins, and closes the objects that were unpinned on purpose. `stamp` is that of the
    /// programs in use.
    pub(crate) fn update(&mut self, dir: &Path, stamp: u64) -> Result<(), LbError> {
        let inodes = inodes(dir).map_err(failed("read", dir))?;
        for (name, held) in &mut self.0 {
            held.is_pinned = inodes.contains_key(name);
        }
        for (name, inode) in inodes {
            if is_temporary(&name) || self.0.get(&name).is_some_and(|held| held.inode == inode) {
                continue;
            }
            let path = dir.join(&name);
            match kernel::pinned(&path) {
                Ok(object) => drop(self.0.insert(name, Held { object, inode, is_pinned: true })),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(failed("open", &path)(error)),
            }
        }
        // Shoal detaches a link or a filter before it unpins it.
        self.0.retain(|name, held| {
            held.is_pinned
                || if attach::is_attachment(name) {
                    attach::is_in_force(name, held.object.as_fd())
                } else {
                    !programs::is_of_other_stamp(name, stamp)
                }
        });
        Ok(())
    }

    /// Whether a pin was missing at the last update.
    pub(crate) fn lacks_pins(&self) -> bool {
        self.0.values().any(|held| !held.is_pinned)
    }

    /// Makes the pins that were missing at the last update.
    pub(crate) fn restore(&mut self, root: &Path) -> Result<(), LbError> {
        if !self.lacks_pins() {
            return Ok(());
        }
        let dir = bpffs::prepare(root)?;
        for (name, held) in self.0.iter_mut().filter(|(_, held)| !held.is_pinned) {
            let path = dir.join(name);
            kernel::pin(held.object.as_fd(), &path).map_err(failed("pin again", &path))?;
            held.is_pinned = true;
        }
        Ok(())
    }

    /// The names of all pins, also of the missing ones.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// What the link with this pin is attached to.
    pub(crate) fn target(&self, name: &str) -> Option<Target> {
        kernel::target(self.0.get(name)?.object.as_fd()).ok()
    }

    pub(crate) fn get(&self, name: &str) -> Option<BorrowedFd<'_>> {
        Some(self.0.get(name)?.object.as_fd())
    }
}

/// Whether a pin exists only while another one is being replaced.
fn is_temporary(name: &str) -> bool {
    !attach::is_attachment(name) && (name.ends_with("-next") || name == crate::filter::NEW_RECORD)
}

fn inodes(dir: &Path) -> io::Result<BTreeMap<String, u64>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        entries => entries?,
    };
    let inode =
        |entry: fs::DirEntry| (entry.file_name().to_string_lossy().into_owned(), entry.ino());
    entries.map(|entry| entry.map(inode)).collect()
}
