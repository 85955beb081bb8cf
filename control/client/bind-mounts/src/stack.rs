//! What a stack's files ask for, and what the client's machine has.
use crate::{
    Consents, NodeId, Survey, SurveyRequest,
    groups::bound_directory,
    past::{records_of, sent_files, spelled},
};
use shoal_common::clean_path;
use shoal_files::FileIdentity;
use shoal_labels::{
    ANONYMOUS, Binds, LabelMap as _, RUN_OF, STANDBY, VOLUME_COPIES, VolumeCopies, word,
};
use shoal_model::{
    binds::{bind_source, is_system_path, mounts_of},
    data::{DataId, Naming},
    docker,
    stacks::Origin,
};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// A stack as its files describe it.
#[derive(Default, Debug)]
pub struct Stack {
    /// Its name.
    pub name: String,
    /// The project's directory on the client's machine.
    pub directory: String,
    /// A node that reports the same identity for the directory has the project.
    pub identity: Option<FileIdentity>,
    /// Its services.
    pub services: Vec<Service>,
    /// How the files have written each source of a bind mount.
    pub sources: BTreeMap<String, Source>,
    /// The name that Compose gives the project.
    pub project: String,
    /// Where the files are.
    pub origin: Origin,
    /// Whether `services` come straight from files. A revision and a bundle are deployed as they are.
    pub is_of_files: bool,
    /// Whether the command is one of `shoal compose`.
    pub is_compose: bool,
    /// See [`Service::data_on_several_nodes`].
    pub data_on_several_nodes: BTreeSet<DataId>,
    /// The volumes that the files declare, by their full names.
    pub volumes: BTreeMap<String, Volume>,
    /// The stack's services in the cluster that are not among `services`.
    pub orphans: Vec<Orphan>,
    /// Whether `services` come from a revision, so that their mounts are already final.
    pub is_rollback: bool,
    /// The Compose project that this deployment takes over.
    pub adoption: Option<Adoption>,
    /// What the user accepts.
    pub consents: Consents,
    /// The user's command, quoted for a shell. Remedies append flags to it.
    pub command: String,
    /// The words of that command that have to follow the flags, as in `compose run`.
    pub arguments: String,
    /// The full names of the `services` that the command leaves as they are.
    pub skipped: BTreeSet<String>,
    /// The full name of the service whose place a job of `compose run` takes.
    pub run: Option<String>,
}

/// A volume that the files declare.
#[derive(Clone, Default, Debug)]
pub struct Volume {
    /// Its key under `volumes`.
    pub key: String,
    /// Whether it has to exist already.
    pub is_external: bool,
}

/// A service of the stack that this deployment does not describe.
#[derive(Clone, Debug)]
pub struct Orphan {
    /// Its full name.
    pub name: String,
    /// Its specification.
    pub deployed: Deployed,
    /// What happens to it.
    pub fate: Fate,
}

/// What a deployment does with a service that it does not describe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// The files lack it, and it keeps running.
    Stays,
    /// The deployment removes it.
    Pruned,
    /// The files have it in a profile that is not active.
    Inactive,
}

/// A Compose project whose containers stop before the stack starts.
#[derive(Clone, Default, Debug)]
pub struct Adoption {
    /// The project's name.
    pub project: String,
    /// The node that it runs on.
    pub node: NodeId,
    /// The host path that its containers use for a bind mount, by that mount's source in the files.
    pub paths: BTreeMap<String, String>,
    /// The volumes, as the services mount them, that will have the project's data on that node.
    pub volumes: BTreeSet<String>,
}

/// How the source of a bind mount was written.
#[derive(Clone, Copy, Default, Debug)]
pub struct Source {
    /// As a path of the project, such as `./data`.
    pub is_relative: bool,
    /// Whether Compose creates it if it is missing.
    pub creates: bool,
}

/// One service.
#[derive(Default, Debug)]
pub struct Service {
    /// Its full name.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// How many tasks it has.
    pub replicas: Replicas,
    /// Whether it has no replicas.
    pub is_stopped: bool,
    /// Its image.
    pub image: String,
    /// Whether its tasks run to completion.
    pub is_job: bool,
    /// Whether an update starts the new task first.
    pub starts_first: bool,
    /// Its placement and mounts.
    pub template: docker::TaskSpec,
    /// The same with its name, labels, mode, image and command.
    pub outline: docker::ServiceSpec,
    /// What the cluster has of it.
    pub deployed: Option<Deployed>,
}

/// The number of a service's tasks.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub enum Replicas {
    /// At most one.
    #[default]
    Single,
    /// More than one.
    Several,
    /// One on each node.
    Global,
}

/// The present specification of a service.
#[derive(Clone, Default, Debug)]
pub struct Deployed {
    /// Its image.
    pub image: String,
    /// How many tasks it has.
    pub replicas: Replicas,
    /// Whether it has no replicas.
    pub is_stopped: bool,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Its mounts.
    pub mounts: Vec<docker::Mount>,
    /// The stamp of the files that its containers mount in place.
    pub stamp: Option<String>,
}

impl Stack {
    /// What the manager has to find out for [`plan`](crate::plan).
    pub fn survey_request(&self) -> SurveyRequest {
        let mut request = SurveyRequest { stack: self.name.clone(), ..SurveyRequest::default() };
        for service in &self.services {
            let mounts = service.mounts().iter().chain(service.deployed_mounts());
            request.paths.extend(mounts.filter_map(bind_source).map(clean_path));
            request
                .paths
                .extend(service.mounts().iter().filter_map(bound_directory).map(str::to_owned));
            request.services.insert(service.name.clone(), service.template.clone());
            request.wants_engines |= self.has_new_mounts(service);
            request.images.extend(service.image_names());
            if !service.mounts().is_empty() || service.deployed_label(ANONYMOUS).is_some() {
                let mut spec = service.outline.clone();
                if !self.data_with_one_copy(service).is_empty() {
                    let one = VolumeCopies::One.as_str().to_owned();
                    spec.labels.get_or_insert_default().insert(VOLUME_COPIES.to_owned(), one);
                }
                if self.run.as_ref() == Some(&service.name) {
                    spec.labels
                        .get_or_insert_default()
                        .insert(RUN_OF.to_owned(), service.name.clone());
                }
                request.specs.push(spec);
            }
        }
        let wanted = self.services.iter().map(|service| (&service.name, service.mounts()));
        let deployed =
            self.services.iter().map(|service| (&service.name, service.deployed_mounts()));
        let orphaned =
            self.orphans.iter().map(|orphan| (&orphan.name, &orphan.deployed.mounts[..]));
        for (service, mounts) in wanted.chain(deployed).chain(orphaned) {
            records_of(&self.name, service, mounts)
                .for_each(|(record, _)| request.add(&record.data));
        }
        request.project.clone_from(&self.project);
        request.is_rollback = self.is_rollback;
        request.origin = Some(self.origin.clone());
        request.volumes.extend(self.volumes.values().map(|volume| self.compose_volume(volume)));
        request
            .paths
            .extend(self.adoption.iter().flat_map(|adoption| adoption.paths.values().cloned()));
        request.wants_engines |=
            self.is_rollback || self.adoption.is_some() || !self.consents.leave_data.is_empty();
        if !request.paths.is_empty() {
            request.paths.insert(self.directory.clone());
        }
        request
    }

    /// Whether all of the service's tasks are to share what they write.
    pub(crate) fn wants_one_copy(&self, service: &Service) -> bool {
        if service.labels.text(VOLUME_COPIES).is_some() {
            return VolumeCopies::One.is_in(&service.labels);
        }
        let cannot_be_gathered =
            |data: DataId| self.data_on_several_nodes.iter().any(|other| other.overlaps(&data));
        let mut written = service.mounts().iter().filter(|mount| mount.read_only != Some(true));
        self.is_of_files
            && !service.asks_for_several_copies()
            && !written.any(|mount| DataId::of_mount(mount).is_some_and(cannot_be_gathered))
    }

    /// The data for which the service gets the label. A writable path counts too, because
    /// `volume convert` can make it a volume.
    pub(crate) fn data_with_one_copy(&self, service: &Service) -> Vec<DataId> {
        if service.labels.text(VOLUME_COPIES).is_some() || !self.wants_one_copy(service) {
            return Vec::new();
        }
        let data = |mount: &docker::Mount| match DataId::of_mount(mount)? {
            DataId::HostPath(path) if mount.read_only == Some(true) || is_system_path(&path) => {
                None
            }
            data => Some(data),
        };
        service.mounts().iter().filter_map(data).collect()
    }

    /// Whether the service may come to write or leave any data. In doubt, it does.
    fn has_new_mounts(&self, service: &Service) -> bool {
        let Some(deployed) = &service.deployed else { return true };
        let before = by_target(&deployed.mounts);
        let is_unchanged = |mount: &docker::Mount| {
            before.get(target_of(mount)).is_some_and(|old| {
                let is_sent = sent_files(old).is_some() && bind_source(mount).is_some();
                (old.read_only == Some(true)) == (mount.read_only == Some(true))
                    && (old.source == mount.source || is_sent)
            })
        };
        let is_scaled =
            deployed.is_stopped != service.is_stopped || deployed.replicas != service.replicas;
        is_scaled
            || deployed.mounts.len() > service.mounts().len()
            || !service.mounts().iter().all(is_unchanged)
    }

    /// Whether the cluster has any of its services.
    pub(crate) fn is_deployed(&self) -> bool {
        !self.orphans.is_empty() || self.services.iter().any(|service| service.deployed.is_some())
    }

    /// The name that Compose gives a volume by default.
    pub(crate) fn compose_volume(&self, volume: &Volume) -> String {
        format!("{}_{}", self.project, volume.key)
    }

    /// The node on which the client reads the project.
    pub(crate) fn node(&self, survey: &Survey) -> Option<NodeId> {
        let own = self.identity.as_ref()?;
        let has_project = |node: &&NodeId| {
            survey.report(node, &self.directory).is_some_and(|it| it.identity.as_ref() == Some(own))
        };
        [&survey.manager].into_iter().chain(survey.nodes.keys()).find(has_project).cloned()
    }

    /// The project's directory, or for `../common` the directory that contains both.
    pub(crate) fn boundary(&self, path: &str) -> String {
        let relative = relative(path, &self.directory);
        let steps_up = relative.split('/').take_while(|part| *part == "..").count();
        clean_path(&format!("{}{}", self.directory, "/..".repeat(steps_up)))
    }

    /// A path as a Compose file would have it.
    pub(crate) fn shown(&self, path: &str) -> String {
        spelled(&relative(path, &self.directory))
    }
}

impl Service {
    pub(crate) fn mounts(&self) -> &[docker::Mount] {
        mounts_of(&self.template)
    }

    pub(crate) fn deployed_mounts(&self) -> &[docker::Mount] {
        self.deployed.as_ref().map_or(&[], |deployed| &deployed.mounts)
    }

    /// The names under which nodes may have its image. They pull a deployed one by its digest.
    pub(crate) fn image_names(&self) -> Vec<String> {
        let is_pinned = |deployed: &&String| {
            let tagged = deployed.split_once('@').map(|(tagged, _)| tagged);
            tagged.is_some_and(|it| {
                it == self.image || it.strip_suffix(":latest") == Some(&self.image)
            })
        };
        let pinned = self.deployed.iter().map(|deployed| &deployed.image).filter(is_pinned);
        pinned.chain([&self.image]).cloned().collect()
    }

    pub(crate) fn deployed_label(&self, name: &str) -> Option<&String> {
        self.deployed.as_ref()?.labels.get(name)
    }

    /// Whether its own settings put its tasks on different nodes, or give each task its own data.
    pub(crate) fn asks_for_several_copies(&self) -> bool {
        let is_spread = self.template.placement.as_ref().is_some_and(|placement| {
            placement.preferences.as_ref().is_some_and(|preferences| !preferences.is_empty())
                || placement.max_replicas.is_some_and(|limit| limit > 0)
        });
        let is_apart = |written: DataId| {
            !matches!(Naming::by_service_name(written, &self.name, 1), Naming::Common(_))
        };
        self.replicas == Replicas::Global
            || is_spread
            || self.mounts().iter().filter_map(DataId::of_mount).any(is_apart)
    }

    /// The data of replicas with a limit for each node. If another service kept that data on one
    /// node, some of these replicas could never start.
    pub fn data_on_several_nodes(&self) -> Vec<DataId> {
        let limit = self.template.placement.as_ref().and_then(|placement| placement.max_replicas);
        if self.replicas != Replicas::Several || limit.is_none_or(|limit| limit <= 0) {
            return Vec::new();
        }
        self.mounts().iter().filter_map(DataId::of_mount).collect()
    }

    pub(crate) fn has_opted_out(&self) -> bool {
        Binds::Free.is_in(&self.labels)
    }

    /// Such a service has to be able to leave its node.
    pub(crate) fn has_standby(&self) -> bool {
        let given = self.labels.get(STANDBY).or(self.deployed_label(STANDBY));
        given.is_some_and(|value| word(value) != "none")
    }
}

/// The way from a directory to a path. Both are absolute and clean.
pub(crate) fn relative(path: &str, directory: &str) -> String {
    let to = Vec::from_iter(path.split('/').filter(|part| !part.is_empty()));
    let from = Vec::from_iter(directory.split('/').filter(|part| !part.is_empty()));
    let common = to.iter().zip(&from).take_while(|(one, other)| one == other).count();
    clean_path(&format!("{}{}", "../".repeat(from.len() - common), to[common..].join("/")))
}

pub(crate) fn joined(directory: &str, relative: &str) -> String {
    clean_path(&format!("{directory}/{relative}"))
}

pub(crate) fn target_of(mount: &docker::Mount) -> &str {
    mount.target.as_deref().unwrap_or_default()
}

pub(crate) fn by_target(mounts: &[docker::Mount]) -> HashMap<&str, &docker::Mount> {
    mounts.iter().map(|mount| (target_of(mount), mount)).collect()
}
