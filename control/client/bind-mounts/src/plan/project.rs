//! Mounts of project files: read-only images and seeded volumes.
use super::{Planner, Seed, Weight};
use crate::{
    Packed, PlanError, Replicas, Service,
    stack::{joined, relative},
    storage::Bind,
};
use shoal_common::clean_path;
use shoal_files::{PathKind, ROOT, Settlement};
use shoal_labels::{BINDS_IN_PLACE, SEED};
use shoal_model::{
    binds::{FilesInPlace, NO_SEED, Original, is_within, seed_of},
    docker::{self, MountType},
};

const STACK_LABEL: &str = "com.docker.stack.namespace";

impl Planner<'_> {
    pub(super) fn image_mount(&mut self, bind: &Bind<'_>, packed: &Packed) -> docker::Mount {
        let mut image = packed.image.clone();
        if let Some(deployed) = self.files_to_keep(bind, packed) {
            image = deployed;
        } else if self.project.kind(&bind.source) == PathKind::Missing {
            self.note(Weight::Warning, bind, "does not exist, so tasks see an empty directory");
        } else if let Some(node) = self.facts.node_with_originals() {
            let host = self.facts.survey.hostnames([node]);
            let text = format!("is used in place on {host}; other nodes get a read-only copy");
            self.note(if packed.is_new { Weight::Action } else { Weight::Detail }, bind, &text);
            let original = Original { path: bind.source.clone(), image: image.to_string() };
            let originals = self.originals.entry(bind.service.name.clone()).or_default();
            originals.insert(clean_path(bind.target()), original);
        } else if packed.is_new {
            let text =
                format!("a read-only copy is sent to each node with a task ({})", packed.amount);
            self.note(Weight::Action, bind, &text);
        } else {
            self.note(Weight::Detail, bind, "unchanged, so nothing is sent");
        }
        docker::Mount {
            typ: Some(MountType::IMAGE),
            source: Some(image.to_string()),
            target: bind.mount.target.clone(),
            read_only: Some(true),
            image_options: Some(docker::MountImageOptions { subpath: Some(ROOT.to_owned()) }),
            ..docker::Mount::default()
        }
    }

    /// Other clients keep the label, which a deployer may not change. It only applies to unchanged files.
    pub(super) fn label_originals(&mut self, service: &Service) {
        let label = match self.facts.node_with_originals() {
            Some(node) => self.originals.remove(&service.name).map(|originals| {
                serde_json::json!(FilesInPlace { node: node.0.clone(), originals }).to_string()
            }),
            None => service.deployed_label(BINDS_IN_PLACE).cloned(),
        };
        self.change(service).labels.extend(label.map(|label| (BINDS_IN_PLACE, label)));
    }

    /// The bind's own volume, and below it the volumes that earlier deployments made for its parts.
    pub(super) fn volume_mounts(
        &mut self,
        bind: &Bind<'_>,
    ) -> Result<Vec<docker::Mount>, PlanError> {
        let mut mounts = Vec::new();
        for root in self.facts.roots_of(bind) {
            let mut target = bind.mount.target.clone().unwrap_or_default();
            let mut subpath = ROOT.to_owned();
            if is_within(&bind.source, root) {
                subpath = joined(ROOT, &relative(&bind.source, root));
            } else {
                target = joined(&target, &relative(root, &bind.source));
                if bind.service.mounts().iter().any(|other| other.target.as_ref() == Some(&target))
                {
                    continue;
                }
            }
            let seed = self.seed(bind, root)?;
            mounts.push(docker::Mount {
                target: Some(target),
                read_only: bind.mount.read_only,
                ..project_volume(
                    &self.facts.stack.name,
                    self.facts.volume_name(root),
                    subpath,
                    seed,
                )
            });
        }
        if !is_within(&bind.source, &self.facts.stack.directory) {
            let text = "other stacks that mount this directory get their own volume; to share it, \
                        use an external volume";
            self.note(Weight::Warning, bind, text);
        }
        self.warn_if_apart(bind);
        Ok(mounts)
    }

    /// Returns the value of the seed label, and tells the user about the volume.
    fn seed(&mut self, bind: &Bind<'_>, root: &str) -> Result<String, PlanError> {
        let facts = self.facts;
        let volume = facts.volume_name(root);
        let nodes = facts.volume_nodes(&volume);
        let own = bind.deployed.filter(|mount| mount.source.as_ref() == Some(&volume));
        let deployed = own.and_then(seed_of).or(self.seeds.get(&*volume).copied());
        let mut text = match self.homes.get(&*bind.service.name) {
            _ if !nodes.is_empty() => {
                format!("in the volume {volume} on {}", facts.survey.hostnames(&nodes))
            }
            Some(home) => {
                format!("in the new volume {volume} on {}", facts.survey.hostnames([home]))
            }
            None => format!("in the new volume {volume}"),
        };
        let mut seed = deployed.unwrap_or(NO_SEED).to_owned();
        if self.project.kind(root) == PathKind::Missing && !facts.allowed.deletes(root) {
            text.push_str("; nothing is sent");
        } else {
            let packed = facts.pack(root, self.project)?;
            let has_changed = seed != packed.image.to_string();
            seed = packed.image.to_string();
            if nodes.is_empty() {
                text.push_str(&format!("; the project's files are sent ({})", packed.amount));
            } else {
                text.push_str(if has_changed {
                    "; local edits are sent"
                } else {
                    "; nothing is sent"
                });
                let shown = facts.stack.shown(root);
                let settlement = Settlement { seed: packed.image.id, ..Settlement::default() };
                let new = Seed { source: root.to_owned(), shown, nodes, has_changed, settlement };
                self.plan.seeds.entry(volume).or_insert(new).has_changed |= has_changed;
            }
        }
        if bind.service.replicas == Replicas::Several {
            text.push_str("; all replicas run there");
            self.maybe_read_only.insert(facts.stack.shown(root));
        }
        self.note(Weight::Action, bind, &text);
        Ok(seed)
    }

    fn warn_if_apart(&mut self, bind: &Bind<'_>) {
        let can_share = *self.can_share.entry(bind.source.clone()).or_insert_with(|| {
            !self.facts.survey.suitable(self.users.overlapping(&bind.source).copied()).is_empty()
        });
        if bind.service.replicas == Replicas::Global {
            let text =
                "each node of this global service has its own copy; add :ro if tasks only read it";
            self.note(Weight::Warning, bind, text);
        } else if !can_share {
            let text = "no node can run all services that mount it, so they do not share it; \
                change their placement constraints";
            self.note(Weight::Warning, bind, text);
        }
    }
}

/// A mount of the volume for a project path, without its target.
pub(crate) fn project_volume(
    stack: &str,
    volume: String,
    subpath: String,
    seed: String,
) -> docker::Mount {
    let options = docker::MountVolumeOptions {
        // A bind mount hides the image's files.
        no_copy: Some(true),
        labels: Some([(SEED.to_owned(), seed), (STACK_LABEL.to_owned(), stack.to_owned())].into()),
        subpath: Some(subpath),
        driver_config: None,
    };
    docker::Mount {
        typ: Some(MountType::VOLUME),
        source: Some(volume),
        volume_options: Some(options),
        ..docker::Mount::default()
    }
}
