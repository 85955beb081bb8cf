//! Decides whether a bind mount stays a host path, becomes a volume, or gets its files sent.
//!
//! Data stays where an earlier deployment has put it, whichever machine deploys now.
use crate::{
    Comparison, Counterpart, NodeId, Orphan, Packed, PathMap, PlanError, Project, Replicas,
    Service, Stack, Survey,
    claims::Claims,
    consents::Allowed,
    past::{Past, sent_files, software},
    stack::{by_target, joined, relative, target_of},
    survey::Nodes,
};
use shoal_common::clean_path;
use shoal_files::PathKind;
use shoal_model::{
    binds::{FilesImage, bind_source, is_system_path, is_within, seed_of},
    data::{DataId, project_files},
    docker::{self, MountType},
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    path::Path,
};

/// One bind mount of one service.
pub(crate) struct Bind<'a> {
    pub(crate) service: &'a Service,
    pub(crate) mount: &'a docker::Mount,
    /// What the deployed service mounts at the same target.
    pub(crate) deployed: Option<&'a docker::Mount>,
    /// Absolute, on the client's machine.
    pub(crate) source: String,
    pub(crate) is_of_project: bool,
    pub(crate) creates: bool,
    pub(crate) storage: Storage,
}

#[derive(Debug)]
pub(crate) enum Storage {
    /// This path of a node.
    Host(String),
    /// The volume for this project path, which is the source or lies above it.
    Volume(String),
    Sent(Packed),
}

impl Bind<'_> {
    pub(crate) fn is_writable(&self) -> bool {
        self.mount.read_only != Some(true)
    }

    /// Whether its source depends on the task or its node.
    pub(crate) fn is_template(&self) -> bool {
        DataId::of_mount(self.mount).is_some_and(|written| written.is_template())
    }

    pub(crate) fn host_path(&self) -> Option<&str> {
        if let Storage::Host(path) = &self.storage { Some(path) } else { None }
    }

    pub(crate) fn target(&self) -> &str {
        target_of(self.mount)
    }

    fn deployed_source(&self) -> Option<String> {
        self.deployed.and_then(bind_source).map(clean_path)
    }

    /// Whether the deployed service already mounts this host path.
    pub(crate) fn is_deployed(&self) -> bool {
        self.host_path().is_some() && self.deployed_source().as_deref() == self.host_path()
    }
}

/// All that the decisions are based on.
pub(crate) struct Facts<'a> {
    pub(crate) stack: &'a Stack,
    pub(crate) survey: &'a Survey,
    /// The node that has the project.
    pub(crate) project_node: Option<NodeId>,
    /// The project paths that already have a volume.
    pub(crate) volume_roots: PathMap<String>,
    pub(crate) past: Past<'a>,
    pub(crate) allowed: Allowed,
    /// The host paths and volumes of the Compose project that is taken over.
    adopted: PathMap<&'a NodeId>,
    pub(crate) claims: Claims<'a>,
    pub(crate) orphans: HashMap<&'a str, &'a Orphan>,
    pub(crate) services: HashMap<&'a str, &'a Service>,
}

impl<'a> Facts<'a> {
    pub(crate) fn of(stack: &'a Stack, survey: &'a Survey) -> Facts<'a> {
        let deployed = stack.services.iter().flat_map(Service::deployed_mounts);
        let seeded = deployed.filter(|mount| seed_of(mount).is_some()).flat_map(|it| &it.source);
        let claimed = survey.claims.iter().filter(|it| it.node.is_none()).map(|claim| &claim.name);
        let volumes = survey.copies.keys().chain(claimed).chain(seeded);
        let past = Past::of(stack, survey);
        let allowed = Allowed::of(stack);
        let recent = past.mounts.iter().filter(|former| former.age <= 1);
        let recent = BTreeSet::from_iter(recent.map(|former| former.record.data.as_str()));
        let mut roots = BTreeSet::new();
        for volume in volumes {
            let Some(path) = project_files::path(&stack.name, volume) else { continue };
            let root = joined(&stack.directory, &path);
            let is_replaced =
                past.host_path(&stack.shown(&root)).is_some() && !recent.contains(&**volume);
            if !is_replaced && !allowed.leave.covers(volume) {
                roots.insert(root);
            }
        }
        let mut adopted = PathMap::default();
        if let Some(adoption) = &stack.adoption {
            for name in adoption.paths.values().chain(&adoption.volumes) {
                adopted.insert(name, &adoption.node);
            }
        }
        Facts {
            stack,
            survey,
            project_node: stack.node(survey),
            volume_roots: roots.into_iter().map(|root| (root.clone(), root)).collect(),
            past,
            allowed,
            adopted,
            orphans: stack.orphans.iter().map(|orphan| (&*orphan.name, orphan)).collect(),
            claims: Claims::of(stack, survey),
            services: stack.services.iter().map(|service| (&*service.name, service)).collect(),
        }
    }

    /// The nodes with the current copy of a volume, or with any copy if none is claimed.
    pub(crate) fn volume_nodes(&self, volume: &str) -> Nodes {
        if let Some(node) = self.adopted_node(volume) {
            return Nodes::from([node.clone()]);
        }
        if self.claims.distinct.has(volume) {
            return self
                .claims
                .distinct
                .at(volume)
                .filter_map(|claim| claim.node.clone())
                .collect();
        }
        self.survey.copies.get(volume).cloned().unwrap_or_default()
    }

    /// Whether an external volume belongs to a file server or a plugin, which its mount does not show.
    /// Nodes report no copy of such a volume.
    pub(crate) fn is_on_server(&self, volume: &str) -> bool {
        let mut reports = self.survey.nodes.values().filter_map(|node| node.volumes.get(volume));
        self.stack.volumes.get(volume).is_some_and(|declared| declared.is_external)
            && !self.survey.copies.contains_key(volume)
            && !self.claims.all.has(volume)
            && (self.past.in_use.contains(volume)
                || reports.any(|report| report.kind == PathKind::Special))
    }

    /// The node on which tasks get the project's read-only files themselves, instead of a copy.
    pub(crate) fn node_with_originals(&self) -> Option<&NodeId> {
        if self.stack.is_compose { self.project_node.as_ref() } else { None }
    }

    pub(crate) fn adopted_node(&self, data: &str) -> Option<&'a NodeId> {
        self.adopted.containing(data).next().copied()
    }

    pub(crate) fn is_adopted(&self, data: &str) -> bool {
        self.adopted_node(data).is_some()
    }

    fn adopted_path(&self, bind: &Bind<'_>) -> Option<String> {
        let paths = &self.stack.adoption.as_ref()?.paths;
        paths.get(&bind.source).or(paths.get(bind.mount.source.as_ref()?)).cloned()
    }

    /// The read-only files that this mount has now, unless the user wants them deleted.
    pub(crate) fn sent_before(&self, bind: &Bind<'_>) -> Option<FilesImage> {
        if self.allowed.deletes(&bind.source) {
            return None;
        }
        if bind.service.deployed.is_some() {
            return sent_files(bind.deployed?);
        }
        self.past
            .sent
            .get(&(software(&self.stack.name, &bind.service.image), bind.target()))
            .cloned()
    }

    pub(crate) fn volume_name(&self, root: &str) -> String {
        project_files::volume(&self.stack.name, &relative(root, &self.stack.directory))
    }

    /// The roots of the volumes that a bind needs: its own, and the existing ones below its source.
    pub(crate) fn roots_of<'b>(&'b self, bind: &'b Bind<'_>) -> Vec<&'b String> {
        let Storage::Volume(root) = &bind.storage else { return Vec::new() };
        let below = self.volume_roots.below(&bind.source);
        [root].into_iter().chain(below).collect()
    }

    /// All bind mounts, each with its storage.
    pub(crate) fn binds(&self, project: &mut dyn Project) -> Result<Vec<Bind<'a>>, PlanError> {
        let mut binds = self.as_written();
        let is_on_node = self.project_node.is_some();
        let is_same_disk =
            |bind: &&Bind<'_>| bind.is_of_project || is_on_node && !is_system_path(&bind.source);
        let writers = binds.iter().filter(is_same_disk).filter(|bind| bind.is_writable());
        let written = PathMap::from_iter(writers.map(|bind| (&bind.source, ())));
        let of_project = binds.iter_mut().filter(|bind| bind.is_of_project);
        let (data, read): (Vec<_>, Vec<_>) =
            of_project.partition(|bind| self.is_data(bind, &written));
        let sources = PathMap::from_iter(
            BTreeSet::from_iter(data.iter().map(|bind| &bind.source))
                .into_iter()
                .map(|source| (source, source.clone())),
        );
        let mut by_root: BTreeMap<String, Vec<&mut Bind<'a>>> = BTreeMap::new();
        for bind in data {
            let root = sources.containing(&bind.source).last().unwrap_or(&bind.source).clone();
            by_root.entry(root).or_default().push(bind);
        }
        let mut in_place = BTreeSet::new();
        for (root, mut users) in by_root {
            let on_host = self.host_root(&root, &users, project)?;
            tracing::debug!(root, ?on_host, "decided where a writable project path is stored");
            for bind in &mut users {
                bind.storage = match &on_host {
                    Some(path) => Storage::Host(joined(path, &relative(&bind.source, &root))),
                    None => Storage::Volume(self.volume_root(bind, &root, project)?),
                };
                in_place.extend(on_host.as_ref().map(|_| bind.service.name.as_str()));
            }
        }
        for bind in read {
            let is_pinned = in_place.contains(bind.service.name.as_str());
            bind.storage = self.for_reading(bind, is_pinned, project)?;
            tracing::debug!(bind.source, ?bind.storage, "decided how read-only files reach tasks");
        }
        Ok(binds)
    }

    fn as_written(&self) -> Vec<Bind<'a>> {
        let mut binds = Vec::new();
        for service in &self.stack.services {
            let by_target = by_target(service.deployed_mounts());
            for mount in service.mounts() {
                let Some(given) = bind_source(mount) else { continue };
                let written = self.stack.sources.get(given).copied().unwrap_or_default();
                let source = clean_path(given);
                let is_template = DataId::parse(&source).is_template();
                let is_of_project =
                    !is_template && (written.is_relative || self.means_project(&source));
                let storage = Storage::Host(source.clone());
                let creates = written.creates;
                let deployed = by_target.get(target_of(mount)).copied();
                binds.push(Bind {
                    service,
                    mount,
                    deployed,
                    source,
                    is_of_project,
                    creates,
                    storage,
                });
            }
        }
        binds
    }

    /// `${PWD}/data` is absolute, but means the project if no node has the project's directory.
    fn means_project(&self, source: &str) -> bool {
        let directory = &self.stack.directory;
        let is_foreign =
            self.survey.nodes_where(directory, |it| it != PathKind::Missing).is_empty();
        is_within(source, directory)
            && !is_system_path(directory)
            && (is_foreign || self.volume_roots.meets(source))
    }

    /// Whether some task writes, or has written, what this bind shows.
    fn is_data(&self, bind: &Bind<'_>, written: &PathMap<()>) -> bool {
        let mut of_others = self.claims.distinct.overlapping(&bind.source).filter(|claim| {
            claim.is_in_use
                && claim.node == self.project_node
                && !self.survey.services.contains_key(&claim.service)
        });
        let was_sent = bind.deployed.is_some_and(|it| it.typ == Some(MountType::IMAGE));
        written.meets(&bind.source)
            || self.project_node.is_some() && of_others.next().is_some()
            || !was_sent && self.volume_roots.meets(&bind.source)
    }

    /// Whether a host path can be this project path in another checkout.
    fn corresponds(&self, host: &str, source: &str) -> bool {
        let own = relative(source, &self.stack.boundary(source));
        if is_within(host, &self.stack.directory) {
            host == source
        } else if own == "." {
            Path::new(host).file_name() == Path::new(source).file_name()
        } else {
            Path::new(host).ends_with(own)
        }
    }

    /// The host path that the deployed service has for this project path.
    fn deployed_path(&self, bind: &Bind<'_>) -> Option<String> {
        let path = bind.deployed_source()?;
        // The project's directory itself may have any name in another checkout.
        let is_whole =
            is_within(&self.stack.directory, &bind.source) && !is_within(&path, &bind.source);
        let is_same = is_whole || self.corresponds(&path, &bind.source);
        let is_kept = self.claims.distinct.overlapping(&path).any(|claim| claim.is_in_use);
        // On a node, a path that is gone means that the project was moved with its data.
        let is_gone =
            self.survey.is_missing_everywhere(&path) && (self.project_node.is_some() || !is_kept);
        let is_left = path != bind.source && self.allowed.leave.covers(&path);
        (is_same && !is_gone && !is_left).then_some(path)
    }

    /// The host path that a revision has for this project path, under any service's name.
    fn recorded_path(&self, bind: &Bind<'_>, project: &dyn Project) -> Option<String> {
        let path = self.past.host_path(&self.stack.shown(&bind.source))?;
        let claimed = self.claims.distinct.containing(path).filter_map(|claim| claim.node.clone());
        let content = self.content(&DataId::parse(path), &claimed.collect());
        let is_in_use = self.past.in_use.contains(path) && !self.survey.is_missing_everywhere(path);
        // After `stack rm`, the user may have copied the data into another directory of a node.
        let is_copied = || {
            self.project_node.is_some()
                && project.report(&bind.source).files != Some(0)
                && project.kind(&bind.source).has_content()
        };
        let stays = is_in_use || content.may_exist() && !is_copied();
        (stays && !self.allowed.leave.covers(path)).then(|| path.to_owned())
    }

    /// The host path that an earlier service of this stack has left its data in.
    fn former_path(&self, root: &str) -> Option<String> {
        let own = relative(root, &self.stack.boundary(root));
        let ending = if own == "." { root.rsplit('/').next()? } else { &own };
        let claim = self.claims.by_ending.get(ending)?.iter().find(|claim| {
            let kind = claim.node.as_ref().and_then(|node| self.survey.kind(node, &claim.name));
            !self.allowed.leave.covers(&claim.name)
                && self.corresponds(&claim.name, root)
                && kind.is_none_or(PathKind::has_content)
        })?;
        Some(claim.name.clone())
    }

    /// Where a writable project path is on a host. `None` if it is a volume.
    fn host_root(
        &self,
        root: &str,
        users: &[&mut Bind<'_>],
        project: &dyn Project,
    ) -> Result<Option<String>, PlanError> {
        let root_of = |bind: &Bind<'_>, path: String| joined(&path, &relative(root, &bind.source));
        if let Some(path) =
            users.iter().find_map(|bind| Some(root_of(bind, self.adopted_path(bind)?)))
        {
            return Ok(Some(path));
        }
        let deployed = users.iter().find_map(|bind| Some(root_of(bind, self.deployed_path(bind)?)));
        let volume = self.volume_roots.overlapping(root).next();
        let is_seeded = users.iter().any(|bind| bind.deployed.and_then(seed_of).is_some());
        match (deployed, volume) {
            (Some(_), Some(volume)) if is_seeded => {
                let path = self.stack.shown(root);
                return Err(PlanError::Mixed { path, volume: self.volume_name(volume) });
            }
            (Some(path), _) => return Ok(Some(path)),
            (None, Some(_)) => return Ok(None),
            (None, None) => {}
        }
        if let Some(path) =
            users.iter().find_map(|bind| Some(root_of(bind, self.recorded_path(bind, project)?)))
        {
            return Ok(Some(path));
        }
        let suitable = self.survey.suitable(users.iter().map(|bind| bind.service.name.as_str()));
        let is_held = !self.survey.holders(root).is_disjoint(&suitable);
        let Some(node) = &self.project_node else {
            return Ok(self.former_path(root).or_else(|| is_held.then(|| root.to_owned())));
        };
        let is_global = users.iter().all(|bind| bind.service.replicas == Replicas::Global);
        let is_reachable = if is_global {
            suitable.is_subset(&self.survey.holders(root))
        } else {
            is_held || suitable.contains(node)
        };
        Ok((is_reachable || !project.kind(root).has_content()).then(|| root.to_owned()))
    }

    fn volume_root(
        &self,
        bind: &Bind<'_>,
        root: &str,
        project: &dyn Project,
    ) -> Result<String, PlanError> {
        if let Some(nearest) = self.volume_roots.containing(&bind.source).next() {
            return Ok(nearest.clone());
        }
        // The manager is the most likely node to have the project, and a volume is a lasting choice.
        let manager = &self.survey.manager;
        if self.project_node.is_none() && self.survey.silent_nodes().contains(manager) {
            let node = self.survey.hostnames([manager]);
            return Err(PlanError::SilentManager { path: self.stack.shown(root), node });
        }
        if self.volume_name(root).len() > project_files::MAX_LENGTH {
            return Err(PlanError::TooLong { path: self.stack.shown(root) });
        }
        if !bind.creates && project.kind(&bind.source) == PathKind::Missing {
            return Err(PlanError::Missing { path: bind.source.clone() });
        }
        Ok(root.to_owned())
    }

    fn for_reading(
        &self,
        bind: &Bind<'_>,
        is_pinned: bool,
        project: &mut dyn Project,
    ) -> Result<Storage, PlanError> {
        let source = &bind.source;
        let local = project.kind(source);
        let was_writable = bind.deployed.is_some_and(|mount| mount.read_only != Some(true));
        let has_become_read_only = was_writable
            && local.has_content()
            && match self.project_node {
                Some(_) => bind.deployed_source().as_ref() == Some(source),
                None => self.checkout_has_all(bind, project),
            };
        // Programs on the hosts may update a path that is already mounted from there.
        if let Some(path) = self.deployed_path(bind).filter(|_| !has_become_read_only) {
            return Ok(Storage::Host(path));
        }
        if !local.has_content() {
            if self.sent_before(bind).is_some() {
                return self.pack(source, project).map(Storage::Sent);
            }
            if let Some(path) =
                self.adopted_path(bind).or_else(|| self.recorded_path(bind, project))
            {
                return Ok(Storage::Host(path));
            }
        }
        // The task runs beside the project anyway, as a media server does beside its library. So it
        // can use in place what is still to be filled, or cannot be sent.
        let is_beside_project = is_pinned && self.project_node.is_some();
        if is_beside_project && !local.has_content() {
            return Ok(Storage::Host(source.clone()));
        }
        if local == PathKind::Missing {
            if !self.survey.holders(source).is_empty() {
                return Ok(Storage::Host(source.clone()));
            }
            if !bind.creates {
                return Err(PlanError::Missing { path: source.clone() });
            }
        }
        match self.pack(source, project) {
            Err(_) if is_beside_project => Ok(Storage::Host(source.clone())),
            packed => packed.map(Storage::Sent),
        }
    }

    /// Whether a checkout outside the cluster can replace the host path that tasks have used. It cannot
    /// if a node has more files there, or newer ones, since tasks may have written them.
    fn checkout_has_all(&self, bind: &Bind<'_>, project: &mut dyn Project) -> bool {
        let Some(path) = self.deployed_path(bind) else { return false };
        let Some(own_files) = project.report(&bind.source).files else { return false };
        let holders = self.survey.holders(&path);
        let has_all = !holders.is_empty()
            && holders.iter().all(|node| {
                let files =
                    self.survey.nodes[node].paths.get(&path).and_then(|report| report.files);
                let counterpart = Counterpart::HostPath(path.clone(), node.clone());
                let comparison = Comparison { source: bind.source.clone(), counterpart };
                files.is_some_and(|files| files <= own_files)
                    && project
                        .compare(&comparison)
                        .is_ok_and(|summary| summary.rewritten.is_empty())
            });
        tracing::debug!(path, has_all, "compared a checkout with a path that becomes read-only");
        has_all
    }

    pub(crate) fn pack(&self, path: &str, project: &mut dyn Project) -> Result<Packed, PlanError> {
        project.pack(path, &self.stack.boundary(path)).map_err(|cause| PlanError::Unsendable {
            path: self.stack.shown(path),
            cause: cause.to_string(),
        })
    }
}

/// The paths that lie within no other one.
pub(crate) fn topmost<'a>(paths: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut sorted = Vec::from_iter(paths);
    sorted.sort_by_key(|path| Path::new(*path));
    sorted.dedup_by(|path, above| is_within(path, above));
    sorted.into_iter().map(str::to_owned).collect()
}
