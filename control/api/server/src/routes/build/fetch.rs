//! Fetches the files of a BuildKit client's build: from its session, or from a Git repository.
use crate::{error::ApiError, routes::images::transfer::Upload};
use axum::{body::Bytes, http::StatusCode};
use shoal_build::{
    BuildError, ContextKey, Correction, Repository, SecretSource, Slot, Staging, UsedPaths,
};
use shoal_buildkit::{
    BuildRequest, Directory, Entry, Error, ExtraFile, Filter, Progress, Resized, Session, Sessions,
    Source, ignore_patterns,
};
use shoal_common::{boxed, spawn_blocking};
use std::{
    collections::BTreeSet,
    io,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;
use zeroize::Zeroizing;

const IGNORE: &str = ".dockerignore";
const TRANSFERRING: &str = "transferring context:";
/// Interval at which the client is told how much it has sent.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Incomplete files of a context that a warning names. Further ones are counted.
const MAX_NAMED: usize = 10;

pub(super) struct Fetcher<'a> {
    pub(super) staging: &'a Staging,
    pub(super) sessions: &'a Sessions,
    /// The build's own session.
    pub(super) session: &'a Session,
    pub(super) user: &'a str,
    /// Whether files with an unchanged size and time are taken from the cache.
    pub(super) reuses_files: bool,
    pub(super) keeps_git_directory: bool,
}

pub(super) struct Definition {
    pub(super) dockerfile: Vec<u8>,
    /// `DOCKERFILE.dockerignore`, which replaces the context's own file.
    pub(super) ignore_file: Option<Vec<u8>>,
}

/// The secrets of a session.
pub(super) struct Secrets(pub(super) Session);

#[boxed]
impl SecretSource for Secrets {
    async fn secret(&self, id: &str) -> Result<Option<Zeroizing<Vec<u8>>>, BuildError> {
        self.0.secret(id).await.map_err(|error| BuildError::Failed(error.to_string()))
    }
}

pub(super) fn is_needed(used: &UsedPaths) -> bool {
    !matches!(used, UsedPaths::Only(paths) if paths.is_empty())
}

#[boxed]
impl Fetcher<'_> {
    pub(super) async fn definition(&self, wanted: &BuildRequest) -> Result<Definition, ApiError> {
        let name = &wanted.dockerfile;
        let Some(directory) = &wanted.dockerfile_directory else {
            let dockerfile = self.staging.dockerfile(name.clone()).await?;
            return Ok(Definition { dockerfile, ignore_file: None });
        };
        let session = self.sessions.get(&directory.session).await?;
        let names = [name.clone(), format!("{name}{IGNORE}")];
        let mut files = session.read_files(&directory.name, &names).await?;
        let missing = || {
            ApiError::bad(format!(
                "failed to read dockerfile: open {name}: no such file or directory"
            ))
        };
        let dockerfile = files.remove(name).ok_or_else(missing)?;
        Ok(Definition { dockerfile, ignore_file: files.remove(&names[1]) })
    }

    /// Puts a context into its slot. `used` and `ignore_file` apply only to the client's directories.
    pub(super) async fn fetch(
        &self,
        slot: Slot,
        source: &Source,
        used: UsedPaths,
        ignore_file: Option<Vec<u8>>,
        progress: &Progress,
    ) -> Result<(), ApiError> {
        match source {
            Source::Local(directory) => {
                self.directory(slot, directory, used, ignore_file, progress).await
            }
            Source::Upload(name) => self.upload(slot, name, progress).await,
            Source::Image(_) => Ok(()),
            Source::Remote(address) => {
                // The address may have a password.
                let what = "remote contexts other than Git repositories at http://, https:// or git:// without a query";
                let repository = Repository::parse(address);
                let mut repository =
                    repository.ok_or_else(|| Error::Unsupported(what.to_owned()))?;
                repository.keeps_git_directory = self.keeps_git_directory;
                let secrets = Secrets(self.session.clone());
                Ok(self.staging.check_out(slot, &repository, &secrets).await?)
            }
        }
    }
}

impl Fetcher<'_> {
    async fn directory(
        &self,
        slot: Slot,
        directory: &Directory,
        used: UsedPaths,
        mut ignore_file: Option<Vec<u8>>,
        progress: &Progress,
    ) -> Result<(), ApiError> {
        let session = self.sessions.get(&directory.session).await?;
        if ignore_file.is_none() {
            ignore_file =
                session.read_files(&directory.name, &[IGNORE.to_owned()]).await?.remove(IGNORE);
        }
        let paths = match used {
            UsedPaths::All => Vec::new(),
            UsedPaths::Only(paths) => Vec::from_iter(paths),
        };
        // Builds that use other parts of the directory would delete each other's kept files.
        let Directory { name, hint, .. } = directory;
        let key =
            ContextKey::of(&format!("{:?}", (self.user, self.session.key(), name, hint, &paths)));
        let excluded = ignore_file.as_deref().map(ignore_patterns).unwrap_or_default();
        let copy = DirectoryCopy { session, name, filter: Filter { paths, excluded }, key, slot };
        match copy.run(self.staging, self.reuses_files, progress).await {
            Err(error) if error.status == StatusCode::GONE => {
                tracing::debug!("fetching a whole context, as the cache has lost a file of it");
                copy.run(self.staging, false, progress).await
            }
            done => done,
        }
    }

    async fn upload(&self, slot: Slot, name: &str, progress: &Progress) -> Result<(), ApiError> {
        let mut upload = self.session.upload(name).await?;
        let (mut pipe, tar) = Pipe::new(progress);
        let send = async move {
            let mut received = 0;
            while let Some(bytes) = upload.next_bytes().await? {
                received += bytes.len() as u64;
                if !pipe.send(bytes, received).await {
                    break;
                }
            }
            pipe.finish(received);
            Ok(())
        };
        both(send, self.staging.unpack(slot, Box::new(tar), None)).await
    }
}

/// The transfer of one of the client's directories.
struct DirectoryCopy<'a> {
    session: Session,
    name: &'a str,
    filter: Filter,
    key: ContextKey,
    slot: Slot,
}

impl DirectoryCopy<'_> {
    async fn run(
        &self,
        staging: &Staging,
        reuses_files: bool,
        progress: &Progress,
    ) -> Result<(), ApiError> {
        let transfer = self.session.list(self.name, &self.filter).await?;
        let sizes = transfer.entries().iter().map(Entry::size);
        staging.check_space(sizes.fold(0, u64::saturating_add))?;
        let mut list = staging.kept_list(self.key.clone()).await?;
        if !reuses_files {
            list.forget_kept();
        }
        let (mut packing, mut list) = spawn_blocking(move || {
            let mut omitted = BTreeSet::new();
            for (position, entry) in transfer.entries().iter().enumerate() {
                if list.add(&entry.path, entry.size(), entry.modified) {
                    omitted.insert(position);
                }
            }
            tracing::debug!(
                files = transfer.entries().len(),
                kept = omitted.len(),
                "fetching a context"
            );
            (transfer.pack(omitted), list)
        })
        .await?;
        let (mut pipe, tar) = Pipe::new(progress);
        let send = async move {
            while let Some(bytes) = packing.next_bytes().await? {
                if !pipe.send(bytes, packing.received()).await {
                    return Ok(());
                }
            }
            for warning in warnings(packing.resized()) {
                progress.warn(warning).await;
            }
            let resized = packing.resized().iter();
            list.correct(
                resized.map(|file| Correction { path: &file.path, size: file.sizes.used }),
            );
            let received = packing.received();
            let end = packing.end(ExtraFile { name: list.name, content: list.content });
            pipe.send(end, received).await;
            pipe.finish(received);
            Ok(())
        };
        both(send, staging.unpack(self.slot, Box::new(tar), Some(self.key.clone()))).await
    }
}

/// Names the files whose content in the build may not be what the user expects.
fn warnings(resized: &[Resized]) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut unnamed = 0;
    for Resized { path, sizes } in resized {
        let path = String::from_utf8_lossy(path);
        tracing::debug!(%path, ?sizes, "a file of a context has changed its size");
        let warning = if sizes.is_emptied() {
            format!(
                "{path:?} is empty in this build, because your client cannot read it or it has just \
                 been emptied: check its permissions, or list it in .dockerignore"
            )
        } else if sizes.is_cut() {
            format!(
                "{path:?} grew during the transfer, so this build has only its first {} bytes",
                sizes.used
            )
        } else {
            continue;
        };
        if warnings.len() < MAX_NAMED {
            warnings.push(warning);
        } else {
            unnamed += 1;
        }
    }
    if unnamed > 0 {
        warnings
            .push(format!("further files that are empty or incomplete in this build: {unnamed}"));
    }
    warnings
}

/// Passes an archive to the thread that unpacks it, and shows the client how much it has sent.
struct Pipe<'a> {
    chunks: mpsc::Sender<io::Result<Bytes>>,
    progress: &'a Progress,
    reported: Instant,
}

impl<'a> Pipe<'a> {
    fn new(progress: &'a Progress) -> (Pipe<'a>, Upload) {
        let (chunks, tar) = Upload::channel();
        (Pipe { chunks, progress, reported: Instant::now() }, tar)
    }

    /// Returns false if the thread has ended. Its result has the reason.
    async fn send(&mut self, bytes: Bytes, received: u64) -> bool {
        if self.reported.elapsed() >= REPORT_INTERVAL {
            self.progress.amount(TRANSFERRING, received, 0);
            self.reported = Instant::now();
        }
        self.chunks.send(Ok(bytes)).await.is_ok()
    }

    fn finish(self, received: u64) {
        self.progress.amount(TRANSFERRING, received, received);
    }
}

/// The first failure ends the other side. A broken transfer is reported instead of the cut archive.
async fn both(
    send: impl Future<Output = Result<(), Error>>,
    unpack: impl Future<Output = Result<(), BuildError>>,
) -> Result<(), ApiError> {
    let send = async { send.await.map_err(ApiError::from) };
    let unpack = async { unpack.await.map_err(ApiError::from) };
    tokio::try_join!(send, unpack).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_buildkit::Sizes;

    fn resized(path: &str, sent: u64, used: u64) -> Resized {
        Resized { path: path.into(), sizes: Sizes { listed: 5, sent, used } }
    }

    #[test]
    fn only_empty_and_cut_files_cause_warnings_and_not_too_many() {
        let found = warnings(&[resized("whole", 9, 9), resized("key", 0, 0), resized("log", 9, 5)]);
        assert_eq!(found.len(), 2);
        assert!(found[0].starts_with("\"key\" is empty in this build"), "{found:?}");
        assert!(found[1].ends_with("only its first 5 bytes"), "{found:?}");
        let found = warnings(&vec![resized("key", 0, 0); MAX_NAMED + 3]);
        assert!(found[MAX_NAMED].ends_with(": 3"), "{found:?}");
    }
}
