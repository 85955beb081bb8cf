//! Deletes unused images and the build cache while their disk is too full.
use clap::Args;
use rustix::fs::statvfs;
use shoal_api::{ApiContext, LocalState};
use shoal_build::Prune;
use shoal_images::{Image, Reference};
use shoal_registry::Credentials;
use std::{
    collections::BTreeMap,
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    task::block_in_place,
    time::{Instant, sleep, timeout},
};

/// Bounds of the time between two looks at disk and images.
const INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
/// Deleting goes on until the disk is this many percent below the threshold.
const MARGIN: u64 = 5;
/// Time for a registry's answer.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(10);
/// An image that had to stay is looked at again after this many times the minimum age, as registries
/// count requests.
const REPRIEVE: u32 = 3;

/// When images are deleted.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct ImageGcArguments {
    /// Delete unused images when disk usage exceeds this percentage; 100 disables this
    #[arg(long, value_name = "PERCENT", default_value_t = 85, value_parser = clap::value_parser!(u64).range(..=100))]
    image_gc_threshold: u64,
    /// How long an image must be unused before it is deleted
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
    image_gc_min_age: Duration,
    /// Size to which the build cache is trimmed after builds
    #[arg(long, value_name = "SIZE", default_value = "10g", value_parser = crate::kept_logs::size)]
    pub(crate) build_cache_max_size: u64,
}

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    shoal_common::durations::read(text).map_err(|error| error.to_string())
}

pub(crate) struct ImageGc {
    pub(crate) settings: ImageGcArguments,
    pub(crate) directory: PathBuf,
    pub(crate) ctx: ApiContext,
}

impl ImageGc {
    /// Never returns, unless it is turned off.
    pub(crate) async fn run(self) {
        let ImageGcArguments { image_gc_threshold: threshold, image_gc_min_age: min_age, .. } =
            self.settings;
        if threshold == 100 {
            return;
        }
        // The unused images, each with the time from which it may go.
        let mut due: BTreeMap<String, Instant> = BTreeMap::new();
        loop {
            sleep(min_age.clamp(INTERVALS[0], INTERVALS[1])).await;
            if self.is_above(threshold) {
                self.prune_build_cache(min_age).await;
            }
            let mut images = block_in_place(|| self.ctx.images.list()).unwrap_or_default();
            let (containers, now) = (self.ctx.runtime.list(), Instant::now());
            images
                .retain(|image| containers.iter().all(|container| container.image_id != image.id));
            let time_of = |image: &Image| due.get(&image.id).copied().unwrap_or(now + min_age);
            due = images.iter().map(|image| (image.id.clone(), time_of(image))).collect();
            // Each edit of a project leaves such an image, and nobody can use it by hand.
            for image in images.extract_if(.., |image| is_project_files(image)) {
                if due[&image.id] <= now {
                    due.insert(image.id.clone(), now + min_age);
                    self.collect(&image).await;
                }
            }
            images.retain(|image| due[&image.id] <= now && self.is_above(threshold));
            images.sort_by_key(|image| (due[&image.id], image.created.clone()));
            for image in
                images.iter().take_while(|_| self.is_above(threshold.saturating_sub(MARGIN)))
            {
                due.insert(image.id.clone(), now + min_age * REPRIEVE);
                self.collect(image).await;
            }
        }
    }

    /// It goes before any image, as no task needs it.
    async fn prune_build_cache(&self, min_age: Duration) {
        let unused_since = SystemTime::now().checked_sub(min_age).unwrap_or(UNIX_EPOCH).into();
        let records = block_in_place(|| self.ctx.builder.cache());
        if records.iter().any(|record| record.last_used < unused_since) {
            let prune = Prune { unused_since: Some(unused_since), ..Prune::default() };
            if let Err(error) = self.ctx.builder.prune(prune).await {
                tracing::warn!(%error, "cannot delete unused records of the build cache");
            }
        }
    }

    /// By the percentages of `df` and `df -i`.
    fn is_above(&self, percent: u64) -> bool {
        statvfs(&self.directory).is_ok_and(|disk| {
            let blocks = (disk.f_blocks.saturating_sub(disk.f_bfree), disk.f_bavail);
            let inodes = (disk.f_files.saturating_sub(disk.f_ffree), disk.f_favail);
            [blocks, inodes].iter().any(|&(used, free)| {
                used as f64 * 100.0 > (used as f64 + free as f64) * percent as f64
            })
        })
    }

    async fn collect(&self, image: &Image) {
        let names = image.repo_tags.iter().chain(&image.repo_digests);
        let names = Vec::from_iter(names.filter_map(|name| Reference::parse(name).ok()));
        let delete = || async {
            let is_same = |now: &Image| now.id == image.id && now.repo_tags == image.repo_tags;
            match block_in_place(|| self.ctx.images.prune(is_same)) {
                Ok(pruned) if pruned.removed.is_empty() => {}
                Ok(pruned) => {
                    tracing::info!(id = image.id, names = ?image.repo_tags, bytes = pruned.reclaimed, "deleted an unused image")
                }
                Err(error) => {
                    tracing::warn!(id = image.id, %error, "cannot delete an unused image")
                }
            }
        };
        let known = || (image.id.clone(), names.iter().map(Reference::to_string).collect());
        // Another node's copy spares the question to the registry.
        if self.ctx.exchange.release(known(), false, delete()).await.is_some()
            || !is_release(&image.id, &names)
                && !is_project_files(image)
                && !self.is_in_registry(&names).await
        {
            return;
        }
        match self.ctx.swarm.info().local_state {
            LocalState::Inactive => delete().await,
            _ => drop(self.ctx.exchange.release(known(), true, delete()).await),
        }
    }

    /// Whether each name is of a repository that has had the image, and one of them shows it now.
    async fn is_in_registry(&self, names: &[Reference]) -> bool {
        let pinned = Vec::from_iter(names.iter().filter(|name| name.digest.is_some()));
        if !names.iter().all(|name| pinned.iter().any(|other| other.repository == name.repository))
        {
            return false;
        }
        for name in pinned {
            let credentials = self.credentials_for(name).unwrap_or_default();
            let shown =
                timeout(REGISTRY_TIMEOUT, self.ctx.puller.registries().inspect(name, &credentials));
            if matches!(shown.await, Ok(Ok(_))) {
                return true;
            }
        }
        false
    }

    /// Those of a service with an image of the same repository. Only managers have them.
    fn credentials_for(&self, name: &Reference) -> Option<Credentials> {
        let mut found = None;
        let read = self.ctx.swarm.read(&mut |state| {
            found = state.services.values().find_map(|service| {
                let image =
                    service.spec.task_template.as_ref()?.container_spec.as_ref()?.image.as_ref()?;
                let is_same = Reference::parse(image).ok()?.repository == name.repository;
                service.registry_auth.clone().filter(|_| is_same)
            });
        });
        Credentials::decode(str::from_utf8(read.ok().and(found)?.bytes()).ok()?).ok()
    }
}

fn is_project_files(image: &Image) -> bool {
    matches!(&image.repo_tags[..], [name] if shoal_model::binds::FilesImage::parse(name).is_some())
}

/// Whether an image has only the names that `stack deploy --build` and `--send` give. Each deployment adds
/// such an image, so even its last copy may go once no service has it, or would after a rollback.
fn is_release(id: &str, names: &[Reference]) -> bool {
    let tag = shoal_common::short_id(id.trim_start_matches("sha256:"));
    let is_given = |name: &Reference| name.tag.as_deref() == Some(tag) && name.path().contains('_');
    !names.is_empty() && names.iter().all(is_given)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_image_that_a_deployment_has_named_by_its_id_is_a_release() {
        let is = |names: &[&str]| {
            let names = Vec::from_iter(names.iter().map(|name| Reference::parse(name).unwrap()));
            is_release("sha256:0123456789abcdef", &names)
        };
        assert!(is(&["shop_web:0123456789ab"]));
        assert!(!is(&[]) && !is(&["shop_web:0123456789ab", "web:1"]) && !is(&["shop_web:1"]));
    }
}
