//! What a manager asks of one node for a stack's bind mounts.
use super::read;
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    params::Params,
    routes::{done, ok, ok_blocking},
};
use axum::{body::Body, extract::State};
use serde::{Deserialize, Serialize};
use serde_json::json;
use shoal_bind_mounts::KeepPath;
use shoal_common::spawn_blocking;
use shoal_files::{
    DatedFiles, PathKind, PathReport, ROOT, SeedError, SeededVolume, Settlement, Tree,
};
use shoal_model::{binds::is_system_path, data::DataId};
use shoal_volumes::{MountTable, VolumeError, Volumes, within};
use std::{collections::BTreeMap, fs, io, path::Path, sync::Arc, time::Duration};

pub(super) const REPORT: &str = "/shoal/node-binds/report";
pub(super) const KEEP: &str = "/shoal/node-binds/keep";
pub(super) const SEED_PREVIEW: &str = "/shoal/node-binds/seed-preview";
pub(super) const SEED_SETTLE: &str = "/shoal/node-binds/seed-settle";
pub(super) const PATH_PREVIEW: &str = "/shoal/node-binds/path-preview";
/// Begins a volume's name among the paths of a report.
pub(super) const VOLUME: &str = "volume:";

/// The server of a network file system may not respond.
const PATH_TIMEOUT: Duration = Duration::from_secs(10);
/// A comparison reads as much as a project can send.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(120);

/// Takes paths, each with whether its digest is wanted. Leaves out a path that does not respond.
pub(super) async fn report(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let paths: BTreeMap<String, bool> = read(body).await?;
    ok_blocking(move || {
        let mounts = Arc::new(MountTable::read());
        let reports = paths.iter().filter_map(|(name, wants_digest)| {
            if let Some(volume) = name.strip_prefix(VOLUME) {
                return Some((name, describe_volume(ctx.runtime.volumes(), volume, *wants_digest)));
            }
            let mounts = Arc::clone(&mounts);
            let wants_digest = *wants_digest && !is_system_path(name);
            let look = move |path: &Path| describe(path, wants_digest, &mounts);
            Some((name, within(Path::new(name), PATH_TIMEOUT, look)?))
        });
        json!(BTreeMap::from_iter(reports))
    })
    .await
}

fn describe(path: &Path, wants_digest: bool, mounts: &MountTable) -> PathReport {
    let mut report = PathReport::of(path);
    let nearest = path.ancestors().find_map(|above| above.canonicalize().ok());
    report.is_shared = nearest.is_some_and(|real| mounts.is_shared(&real));
    if wants_digest && !report.is_shared {
        report.digest = PathReport::digest_of(path);
        report.files = PathReport::files_in(path);
    }
    report
}

fn describe_volume(volumes: &Volumes, name: &str, wants_digest: bool) -> PathReport {
    let mut path = match volumes.content(name) {
        Ok(path) => path,
        Err(VolumeError::NotFound { .. }) => return PathReport::default(),
        // Its content belongs to a plugin or a device.
        Err(_) => return PathReport { kind: PathKind::Special, ..PathReport::default() },
    };
    let is_seeded = matches!(DataId::parse(name), DataId::ProjectFiles(_));
    if is_seeded && fs::symlink_metadata(path.join(ROOT)).is_ok_and(|found| !found.is_symlink()) {
        path.push(ROOT);
    }
    PathReport {
        kind: PathKind::of(&path),
        digest: if wants_digest { PathReport::digest_of(&path) } else { None },
        files: PathReport::files_in(&path),
        ..PathReport::default()
    }
}

pub(super) async fn keep(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let KeepPath { path, create, .. } = read(body).await?;
    if let Some(relative) = create.iter().chain([&path]).find(|path| !path.starts_with('/')) {
        return Err(ApiError::bad(format!("{relative} is not an absolute path")));
    }
    let kept = spawn_blocking(move || {
        let found = within(Path::new(&path), PATH_TIMEOUT, move |path| {
            create.iter().filter(|it| !Path::new(it).exists()).try_for_each(create_durably)?;
            fs::metadata(path)
        });
        found.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())).map_err(|error| {
            ApiError::bad(format!("cannot use {path} on {}: {error}", ctx.daemon.hostname))
        })?;
        ctx.runtime.volumes().add_host_path(&path).map_err(ApiError::from)
    });
    kept.await?.map(|()| done())
}

/// A database syncs its own directory, but not the directories above it.
fn create_durably(path: &String) -> io::Result<()> {
    let path = Path::new(path);
    let missing = path.ancestors().take_while(|above| !above.exists()).count();
    fs::create_dir_all(path)?;
    path.ancestors().skip(1).take(missing).try_for_each(|above| fs::File::open(above)?.sync_all())
}

pub(super) async fn seed_preview(
    State(ctx): State<ApiContext>,
    params: Params,
    body: Body,
) -> Answer {
    let tree: Tree = read(body).await?;
    let summary = in_volume(&ctx, &params, move |path| SeededVolume::open(path)?.preview(&tree));
    Ok(ok(json!(summary.await?)))
}

pub(super) async fn seed_settle(
    State(ctx): State<ApiContext>,
    params: Params,
    body: Body,
) -> Answer {
    let settlement: Settlement = read(body).await?;
    let settle = move |path: &Path| {
        let _turn = SeededVolume::lock(path)?;
        SeededVolume::open(path)?.settle(&settlement)
    };
    in_volume(&ctx, &params, settle).await?;
    Ok(ok(json!({})))
}

/// Runs blocking work on the content of the volume that a request names.
async fn in_volume<T: Send + 'static>(
    ctx: &ApiContext,
    params: &Params,
    work: impl FnOnce(&Path) -> Result<T, SeedError> + Send + 'static,
) -> Result<T, ApiError> {
    let name = params.get("volume").unwrap_or_default();
    let path = ctx.runtime.volumes().content(name)?;
    let result = spawn_blocking(move || work(&path)).await?;
    result.map_err(|error| ApiError::conflict(format!("volume {name}: {error}")))
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct PathPreview {
    pub(super) path: String,
    /// Applies to the path itself. Links below it are never followed.
    pub(super) follows_links: bool,
    pub(super) files: DatedFiles,
}

pub(super) async fn path_preview(body: Body) -> Answer {
    let PathPreview { path, follows_links, files } = read(body).await?;
    let summary = spawn_blocking(move || {
        let compared = within(Path::new(&path), COMPARE_TIMEOUT, move |path| {
            if follows_links && path.exists() {
                files.compare(&path.canonicalize()?)
            } else {
                files.compare(path)
            }
        });
        let compared = compared.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        compared.map_err(|error| ApiError::bad(format!("cannot read {path}: {error}")))
    });
    Ok(ok(json!(summary.await??)))
}
