//! Writes a listed directory as a tar archive while its contents arrive. Pure.

use super::{
    download::{Download, Piece, Sizes},
    listing::{CAPABILITIES, Entry, Kind, Listing},
};
use std::{collections::BTreeSet, mem};
use tar::{Builder, EntryType, Header};

/// Bytes that are collected before they are passed on.
const CHUNK: usize = 256 << 10;
const BLOCK: u64 = 512;
const NANOSECONDS: i64 = 1_000_000_000;

/// A file that the daemon adds to the client's.
pub struct ExtraFile {
    /// Its name in the top directory.
    pub name: String,
    /// Its content.
    pub content: Vec<u8>,
}

/// A file that did not have its listed size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resized {
    /// Relative to the context.
    pub path: Vec<u8>,
    /// In the archive, zeros may follow the bytes that are used.
    pub sizes: Sizes,
}

/// What [`Archive::poll_bytes`] has.
pub(super) enum Packed {
    Bytes(Vec<u8>),
    /// The download needs a packet from the client.
    Waiting,
    /// All of the client's files are written.
    Complete,
}

pub(super) struct Archive {
    pub(super) listing: Listing,
    pub(super) download: Download,
    omitted: BTreeSet<usize>,
    /// At most one for each entry of the listing.
    pub(super) resized: Vec<Resized>,
    tar: Builder<Vec<u8>>,
    /// Position of the entry that is being written, or comes next.
    next: usize,
    /// The size in that entry's header.
    announced: u64,
    /// Zeros that are still to be written for a large file that has shrunk.
    missing: u64,
}

impl Archive {
    pub(super) fn new(listing: Listing, omitted: BTreeSet<usize>) -> Archive {
        let wanted = (0..listing.entries().len()).filter(|id| !omitted.contains(id));
        let download = Download::new(&listing, wanted);
        let tar = Builder::new(Vec::new());
        Archive {
            listing,
            download,
            omitted,
            resized: Vec::new(),
            tar,
            next: 0,
            announced: 0,
            missing: 0,
        }
    }

    pub(super) fn poll_bytes(&mut self) -> Packed {
        while self.tar.get_ref().len() < CHUNK {
            if self.missing > 0 {
                let zeros = self.missing.min(CHUNK as u64);
                self.tar.get_mut().extend(std::iter::repeat_n(0, zeros as usize));
                self.missing -= zeros;
                continue;
            }
            let Some(entry) = self.listing.entries().get(self.next) else {
                if self.tar.get_ref().is_empty() {
                    return Packed::Complete;
                }
                break;
            };
            if entry.size() == 0 || self.omitted.contains(&self.next) {
                write_header(&mut self.tar, &self.listing, entry, 0);
                self.next += 1;
                continue;
            }
            match self.download.poll_piece() {
                Some(Piece::Start(size)) => {
                    write_header(&mut self.tar, &self.listing, entry, size);
                    self.announced = size;
                }
                Some(Piece::Data(data)) => self.tar.get_mut().extend_from_slice(&data),
                Some(Piece::End(sizes)) => {
                    if sizes.sent != sizes.listed {
                        self.resized.push(Resized { path: entry.path.clone(), sizes });
                    }
                    pad(&mut self.tar, self.announced);
                    self.missing = self.announced - sizes.used;
                    self.next += 1;
                }
                None => return Packed::Waiting,
            }
        }
        Packed::Bytes(mem::take(self.tar.get_mut()))
    }

    /// The last bytes of the archive, after [`Packed::Complete`].
    pub(super) fn end(mut self, ExtraFile { name, content }: ExtraFile) -> Vec<u8> {
        let size = content.len() as u64;
        let kind = Kind::File(size);
        let entry = Entry { path: name.into(), kind, modified: 0, mode: 0o600, capabilities: None };
        write_header(&mut self.tar, &self.listing, &entry, size);
        self.tar.get_mut().extend_from_slice(&content);
        pad(&mut self.tar, size);
        self.tar.into_inner().expect("writing to memory cannot fail")
    }
}

/// Paths are in PAX records, which keep them byte for byte at any length.
fn write_header(tar: &mut Builder<Vec<u8>>, listing: &Listing, entry: &Entry, size: u64) {
    let (kind, link) = match &entry.kind {
        Kind::Directory => (EntryType::Directory, None),
        Kind::File(_) => (EntryType::Regular, None),
        Kind::Pipe => (EntryType::Fifo, None),
        Kind::Symlink(target) => (EntryType::Symlink, Some(target)),
        Kind::HardLink(id) => (EntryType::Link, Some(&listing[*id].path)),
    };
    let attribute = format!("SCHILY.xattr.{CAPABILITIES}");
    let mut records = vec![("path", &entry.path[..])];
    records.extend(link.map(|link| ("linkpath", &link[..])));
    records.extend(entry.capabilities.as_deref().map(|value| (attribute.as_str(), value)));
    tar.append_pax_extensions(records).expect("writing to memory cannot fail");
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(entry.mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime((entry.modified / NANOSECONDS).max(0).unsigned_abs());
    header.set_cksum();
    tar.get_mut().extend_from_slice(header.as_bytes());
}

fn pad(tar: &mut Builder<Vec<u8>>, size: u64) {
    let padding = size.next_multiple_of(BLOCK) - size;
    tar.get_mut().extend(std::iter::repeat_n(0, padding as usize));
}
