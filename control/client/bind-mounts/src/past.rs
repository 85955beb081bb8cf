//! The data that the stack's mounts have had: in the running services, and in earlier revisions.
use crate::{
    Deployed, Fate, PastMount, PathMap, Stack, Survey,
    stack::{joined, relative, target_of},
};
use shoal_files::ROOT;
use shoal_model::{
    Timestamp,
    binds::{FilesImage, is_system_path},
    data::{Conversion, DataId, Naming, project_files},
    docker::{self, MountType},
    stacks::MountRecord,
};
use std::collections::{HashMap, HashSet};

/// A mount as it was before this deployment.
#[derive(Clone, Debug)]
pub(crate) struct Former<'a> {
    pub(crate) record: MountRecord,
    /// 0 for a service that exists, 1 for the last revision, and so on.
    pub(crate) age: u32,
    /// Known only for a service that exists.
    pub(crate) mount: Option<&'a docker::Mount>,
    /// See [`software`].
    pub(crate) software: Option<&'a str>,
    /// Whether its service is in a profile that is not active.
    pub(crate) is_inactive: bool,
}

#[derive(Default)]
pub(crate) struct Past<'a> {
    /// The newest first. Converted data is replaced by its volume.
    pub(crate) mounts: Vec<Former<'a>>,
    /// The data that each project path has had last, by its spelling in the files.
    by_source: HashMap<&'a str, DataId>,
    /// How the files have last written each piece of data.
    pub(crate) spellings: HashMap<&'a str, &'a String>,
    /// The data that an existing service mounts.
    pub(crate) in_use: HashSet<String>,
    /// The same without orphans.
    current: HashSet<String>,
    /// When the revision of each age began.
    starts: HashMap<u32, Timestamp>,
    conversions: PathMap<&'a Conversion>,
    /// The read-only files of orphans, by their software and target.
    pub(crate) sent: HashMap<(Option<&'a str>, &'a str), FilesImage>,
}

impl<'a> Past<'a> {
    pub(crate) fn of(stack: &'a Stack, survey: &'a Survey) -> Past<'a> {
        let conversions =
            survey.conversions.iter().map(|conversion| (conversion.source.as_str(), conversion));
        let mut past = Past { conversions: conversions.collect(), ..Past::default() };
        for service in &stack.services {
            if let Some(deployed) = &service.deployed {
                past.add_service(stack, &service.name, deployed, None);
            }
        }
        for orphan in &stack.orphans {
            past.add_service(stack, &orphan.name, &orphan.deployed, Some(orphan.fate));
        }
        let own = Vec::from_iter(survey.earlier.iter().filter(|past| past.stack == stack.name));
        let records = own.iter().rev().map(|past| &past.record);
        past.spellings = records.map(|record| (record.data.as_str(), &record.source)).collect();
        for Former { record, .. } in &mut past.mounts {
            let running = survey.services.get(&record.service).map(|service| &service.running);
            record.nodes.extend(
                running.or(survey.orphan_nodes.get(&record.service)).into_iter().flatten().cloned(),
            );
            if let Some(source) = past.spellings.get(record.source.as_str()) {
                record.source.clone_from(source);
            }
        }
        for earlier in own {
            past.starts.insert(earlier.age, earlier.started);
            let former = past.today(&stack.name, earlier);
            past.by_source
                .entry(&earlier.record.source)
                .or_insert_with(|| former.record.data.clone());
            past.mounts.push(former);
        }
        past
    }

    fn add_service(
        &mut self,
        stack: &Stack,
        name: &str,
        deployed: &'a Deployed,
        fate: Option<Fate>,
    ) {
        let software = software(&stack.name, &deployed.image);
        let is_inactive = fate == Some(Fate::Inactive);
        for (record, mount) in records_of(&stack.name, name, &deployed.mounts) {
            if fate.is_none() {
                self.current.insert(record.data.to_string());
            }
            if fate.is_none() || !deployed.is_stopped {
                self.in_use.insert(record.data.to_string());
            }
            self.mounts.push(Former { record, age: 0, mount: Some(mount), software, is_inactive });
        }
        if fate.is_some() && !is_inactive {
            for mount in &deployed.mounts {
                self.sent
                    .extend(sent_files(mount).map(|files| ((software, target_of(mount)), files)));
            }
        }
    }

    /// A revision's mount, with the volume that has its data since a conversion.
    pub(crate) fn today(&self, stack: &str, past: &'a PastMount) -> Former<'a> {
        let mut record = past.record.clone();
        let mut since = None;
        while let Some(conversion) =
            self.conversion_of(&record).filter(|next| since < Some(next.began))
        {
            since = Some(conversion.began);
            let below = relative(&record.data, &conversion.source);
            let root = project_files::path(stack, &conversion.volume);
            record.source =
                root.map_or(conversion.volume.to_string(), |root| spelled(&joined(&root, &below)));
            record.data = conversion.volume.clone();
        }
        Former { record, age: past.age, mount: None, software: past.software(), is_inactive: false }
    }

    /// Whether another stack of the project was deployed after this stack last had the mount.
    pub(crate) fn is_superseded(&self, own: &Former<'_>, relative: &PastMount) -> bool {
        self.starts.get(&own.age).is_some_and(|started| *started < relative.started)
    }

    fn conversion_of(&self, record: &MountRecord) -> Option<&'a Conversion> {
        let is_anywhere = record.data.abilities().has_cluster_wide_name || record.nodes.is_empty();
        let all = self.conversions.containing(&record.data).copied();
        all.filter(|conversion| is_anywhere || record.nodes.contains(&conversion.node))
            .max_by_key(|conversion| conversion.began)
    }

    /// The host path that a project path was last deployed with.
    pub(crate) fn host_path(&self, spelling: &str) -> Option<&str> {
        self.by_source.get(spelling)?.host_path()
    }

    /// Whether a revision has a mount with this source.
    pub(crate) fn has_had(&self, spelling: &str) -> bool {
        self.by_source.contains_key(spelling)
    }

    pub(crate) fn was_converted(&self, data: &str) -> bool {
        self.conversions.containing(data).next().is_some()
    }

    /// Whether the stack has used this data, and has stopped using it.
    pub(crate) fn is_stale(&self, data: &str) -> bool {
        !self.current.contains(data)
            && (self.spellings.contains_key(data) || self.was_converted(data))
    }
}

/// The mounts that can hold an application's data, without their nodes.
pub(crate) fn records_of<'m>(
    stack: &str,
    service: &str,
    mounts: &'m [docker::Mount],
) -> impl Iterator<Item = (MountRecord, &'m docker::Mount)> {
    mounts.iter().filter_map(move |mount| {
        let data = data_of(service, mount)?;
        let subpath = mount.volume_options.as_ref().and_then(|options| options.subpath.as_ref());
        let source = match project_files::path(stack, &data).zip(subpath) {
            Some((root, subpath)) => spelled(&joined(&root, &relative(subpath, ROOT))),
            None => data.to_string(),
        };
        let record = MountRecord {
            service: service.to_owned(),
            target: target_of(mount).to_owned(),
            source,
            data,
            nodes: Default::default(),
            is_writable: mount.read_only != Some(true),
        };
        Some((record, mount))
    })
}

/// The first slot stands for all. Data that is named after a task or node is not followed.
pub(crate) fn data_of(service: &str, mount: &docker::Mount) -> Option<DataId> {
    let data = Naming::by_service_name(DataId::of_mount(mount)?, service, 1).data()?;
    if data.host_path().is_some_and(is_system_path) { None } else { Some(data) }
}

/// Whether only a template leads to this data, in a way that [`data_of`] does not follow.
pub(crate) fn is_unfollowed(service: &str, mounts: &[docker::Mount], data: &DataId) -> bool {
    mounts.iter().filter_map(DataId::of_mount).any(|written| written.is_template())
        && mounts.iter().all(|mount| data_of(service, mount).as_ref() != Some(data))
}

/// The image that a read-only mount of project files shows.
pub(crate) fn sent_files(mount: &docker::Mount) -> Option<FilesImage> {
    if mount.typ != Some(MountType::IMAGE) {
        return None;
    }
    FilesImage::parse(mount.source.as_ref()?)
}

/// An image's name without its registry, owner and version. It tells a renamed service from another
/// that merely uses the same path. `None` for a built image, whose name changes with its service's.
pub(crate) fn software<'i>(stack: &str, image: &'i str) -> Option<&'i str> {
    let name = image.split('@').next()?.rsplit('/').next()?.split(':').next()?;
    let is_built =
        name.strip_prefix(&stack.to_lowercase()).is_some_and(|rest| rest.starts_with(['_', '-']));
    (!is_built).then_some(name)
}

/// A relative path as a Compose file would have it.
pub(crate) fn spelled(path: &str) -> String {
    if matches!(path.split('/').next(), Some("." | "..")) {
        path.to_owned()
    } else {
        format!("./{path}")
    }
}
