//! What is uploaded: a file, standard input, or an archive that a thread writes.
use super::copy::pipe::{QUEUE, Writer};
use crate::{
    client::Client,
    error::{CliError, CliResult},
};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures_util::{Stream, stream::unfold};
use hyper::{Response, body::Incoming, header::HeaderName};
use shoal_common::spawn_blocking;
use std::{
    io::{self, BufWriter, Read, Write, stdin},
    os::fd::AsFd,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};
use tokio::{fs::File, io::AsyncReadExt, sync::mpsc};

/// Bytes sent at once.
const CHUNK: usize = 64 << 10;
/// So many chunks may leave before it is known whether the daemon was reached at all.
const BUFFERED: usize = 16;

/// Opens a file; standard input without a path.
pub(crate) async fn open(path: Option<&Path>) -> CliResult<File> {
    let Some(path) = path else {
        let own = stdin().as_fd().try_clone_to_owned();
        let own = own.map_err(|e| CliError::io("read standard input", e))?;
        return Ok(File::from_std(own.into()));
    };
    File::open(path).await.map_err(|e| CliError::io(format!("open {}", path.display()), e))
}

/// The content of a file, as the body of a request.
pub(crate) fn chunks(source: File) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    unfold(source, async |mut source| {
        let mut buffer = vec![0; CHUNK];
        match source.read(&mut buffer).await {
            Ok(0) => None,
            Ok(n) => {
                buffer.truncate(n);
                Some((Ok(Bytes::from(buffer)), source))
            }
            Err(e) => Some((Err(e), source)),
        }
    })
}

/// Adds a file to an archive.
pub(crate) fn append(
    tar: &mut tar::Builder<impl Write>,
    name: &str,
    size: u64,
    content: impl Read,
) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    tar.append_data(&mut header, name, content)
}

pub(crate) fn is_local(client: &Client) -> bool {
    client.host().starts_with("unix://")
}

/// Posts the archive that `write` makes, compressed unless the daemon is on this host. If `write` fails,
/// the request breaks off, so that the daemon does not take a part for the whole.
pub(crate) async fn written(
    client: &Client,
    path: &str,
    headers: &[(HeaderName, &str)],
    write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> CliResult<Response<Incoming>> {
    let taken = Arc::new(AtomicUsize::new(0));
    match written_after(0, client, path, headers, Arc::clone(&taken), write).await {
        Err(CliError::Connect { host, reason }) if taken.load(Relaxed) > BUFFERED => {
            Err(CliError::io(format!("the connection to {host} broke during the upload"), reason))
        }
        response => response,
    }
}

/// The same without the first `skip` bytes of the body. `taken` counts the chunks that the connection
/// has asked for. A broken connection is a [`CliError::Connect`].
pub(crate) async fn written_after(
    skip: u64,
    client: &Client,
    path: &str,
    headers: &[(HeaderName, &str)],
    taken: Arc<AtomicUsize>,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> CliResult<Response<Incoming>> {
    let ((sender, chunks), is_local) = (mpsc::channel(QUEUE), is_local(client));
    let (failure, mut failed) = tokio::sync::oneshot::channel();
    spawn_blocking(move || {
        let mut out =
            BufWriter::with_capacity(CHUNK, Skipping { skip, out: Writer(sender.clone()) });
        let result = if is_local {
            write(&mut out)
        } else {
            let mut packed = GzEncoder::new(&mut out, Compression::fast());
            write(&mut packed).and_then(|()| packed.try_finish())
        };
        // A broken pipe means that the request has ended, and has its own error.
        if let Err(error) = result.and_then(|()| out.flush())
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            let kind = error.kind();
            drop((failure.send(error), sender.blocking_send(Err(kind.into()))));
        }
    });
    let body = unfold((chunks, taken), async |(mut chunks, taken)| {
        taken.fetch_add(1, Relaxed);
        Some((chunks.recv().await?, (chunks, taken)))
    });
    let response = client.upload_with(hyper::Method::POST, path, headers, body).await;
    failed
        .try_recv()
        .map_or(response, |error| Err(CliError::io("cannot read the data to upload", error)))
}

/// Leaves out the first bytes.
struct Skipping<W> {
    skip: u64,
    out: W,
}

impl<W: Write> Write for Skipping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.skip == 0 {
            return self.out.write(bytes);
        }
        let skipped = self.skip.min(bytes.len() as u64);
        self.skip -= skipped;
        Ok(skipped as usize)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
