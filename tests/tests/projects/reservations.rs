//! Projects that use the same port, name or host path take turns.

use parking_lot::{Condvar, Mutex};
use std::path::PathBuf;

/// Something that only one project can use at a time.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Key {
    Port(String),
    Name(String),
    /// Includes everything below it.
    Path(PathBuf),
    /// Any subnet that the file chooses.
    Subnet,
}

#[derive(Default)]
pub(crate) struct Reservations {
    held: Mutex<Vec<Key>>,
    released: Condvar,
}

/// Holds keys until it is dropped.
pub(crate) struct Reservation<'a> {
    of: &'a Reservations,
    keys: Vec<Key>,
}

impl Key {
    fn clashes(&self, other: &Key) -> bool {
        match (self, other) {
            (Key::Path(one), Key::Path(other)) => one.starts_with(other) || other.starts_with(one),
            _ => self == other,
        }
    }
}

impl Reservations {
    /// Waits until all keys are free, and takes them in one step, which rules out a deadlock.
    pub(crate) fn take(&self, keys: Vec<Key>) -> Reservation<'_> {
        let mut held = self.held.lock();
        while held.iter().any(|taken| keys.iter().any(|key| key.clashes(taken))) {
            self.released.wait(&mut held);
        }
        held.extend(keys.iter().cloned());
        Reservation { of: self, keys }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.of.held.lock().retain(|key| !self.keys.contains(key));
        self.of.released.notify_all();
    }
}
