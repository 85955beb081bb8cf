//! The tar reader against that of the crate `tar`, and against itself when bytes arrive in pieces.

use super::Part;
use crate::{
    included::images::tar_reader::{Entry, TarReader},
    input::{Pieces, texts},
};
use std::{io::Read, os::unix::ffi::OsStrExt};
use tar::{Archive, EntryType, Header};

/// A tar whose headers get their checksums where they have the mark.
pub(super) const BLOCKS: Part =
    Part { seeds: block_seeds, start: || Box::new(|input| check(&with_checksums(input.to_vec()))) };
/// A list of files: see [`from_list`].
pub(super) const LISTS: Part =
    Part { seeds: lists, start: || Box::new(|list| check(&from_list(list))) };

const BLOCK: usize = 512;
const MARK: [u8; 8] = *b"checksum";
/// Bytes that are read of a file, which may have holes of any size.
pub(super) const MAX_CONTENT: u64 = 32 << 10;
const MAX_LINES: usize = 16;

pub(super) fn lists() -> Vec<Vec<u8>> {
    texts(include_str!("../../seeds/archives.txt"))
}

/// A tar with an entry for each line `KIND NAME LINK CONTENT MODE OWNER`. Most changes of a tar itself
/// would hit its padding. An extended header has a record for each word. In content, `~` is a line
/// feed, and `^` fills the block.
pub(super) fn from_list(list: &[u8]) -> Vec<u8> {
    [with_checksums(marked(list)), vec![0; 2 * BLOCK]].concat()
}

fn marked(list: &[u8]) -> Vec<u8> {
    let mut tar = Vec::new();
    for line in list.split(|byte| *byte == b'\n').take(MAX_LINES) {
        let [kind, _, rest @ ..] = line else { continue };
        let (mut words, mut content) = (rest.split(|byte| *byte == b' '), Vec::new());
        if *kind == b'x' {
            for word in words.by_ref() {
                content
                    .extend([format!("{:04} ", word.len() + 6).as_bytes(), word, b"\n"].concat());
            }
        }
        let [name, link, text, mode, owner] = [(); 5].map(|()| words.next().unwrap_or_default());
        for byte in text {
            match byte {
                b'~' => content.push(b'\n'),
                b'^' => content.resize(content.len().next_multiple_of(BLOCK), 0),
                _ => content.push(*byte),
            }
        }
        let mut header = Header::new_gnu();
        header.set_size(content.len() as u64);
        let old = header.as_old_mut();
        (old.linkflag, old.cksum) = ([*kind], MARK);
        let fields = [&mut old.name[..], &mut old.linkname, &mut old.mode, &mut old.uid];
        for (field, word) in fields.into_iter().zip([name, link, mode, owner]) {
            field.iter_mut().zip(word).for_each(|(to, from)| *to = *from);
        }
        content.resize(content.len().next_multiple_of(BLOCK), 0);
        tar.extend_from_slice(header.as_bytes());
        tar.append(&mut content);
    }
    tar
}

fn with_checksums(mut tar: Vec<u8>) -> Vec<u8> {
    for block in tar.as_chunks_mut::<BLOCK>().0 {
        let mut header = Header::from_byte_slice(block).clone();
        if header.as_old().cksum == MARK {
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
    }
    tar
}

fn block_seeds() -> Vec<Vec<u8>> {
    let mut sparse = Header::from_byte_slice(&marked(b"S sparse  data")[..BLOCK]).clone();
    let gnu = sparse.as_gnu_mut().unwrap();
    gnu.sparse[0].set_offset(512);
    gnu.sparse[0].set_length(4);
    gnu.set_real_size(516);
    gnu.set_is_extended(true);
    let others = ["0 a  text 644 7", "3 device", "x path=b size=1\n0 a  b", "L -  long\n2 a b"];
    let sparse = [&sparse.as_bytes()[..], &[0; BLOCK], b"data"].concat();
    others.iter().map(|list| marked(list.as_bytes())).chain([sparse]).collect()
}

/// The entries up to the first error, each with the start of its content.
pub(super) fn entries(tar: &[u8], piece: usize) -> Vec<(Entry, Vec<u8>)> {
    let (mut reader, mut all) = (TarReader::new(Pieces(tar, piece)), Vec::new());
    while let Ok(Some(entry)) = reader.next_entry() {
        let mut content = Vec::new();
        let length = reader.by_ref().take(MAX_CONTENT).read_to_end(&mut content).unwrap() as u64;
        let is_cut_off = length < entry.size && reader.source().0.is_empty();
        assert!(is_cut_off || length == entry.size.min(MAX_CONTENT), "{length} bytes of {entry:?}");
        all.push((entry, content));
    }
    all
}

fn check(tar: &[u8]) -> bool {
    let [ours, in_pieces] = [usize::MAX, 97].map(|piece| entries(tar, piece));
    assert_eq!(ours.len(), in_pieces.len());
    assert!(ours.iter().zip(&in_pieces).all(|(a, b)| a.0.path == b.0.path && a.1 == b.1));

    let mut archive = Archive::new(tar);
    for ((entry, content), theirs) in ours.iter().zip(archive.entries().unwrap()) {
        let Some(mut theirs) = theirs.ok() else { break };
        if has_other_rules(&mut theirs) || has_odd_sparse_flag(tar, &theirs) {
            break;
        }
        let name = |bytes: &[u8]| bytes.split(|byte| *byte == 0).next().unwrap().to_vec();
        assert_eq!(name(entry.path.as_os_str().as_bytes()), name(&theirs.path_bytes()));
        assert_eq!(
            name(entry.link.as_os_str().as_bytes()),
            name(&theirs.link_name_bytes().unwrap_or_default())
        );
        assert_eq!(entry.size, theirs.size());
        let mut expected = Vec::new();
        let read = theirs.take(MAX_CONTENT).read_to_end(&mut expected);
        let is_cut_off = (content.len() as u64) < entry.size.min(MAX_CONTENT);
        assert!(read.is_err() || is_cut_off || *content == expected, "the content of {entry:?}");
    }
    !ours.is_empty()
}

/// Whether the crate is known to read an entry otherwise than Go, whose rules Shoal follows.
fn has_other_rules(entry: &mut tar::Entry<'_, &[u8]>) -> bool {
    use EntryType::{
        Continuous, GNULongLink, GNULongName, GNUSparse, Regular, XGlobalHeader, XHeader,
    };
    let mut keys = Vec::new();
    let is_odd_record = |record: std::io::Result<tar::PaxExtension<'_>>| {
        let Ok(record) = record else { return true };
        let key = record.key_bytes().to_vec();
        let is_odd =
            keys.contains(&key) || key.starts_with(b"GNU.") || record.value_bytes().is_empty();
        keys.push(key);
        is_odd
    };
    match entry.header().entry_type() {
        GNULongLink | GNULongName | XGlobalHeader | XHeader => return true,
        Regular | Continuous | GNUSparse if !entry.path_bytes().ends_with(b"/") => {}
        // In Go, links and directories have no content, whatever their size.
        _ if entry.size() > 0 => return true,
        _ => {}
    }
    entry.pax_extensions().unwrap().into_iter().flatten().any(is_odd_record)
}

/// In Go, any flag but 0 says that a sparse file's map goes on in the next block. The crate wants 1.
fn has_odd_sparse_flag(tar: &[u8], entry: &tar::Entry<'_, &[u8]>) -> bool {
    const FLAG_OF_NEXT_BLOCK: usize = BLOCK + 504;
    let first = entry.header().as_gnu().map(|gnu| &gnu.isextended[0]);
    let header = usize::try_from(entry.raw_header_position()).unwrap();
    let further = tar.iter().skip(header + FLAG_OF_NEXT_BLOCK).step_by(BLOCK);
    let last = first.into_iter().chain(further).find(|flag| **flag != 1);
    entry.header().entry_type().is_gnu_sparse() && last.is_some_and(|flag| *flag > 1)
}
