//! Disk usage: `docker system df`, and the sizes that images share.
use super::{blocking, created_at, summary};
use crate::{
    api_version::{ApiVersion, DOCKER_29},
    context::ApiContext,
    convert::{containers as convert, disk_usage, paths},
    error::{Answer, ApiError},
    params::Params,
    routes::{build, containers, ok, volumes},
};
use axum::{Extension, extract::State};
use chrono::{DateTime, SubsecRound as _, Utc};
use serde_json::{Value, json};
use shoal_common::spawn_blocking;
use shoal_containers::{ContainerInfo, RuntimeError};
use shoal_images::{Image, ImageError, ImageStore};
use shoal_volumes::{LOCAL, VolumeInfo};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt,
    path::Path,
};

/// Kinds of objects whose usage can be requested.
const KINDS: [&str; 4] = ["build-cache", "container", "image", "volume"];
/// Since this version a request may select kinds.
const SELECTS_KINDS: ApiVersion = ApiVersion(1, 42);

/// The layers of all images.
pub(super) struct LayerUsage {
    /// Size in bytes, and the number of images that have the layer.
    layers: BTreeMap<String, (u64, usize)>,
}

impl LayerUsage {
    fn new(store: &ImageStore, images: &[Image]) -> Result<LayerUsage, ImageError> {
        let mut layers: BTreeMap<String, (u64, usize)> = BTreeMap::new();
        for image in images {
            let sizes = image.layers.iter().zip(store.layer_sizes(image)?);
            // An image may have a layer twice.
            for (layer, size) in sizes.collect::<BTreeMap<_, _>>() {
                let (_, users) = layers.entry(layer.clone()).or_insert((size, 0));
                *users += 1;
            }
        }
        Ok(LayerUsage { layers })
    }

    /// Bytes of all layers.
    fn total(&self) -> u64 {
        self.layers.values().map(|(size, _)| size).sum()
    }

    /// Bytes of an image's layers that other images have, too.
    pub(super) fn shared(&self, image: &Image) -> u64 {
        let layers: BTreeSet<&String> = image.layers.iter().collect();
        let layers = layers.into_iter().filter_map(|layer| self.layers.get(layer));
        layers.filter(|(_, users)| *users > 1).map(|(size, _)| size).sum()
    }
}

/// All images with the usage of their layers.
pub(super) async fn images(ctx: &ApiContext) -> Result<(Vec<Image>, LayerUsage), ApiError> {
    let list = |store: &ImageStore| {
        let images = store.list()?;
        let usage = LayerUsage::new(store, &images)?;
        Ok((images, usage))
    };
    blocking(ctx, list).await
}

/// Number of containers that were made from an image.
pub(super) fn users(image: &Image, containers: &[ContainerInfo]) -> usize {
    containers.iter().filter(|container| container.image_id == image.id).count()
}

pub(super) async fn disk_usage(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
) -> Answer {
    let kinds: Vec<&str> = params.all("type").filter(|_| version >= SELECTS_KINDS).collect();
    if let Some(other) = kinds.iter().find(|kind| !KINDS.contains(kind)) {
        return Err(ApiError::bad(format!("unknown object type: {other}")));
    }
    let wanted = |kind: &str| kinds.is_empty() || kinds.contains(&kind);
    let mut answer = json!({
        "LayersSize": 0,
        "Images": null,
        "Containers": null,
        "Volumes": null,
        "BuildCache": null,
    });
    if wanted("build-cache") {
        answer["BuildCache"] = build::cache_usage(&ctx).await?;
    }
    if wanted("image") {
        let (images, usage) = images(&ctx).await?;
        let containers = ctx.runtime.list();
        let shown = images.iter().map(|image| {
            let mut shown = summary(image, version);
            shown["Containers"] = users(image, &containers).into();
            shown["SharedSize"] = usage.shared(image).into();
            (std::cmp::Reverse(created_at(image)), shown)
        });
        let mut shown: Vec<_> = shown.collect();
        shown.sort_by_key(|(created, _)| *created);
        answer["LayersSize"] = usage.total().into();
        answer["Images"] = shown.into_iter().map(|(_, image)| image).collect();
    }
    if wanted("container") {
        answer["Containers"] = container_usage(&ctx).await?.into();
    }
    if wanted("volume") {
        let volumes = ctx.runtime.volumes().clone();
        let with_times = params.flag("times");
        let usage = move || {
            let all = volumes.list().volumes.into_iter().filter(|volume| volume.driver == LOCAL);
            all.map(|volume| volume_usage(&volume, with_times)).collect::<Value>()
        };
        answer["Volumes"] = spawn_blocking(usage).await?;
        for volume in answer["Volumes"].as_array_mut().into_iter().flatten() {
            paths::of_volume(&ctx.daemon, volume);
        }
    }
    if version >= DOCKER_29 {
        disk_usage::add_totals(&mut answer, params.flag("verbose"));
    }
    Ok(ok(answer))
}

async fn container_usage(ctx: &ApiContext) -> Result<Vec<Value>, ApiError> {
    let mut shown = Vec::new();
    for view in containers::views(ctx, ctx.runtime.list()).await? {
        let sizes = match ctx.runtime.sizes(&view.info.id).await {
            // It was removed meanwhile.
            Err(RuntimeError::NotFound { .. }) => continue,
            sizes => sizes?,
        };
        let mut container = convert::summary(&view, Utc::now());
        container["SizeRw"] = sizes.rw.into();
        container["SizeRootFs"] = sizes.root_fs.into();
        container["SizeLogs"] = sizes.logs.into();
        shown.push(container);
    }
    Ok(shown)
}

/// The times are not part of Docker's API.
fn volume_usage(volume: &VolumeInfo, with_times: bool) -> Value {
    // The files of a volume with a device are elsewhere: on a server, or in a directory of the host.
    let elsewhere = volume.options.contains_key("device");
    let files = if elsewhere { None } else { directory_usage(&volume.mountpoint).ok() };
    let size = files.and_then(|(size, _)| i64::try_from(size).ok()).unwrap_or(-1);
    let mut shown = volumes::volume(volume);
    shown["UsageData"] = json!({ "RefCount": volume.containers, "Size": size });
    if let Some((_, written)) = files.filter(|_| with_times) {
        // A move or a restore exchanges this directory, while the volume's record stays.
        let born = fs::metadata(&volume.mountpoint).and_then(|data| data.created());
        let born = born.map(|time| json!(DateTime::<Utc>::from(time).to_rfc3339()));
        shown["UsageData"]["CreatedAt"] = born.unwrap_or_else(|_| shown["CreatedAt"].clone());
        shown["UsageData"]["WrittenAt"] =
            json!(written.map(|time| time.trunc_subsecs(0).to_rfc3339()));
        shown["UsageData"]["WrittenNano"] =
            json!(written.and_then(|time| time.timestamp_nanos_opt()));
    }
    shown
}

/// Bytes of all files below a directory, and their latest time of modification. A file with
/// several names counts once.
fn directory_usage(directory: &Path) -> io::Result<(u64, Option<DateTime<Utc>>)> {
    let (mut size, mut written, mut seen) = (0, None, BTreeSet::new());
    let mut directories = vec![directory.to_owned()];
    while let Some(next) = directories.pop() {
        let entries = match fs::read_dir(&next) {
            // It was deleted meanwhile.
            Err(e) if e.kind() == io::ErrorKind::NotFound && next != directory => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let metadata = match entry.metadata() {
                // It was deleted meanwhile.
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            if metadata.is_dir() {
                directories.push(entry.path());
            } else if metadata.nlink() == 1 || seen.insert((metadata.dev(), metadata.ino())) {
                size += metadata.len();
                let nanos = metadata.mtime_nsec().try_into().unwrap_or(0);
                written = written.max(DateTime::from_timestamp(metadata.mtime(), nanos));
            }
        }
    }
    Ok((size, written))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        sync::atomic::{AtomicBool, Ordering::Relaxed},
        thread,
    };

    #[test]
    fn a_file_with_two_names_counts_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::create_dir(path("d")).unwrap();
        fs::write(path("a"), [0; 100]).unwrap();
        fs::write(path("d/b"), [0; 10]).unwrap();
        fs::hard_link(path("a"), path("d/a")).unwrap();
        assert_eq!(directory_usage(directory.path()).unwrap().0, 110);
        assert!(directory_usage(&path("none")).is_err());
    }

    #[test]
    fn a_volume_in_use_has_a_size() {
        let directory = tempfile::tempdir().unwrap();
        let (temporary, ended) = (directory.path().join("d"), AtomicBool::new(false));
        thread::scope(|scope| {
            scope.spawn(|| {
                while !ended.load(Relaxed) {
                    fs::create_dir(&temporary).unwrap();
                    fs::remove_dir(&temporary).unwrap();
                }
            });
            let sizes: Vec<_> = (0..2_000).map(|_| directory_usage(directory.path())).collect();
            ended.store(true, Relaxed);
            assert!(sizes.iter().all(Result::is_ok), "{sizes:?}");
        });
    }
}
