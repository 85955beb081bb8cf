//! The inputs that the sources keep of a target: one list in postcard's encoding, compressed.

use std::{fs, io::ErrorKind};

/// A new target has none yet.
pub(crate) fn read(target: &str) -> Vec<Vec<u8>> {
    match fs::read(format!("{}/corpus/{target}.zst", env!("CARGO_MANIFEST_DIR"))) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        file => postcard::from_bytes(&zstd::decode_all(&file.unwrap()[..]).unwrap()).unwrap(),
    }
}

#[cfg(feature = "guided")]
pub(crate) fn packed(inputs: &[Vec<u8>]) -> Vec<u8> {
    const LEVEL: i32 = 19;
    zstd::bulk::compress(&postcard::to_vec(inputs).unwrap(), LEVEL).unwrap()
}
