//! Removes names and images by Docker's rules.

use std::collections::BTreeMap;

use shoal_common::short_id;

use crate::error::ImageError;
use crate::events::labels_of;
use crate::index::{Image, Index, Removed};
use crate::reference::Reference;
use crate::store::ImageStore;

/// What [`prune`](ImageStore::prune) has removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// The names and images.
    pub removed: Vec<Removed>,
    /// Size of the layers that only these images had, bytes.
    pub reclaimed: u64,
}

impl ImageStore {
    /// Removes all images for which `selected` returns true, with their names, except those that
    /// containers use.
    pub fn prune(&self, selected: impl Fn(&Image) -> bool) -> Result<Pruned, ImageError> {
        let writer = self.writer();
        let mut images = self.list()?;
        images.retain(selected);
        let used = self.used()?;
        let mut index = self.index().clone();
        images.retain(|image| !used.contains(&image.id));
        let mut sizes = self.sizes(&index)?;
        let mut changes = Vec::new();
        for image in &images {
            let mut done = Vec::new();
            forget(&mut index, &image.id, &mut done);
            changes.push((image, done));
        }
        self.commit(index.clone())?;
        let trash = self.sweep(&index)?;
        drop(writer);
        trash.delete();
        for layer in index.layers_in_use() {
            sizes.remove(layer);
        }
        let mut pruned = Pruned { removed: Vec::new(), reclaimed: sizes.values().sum() };
        for (image, done) in changes {
            self.publish_removed(&image.id, &labels_of(image), &done);
            pruned.removed.extend(done);
        }
        let reclaimed = [("reclaimed".to_owned(), pruned.reclaimed.to_string())];
        self.send("prune", "", "", reclaimed.into());
        Ok(pruned)
    }

    /// Removes the spare tags of the selected images that are in use. `wanted` are the names that
    /// containers and services use. An image without such a tag keeps its last one, as in Docker.
    pub fn prune_tags(
        &self,
        selected: impl Fn(&Image) -> bool,
        wanted: &[String],
    ) -> Result<Vec<Removed>, ImageError> {
        let parsed = |names: &[String]| {
            Vec::from_iter(names.iter().filter_map(|name| Reference::parse(name).ok()))
        };
        let writer = self.writer();
        let images = self.list()?;
        let mut used = self.used()?;
        let mut index = self.index().clone();
        used.extend(wanted.iter().filter_map(|name| index.resolve(name).ok()).map(str::to_owned));
        let wanted = parsed(wanted);
        let mut changes = Vec::new();
        for image in images.iter().filter(|image| used.contains(&image.id) && selected(image)) {
            let mut spare = parsed(&image.repo_tags);
            spare.retain(|tag| {
                !wanted.iter().any(|name| name.repository == tag.repository && name.tag == tag.tag)
            });
            // A digest would go with the last tag of its repository.
            for name in
                wanted.iter().filter(|name| name.digest.is_some() && index.names(name, &image.id))
            {
                let is_beside = |tag: &Reference| tag.repository == name.repository;
                if parsed(&image.repo_tags).iter().all(|tag| !is_beside(tag) || spare.contains(tag))
                    && let Some(last) = spare.iter().rposition(is_beside)
                {
                    spare.remove(last);
                }
            }
            spare.truncate(image.repo_tags.len().saturating_sub(1));
            let mut done = Vec::new();
            spare.iter().for_each(|tag| remove_name(&mut index, &image.id, tag, &mut done));
            changes.extend((!done.is_empty()).then_some((image, done)));
        }
        if !changes.is_empty() {
            self.commit(index)?;
        }
        drop(writer);
        for (image, done) in &changes {
            self.publish_removed(&image.id, &labels_of(image), done);
        }
        Ok(changes.into_iter().flat_map(|(_, done)| done).collect())
    }

    /// Size of each layer that images use, bytes.
    fn sizes(&self, index: &Index) -> Result<BTreeMap<String, u64>, ImageError> {
        let mut sizes = BTreeMap::new();
        for layer in index.layers_in_use() {
            sizes.insert(layer.to_owned(), self.layer_size(layer)?.unwrap_or_default());
        }
        Ok(sizes)
    }

    /// Removes a name, and the image with its last name. An id removes the image with all its
    /// names, if these count as one name or with `force`. The removal is refused while a container
    /// uses the image; with `force`, only while a running container does. Stopped containers keep the
    /// image's files until the last of them is released.
    pub fn remove(&self, reference: &str, force: bool) -> Result<Vec<Removed>, ImageError> {
        let labels = self.labels(reference);
        let (id, done) = self.remove_from_index(reference, force)?;
        self.publish_removed(&id, &labels, &done);
        Ok(done)
    }

    /// Returns the image's id, and what was removed.
    fn remove_from_index(
        &self,
        reference: &str,
        force: bool,
    ) -> Result<(String, Vec<Removed>), ImageError> {
        let writer = self.writer();
        let mut index = self.index().clone();
        let id = index.resolve(reference)?.to_owned();
        let users = self.users_of(&id)?;
        let in_use = users.iter().max_by_key(|(_, running)| *running).filter(|(_, r)| *r || !force);
        let mut done = Vec::new();
        match Reference::parse(reference).ok().filter(|name| index.names(name, &id)) {
            Some(name) => {
                if !force
                    && is_one_name(&index, &id)
                    && let Some((container, _)) = in_use
                {
                    let (container, id) =
                        (short_id(container).to_owned(), short_id(&id).to_owned());
                    let reference = reference.to_owned();
                    return Err(ImageError::LastName { reference, container, id });
                }
                remove_name(&mut index, &id, &name, &mut done);
                let named = !index.tags_of(&id).is_empty() || !index.digests_of(&id).is_empty();
                // If it is in use, the removal was forced: the name is removed, and the container
                // keeps its image.
                if named || in_use.is_some() {
                    self.commit(index)?;
                    return Ok((id, done));
                }
            }
            None => {
                let many_names = !force && !is_one_name(&index, &id);
                // What cannot be forced comes first.
                if let Some((container, running)) = in_use.filter(|(_, r)| *r || !many_names) {
                    let (container, running) = (short_id(container).to_owned(), *running);
                    return Err(ImageError::InUse {
                        id: short_id(&id).to_owned(),
                        container,
                        running,
                    });
                }
                if many_names {
                    let names = index.tags_of(&id).join(", ");
                    return Err(ImageError::ManyNames { id: short_id(&id).to_owned(), names });
                }
            }
        }
        if !users.is_empty() {
            tracing::debug!(id, containers = users.len(), "keeping the files of a removed image");
            index.retained.extend(index.images.remove_entry(&id));
        }
        forget(&mut index, &id, &mut done);
        self.commit(index.clone())?;
        let trash = self.sweep(&index)?;
        drop(writer);
        trash.delete();
        Ok((id, done))
    }

    /// Deletes the retained images that no container uses any more. A failure is only logged: it must
    /// not keep a container from being removed, and the next call tries again.
    pub(crate) fn delete_unheld(&self) {
        if self.index().retained.is_empty() {
            return;
        }
        if let Err(error) = self.try_delete_unheld() {
            tracing::warn!(%error, "cannot delete the files of a removed image");
        }
    }

    fn try_delete_unheld(&self) -> Result<(), ImageError> {
        let writer = self.writer();
        let used = self.used()?;
        let mut index = self.index().clone();
        let before = index.retained.len();
        index.retained.retain(|id, _| used.contains(id));
        let images = before - index.retained.len();
        if images == 0 {
            return Ok(());
        }
        tracing::debug!(images, "deleting removed images whose last containers are gone");
        self.commit(index.clone())?;
        let trash = self.sweep(&index)?;
        drop(writer);
        trash.delete();
        Ok(())
    }
}

/// Removes an image and all its names from the index.
fn forget(index: &mut Index, id: &str, done: &mut Vec<Removed>) {
    done.extend(index.tags_of(id).into_iter().map(Removed::Untagged));
    done.extend(index.digests_of(id).into_iter().map(Removed::Untagged));
    index.tags.retain(|_, target| *target != id);
    index.digests.retain(|_, target| *target != id);
    index.images.remove(id);
    index.forget_pulled();
    done.push(Removed::Deleted(id.to_owned()));
}

/// Removes one name of an image. With the last tag in a repository, the digests in that repository
/// go too.
fn remove_name(index: &mut Index, id: &str, name: &Reference, done: &mut Vec<Removed>) {
    done.push(Removed::Untagged(name.familiar()));
    let in_repository =
        |text: &str| Reference::parse(text).is_ok_and(|other| other.repository == name.repository);
    if let Some(digest) = &name.digest {
        index.digests.remove(&format!("{}@{digest}", name.repository));
        return;
    }
    index.tags.remove(&name.to_string());
    index.forget_pulled();
    if !index.tags.iter().any(|(tag, target)| target == id && in_repository(tag)) {
        index.digests.retain(|digest, target| {
            let gone = target == id && in_repository(digest);
            if gone && let Ok(digest) = Reference::parse(digest) {
                done.push(Removed::Untagged(digest.familiar()));
            }
            !gone
        });
    }
}

/// Whether an image has only one tag and digests of the same repository, or no tag and at most one
/// digest.
fn is_one_name(index: &Index, id: &str) -> bool {
    let of = |names: &BTreeMap<String, String>| -> Vec<String> {
        let ours = names.iter().filter(|(_, target)| *target == id);
        ours.filter_map(|(name, _)| Some(Reference::parse(name).ok()?.repository)).collect()
    };
    let (tags, digests) = (of(&index.tags), of(&index.digests));
    match tags.as_slice() {
        [] => digests.len() <= 1,
        [tag] => digests.iter().all(|digest| digest == tag),
        _ => false,
    }
}
