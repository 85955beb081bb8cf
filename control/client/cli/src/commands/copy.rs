//! `cp`: files between a container and this host, as tar archives.
//!
//! An archive is written or extracted by a thread, while this task sends or receives it.
mod archive;
pub(super) mod pipe;
mod place;

use super::{container, upload};
use crate::{
    args::CopyFiles,
    client::Client,
    demux::Origin,
    error::{CliError, CliResult},
    output::put,
    paths::{absolute, split, with_ending_of},
    terminal::CLEAR_LINE,
    text::{at, escape, number, size},
};
use archive::{Renaming, pack, unpack};
use base64::{Engine, engine::general_purpose::STANDARD};
use futures_util::stream::unfold;
use http_body_util::BodyExt;
use hyper::{HeaderMap, Method, Response, body::Incoming};
use pipe::{Chunk, QUEUE, Reader, Writer};
pub(super) use place::Argument;
use place::{Existing, place};
use serde_json::Value;
use shoal_common::spawn_blocking;
use std::{
    fs,
    io::{self, ErrorKind, IsTerminal, stdout},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::mpsc::{Sender, channel},
    time::interval,
};

/// The header that describes a file in a container.
const DESCRIPTION: &str = "x-docker-container-path-stat";
/// Kinds of files in Go's `os.FileMode`.
const DIRECTORY: i64 = 1 << 31;
const LINK: i64 = 1 << 27;
const DEVICE: i64 = 1 << 26;
/// Time between two updates of the progress (Docker's).
const REFRESH: Duration = Duration::from_millis(75);

pub(crate) async fn run(client: &Client, copy: CopyFiles) -> CliResult<()> {
    let refused = |text: &str| Err(CliError::usage(text));
    match (Argument::parse(&copy.source), Argument::parse(&copy.destination)) {
        (Argument::Local(""), _) => refused("source can not be empty"),
        (_, Argument::Local("")) => refused("destination can not be empty"),
        (Argument::Container(container, path), Argument::Local(to)) => {
            download(client, &copy, container, path, to).await
        }
        (Argument::Local(from), Argument::Container(container, path)) => {
            send(client, &copy, from, container, path).await
        }
        (Argument::Container(..), Argument::Container(..)) => {
            refused("copying between containers is not supported")
        }
        (Argument::Local(_), Argument::Local(_)) => {
            refused("must specify at least one container source")
        }
    }
}

/// Copies from a container to this host.
async fn download(
    client: &Client,
    copy: &CopyFiles,
    container: &str,
    path: &str,
    to: &str,
) -> CliResult<()> {
    let target = if to == "-" { None } else { Some(local_target(to)?) };
    let archive = format!("/containers/{}/archive?path=", escape(container));
    let mut source = path.to_owned();
    if copy.follow_link
        && let Ok(file) = describe(client, &archive, path).await
    {
        source = link_target(&file, path).unwrap_or(source);
    }
    let answer = client.stream(&format!("{archive}{}", escape(&source))).await?;
    let Some((target, existing)) = target else {
        return container::copy(answer, true, put).await;
    };
    let kind = kind(&description(answer.headers())?);
    let name = split(path).1;
    let (directory, top) = place((&name, kind), &target, existing)?;
    let (sender, chunks) = channel(QUEUE);
    // What the daemon sends begins with the name, unless only the content was asked for.
    let has_top = name != ".";
    let extracting = spawn_blocking(move || {
        unpack(Reader::new(chunks), Path::new(&directory), Renaming { has_top, top: &top })
    });
    let progress = Progress::default();
    let receiving = async {
        receive(answer, sender, &progress).await;
        let extracted = extracting.await.map_err(io::Error::other).flatten();
        extracted.map_err(|e| CliError::io("cannot extract the files", e))
    };
    progress.show(copy.quiet, "from", &target, receiving).await
}

/// What a path here leads to, and what is there.
fn local_target(path: &str) -> CliResult<(String, Option<Existing>)> {
    let failed = |e| CliError::io(format!("invalid output path: {path:?}"), e);
    let path = with_ending_of(absolute(path).map_err(failed)?, path);
    match fs::metadata(&path) {
        Ok(found) if found.is_dir() => Ok((path, Some(Existing::Directory))),
        Ok(found) if found.is_file() => {
            // A link stays, and its target is replaced.
            let path = fs::canonicalize(&path).map_err(failed)?;
            Ok((path.to_string_lossy().into_owned(), Some(Existing::File)))
        }
        Ok(_) => Err(CliError::usage(format!(
            "invalid output path: {path:?} must be a directory or a regular file"
        ))),
        Err(e) if e.kind() == ErrorKind::NotFound => {
            let directory = split(&path).0;
            match Path::new(&directory).is_dir() {
                true => Ok((path, None)),
                false => Err(CliError::usage(format!(
                    "invalid output path: directory {directory:?} does not exist"
                ))),
            }
        }
        Err(e) => Err(failed(e)),
    }
}

/// Passes a response on to the thread that extracts it.
async fn receive(answer: Response<Incoming>, to: Sender<Chunk>, progress: &Progress) {
    let mut body = answer.into_body();
    while let Some(frame) = body.frame().await {
        let data = frame.map(|frame| frame.into_data().unwrap_or_default());
        progress.add(data.as_ref().map_or(0, |data| data.len()));
        // The thread ends at an error, and at the end of the archive.
        if to.send(data.map_err(io::Error::other)).await.is_err() {
            return;
        }
    }
}

/// Copies from this host to a container.
async fn send(
    client: &Client,
    copy: &CopyFiles,
    from: &str,
    container: &str,
    path: &str,
) -> CliResult<()> {
    let archive = format!("/containers/{}/archive", escape(container));
    let stat = format!("{archive}?path=");
    let mut destination = path.to_owned();
    // Without a description the file does not exist, or the upload says what is wrong.
    let mut file = describe(client, &stat, path).await.ok();
    if let Some(target) = file.as_ref().and_then(|file| link_target(file, path)) {
        file = describe(client, &stat, &target).await.ok();
        destination = target;
    }
    if file.as_ref().is_some_and(|file| number(file, "/mode") & DEVICE != 0) {
        return Err(CliError::usage(format!(
            "destination \"{container}:{path}\" must be a directory or a regular file: got a device"
        )));
    }
    let existing = file.as_ref().map(kind);
    let to = |directory: &str| {
        let owners = if copy.archive { "&copyUIDGID=true" } else { "" };
        format!("{archive}?noOverwriteDirNonDir=true{owners}&path={}", escape(directory))
    };
    if from == "-" {
        if existing != Some(Existing::Directory) {
            let text = format!("destination \"{container}:{path}\" must be a directory");
            return Err(CliError::usage(text));
        }
        let input = upload::chunks(upload::open(None).await?);
        return client.upload(Method::PUT, &to(&destination), input).await.map(|_| ());
    }
    let failed = |e| CliError::io(format!("cannot read {from}"), e);
    let source = with_ending_of(absolute(from).map_err(failed)?, from);
    let name = split(&source).1;
    let source = match copy.follow_link {
        true => fs::canonicalize(&source).map_err(failed)?,
        false => PathBuf::from(&source),
    };
    let kind = match fs::symlink_metadata(&source).map_err(failed)?.is_dir() {
        true => Existing::Directory,
        false => Existing::File,
    };
    let (directory, top) = place((&name, kind), &destination, existing)?;
    let (sender, chunks) = channel::<Chunk>(QUEUE);
    let packing = spawn_blocking(move || {
        let packed = pack(&source, &top, Writer(sender.clone()));
        if packed.is_err() {
            // The daemon must not take the part for the whole. Fails if it has stopped reading.
            let _ = sender.blocking_send(Err(ErrorKind::Interrupted.into()));
        }
        packed
    });
    let progress = Progress::default();
    let copied = progress.clone();
    let body = unfold(chunks, move |mut chunks| {
        let copied = copied.clone();
        async move {
            let chunk = chunks.recv().await?;
            copied.add(chunk.as_ref().map_or(0, |data| data.len()));
            Some((chunk, chunks))
        }
    });
    let sending = async {
        let sent = client.upload(Method::PUT, &to(&directory), body).await;
        match packing.await.map_err(io::Error::other).flatten() {
            // The daemon has refused the rest, and says why.
            Err(e) if e.kind() != ErrorKind::BrokenPipe => Err(failed(e)),
            _ => sent.map(|_| ()),
        }
    };
    progress.show(copy.quiet, "to", &format!("{container}:{path}"), sending).await
}

/// Asks for the description of a file in a container.
async fn describe(client: &Client, archive: &str, path: &str) -> CliResult<Value> {
    description(&client.head(&format!("{archive}{}", escape(path))).await?)
}

fn description(headers: &HeaderMap) -> CliResult<Value> {
    let encoded = headers.get(DESCRIPTION).map_or(&b""[..], |value| value.as_bytes());
    let json = STANDARD.decode(encoded).map_err(CliError::bad_response)?;
    serde_json::from_slice(&json).map_err(CliError::bad_response)
}

fn kind(file: &Value) -> Existing {
    match number(file, "/mode") & DIRECTORY {
        0 => Existing::File,
        _ => Existing::Directory,
    }
}

/// Where a symbolic link in a container leads. `path` is its own path.
fn link_target(file: &Value, path: &str) -> Option<String> {
    let target = Some(at(file, "/linkTarget")).filter(|target| !target.is_empty())?;
    let is_link = number(file, "/mode") & LINK != 0;
    let target = match target.starts_with('/') {
        true => target.to_owned(),
        false => format!("{}/{target}", split(path).0),
    };
    is_link.then(|| with_ending_of(target, path))
}

/// The bytes that were copied.
#[derive(Clone, Default)]
struct Progress(Arc<AtomicI64>);

impl Progress {
    fn add(&self, bytes: usize) {
        self.0.fetch_add(i64::try_from(bytes).unwrap_or(i64::MAX), Relaxed);
    }

    /// Shows the progress on a terminal until the copy ends, and then its result.
    async fn show(
        &self,
        quiet: bool,
        direction: &str,
        target: &str,
        copying: impl Future<Output = CliResult<()>>,
    ) -> CliResult<()> {
        if quiet || !stdout().is_terminal() {
            return copying.await;
        }
        tokio::pin!(copying);
        let mut ticks = interval(REFRESH);
        let copied = || size(self.0.load(Relaxed));
        // A copy does not fail because its progress cannot be shown.
        let draw = |text: &str| drop(put(Origin::Err, format!("\r{CLEAR_LINE}{text}").as_bytes()));
        loop {
            tokio::select! {
                result = &mut copying => {
                    draw("");
                    result?;
                    eprintln!("Successfully copied {} to {target}", copied());
                    return Ok(());
                }
                _ = ticks.tick() => {
                    draw(&format!("Copying {direction} container - {}", copied()));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
