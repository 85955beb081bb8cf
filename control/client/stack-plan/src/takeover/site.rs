//! Finds the node and the engine that have a Compose project.
use super::{Findings, Host, TakeoverError};
use crate::Request;
use shoal_bind_mounts::takeover::{Inspection, Orders};
use shoal_model::engines::{Container, DockerState, Engine, EngineVolume, TakeoverMark};
use shoal_stackfile::DeclaredVolume;
use std::collections::BTreeSet;

/// A project under one engine of one node.
pub(super) struct Site<'a> {
    pub(super) project: &'a str,
    pub(super) engine: Engine,
    pub(super) host: &'a Host,
    pub(super) inspection: &'a Inspection,
    request: &'a Request,
}

/// The reasons to take a site for the right one, the strongest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_begun: bool,
    has_directory: bool,
    presence: Presence,
    has_composes_name: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Presence {
    /// Only volumes whose names do not depend on the project's.
    NamedVolumes,
    Volumes,
    Containers,
    TakenOver,
    Running,
}

/// `None` if the project is down, and all its data is in the directory of this deployment.
pub(super) fn find<'a>(
    request: &'a Request,
    findings: &'a Findings,
) -> Result<Option<Site<'a>>, TakeoverError> {
    let mut sites = candidates(request, findings);
    let is_on_node = sites.iter().any(Site::has_directory);
    let best = sites.iter().filter_map(Site::rank).max();
    let is_certain = best.map_or(is_on_node, |rank| {
        rank.is_begun || rank.has_directory || rank.presence >= Presence::TakenOver
    });
    if !is_certain {
        findings.hosts.iter().try_for_each(check_known)?;
    }
    if best.is_none() {
        let has_only_paths = is_on_node && request.stack.volumes.is_empty();
        return if has_only_paths { Ok(None) } else { Err(not_found(request, findings)) };
    }
    sites.retain(|site| site.rank() == best);
    if sites.len() > 1 {
        let place =
            |site: &Site<'_>| format!("{} in {} on {}", site.project, site.engine, site.host.name);
        let places = Vec::from_iter(sites.iter().map(place)).join(", ");
        return Err(TakeoverError::Ambiguous { places });
    }
    Ok(sites.pop())
}

fn candidates<'a>(request: &'a Request, findings: &'a Findings) -> Vec<Site<'a>> {
    let stack = &request.stack;
    let mut sites = Vec::new();
    for host in &findings.hosts {
        let Ok(inspection) = &host.inspection else { continue };
        let report = &inspection.report;
        let marks = report.takeovers.iter().filter(|mark| mark.stack == stack.name);
        let marks = marks.filter(|mark| !mark.is_finished || findings.project.is_none());
        let mut names = BTreeSet::from_iter(marks.map(|mark| &mark.project));
        if let Some(project) = &findings.project {
            names.insert(project);
        } else {
            let labels = report.containers.iter().flat_map(|container| &container.compose);
            let from_here = labels.filter(|labels| labels.directory == request.directory);
            names.extend(from_here.map(|labels| &labels.project));
            names.extend([&stack.compose_name, &stack.name]);
        }
        for project in names {
            let site = |engine| Site { project, engine, host, inspection, request };
            sites.extend([Engine::Docker, Engine::Shoal].map(site));
        }
    }
    sites
}

fn check_known(host: &Host) -> Result<(), TakeoverError> {
    match host.inspection.as_ref().map(|inspection| &inspection.report.docker) {
        Err(reason) | Ok(DockerState::Unreadable(reason)) => {
            Err(TakeoverError::Unknown { host: host.name.clone(), reason: reason.clone() })
        }
        Ok(_) => Ok(()),
    }
}

fn not_found(request: &Request, findings: &Findings) -> TakeoverError {
    let inspections = findings.hosts.iter().flat_map(|host| &host.inspection);
    let containers = inspections.flat_map(|inspection| &inspection.report.containers);
    let known = Vec::from_iter(BTreeSet::from_iter(containers.filter_map(Container::project)));
    TakeoverError::NotFound {
        project: findings.project.as_ref().unwrap_or(&request.stack.compose_name).clone(),
        known: if known.is_empty() { "none".to_owned() } else { known.join(", ") },
    }
}

pub(super) fn is_one_off(container: &Container) -> bool {
    container.compose.as_ref().is_some_and(|labels| labels.is_one_off)
}

impl<'a> Site<'a> {
    pub(super) fn containers(&self) -> impl Iterator<Item = &'a Container> {
        let all = self.inspection.report.containers_of(self.project);
        all.filter(|container| container.engine == self.engine)
    }

    /// The containers of the service with this key.
    pub(super) fn replicas(&self, key: &str) -> impl Iterator<Item = &'a Container> {
        self.containers().filter(move |container| {
            let labels = container.compose.as_ref();
            labels.is_some_and(|labels| labels.service == key && !labels.is_one_off)
        })
    }

    pub(super) fn volume(&self, name: &str) -> Option<&'a EngineVolume> {
        self.inspection.report.volume(self.engine, name)
    }

    /// The volume that Compose uses for an entry of the file.
    pub(super) fn declared(&self, key: &str, volume: &DeclaredVolume) -> Option<&'a EngineVolume> {
        if volume.has_own_name {
            self.volume(&volume.name)
        } else {
            self.volume(&format!("{}_{key}", self.project))
        }
    }

    /// Whether the client's project directory is on this node.
    pub(super) fn has_directory(&self) -> bool {
        self.request.identity.is_some() && self.request.identity == self.inspection.identity
    }

    pub(super) fn is_finished(&self) -> bool {
        self.mark().is_some_and(|mark| mark.is_finished)
    }

    /// The orders of an interrupted takeover.
    pub(super) fn open_orders(&self) -> Option<&'a Orders> {
        if self.mark()?.is_finished { None } else { self.inspection.orders.as_ref() }
    }

    fn mark(&self) -> Option<&'a TakeoverMark> {
        let orders = self.inspection.orders.as_ref()?;
        let is_here = orders.project == self.project && orders.engine == self.engine;
        let mut marks = self.inspection.report.takeovers.iter();
        marks.find(|mark| is_here && mark.stack == self.request.stack.name)
    }

    /// `None` if nothing of the project is here.
    fn rank(&self) -> Option<Rank> {
        let stack = &self.request.stack;
        let presence = if self.containers().any(Container::is_active) {
            Presence::Running
        } else if self.mark().is_some() {
            Presence::TakenOver
        } else if self.containers().next().is_some() {
            Presence::Containers
        } else {
            let found =
                stack.volumes.iter().filter(|(key, volume)| self.declared(key, volume).is_some());
            let kinds = found.map(|(_, volume)| {
                if volume.has_own_name { Presence::NamedVolumes } else { Presence::Volumes }
            });
            kinds.max()?
        };
        Some(Rank {
            is_begun: self.open_orders().is_some(),
            has_directory: self.has_directory(),
            presence,
            // Between two real projects, such as production and staging, only the user can choose.
            has_composes_name: presence == Presence::NamedVolumes
                && self.project == stack.compose_name,
        })
    }
}
