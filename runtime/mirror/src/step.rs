//! What a sender tells a receiver. Nodes of different versions exchange it in postcard's encoding, so
//! new variants go at the end, and no field changes.

use crate::attributes::Attributes;
use serde::{Deserialize, Serialize};

/// A step in the receiver's present directory, or in its open file.
#[derive(Serialize, Deserialize)]
pub(crate) enum Step<'a> {
    /// Makes this a directory, and the present one.
    Enter(&'a [u8]),
    /// Returns to the directory above. Leaving the top ends the pass.
    Leave(Option<Attributes>),
    /// Deletes a file, or a directory with its content.
    Remove(&'a [u8]),
    /// Opens a regular file. A new one replaces whatever has the name.
    Open {
        name: &'a [u8],
        is_new: bool,
    },
    /// So many bytes follow the step. They are one piece of the file.
    Write {
        offset: u64,
        length: u32,
        digest: [u8; 16],
    },
    Hole {
        offset: u64,
        length: u64,
    },
    Close {
        size: u64,
        attributes: Attributes,
    },
    /// Gives another name to the file at a path from the top.
    Link {
        name: &'a [u8],
        first: &'a [u8],
    },
    /// Makes a symbolic link, a device, a pipe or a socket, by the attributes' mode.
    Special {
        name: &'a [u8],
        target: &'a [u8],
        device: u64,
        attributes: Attributes,
    },
    /// The pass has dealt with this much of the original's disk space, bytes.
    Reached(u64),
}
