//! What a manager asks of one node for a stack's bind mounts.
use super::read;
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    params::Params,
    routes::{done, ok, ok_blocking},
};
use axum::{body::Body, extract::State};
use serde_json::json;
use shoal_bind_mounts::KeepPath;
use shoal_common::spawn_blocking;
use shoal_files::{PathReport, SeededVolume, Tree};
use shoal_model::binds::is_system_path;
use shoal_volumes::{MountTable, within};
use std::{collections::BTreeMap, fs, io, path::Path, sync::Arc, time::Duration};

pub(super) const REPORT: &str = "/shoal/node-binds/report";
pub(super) const KEEP: &str = "/shoal/node-binds/keep";
pub(super) const SEED_PREVIEW: &str = "/shoal/node-binds/seed-preview";

/// The server of a network file system may not respond.
const PATH_TIMEOUT: Duration = Duration::from_secs(10);

/// Takes paths, each with whether its digest is wanted. Leaves out a path that does not respond.
pub(super) async fn report(body: Body) -> Answer {
    let paths: BTreeMap<String, bool> = read(body).await?;
    ok_blocking(move || {
        let mounts = Arc::new(MountTable::read());
        let reports = paths.iter().filter_map(|(name, wants_digest)| {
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
    }
    report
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
    let name = params.get("volume").unwrap_or_default();
    let path = ctx.runtime.volumes().content(name)?;
    let tree: Tree = read(body).await?;
    let summary = spawn_blocking(move || SeededVolume::open(&path)?.preview(&tree)).await?;
    Ok(ok(json!(summary.map_err(|error| ApiError::conflict(format!("volume {name}: {error}")))?)))
}
