//! A project as `docker compose config` prints it. Shoal's own parser is under test, so it has no
//! say in what is compared.

use serde::{Deserialize, Serialize, de::IgnoredAny};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Model {
    pub(crate) services: BTreeMap<String, Service>,
    pub(crate) networks: BTreeMap<String, Resource>,
    pub(crate) volumes: BTreeMap<String, Resource>,
    pub(crate) secrets: BTreeMap<String, Resource>,
    pub(crate) configs: BTreeMap<String, Resource>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Service {
    pub(crate) container_name: Option<String>,
    pub(crate) hostname: Option<String>,
    pub(crate) user: String,
    pub(crate) working_dir: PathBuf,
    pub(crate) volumes: Vec<Mount>,
    pub(crate) volumes_from: Vec<String>,
    pub(crate) tmpfs: Vec<String>,
    pub(crate) secrets: Vec<Reference>,
    pub(crate) configs: Vec<Reference>,
    pub(crate) devices: Vec<Reference>,
    pub(crate) ports: Vec<Port>,
    pub(crate) links: Vec<String>,
    pub(crate) network_mode: Option<String>,
    pub(crate) networks: BTreeMap<String, Option<Attachment>>,
    pub(crate) depends_on: BTreeMap<String, Dependency>,
    pub(crate) deploy: Deploy,
    pub(crate) healthcheck: Option<IgnoredAny>,
    pub(crate) provider: Option<IgnoredAny>,
    pub(crate) models: Option<IgnoredAny>,
}

#[derive(Deserialize)]
pub(crate) struct Mount {
    #[serde(rename = "type")]
    pub(crate) kind: MountKind,
    #[serde(default)]
    pub(crate) source: PathBuf,
    pub(crate) target: PathBuf,
    #[serde(default)]
    pub(crate) read_only: bool,
}

#[derive(Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MountKind {
    Bind,
    Volume,
    #[serde(other)]
    Other,
}

/// A service's use of a secret, a config or a device.
#[derive(Deserialize)]
pub(crate) struct Reference {
    pub(crate) source: PathBuf,
    target: Option<PathBuf>,
}

#[derive(Deserialize, Serialize, Clone)]
pub(crate) struct Port {
    /// A number or a range.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) published: String,
    #[serde(flatten)]
    rest: BTreeMap<String, serde_json::Value>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Attachment {
    aliases: Vec<String>,
    ipv4_address: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct Dependency {
    condition: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Deploy {
    pub(crate) mode: String,
}

/// A network, a volume, a secret or a config.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Resource {
    pub(crate) name: String,
    pub(crate) external: bool,
    pub(crate) file: Option<PathBuf>,
    pub(crate) driver_opts: BTreeMap<String, String>,
    pub(crate) ipam: Ipam,
}

#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Ipam {
    pub(crate) config: Vec<IgnoredAny>,
}

impl Model {
    pub(crate) fn binds(&self) -> impl Iterator<Item = &Mount> {
        let mounts = self.services.values().flat_map(|service| &service.volumes);
        mounts.filter(|mount| mount.kind == MountKind::Bind)
    }

    pub(crate) fn resources(&self) -> impl Iterator<Item = &Resource> {
        let kinds = [&self.networks, &self.volumes, &self.secrets, &self.configs];
        kinds.into_iter().flat_map(BTreeMap::values)
    }

    /// A service's mounts, with those of `volumes_from`. Compose has rejected cycles.
    pub(crate) fn mounts<'a>(&'a self, service: &'a Service) -> Vec<&'a Mount> {
        let lenders = service.volumes_from.iter();
        let lenders = lenders.filter_map(|entry| self.services.get(entry.split(':').next()?));
        service.volumes.iter().chain(lenders.flat_map(|lender| self.mounts(lender))).collect()
    }

    /// Whether another service waits for this one with this `depends_on` condition.
    pub(crate) fn awaits(&self, name: &str, condition: &str) -> bool {
        let mut waits = self.services.values().filter_map(|other| other.depends_on.get(name));
        waits.any(|dependency| dependency.condition == condition)
    }

    pub(crate) fn runs_once(&self, name: &str) -> bool {
        self.awaits(name, "service_completed_successfully")
            || self.services[name].deploy.mode.ends_with("-job")
    }

    /// The names and addresses by which `caller` might reach a service.
    pub(crate) fn names<'a>(&'a self, name: &'a str, caller: &'a Service) -> BTreeSet<&'a str> {
        let service = &self.services[name];
        let mut names = BTreeSet::from([name]);
        names.extend(service.container_name.as_deref());
        names.extend(service.hostname.as_deref());
        for attachment in service.networks.values().flatten() {
            names.extend(attachment.aliases.iter().map(String::as_str));
            names.extend(attachment.ipv4_address.as_deref());
        }
        let links = caller.links.iter();
        names.extend(links.filter_map(|link| link.strip_prefix(name)?.strip_prefix(':')));
        let mode = service.network_mode.as_deref();
        names.extend(mode.and_then(|mode| mode.strip_prefix("service:")));
        if mode.is_some() || caller.network_mode.is_some() {
            names.insert("127.0.0.1");
        }
        names
    }
}

impl Service {
    /// Where the container has its secrets and configs.
    pub(crate) fn given_files(&self) -> Vec<PathBuf> {
        let below = |directory: &str, one: &Reference| {
            Path::new(directory).join(one.target.as_ref().unwrap_or(&one.source))
        };
        let secrets = self.secrets.iter().map(|one| below("/run/secrets", one));
        secrets.chain(self.configs.iter().map(|one| below("/", one))).collect()
    }

    pub(crate) fn tmpfs_targets(&self) -> impl Iterator<Item = PathBuf> {
        self.tmpfs.iter().filter_map(|entry| entry.split(':').next()).map(PathBuf::from)
    }
}
