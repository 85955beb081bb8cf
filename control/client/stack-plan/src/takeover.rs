//! Plans how a stack takes over a Compose project: where the project is, and which of its data each
//! mount gets. The result becomes a part of the [`Request`], so the usual rules check the rest.
mod error;
mod mounts;
mod site;
#[cfg(test)]
mod tests;

pub use error::TakeoverError;

use crate::{Cluster, Request, Spec as _, reference::ImageName};
use shoal_bind_mounts::{
    Adoption, NodeId,
    takeover::{Inspection, Orders, Transfer},
};
use shoal_labels::{ANONYMOUS, ANONYMOUS_OF, FIRST_NODE};
use shoal_model::engines::{Container, DockerState, Engine};
use site::Site;
use std::collections::{BTreeMap, BTreeSet};

/// What a takeover needs to know besides the request.
#[derive(Clone, Default, Debug)]
pub struct Findings {
    /// The value of `--take-over`.
    pub project: Option<String>,
    /// All nodes.
    pub hosts: Vec<Host>,
    /// The sources of bind mounts that have no files on the client's machine.
    pub lacking: BTreeSet<String>,
    /// The keys of the services that have `build` and no `image`.
    pub only_built: BTreeSet<String>,
}

/// A node that may have the project.
#[derive(Clone, Debug)]
pub struct Host {
    /// Its id.
    pub id: NodeId,
    /// Its host name.
    pub name: String,
    /// Its volumes in Shoal.
    pub volumes: BTreeSet<String>,
    /// Its response, or why there is none.
    pub inspection: Result<Inspection, String>,
}

/// What `--take-over` means for this deployment.
#[derive(Debug)]
pub enum Decision {
    /// The project stops before the stack starts.
    TakeOver(Box<Takeover>),
    /// Nothing, for this reason.
    Deploy(String),
}

/// A Compose project, and what a stack adopts from it.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Takeover {
    /// The project's node.
    pub node: NodeId,
    /// Its host name.
    pub host: String,
    /// What that node does.
    pub orders: Orders,
    /// The names of the containers that stop.
    pub containers: Vec<String>,
    /// The images that the node needs first, by name.
    pub images: BTreeMap<String, NeededImage>,
    /// What the user may not expect.
    pub warnings: Vec<String>,
}

/// What the project knows of an image.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct NeededImage {
    /// The id of a container that runs it.
    pub container: Option<String>,
    /// Its name in the project, if Compose has built and named it.
    pub built_as: Option<String>,
    /// The targets of the adopted anonymous volumes that the files lack, by the volumes' names.
    implicit_volumes: BTreeMap<String, String>,
}

impl NeededImage {
    /// Fails if no task would mount an adopted volume, given the paths that the image declares.
    pub fn check_volumes(&self, declared: &BTreeSet<String>) -> Result<(), TakeoverError> {
        match self.implicit_volumes.iter().find(|(_, target)| !declared.contains(*target)) {
            Some((volume, target)) => Err(TakeoverError::LeftData {
                mounts: format!(
                    "neither the files nor the image have the anonymous volume at {target}"
                ),
                flags: format!("--leave-data {volume}"),
            }),
            None => Ok(()),
        }
    }
}

/// Finds the project, and matches its data with the request's mounts.
pub fn plan(
    request: &Request,
    cluster: &Cluster,
    findings: &Findings,
) -> Result<Decision, TakeoverError> {
    let Some(site) = site::find(request, findings)? else {
        return Ok(Decision::Deploy("the project has no containers and no volumes".to_owned()));
    };
    tracing::debug!(site.project, node = site.host.name, ?site.engine, "found a Compose project");
    let active = Vec::from_iter(site.containers().filter(|container| container.is_active()));
    let diverged = site.inspection.diverged.first();
    let has_services = !cluster.services.is_empty();
    if site.is_finished() && active.is_empty() && (has_services || diverged.is_none()) {
        return Ok(Decision::Deploy(format!("{} is already taken over", site.project)));
    }
    let host = site.host.name.clone();
    let stack = request.stack.name.clone();
    let mut marks = site.inspection.report.takeovers.iter();
    if let Some(mark) = marks.find(|mark| mark.project == site.project && mark.stack != stack)
        && (active.is_empty() || !mark.is_finished)
    {
        return Err(TakeoverError::Taken {
            stack: mark.stack.clone(),
            project: mark.project.clone(),
        });
    }
    if has_services && site.open_orders().is_none() {
        return Err(TakeoverError::StackExists { stack, project: site.project.to_owned(), host });
    }
    if let (true, Some(volume)) = (has_services, diverged) {
        return Err(TakeoverError::Diverged { stack, volume: volume.clone(), host });
    }
    check_engine(&site, &active)?;
    let mut takeover = Takeover {
        node: site.host.id.clone(),
        host,
        containers: active.iter().map(|container| container.name.clone()).collect(),
        images: images(request, findings, &site),
        ..Takeover::default()
    };
    takeover.orders = mounts::adopt(request, findings, &site, &mut takeover.warnings)?;
    Ok(Decision::TakeOver(Box::new(takeover)))
}

fn check_engine(site: &Site<'_>, active: &[&Container]) -> Result<(), TakeoverError> {
    let host = site.host.name.clone();
    // It may be a migration, and `--rm` would not let it start again.
    if let Some(command) = active.iter().find(|container| site::is_one_off(container)) {
        return Err(TakeoverError::OneOff { container: command.name.clone(), host });
    }
    match (site.engine, &site.inspection.report.docker) {
        (Engine::Docker, DockerState::Unreadable(reason)) => {
            Err(TakeoverError::Unknown { host, reason: reason.clone() })
        }
        (Engine::Docker, DockerState::Stopped) if !active.is_empty() => {
            Err(TakeoverError::DockerStopped { host })
        }
        _ => Ok(()),
    }
}

fn images(
    request: &Request,
    findings: &Findings,
    site: &Site<'_>,
) -> BTreeMap<String, NeededImage> {
    let mut images = BTreeMap::<_, NeededImage>::new();
    for (key, service) in &request.stack.services {
        let image = service.spec.image();
        if image.is_empty() || request.made_images.contains(image) {
            continue;
        }
        let name = full_name(image);
        let same = site.replicas(key).find(|container| {
            findings.only_built.contains(key) || full_name(&container.image) == name
        });
        let needed = images.entry(name).or_default();
        needed.container = needed.container.take().or(same.map(|container| container.id.clone()));
        if findings.only_built.contains(key) {
            needed.built_as = Some(format!("{}-{key}", site.project).to_lowercase());
        }
        let targets = service.spec.mounts().iter().flat_map(|mount| &mount.target);
        let targets = BTreeSet::from_iter(targets.map(|target| shoal_common::clean_path(target)));
        for mount in site.replicas(key).flat_map(|container| &container.mounts) {
            if let Some(volume) = mount.volume.as_ref().and_then(|name| site.volume(name))
                && !volume.is_empty
                && !targets.contains(&mount.target)
                && !request.consents.leave_data.contains(&volume.name)
            {
                needed.implicit_volumes.insert(volume.name.clone(), mount.target.clone());
            }
        }
    }
    images
}

fn full_name(image: &str) -> String {
    ImageName::parse(image).or_latest().familiar()
}

/// Without `--take-over`, a stack could start on some of its data, or beside some of its containers.
pub(crate) fn check_unfinished(request: &Request, cluster: &Cluster) -> Result<(), TakeoverError> {
    let reports = cluster.survey.nodes.values().flat_map(|node| &node.engines);
    let mut marks = reports.flat_map(|report| &report.takeovers);
    match marks.find(|mark| mark.stack == request.stack.name && !mark.is_finished) {
        Some(mark) if request.takeover.is_none() => {
            Err(TakeoverError::Unfinished { project: mark.project.clone() })
        }
        _ => Ok(()),
    }
}

impl Takeover {
    /// Makes the request use the project's data and images. `digests` has the images that came from
    /// a registry.
    pub fn apply(self, digests: &BTreeMap<String, String>, request: &mut Request) {
        for (key, service) in &mut request.stack.services {
            let spec = &mut service.spec;
            if let Some(owner) = self.orders.owners.get(key) {
                spec.set_label(ANONYMOUS, "keep");
                spec.set_label(ANONYMOUS_OF, owner);
                spec.set_label(FIRST_NODE, &self.node.0);
            }
            let name = full_name(spec.image());
            let mut image = ImageName::parse(&name);
            image.digest = digests.get(&name).cloned();
            if self.images.contains_key(&name) {
                request.made_images.extend(image.digest.is_none().then(|| image.familiar()));
                spec.container_mut().image = Some(image.familiar());
            }
        }
        request.takeover = Some(self);
    }

    pub(crate) fn adoption(&self) -> Adoption {
        Adoption {
            project: self.orders.project.clone(),
            node: self.node.clone(),
            paths: self.orders.paths.clone(),
            volumes: self.orders.volumes.keys().cloned().collect(),
        }
    }

    /// What it does, for a line that starts with "Taking over" or "Would take over".
    pub(crate) fn describe(&self) -> String {
        let Orders { project, engine, volumes, paths, .. } = &self.orders;
        let mut lines =
            vec![format!("the Compose project {project} from {engine} on {}", self.host)];
        lines.extend(self.images.keys().map(|image| format!("uses image {image}")));
        lines.extend(self.containers.iter().map(|name| format!("stops container {name}")));
        lines.extend(volumes.iter().map(|(name, order)| match order.transfer {
            Transfer::InPlace => format!("uses volume {name} in place"),
            Transfer::Copy => format!("copies {engine}'s volume {} to {name}", order.source),
            Transfer::Device => format!("mounts the device of volume {} as {name}", order.source),
        }));
        lines.extend(paths.values().map(|path| format!("uses {path} in place")));
        lines.join("\n  ")
    }
}
