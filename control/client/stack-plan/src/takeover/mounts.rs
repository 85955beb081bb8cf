//! Matches a project's volumes and paths with the stack's mounts. A container shows what a service
//! really uses. Without one, Compose's names decide.
use super::{Findings, Site, TakeoverError};
use crate::{Request, Spec as _};
use shoal_bind_mounts::takeover::{Orders, Transfer, VolumeOrder};
use shoal_common::{clean_path, short_id};
use shoal_model::{
    binds::{bind_source, is_system_path, is_within},
    data::{AnonymousOwner, DataId},
    docker::{Mount, MountType},
    engines::{ComposeLabels, Container, ContainerMount, Engine},
};
use std::{collections::BTreeMap, path::Path};

struct Matcher<'a> {
    request: &'a Request,
    findings: &'a Findings,
    site: &'a Site<'a>,
    orders: Orders,
    warnings: &'a mut Vec<String>,
}

pub(super) fn adopt(
    request: &Request,
    findings: &Findings,
    site: &Site<'_>,
    warnings: &mut Vec<String>,
) -> Result<Orders, TakeoverError> {
    let orders =
        Orders { project: site.project.to_owned(), engine: site.engine, ..Orders::default() };
    let mut matcher = Matcher { request, findings, site, orders, warnings };
    // The containers may have been removed since the interruption.
    let earlier = site.open_orders().cloned().unwrap_or_default();
    matcher.orders.owners = earlier.owners;
    matcher.orders.paths = earlier.paths;
    let unmatched = matcher.match_containers()?;
    for (name, order) in earlier.volumes {
        matcher.orders.volumes.entry(name).or_insert(order);
    }
    for (key, declared) in &request.stack.volumes {
        if let Some(former) = site.declared(key, declared) {
            matcher.add_volume(&declared.name, &former.name)?;
        }
    }
    matcher.match_directory()?;
    matcher.check_left(&unmatched)?;
    Ok(matcher.orders)
}

/// A container's mount that its service does not get.
struct Unmatched<'a> {
    container: &'a Container,
    mount: &'a ContainerMount,
    /// Whether the stack has that service.
    has_successor: bool,
}

impl<'a> Matcher<'a> {
    fn mounts(&self) -> impl Iterator<Item = &'a Mount> + use<'a> {
        self.request.stack.services.values().flat_map(|service| service.spec.mounts())
    }

    fn match_containers(&mut self) -> Result<Vec<Unmatched<'a>>, TakeoverError> {
        let mut unmatched = Vec::new();
        for container in self.site.containers() {
            let Some(labels) = container.compose.as_ref().filter(|labels| !labels.is_one_off)
            else {
                continue;
            };
            let service = self.request.stack.services.get(&labels.service);
            if service.is_none() && container.is_active() {
                self.warnings.push(format!(
                    "{} stops, and the stack has no service {} in its place",
                    container.name, labels.service
                ));
            }
            for mount in &container.mounts {
                let is_matched = match service {
                    Some(service) => {
                        self.match_mount(container, labels, mount, service.spec.mounts())?
                    }
                    None => false,
                };
                if !is_matched {
                    unmatched.push(Unmatched {
                        container,
                        mount,
                        has_successor: service.is_some(),
                    });
                }
            }
        }
        Ok(unmatched)
    }

    /// Returns whether one of the service's `mounts` gets the data.
    fn match_mount(
        &mut self,
        container: &Container,
        labels: &ComposeLabels,
        former: &ContainerMount,
        mounts: &[Mount],
    ) -> Result<bool, TakeoverError> {
        let wanted = mounts.iter().find(|mount| {
            mount.target.as_deref().is_some_and(|target| clean_path(target) == former.target)
        });
        let Some(volume) = &former.volume else {
            return Ok(wanted.is_some_and(|mount| self.add_path(mount, &former.path)));
        };
        if wanted.is_some_and(|mount| mount.typ != Some(MountType::VOLUME)) {
            return Ok(false);
        }
        if let Some(name) = wanted.and_then(DataId::of_mount) {
            return self.add_volume(&name, volume);
        }
        if !former.is_anonymous() || self.is_left(volume) {
            return Ok(false);
        }
        let owner = self.orders.owners.entry(labels.service.clone());
        let owner = owner.or_insert_with(|| short_id(&container.id).to_owned());
        let name = AnonymousOwner::new(owner, None).volume(labels.number, &former.target);
        self.add_volume(&name, volume)
    }

    fn add_path(&mut self, mount: &Mount, path: &str) -> bool {
        let Some(source) = bind_source(mount).map(clean_path) else { return false };
        let is_relative = self.is_relative(mount);
        if !is_relative && source != path {
            return false;
        }
        // Other read-only files are sent as in any deployment, so that later edits arrive.
        let is_needed =
            mount.read_only != Some(true) || is_relative && self.findings.lacking.contains(&source);
        if !is_needed || is_system_path(path) || self.is_left(path) {
            return true;
        }
        self.orders.paths.entry(source).or_insert_with(|| path.to_owned()) == path
    }

    fn is_relative(&self, mount: &Mount) -> bool {
        let source = bind_source(mount).and_then(|path| self.request.stack.bind_sources.get(path));
        source.is_some_and(|source| source.is_relative)
    }

    /// The writable project paths of services that have no container.
    fn match_directory(&mut self) -> Result<(), TakeoverError> {
        let own = &self.request.directory;
        let labels = self.site.containers().flat_map(|container| &container.compose);
        let directory = labels.map(|labels| &labels.directory).find(|path| path.starts_with('/'));
        let directory = directory.or(self.site.has_directory().then_some(own));
        for mount in self.mounts().filter(|mount| mount.read_only != Some(true)) {
            let Some(source) = bind_source(mount).map(clean_path) else { continue };
            if !self.is_relative(mount)
                || self.orders.paths.contains_key(&source)
                || self.is_left(&source)
            {
                continue;
            }
            let Some(directory) = directory else {
                let path = DataId::parse(&source).quoted();
                return Err(TakeoverError::PathUnknown { path, host: self.site.host.name.clone() });
            };
            let mut pairs = Path::new(own).ancestors().zip(Path::new(directory).ancestors());
            let moved = pairs
                .find_map(|(from, to)| Some(to.join(Path::new(&source).strip_prefix(from).ok()?)));
            if let Some(path) = moved {
                self.add_path(mount, &clean_path(&path.to_string_lossy()));
            }
        }
        Ok(())
    }

    /// Returns whether the stack's volume `name` gets the data of `former`.
    fn add_volume(&mut self, name: &str, former: &str) -> Result<bool, TakeoverError> {
        if let Some(order) = self.orders.volumes.get(name) {
            return Ok(order.source == former);
        }
        if self.is_left(former) {
            return Ok(false);
        }
        let mount = self.mounts().find(|mount| mount.source.as_deref() == Some(name));
        let options = mount.and_then(|mount| mount.volume_options.as_ref());
        let driver = options.and_then(|options| options.driver_config.as_ref());
        let has_device = driver.is_some_and(|driver| {
            driver.options.iter().any(|options| options.contains_key("device"))
                || driver.name.as_deref().is_some_and(|name| !["", "local"].contains(&name))
        });
        let is_own = self.site.engine == Engine::Shoal;
        let is_same = is_own && name == former;
        let transfer = match self.site.volume(former).map(|volume| &volume.device) {
            Some(None) if is_same => Transfer::InPlace,
            Some(None) if !has_device => Transfer::Copy,
            Some(Some(_)) if is_same || !is_own || has_device || mount.is_none() => {
                Transfer::Device
            }
            // A plugin has it under this name.
            None if is_same => return Ok(true),
            _ => {
                let volume = name.to_owned();
                return Err(TakeoverError::NotCopyable { volume, former: former.to_owned() });
            }
        };
        self.check_vacant(name, former, transfer)?;
        if transfer == Transfer::Copy {
            self.check_other_users(former)?;
        }
        tracing::debug!(volume = name, former, ?transfer, "a stack adopts a volume");
        let labels = options.and_then(|options| options.labels.clone()).into_iter().flatten();
        let order = VolumeOrder { source: former.to_owned(), transfer, labels: labels.collect() };
        self.orders.volumes.insert(name.to_owned(), order);
        Ok(true)
    }

    /// Only the user knows whether an earlier stack's volume or the project's has the right data.
    fn check_vacant(
        &self,
        name: &str,
        former: &str,
        transfer: Transfer,
    ) -> Result<(), TakeoverError> {
        let is_begun =
            self.site.open_orders().is_some_and(|orders| orders.volumes.contains_key(name));
        let mut holders = self.findings.hosts.iter().filter(|host| host.volumes.contains(name));
        let rival = holders.find(|host| match transfer {
            Transfer::Copy => true,
            Transfer::InPlace => host.id != self.site.host.id,
            Transfer::Device => false,
        });
        match rival {
            Some(host) if !is_begun => Err(TakeoverError::VolumeExists {
                volume: name.to_owned(),
                former: former.to_owned(),
                host: host.name.clone(),
            }),
            _ => Ok(()),
        }
    }

    fn check_other_users(&mut self, volume: &str) -> Result<(), TakeoverError> {
        let site = self.site;
        let others = site.inspection.report.containers.iter().filter(|container| {
            container.engine == site.engine && container.project() != Some(site.project)
        });
        for other in others {
            for mount in other.mounts.iter().filter(|mount| mount.volume.as_deref() == Some(volume))
            {
                let container = other.name.clone();
                if mount.is_writable && other.is_active() {
                    return Err(TakeoverError::OtherWriter {
                        container,
                        volume: volume.to_owned(),
                    });
                }
                self.warnings.push(format!(
                    "{container} keeps {volume}, and will not see the stack's writes"
                ));
            }
        }
        Ok(())
    }

    fn check_left(&self, unmatched: &[Unmatched<'_>]) -> Result<(), TakeoverError> {
        let mut left = BTreeMap::new();
        for Unmatched { container, mount, has_successor } in unmatched {
            let data = mount.volume.as_ref().unwrap_or(&mount.path);
            let has_data = match &mount.volume {
                Some(name) => self.site.volume(name).is_none_or(|volume| !volume.is_empty),
                None => mount.is_writable && !is_system_path(data),
            };
            // A renamed service mounts it.
            let is_adopted = self.orders.volumes.values().any(|order| order.source == *data)
                || self.orders.paths.values().any(|path| is_within(data, path))
                || self.mounts().any(|mount| bind_source(mount) == Some(data));
            if has_data && !self.is_left(data) && (*has_successor || !is_adopted) {
                let line = format!("{} has {data} at {}", container.name, mount.target);
                left.insert(format!("--leave-data {}", DataId::parse(data).quoted()), line);
            }
        }
        for name in self.stray_volumes() {
            left.insert(
                format!("--leave-data {name}"),
                format!("the files lack the volume {name}"),
            );
        }
        if left.is_empty() {
            return Ok(());
        }
        let (flags, mounts): (Vec<_>, Vec<_>) = left.into_iter().unzip();
        Err(TakeoverError::LeftData { mounts: mounts.join("\n  "), flags: flags.join(" ") })
    }

    /// Of a project that is down, the volumes with its prefix that nothing would use.
    fn stray_volumes(&self) -> Vec<&'a str> {
        let site = self.site;
        if site.containers().next().is_some() {
            return Vec::new();
        }
        let report = &site.inspection.report;
        let prefix = format!("{}_", site.project);
        let stray = report.volumes.iter().filter(|volume| {
            let mut mounts = report.containers.iter().flat_map(|container| &container.mounts);
            volume.engine == site.engine
                && volume.name.starts_with(&prefix)
                && !volume.is_empty
                && !self.is_left(&volume.name)
                && !self.orders.volumes.values().any(|order| order.source == volume.name)
                && !mounts.any(|mount| mount.volume.as_ref() == Some(&volume.name))
        });
        stray.map(|volume| volume.name.as_str()).collect()
    }

    /// Whether `--leave-data` names this volume or path.
    fn is_left(&self, data: &str) -> bool {
        self.request.consents.leave_data.iter().any(|value| {
            let path = Path::new(&self.request.directory).join(value);
            value == data
                || value.starts_with(['.', '/'])
                    && is_within(data, &clean_path(&path.to_string_lossy()))
        })
    }
}
