//! `compose down --volumes`: asks the managers to delete the project's named and anonymous volumes.
//! Paths stay as in Compose, and so do the volumes that stand for paths of a project on another machine.
use super::Target;
use crate::error::{CliError, CliResult};
use serde_json::Value;
use shoal_labels::ANONYMOUS_OF;
use shoal_model::data::{AnonymousOwner, DataId, Deletion, DeletionRequest, Kept};
use shoal_stack_plan::{LiveService, Spec as _};
use std::collections::BTreeSet;

/// The volumes to delete.
pub(super) struct Doomed(DeletionRequest);

impl Doomed {
    /// Call this before any change, since it also checks the user's role.
    pub(super) async fn of(
        target: &Target<'_>,
        removed: &[&LiveService],
        is_whole_project: bool,
    ) -> CliResult<Doomed> {
        if let Err(error) = target.client.get::<Value>("/shoal/current-volumes").await {
            return Err(CliError::io("--volumes needs an admin and a manager", error));
        }
        let mounts = removed.iter().flat_map(|service| service.spec.mounts());
        let named =
            mounts.filter_map(DataId::of_mount).filter(|data| matches!(data, DataId::Volume(_)));
        let mounted = BTreeSet::from_iter(named.map(String::from));
        let volumes = if let Some(project) = &target.project {
            let declared = project.declared_volumes(&target.name)?.into_values();
            let own = declared.filter(|volume| !volume.is_external).map(|volume| volume.name);
            Some(own.filter(|name| is_whole_project || mounted.contains(name)).collect())
        } else {
            (!is_whole_project).then_some(mounted)
        };
        let owners = removed.iter().map(|service| {
            let former = service.spec.label(ANONYMOUS_OF).map(str::to_owned);
            AnonymousOwner::new(&service.id, former.as_ref()).as_str().to_owned()
        });
        Ok(Doomed(DeletionRequest {
            stack: target.name.clone(),
            volumes,
            owners: owners.collect(),
        }))
    }

    /// Fails if one of the stack's volumes stays, unless one of its services mounts that.
    pub(super) async fn delete(&self, target: &Target<'_>) -> CliResult<()> {
        let deletions: Vec<Deletion> =
            target.client.post_json("/shoal/volume-deletions", &self.0).await?;
        let mut protected = BTreeSet::new();
        for Deletion { volume, copies, kept } in &deletions {
            let Some(reason) = kept else {
                for copy in copies {
                    target.output.step(format!("Deleting volume {volume} on {}", copy.hostname));
                }
                continue;
            };
            eprintln!("Keeping volume {volume}: {reason}");
            if *reason == Kept::Protected {
                let all = AnonymousOwner::of_data(volume).map(|owner| owner.all());
                protected.insert(all.as_ref().unwrap_or(volume).quoted());
            }
        }
        if !protected.is_empty() {
            let volumes = Vec::from_iter(protected).join(" ");
            let stack = &target.name;
            eprintln!(
                "To delete protected volumes too, run:\n    shoal volume unprotect {volumes} && \
                 shoal compose -p {stack} down -v"
            );
        }
        let mut reasons = deletions.iter().flat_map(|deletion| &deletion.kept);
        if reasons.any(Kept::is_failure) { Err(CliError::Silent(1)) } else { Ok(()) }
    }
}
