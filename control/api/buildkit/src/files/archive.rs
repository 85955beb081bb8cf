//! Writes a listed directory as a tar archive while its contents arrive. Pure.

use super::{
    download::{Download, Piece},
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

/// What [`Archive::poll_bytes`] has.
pub(super) enum Packed {
    Bytes(Vec<u8>),
    /// The download needs a packet from the client.
    Waiting,
    Complete,
}

pub(super) struct Archive {
    pub(super) listing: Listing,
    pub(super) download: Download,
    omitted: BTreeSet<usize>,
    /// `None` once the archive's end is written.
    extra: Option<ExtraFile>,
    tar: Builder<Vec<u8>>,
    /// Position of the entry whose header comes next.
    next: usize,
    /// The size of the file whose content is being written.
    content: Option<u64>,
}

impl Archive {
    pub(super) fn new(listing: Listing, omitted: BTreeSet<usize>, extra: ExtraFile) -> Archive {
        let wanted = (0..listing.entries().len()).filter(|id| !omitted.contains(id));
        let download = Download::new(&listing, wanted);
        let tar = Builder::new(Vec::new());
        Archive { listing, download, omitted, extra: Some(extra), tar, next: 0, content: None }
    }

    pub(super) fn poll_bytes(&mut self) -> Packed {
        while self.tar.get_ref().len() < CHUNK {
            if let Some(size) = self.content {
                match self.download.poll_piece() {
                    Some(Piece::Data(data)) => self.tar.get_mut().extend_from_slice(&data),
                    Some(Piece::End) => {
                        pad(&mut self.tar, size);
                        self.content = None;
                    }
                    None => return Packed::Waiting,
                }
            } else if let Some(entry) = self.listing.entries().get(self.next) {
                let size = if self.omitted.contains(&self.next) { 0 } else { entry.size() };
                write_header(&mut self.tar, &self.listing, entry, size);
                self.content = (size > 0).then_some(size);
                self.next += 1;
            } else if let Some(extra) = self.extra.take() {
                self.write_end(extra);
            } else if self.tar.get_ref().is_empty() {
                return Packed::Complete;
            } else {
                break;
            }
        }
        Packed::Bytes(mem::take(self.tar.get_mut()))
    }

    fn write_end(&mut self, ExtraFile { name, content }: ExtraFile) {
        let size = content.len() as u64;
        let kind = Kind::File(size);
        let entry = Entry { path: name.into(), kind, modified: 0, mode: 0o600, capabilities: None };
        write_header(&mut self.tar, &self.listing, &entry, size);
        self.tar.get_mut().extend_from_slice(&content);
        pad(&mut self.tar, size);
        self.tar.finish().expect("writing to memory cannot fail");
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
