//! Fetches a client's directory with fsutil's protocol (`FileSync.DiffCopy`).
//!
//! The client first lists all files. The daemon asks for the contents that it needs, and the client sends
//! several of them at a time. Nothing is written to the disk here: the files become a tar archive, which
//! the daemon unpacks like any other context.

mod archive;
mod download;
#[cfg(test)]
mod fuzz;
mod ignore;
mod listing;

pub use archive::{ExtraFile, Resized};
pub use download::Sizes;
pub use ignore::ignore_patterns;
pub use listing::{Entry, Kind};

use crate::{
    Error, Session,
    grpc::{self, in_time},
    messages::Packet,
};
use archive::{Archive, Packed};
use bytes::Bytes;
use download::{Download, Piece};
use http::{HeaderMap, HeaderName, HeaderValue};
use listing::Listing;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use shoal_common::boxed;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

/// Maximum size of a file that is read into memory, bytes.
const MAX_SMALL_FILE: u64 = 1 << 20;
/// Maximum number of patterns in a filter. Each is a header, and the client limits their size.
const MAX_PATTERNS: usize = 5_000;

/// Which files of a directory the client lists.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// Only these paths or patterns, and the targets of links among them. Empty: all files.
    pub paths: Vec<String>,
    /// The patterns of `.dockerignore`.
    pub excluded: Vec<String>,
}

/// A directory that the client has listed.
pub struct Transfer {
    call: Call,
    listing: Listing,
}

/// A directory on its way into an archive.
pub struct Packing {
    call: Call,
    archive: Archive,
}

struct Call {
    packets: Streaming<Packet>,
    /// [`Download`] limits the requests that wait here.
    requests: mpsc::UnboundedSender<Packet>,
    /// Bytes that the client has sent.
    received: u64,
}

#[boxed]
impl Session {
    /// Has the client list a directory.
    ///
    /// # Errors
    /// If the client fails, or lists too many files or one that is not acceptable.
    pub async fn list(&self, directory: &str, filter: &Filter) -> Result<Transfer, Error> {
        let mut headers = HeaderMap::new();
        add_values(&mut headers, "dir-name", &[directory.to_owned()])?;
        add_values(&mut headers, "followpaths", &filter.paths)?;
        add_values(&mut headers, "exclude-patterns", &filter.excluded)?;
        let (requests, queue) = mpsc::unbounded_channel();
        let body = grpc::outgoing(UnboundedReceiverStream::new(queue));
        let packets =
            in_time(self.call("moby.filesync.v1.FileSync/DiffCopy", headers, body)).await??;
        let mut call = Call { packets, requests, received: 0 };
        let mut listing = Listing::default();
        while let Some(stat) = call.next(Packet::STAT).await?.stat {
            listing.add(stat)?;
        }
        Ok(Transfer { call, listing })
    }

    /// The contents of those small files that exist, by their paths.
    ///
    /// # Errors
    /// Those of [`Session::list`], and if a file is too large or cannot be read.
    pub async fn read_files(
        &self,
        directory: &str,
        paths: &[String],
    ) -> Result<BTreeMap<String, Vec<u8>>, Error> {
        let filter = Filter { paths: paths.to_vec(), excluded: Vec::new() };
        let Transfer { mut call, listing } = self.list(directory, &filter).await?;
        let wanted = BTreeSet::from_iter(paths.iter().filter_map(|path| listing.resolve(path)));
        if let Some(large) =
            wanted.iter().map(|id| &listing[*id]).find(|entry| entry.size() > MAX_SMALL_FILE)
        {
            return Err(Error::file(&large.path, "is larger than 1 MiB"));
        }
        let mut download = Download::new(&listing, wanted.iter().copied());
        let mut contents = BTreeMap::new();
        for id in wanted {
            let content: &mut Vec<u8> = contents.entry(id).or_default();
            while listing[id].size() > 0 {
                match download.poll_piece() {
                    Some(Piece::Data(data)) => content.extend(data),
                    Some(Piece::Start(_)) => {}
                    // An empty .dockerignore would let files into the image that must stay out.
                    Some(Piece::End(sizes)) if sizes.is_emptied() => {
                        let why = "cannot be read, or has just become empty: check its permissions";
                        return Err(Error::file(&listing[id].path, why));
                    }
                    Some(Piece::End(sizes)) if sizes.sent > MAX_SMALL_FILE || sizes.is_cut() => {
                        return Err(Error::file(&listing[id].path, "is larger than 1 MiB"));
                    }
                    Some(Piece::End(_)) => break,
                    None => call.exchange(&mut download).await?,
                }
            }
        }
        call.finish().await?;
        let content =
            |path: &String| Some((path.clone(), contents[&listing.resolve(path)?].clone()));
        Ok(paths.iter().filter_map(content).collect())
    }
}

impl Transfer {
    /// The directory's files, each directory before its content.
    pub fn entries(&self) -> &[Entry] {
        self.listing.entries()
    }

    /// Starts to fetch the contents. The files at the positions in `omitted` stay empty in the archive.
    pub fn pack(self, omitted: BTreeSet<usize>) -> Packing {
        Packing { call: self.call, archive: Archive::new(self.listing, omitted) }
    }
}

impl Packing {
    /// The next bytes of the archive, or `None` when only [`Packing::end`] is left.
    ///
    /// # Errors
    /// If the client fails, stalls or disconnects.
    #[boxed]
    pub async fn next_bytes(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            match self.archive.poll_bytes() {
                Packed::Bytes(bytes) => return Ok(Some(bytes.into())),
                Packed::Waiting => self.call.exchange(&mut self.archive.download).await?,
                Packed::Complete => return self.call.finish().await.map(|()| None),
            }
        }
    }

    /// The files so far that did not have their listed sizes.
    pub fn resized(&self) -> &[Resized] {
        &self.archive.resized
    }

    /// The last bytes of the archive, with one more file.
    pub fn end(self, extra: ExtraFile) -> Bytes {
        self.archive.end(extra).into()
    }

    /// Bytes that the client has sent so far.
    pub fn received(&self) -> u64 {
        self.call.received
    }
}

impl Call {
    /// Sends the requests that are due, and handles one piece of a file.
    async fn exchange(&mut self, download: &mut Download) -> Result<(), Error> {
        while let Some(id) = download.poll_request() {
            self.send(Packet { kind: Packet::REQUEST, id: id as u32, ..Packet::default() });
        }
        let packet = self.next(Packet::DATA).await?;
        download.handle_data(packet.id as usize, &packet.data)
    }

    async fn finish(&mut self) -> Result<(), Error> {
        self.send(Packet { kind: Packet::FINISH, ..Packet::default() });
        self.next(Packet::FINISH).await.map(drop)
    }

    fn send(&self, packet: Packet) {
        // If the call has ended, reading the next packet tells why.
        let _ = self.requests.send(packet);
    }

    async fn next(&mut self, expected: i32) -> Result<Packet, Error> {
        let packet = in_time(self.packets.message()).await??;
        let packet = packet.ok_or_else(|| Error::Client("the transfer ended early".to_owned()))?;
        self.received += prost::Message::encoded_len(&packet) as u64;
        match packet.kind {
            kind if kind == expected => Ok(packet),
            Packet::ERROR => Err(Error::Client(String::from_utf8_lossy(&packet.data).into_owned())),
            kind => Err(Error::Client(format!("it sent a packet of type {kind} out of turn"))),
        }
    }
}

/// Clients decode the values of a header only if a second header says so.
fn add_values(headers: &mut HeaderMap, name: &'static str, values: &[String]) -> Result<(), Error> {
    if values.len() > MAX_PATTERNS {
        let text = format!("the Dockerfile or .dockerignore has more than {MAX_PATTERNS} patterns");
        return Err(Error::Invalid(text));
    }
    let is_plain = values.iter().all(|value| value.bytes().all(|byte| byte.is_ascii_graphic()));
    if !is_plain {
        let marker = HeaderName::try_from(format!("{name}-encoded")).expect("the name is valid");
        headers.insert(marker, HeaderValue::from_static("1"));
    }
    for value in values {
        let text = if is_plain {
            value.clone()
        } else {
            utf8_percent_encode(value, NON_ALPHANUMERIC).to_string()
        };
        headers.append(name, text.try_into().expect("it is printable ASCII"));
    }
    Ok(())
}
