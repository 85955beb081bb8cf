//! Keeps a manager working on a full disk: fills the store's [`Reserve`], and saves half of it for the
//! changes that make room. One task runs [`keep_reserve`] for as long as the manager does.
use crate::error::{chain, refuse};
use rustix::{
    fs::{FallocateFlags, fallocate, statvfs},
    io::Errno,
};
use shoal_common::{is_disk_full, spawn_blocking, tick, unless_missing};
use shoal_model::{ControlCall, ControlError, ErrorKind};
use shoal_store::{Reserve, Store, StoreError};
use std::{
    fs::{self, DirBuilder, File},
    io::{self, Read as _},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// Free disk space that is needed to restart a manager whose store has failed. It is four times the
/// size of the write-ahead log. With less, the store would fail again at once.
const MIN_FREE_BYTES: u64 = 4 << 20;
/// Size of a manager's disk reserve, in bytes.
const MAX_RESERVE_BYTES: u64 = 64 << 20;
/// On a small file system the reserve is one n-th of its size.
const RESERVE_PART: u64 = 32;
/// Time between two attempts to fill a reserve that was used.
const REFILL_INTERVAL: Duration = Duration::from_secs(10);
/// With this many voters, the others continue when the leader's store fails.
const REDUNDANT_VOTERS: usize = 3;

pub(crate) async fn keep_reserve(store_dir: PathBuf, stop: CancellationToken) {
    let reserve = Reserve::of(&store_dir);
    loop {
        let store_dir = store_dir.clone();
        if let Err(error) = blocking(move || fill(&store_dir)).await {
            tracing::debug!(%error, "cannot fill the manager's disk reserve");
        }
        let until_used = async {
            tick(REFILL_INTERVAL).await;
            while reserve.pieces().next().is_some_and(|first| first.exists()) {
                tick(REFILL_INTERVAL).await;
            }
        };
        if stop.run_until_cancelled(until_used).await.is_none() {
            return;
        }
    }
}

/// Leaves as much space free as the reserve has, so that it never fills the disk itself.
fn fill(store_dir: &Path) -> io::Result<()> {
    let reserve = Reserve::of(store_dir);
    for piece in reserve.pieces().rev() {
        // A copy of the data directory has the files, but not their space.
        if fs::metadata(&piece).is_ok_and(|file| file.blocks() > 0) {
            continue;
        }
        let disk = statvfs(store_dir)?;
        let size =
            (disk.f_blocks.saturating_mul(disk.f_frsize) / RESERVE_PART).min(MAX_RESERVE_BYTES);
        if disk.f_bavail.saturating_mul(disk.f_frsize) < size + MIN_FREE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(reserve.directory())?;
        allocate(&piece, size / Reserve::PIECES as u64)
            .inspect_err(|_| drop(fs::remove_file(&piece)))?;
    }
    Ok(())
}

/// The file stays empty where possible, so that backups of the directory do not grow.
fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    match fallocate(&file, FallocateFlags::KEEP_SIZE, 0, bytes) {
        Err(Errno::OPNOTSUPP) => write_zeros(&file, bytes),
        allocated => Ok(allocated?),
    }
}

/// Rejects a new object if the disk is full, half of the reserve is used, and the cluster cannot do
/// without this manager. Updates pass, because a rollback or fewer replicas may be the fix.
pub(crate) async fn admit(
    store: &Store,
    store_dir: &Path,
    call: &ControlCall,
) -> Result<(), ControlError> {
    let creates = matches!(
        call,
        ControlCall::CreateService { .. }
            | ControlCall::CreateNetwork { .. }
            | ControlCall::CreateDependency { .. }
    );
    if !creates
        || store.members().iter().filter(|member| member.voter).count() >= REDUNDANT_VOTERS
        || Reserve::of(store_dir)
            .pieces()
            .nth(Reserve::PIECES / 2)
            .is_some_and(|middle| middle.exists())
    {
        return Ok(());
    }
    let path = probe_path(store_dir);
    match blocking(move || probe(&path)).await {
        Err(error) if is_disk_full(&error) => {
            let text = format!(
                "the leader's disk is full: {}; remove a service or run `shoal system prune` there \
                 before you create anything",
                chain(&error)
            );
            Err(refuse(ErrorKind::Unknown, text))
        }
        // The store reports any other failure of the disk.
        _ => Ok(()),
    }
}

/// Checks that a store could start, if necessary with the help of its reserve.
pub(crate) async fn check_room(store_dir: &Path) -> Result<(), StoreError> {
    let reserve = Reserve::of(store_dir);
    let path = probe_path(store_dir);
    let probed = blocking(move || reserve.cover(|| probe(&path))).await;
    probed.map_err(|source| StoreError::File {
        action: "write",
        path: probe_path(store_dir),
        source,
    })
}

fn probe_path(store_dir: &Path) -> PathBuf {
    store_dir.with_file_name("room")
}

/// Writes and removes a file of [`MIN_FREE_BYTES`]. `statvfs` does not show what root may still use.
fn probe(path: &Path) -> io::Result<()> {
    let written = File::create(path).and_then(|file| write_zeros(&file, MIN_FREE_BYTES));
    written.and(unless_missing(fs::remove_file(path)).map(drop))
}

fn write_zeros(mut file: &File, bytes: u64) -> io::Result<()> {
    io::copy(&mut io::repeat(0).take(bytes), &mut file)?;
    file.sync_all()
}

async fn blocking(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}
