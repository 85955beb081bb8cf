//! Saves and tests the cluster's state, with the images that no registry could deliver again.
use super::{
    save::Written,
    work::{Failure, Runner},
};
use shoal_common::{chain, spawn_blocking};
use shoal_decisions::backups::{self, choose_snapshot};
use shoal_manager::{Restore, edit, feature::image_name};
use shoal_model::{
    Service, State,
    backups::{Gap, HISTORIES, IMAGE_PREFIX, IMAGES, Images, STATE, Saved, Snapshot, Stored},
    binds::FilesImage,
};
use std::collections::BTreeSet;

/// Nodes that are asked for an image.
const MAX_SOURCES: usize = 3;
/// Missing images that are recorded. The next ones appear when these are fixed.
const MAX_GAPS: usize = 5;

#[derive(Default)]
struct Needs {
    images: Images,
    /// Ids of the images that tasks need now. The others are for rollbacks, and may be gone.
    current: BTreeSet<String>,
    gaps: Vec<Gap>,
}

impl Runner {
    /// An image that cannot be saved does not prevent the backup of the state.
    pub(super) async fn save_state(&self) -> Result<Written, Failure> {
        let store = self.manager.store();
        let Needs { images, current, mut gaps } = store.read(|state| self.needs(state));
        let present = if images.is_empty() { BTreeSet::new() } else { self.trusted().await? };
        let mut saved_images = Images::new();
        for (id, names) in images {
            if !present.contains(&id)
                && let Err(why) = self.save_image(&id).await
            {
                tracing::debug!(id, %why, "cannot back up an image");
                gaps.extend(current.contains(&id).then(|| Gap {
                    what: format!("the image {} ({})", names.first().unwrap_or(&id), why.cause),
                    remedy: "build, send or load the image again".to_owned(),
                }));
                continue;
            }
            saved_images.insert(id, names);
        }
        gaps.truncate(MAX_GAPS);
        edit::records(store, |state| IMAGES.put(state, "", &saved_images)).await?;
        let images = saved_images.into_keys().collect();
        let new = Stored { images, ..self.new_snapshot(STATE).await? };
        // The state is read at some time between these two looks at it.
        let mut stopped = BTreeSet::from_iter(store.read(backups::stopped_services));
        let snapshot = self.write(&new, &self.own_command(&["swarm", "backup", "-"])?).await?;
        stopped.extend(store.read(backups::stopped_services));
        let stopped = Vec::from_iter(stopped);
        let saved = Saved { size: snapshot.size, gaps, stopped, ..Saved::default() };
        Ok(Written { snapshot, saved })
    }

    /// Ids of the images that need not be saved again. After a failed test, any may be damaged.
    async fn trusted(&self) -> Result<BTreeSet<String>, Failure> {
        let history = self.manager.store().read(|state| HISTORIES.get(state, STATE).ok().flatten());
        if history.is_some_and(|history| history.test.failures > 0) {
            return Ok(BTreeSet::new());
        }
        let all = self.restic.snapshots().await?;
        let own = all.iter().map(|one| &one.snapshot).filter(|one| one.cluster == self.cluster());
        Ok(own.filter_map(|one| one.series.strip_prefix(IMAGE_PREFIX)).map(str::to_owned).collect())
    }

    fn needs(&self, state: &State) -> Needs {
        let mut needs = Needs::default();
        for service in state.services.values() {
            self.add_image(service, &mut needs);
            if let Some(id) = &service.previous_image_id {
                needs.images.entry(id.clone()).or_default();
            }
            for files in FilesImage::of_service(service) {
                needs.images.entry(files.image_id()).or_default().insert(files.to_string());
            }
            let present = Service { previous_spec: None, ..service.clone() };
            needs.current.extend(FilesImage::of_service(&present).map(|files| files.image_id()));
        }
        needs
    }

    fn add_image(&self, service: &Service, needs: &mut Needs) {
        let name = image_name(&service.spec).unwrap_or_default();
        if let Some(id) = service.image_id.clone().or(self.manager.loaded_image(&service.spec)) {
            needs.images.entry(id.clone()).or_default().insert(name.to_owned());
            needs.current.insert(id);
        } else if !self.manager.holders_of(name).is_empty() {
            needs.images.entry(name.to_owned()).or_default();
            needs.current.insert(name.to_owned());
        } else if self.manager.is_loaded_anywhere(name) {
            needs.gaps.push(Gap {
                what: format!(
                    "the image {name} (loaded only on workers, or for several architectures)"
                ),
                remedy: "load the image on a manager, or push it to a registry".to_owned(),
            });
        }
    }

    async fn save_image(&self, id: &str) -> Result<(), Failure> {
        // This node comes first even if it is not listed: a new leader may have no lists yet.
        let own = self.manager.node_id().to_owned();
        let mut nodes = self.manager.holders_of(id);
        nodes.retain(|node| *node != own);
        let new = self.new_snapshot(&format!("{IMAGE_PREFIX}{id}")).await?;
        let path = format!("/images/get?names={id}");
        let mut outcome = Ok(());
        for node in [own].iter().chain(&nodes).take(MAX_SOURCES) {
            outcome = self.write(&new, &self.relay(node, "get", &path)?).await.map(drop);
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    /// Opens the state, and reads its images.
    pub(super) async fn test_state(
        &self,
        state: &Snapshot,
        all: &[Snapshot],
    ) -> Result<(), Failure> {
        let content = self.restic.read(state).await?;
        let key = self.manager.unlock_key().flatten();
        let read = spawn_blocking(move || {
            Restore::read(&content, key.as_deref()).map(|backup| backups::images(backup.state()))
        });
        let images =
            read.await.map_err(|error| error.to_string())?.map_err(|error| chain(&error))?;
        for id in images.keys() {
            let series = format!("{IMAGE_PREFIX}{id}");
            let image = choose_snapshot(all.to_vec(), &series, None, self.cluster())?;
            self.restic.dump(&image, &mut tokio::io::sink(), &|_| {}).await?;
        }
        Ok(())
    }
}
