//! Leaves out of a context the files that the daemon has kept from the last build of that directory.
//! docs/design/runtime.md has the protocol.
use crate::{
    client::Client,
    commands::upload,
    error::{CliError, CliResult},
};
use sha2::{Digest, Sha256};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufRead, BufReader, Seek, Write},
    os::unix::ffi::OsStrExt,
    path::Path,
};

/// Files with fewer bytes are always sent, as a digest would save too little.
const SMALL: u64 = 512;

/// What the daemon has of one context.
pub(super) struct Known {
    pub(super) key: String,
    digests: BTreeSet<String>,
    /// Tells the daemon which files to fill, and which to keep.
    list: Vec<u8>,
}

impl Known {
    /// `None` if all is sent each time: the daemon is on this host, or is Docker's.
    pub(super) async fn ask(client: &Client, key: String) -> CliResult<Option<Known>> {
        if upload::is_local(client) {
            return Ok(None);
        }
        match client.get(&format!("/shoal/build-contexts/{key}")).await {
            Ok(digests) => Ok(Some(Known { key, digests, list: Vec::new() })),
            Err(CliError::Daemon { .. }) => Ok(None),
            Err(other) => Err(other),
        }
    }

    pub(super) fn nothing(key: String) -> Known {
        Known { key, digests: BTreeSet::new(), list: Vec::new() }
    }

    /// Notes a file for the list, and returns whether its content is left out.
    pub(super) fn spares(&mut self, path: &Path, file: &mut File, size: u64) -> io::Result<bool> {
        if size < SMALL {
            return Ok(false);
        }
        let digest = (!self.digests.is_empty()).then(|| digest_of(file)).transpose()?;
        let known = digest.filter(|digest| self.digests.contains(digest));
        let word = known.as_deref().unwrap_or("-");
        self.list.extend([word.as_bytes(), b" ", path.as_os_str().as_bytes(), b"\0"].concat());
        Ok(known.is_some())
    }

    pub(super) fn finish(self, tar: &mut tar::Builder<impl Write>) -> io::Result<()> {
        upload::append(tar, &format!(".{}", self.key), self.list.len() as u64, &self.list[..])
    }
}

/// Leaves the file at its beginning.
fn digest_of(file: &mut File) -> io::Result<String> {
    let (mut hash, mut reader) = (Sha256::new(), BufReader::with_capacity(64 << 10, file));
    while let part @ [_, ..] = reader.fill_buf()? {
        let length = part.len();
        hash.update(part);
        reader.consume(length);
    }
    reader.rewind()?;
    Ok(hex::encode(hash.finalize()))
}
