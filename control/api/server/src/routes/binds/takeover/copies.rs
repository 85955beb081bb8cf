//! Copies a project's volumes into the stack's, and back.
//!
//! The first pass runs while the project still serves, so it is down only for what changes after that.
use super::{Journal, journal::Phase, patiently};
use crate::{context::ApiContext, error::ApiError};
use serde::{Deserialize, Serialize};
use shoal_bind_mounts::takeover::{Done, Transfer, VolumeOrder};
use shoal_common::{spawn_blocking, unless_missing};
use shoal_engines::Docker;
use shoal_mirror::{Digests, Pass, Receiver, Sender, check_room, disk_usage, inventory};
use shoal_model::{data::DataId, engines::Engine};
use shoal_volumes::{ANONYMOUS_LABEL, Incoming, KEPT_ANONYMOUS, NewVolume, Volumes};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// A volume of the project that the stack has a copy of.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Original {
    name: String,
    path: PathBuf,
    /// Its [`last_change`] when it was copied.
    changed: Option<i64>,
}

/// A copy that only lacks the latest writes. Dropping it deletes it.
pub(super) struct Prepared {
    name: String,
    labels: BTreeMap<String, String>,
    original: Original,
    mirror: Mirror,
    incoming: Incoming,
}

struct Mirror {
    sender: Sender,
    receiver: Receiver,
}

/// Leaves out the copies that the stack already has, since it may have written to them.
pub(super) async fn prepare(
    ctx: &ApiContext,
    journal: &Journal,
) -> Result<Vec<Prepared>, ApiError> {
    let volumes = ctx.runtime.volumes().clone();
    let journal = journal.clone();
    spawn_blocking(move || {
        let diverged = diverged(&journal)?;
        let engine = journal.orders.engine;
        let mut prepared = Vec::new();
        for (name, order) in &journal.orders.volumes {
            let is_current = journal.phase == Phase::Adopted
                && journal
                    .originals
                    .get(name)
                    .is_some_and(|original| original.name == order.source)
                && volumes.content(name).is_ok()
                && !diverged.contains(&order.source);
            tracing::debug!(volume = name, ?order.transfer, is_current, "adopting a volume");
            match order.transfer {
                Transfer::Copy if !is_current => {
                    prepared.push(Prepared::new(&volumes, engine, name, order)?);
                }
                Transfer::Device if engine == Engine::Docker => {
                    create_alike(&volumes, name, order)?
                }
                // Under Shoal the name differs only if the file has the device, and a task creates it.
                Transfer::Copy | Transfer::Device | Transfer::InPlace => {}
            }
        }
        Ok(prepared)
    })
    .await?
}

/// The project must be at rest.
pub(super) async fn install(
    ctx: &ApiContext,
    journal: &mut Journal,
    prepared: Vec<Prepared>,
    done: &mut Done,
) -> Result<(), ApiError> {
    for Prepared { name, labels, mut original, mut mirror, mut incoming } in prepared {
        let new = NewVolume { name: name.clone(), labels, ..NewVolume::default() };
        let volumes = ctx.runtime.volumes().clone();
        let installed = spawn_blocking(move || {
            original.changed = last_change(&original.path).map_err(failure(&original.name))?;
            mirror.pass(Pass::Last).map_err(failure(&original.name))?;
            volumes.create(new)?;
            Ok::<_, ApiError>((volumes.install(&mut incoming, None)?, original))
        });
        let (kept, original) = installed.await??;
        done.warnings.extend(kept.map(|kept| format!("the former content of {name} is in {kept}")));
        journal.originals.insert(name, original);
        journal.save(ctx).await?;
    }
    Ok(())
}

/// Gives the project what the stack has written, and removes the copies. Host paths have those
/// writes anyway, and a volume without them would no longer match.
pub(super) async fn give_back(ctx: &ApiContext, journal: &mut Journal) -> Result<(), ApiError> {
    if journal.phase == Phase::Adopted {
        let volumes = ctx.runtime.volumes().clone();
        let checked = journal.clone();
        spawn_blocking(move || check_return(&volumes, &checked)).await??;
        journal.enter(ctx, Phase::Returning).await?;
    }
    if journal.phase == Phase::Returning {
        for (name, original) in journal.originals.clone() {
            let copy = ctx.runtime.volumes().content(&name)?;
            let pass = spawn_blocking(move || Mirror::new(&copy, &original.path)?.pass(Pass::Last));
            pass.await?.map_err(failure(&name))?;
        }
        journal.enter(ctx, Phase::Stopping).await?;
    }
    for name in std::mem::take(&mut journal.originals).into_keys() {
        patiently(|| remove(ctx.runtime.volumes().clone(), name.clone())).await?;
    }
    journal.save(ctx).await
}

async fn remove(volumes: Volumes, name: String) -> Result<(), ApiError> {
    Ok(spawn_blocking(move || volumes.remove(&name, true)).await??)
}

fn check_return(volumes: &Volumes, journal: &Journal) -> Result<(), ApiError> {
    let held = volumes.held();
    for (name, original) in &journal.originals {
        volumes.check_replaceable(name)?;
        if !held.iter().any(|volume| volume.name == *name && !volume.mark.superseded) {
            return Err(ApiError::conflict(format!(
                "the stack's volume {name} has left this node"
            )));
        }
        let changed = last_change(&original.path).map_err(failure(name))?;
        if changed != original.changed || !original.path.is_dir() {
            return Err(ApiError::conflict(format!(
                "the project's volume {} was changed or removed after the stack got its copy",
                original.name
            )));
        }
    }
    Ok(())
}

/// The project's volumes that were written after the stack got its copies. Blocks.
pub(super) fn diverged(journal: &Journal) -> Result<BTreeSet<String>, ApiError> {
    let mut names = BTreeSet::new();
    if matches!(journal.phase, Phase::Adopted | Phase::Finished) {
        for Original { name, path, changed } in journal.originals.values() {
            let present = last_change(path).map_err(failure(name))?;
            names.extend((present.is_some() && present != *changed).then(|| name.clone()));
        }
    }
    Ok(names)
}

/// The latest change time below a directory, in nanoseconds. `None` if it is missing or empty.
fn last_change(top: &Path) -> io::Result<Option<i64>> {
    let mut latest = None;
    let mut directories = vec![top.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in unless_missing(fs::read_dir(directory))?.into_iter().flatten() {
            let entry = entry?;
            let Some(metadata) = unless_missing(entry.metadata())? else { continue };
            let whole = metadata.ctime().saturating_mul(1_000_000_000);
            latest = latest.max(Some(whole.saturating_add(metadata.ctime_nsec())));
            directories.extend(metadata.is_dir().then(|| entry.path()));
        }
    }
    Ok(latest)
}

impl Prepared {
    fn new(
        volumes: &Volumes,
        engine: Engine,
        name: &str,
        order: &VolumeOrder,
    ) -> Result<Prepared, ApiError> {
        let source = &order.source;
        let path = match engine {
            Engine::Shoal => volumes.content(source)?,
            Engine::Docker => docker(source)?.content(source),
        };
        // An operator may have moved the content to another disk.
        let path = path.canonicalize().map_err(failure(source))?;
        volumes.check_replaceable(name)?;
        let mut labels = order.labels.clone();
        if matches!(DataId::parse(name), DataId::Anonymous(_)) {
            labels.insert(ANONYMOUS_LABEL.to_owned(), KEPT_ANONYMOUS.to_owned());
        }
        let incoming = volumes.temporary(name)?;
        let mut mirror = Mirror::new(&path, &incoming.data()).map_err(failure(source))?;
        mirror.pass(Pass::Live).map_err(failure(source))?;
        let original = Original { name: source.clone(), path, changed: None };
        Ok(Prepared { name: name.to_owned(), labels, original, mirror, incoming })
    }
}

impl Mirror {
    fn new(from: &Path, to: &Path) -> io::Result<Mirror> {
        let size = disk_usage(from)?;
        check_room(to, size)?;
        let digests = Digests::for_size(size);
        let present = inventory(to, &digests, &|| Ok(()))?;
        let sender = Sender::resume(from, digests.clone(), &present)?;
        Ok(Mirror { sender, receiver: Receiver::new(to, digests)? })
    }

    fn pass(&mut self, pass: Pass) -> io::Result<()> {
        self.sender.pass(pass, &mut |batch| self.receiver.apply(&batch).map(drop))?;
        self.receiver.sync()
    }
}

fn create_alike(volumes: &Volumes, name: &str, order: &VolumeOrder) -> Result<(), ApiError> {
    let source = &order.source;
    let Some(device) = docker(source)?.device(source).map_err(failure(source))? else {
        // The project was removed during an interruption.
        return Ok(volumes.inspect(name).map(drop)?);
    };
    let mut options = BTreeMap::from([
        ("type".to_owned(), device.mount_type),
        ("device".to_owned(), device.mount_device.clone()),
        ("o".to_owned(), device.mount_opts),
    ]);
    options.retain(|_, value| !value.is_empty());
    let labels = order.labels.clone();
    let new = NewVolume { name: name.to_owned(), options, labels, ..NewVolume::default() };
    if volumes.create(new)?.options.get("device") != Some(&device.mount_device) {
        return Err(failure(source)(format!("{name} exists, and does not mount the same device")));
    }
    Ok(())
}

fn docker(volume: &str) -> Result<Docker, ApiError> {
    Docker::find().map_err(failure(volume))?.ok_or_else(|| failure(volume)("Docker's data is gone"))
}

fn failure<E: fmt::Display>(volume: &str) -> impl Fn(E) -> ApiError {
    move |error| ApiError::conflict(format!("cannot copy volume {volume}: {error}"))
}
