//! Puts the unpacked parts of a backup in place, and keeps what they replace.
use super::{BackupError, host_path::HostPath};
use chrono::Utc;
use shoal_containers::Runtime;
use shoal_mirror::check_room;
use shoal_model::{
    backups::{Installed, Place},
    data::anonymous_name,
};
use shoal_volumes::{Incoming, Volumes};
use std::{fs, path::Path};

/// A part that has passed all checks.
struct Ready<'a> {
    copy: &'a Incoming,
    host_path: Option<HostPath>,
    result: Installed,
}

/// Gives each place the content of the copy at the same index. Blocks.
///
/// # Errors
/// If a place is in use or does not suit, nothing is replaced. After [`BackupError::Partial`] the
/// restore has to be repeated.
pub fn install(
    runtime: &Runtime,
    places: &[Place],
    copies: &[&Incoming],
) -> Result<Vec<Installed>, BackupError> {
    let parts = places.iter().zip(copies).map(|(place, copy)| check(runtime, place, copy));
    let mut parts = parts.collect::<Result<Vec<_>, _>>()?;
    for (part, place) in parts.iter_mut().zip(places) {
        if let (Some(open), Place::HostPath { path, .. }) = (&part.host_path, place) {
            part.result.replaced = keep(runtime.volumes(), open, path)?;
        }
    }
    // Those copies may have taken long.
    for (place, copy) in places.iter().zip(copies) {
        check(runtime, place, copy)?;
    }
    if let Err(cause) = replace(runtime.volumes(), places, &mut parts) {
        let kept = parts.into_iter().filter_map(|part| part.result.replaced).collect();
        return Err(BackupError::Partial { cause: Box::new(cause), kept });
    }
    Ok(parts.into_iter().map(|part| part.result).collect())
}

fn check<'a>(
    runtime: &Runtime,
    place: &Place,
    copy: &'a Incoming,
) -> Result<Ready<'a>, BackupError> {
    let name = match place {
        Place::Volume(name) => name.clone(),
        Place::Anonymous { prefix, target, .. } => anonymous_name(prefix, Path::new(target)),
        Place::HostPath { path, kept } => {
            let open = HostPath::prepare(Path::new(path), &copy.data())?;
            if let Some(writer) = open.writers(runtime).pop() {
                return Err(BackupError::Written { path: path.into(), container: writer.name });
            }
            let result = Installed { replaced: None, reported: kept.clone() };
            return Ok(Ready { copy, host_path: Some(open), result });
        }
    };
    runtime.volumes().check_replaceable(&name)?;
    Ok(Ready { copy, host_path: None, result: Installed { replaced: None, reported: Some(name) } })
}

/// Copies a host path into a new volume. Its name has no underscore, so it belongs to no stack and
/// no deployer can mount it.
fn keep(volumes: &Volumes, open: &HostPath, path: &str) -> Result<Option<String>, BackupError> {
    if open.is_empty()? {
        return Ok(None);
    }
    let words = path.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let name = format!("host{words:.190}.replaced-{}", Utc::now().format("%Y%m%d-%H%M%S%.3f"));
    let mut former = volumes.temporary(&name)?;
    check_room(&former.data(), open.size()?)?;
    open.copy_to(&former.data())?;
    volumes.install(&mut former, None)?;
    Ok(Some(name))
}

/// A waiting task starts as soon as the node reports its missing volumes and paths, so they come last.
fn replace(
    volumes: &Volumes,
    places: &[Place],
    parts: &mut [Ready<'_>],
) -> Result<(), BackupError> {
    let mut ordered = Vec::from_iter(places.iter().zip(parts));
    ordered.sort_by_cached_key(|(place, part)| {
        let is_awaited = matches!(place, Place::Volume(name) if volumes.usage(name).is_none());
        (is_awaited, part.host_path.is_none())
    });
    for (place, part) in ordered {
        tracing::debug!(?place, "restoring a part of a backup");
        if let Some(path) = &part.host_path {
            path.fill_from(&part.copy.data())?;
        } else if let Some(name) = &part.result.reported {
            let mut named = volumes.temporary(name)?;
            fs::rename(part.copy.data(), named.data())?;
            part.result.replaced = volumes.install(&mut named, None)?;
        }
    }
    for place in places {
        if let Place::HostPath { kept: Some(kept), .. } = place {
            volumes.add_host_path(kept)?;
        }
    }
    Ok(())
}
