//! What a sender tells a receiver. Nodes of different versions exchange it in postcard's encoding, so
//! new variants go at the end, and no field changes.

use crate::attributes::Attributes;
use serde::{Deserialize, Serialize};
use std::io;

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
    /// A `Write` without its bytes, which the receiver has [salvaged](crate::Salvage). Only a receiver
    /// that has listed the digest gets this step, and no journal contains it.
    Reuse {
        offset: u64,
        length: u32,
        digest: [u8; 16],
    },
}

/// A step as it is in a batch.
pub(crate) struct Encoded<'a> {
    pub(crate) step: Step<'a>,
    /// The bytes that follow a `Write`.
    pub(crate) data: &'a [u8],
    /// The step's encoding, with those bytes.
    pub(crate) whole: &'a [u8],
}

/// Takes the first step off a batch. `None` at the batch's end.
pub(crate) fn take_step<'a>(batch: &mut &'a [u8]) -> io::Result<Option<Encoded<'a>>> {
    let all = *batch;
    if all.is_empty() {
        return Ok(None);
    }
    let (step, rest) = postcard::take_from_bytes(all).map_err(|_| damaged())?;
    let length = match step {
        Step::Write { length, .. } => length as usize,
        _ => 0,
    };
    let (data, rest) = rest.split_at_checked(length).ok_or_else(damaged)?;
    *batch = rest;
    Ok(Some(Encoded { step, data, whole: &all[..all.len() - rest.len()] }))
}

/// The part of the original's [`disk_usage`](crate::disk_usage) that a pass has dealt with after this
/// batch, bytes.
///
/// # Errors
/// If the batch is damaged.
pub fn reached(mut batch: &[u8]) -> io::Result<u64> {
    let mut reached = 0;
    while let Some(encoded) = take_step(&mut batch)? {
        if let Step::Reached(bytes) = encoded.step {
            reached = bytes;
        }
    }
    Ok(reached)
}

pub(crate) fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the received data is corrupted")
}
