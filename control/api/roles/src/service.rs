//! Whether a deployer could have made a service with this specification, apart from what other
//! services have. `neighbours.rs` looks at those.
use crate::{
    Refusal, Scope, Verdict, admin_only, ensure, fields,
    scope::{container_of, is_below, label_of, name_of},
};
use serde_json::json;
use shoal_decisions::network_of;
use shoal_images::Reference;
use shoal_model::{
    NodeNetwork,
    binds::FilesImage,
    borrowed_labels,
    docker::{self, MountType},
    file_references,
};
use shoal_routes::{Reach, ServiceLabels};

/// Drivers that write only to the container's own files, and the limits that concern only it.
const LOG_DRIVERS: [&str; 4] = ["", "json-file", "local", "none"];
const ULIMITS: [&str; 5] = ["nofile", "nproc", "memlock", "stack", "core"];
/// Beginnings of settings of the container's own namespaces that leave its interfaces as they are.
const SYSCTLS: [&str; 7] = [
    "net.core.somaxconn",
    "net.ipv4.tcp_",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "kernel.shm",
    "kernel.sem",
];

/// The names that a volume's source may stand for. After a template, all is unknown.
pub(crate) struct VolumeNames {
    start: String,
    is_whole: bool,
}

impl VolumeNames {
    /// Those of a service's named volumes.
    pub(crate) fn of(spec: &docker::ServiceSpec) -> impl Iterator<Item = VolumeNames> {
        let mounts = container_of(spec).into_iter().flat_map(|it| it.mounts.iter().flatten());
        let volumes = mounts.filter(|it| it.typ.is_none_or(|kind| kind == MountType::VOLUME));
        volumes.filter_map(|mount| mount.source.as_deref().filter(|it| !it.is_empty())).map(
            |text| {
                let text = match text.strip_prefix("{{.Service.Name}}") {
                    Some(rest) => format!("{}{rest}", name_of(spec)),
                    None => text.to_owned(),
                };
                let start = text.split("{{").next().unwrap_or_default();
                VolumeNames { start: start.trim_end().to_owned(), is_whole: start == text }
            },
        )
    }

    pub(crate) fn exactly(name: &str) -> VolumeNames {
        VolumeNames { start: name.to_owned(), is_whole: true }
    }

    /// Whether both may stand for one name.
    pub(crate) fn meets(&self, other: &VolumeNames) -> bool {
        let covers = |a: &Self, b: &Self| !a.is_whole && b.start.starts_with(&a.start);
        self.start == other.start || covers(self, other) || covers(other, self)
    }
}

impl std::fmt::Display for VolumeNames {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.start, if self.is_whole { "" } else { "…" })
    }
}

/// What the labels of a service and of its containers ask of a proxy. A Traefik may read either.
pub(crate) fn routes_of(spec: &docker::ServiceSpec) -> [Reach; 2] {
    let of_tasks = container_of(spec).and_then(|container| container.labels.as_ref());
    [spec.labels.as_ref(), of_tasks].map(|labels| {
        let labels = borrowed_labels(labels).into_iter().collect();
        Reach::of(&ServiceLabels { name: name_of(spec), labels, ..ServiceLabels::default() })
    })
}

/// Whether a domain such as `*.shop.example` includes a host, which may be such a wildcard itself.
pub(crate) fn includes(domain: &str, host: &str) -> bool {
    domain == host || domain.strip_prefix('*').is_some_and(|end| host.ends_with(end))
}

pub(crate) fn image_of(spec: &docker::ServiceSpec) -> Option<Reference> {
    Reference::parse(container_of(spec)?.image.as_deref()?).ok()
}

impl Scope<'_> {
    /// `present` is what the service has so far, or `None` for a new one.
    pub(crate) fn check_spec(
        &self,
        spec: &docker::ServiceSpec,
        present: Option<&docker::ServiceSpec>,
    ) -> Verdict {
        let stack = self.check_name("service", name_of(spec), label_of(spec), present.is_none())?;
        let inherited = shoal_decisions::protection::inherited(self.state, spec);
        let spec = &self.without_granted(stack, spec)?;
        let (template, container) = (spec.task_template.as_ref(), container_of(spec));
        let (Some(template), Some(container)) = (template, container) else {
            return Err(Refusal(admin_only("a service without a container")));
        };
        check_mount_types(container)?;
        fields::check("Service", &json!(spec))?;
        let labels = borrowed_labels(spec.labels.as_ref());
        let mut before = borrowed_labels(present.and_then(|present| present.labels.as_ref()));
        // An admin gave these to the service's volumes before the stack was removed.
        for (name, value) in inherited.iter().filter(|(name, _)| labels.contains_key(name.as_str()))
        {
            before.entry(name).or_insert(value);
        }
        self.check_labels(stack, &labels, &before)?;
        let options = container.mounts.iter().flatten().flat_map(|it| &it.volume_options);
        for labels in options.map(|it| &it.labels).chain([&container.labels]) {
            // Those that only an admin changes have no effect in these places.
            let labels = borrowed_labels(labels.as_ref());
            self.check_labels(stack, &labels, &labels)?;
        }
        check_process(container)?;
        check_template(template)?;
        self.check_image(container.image.as_deref().unwrap_or_default())?;
        self.check_volumes(stack, spec)?;
        self.check_project_files(container)?;
        self.check_files(template)?;
        self.check_networks(stack, spec)?;
        self.check_ports(spec)?;
        self.check_routes(spec)
    }

    /// Returns the object's stack. A new one needs that stack's prefix, or it could take a name that
    /// others use or are going to.
    pub(crate) fn check_name(
        &self,
        kind: &str,
        name: &str,
        label: Option<&str>,
        is_new: bool,
    ) -> Result<&str, Refusal> {
        let stack = self.stack_of(name, label);
        stack.filter(|_| !is_new || self.stack_of(name, None) == stack).ok_or_else(|| {
            let stacks = &self.permit.stacks;
            let starts = Vec::from_iter(stacks.iter().map(|stack| format!("{stack}_")));
            Refusal(format!(
                "{kind} {name} has to belong to the stack {}, and its name has to begin with {}",
                stacks.join(" or "),
                starts.join(" or ")
            ))
        })
    }

    /// Checks that its services may run an image.
    ///
    /// # Errors
    /// If the image is named by its id, or belongs to another stack.
    pub fn check_image(&self, text: &str) -> Verdict {
        let is_id = text.starts_with("sha256:") || text.bytes().all(|it| it.is_ascii_hexdigit());
        let image = Reference::parse(text).ok().filter(|_| !is_id);
        let image = image.ok_or_else(|| Refusal(admin_only("an image without a name and tag")))?;
        let name = image.familiar_repository();
        let is_foreign = self.others().iter().any(|it| is_below(&it.to_ascii_lowercase(), name));
        ensure(!is_foreign, || format!("the image {name} belongs to another stack"))
    }

    fn check_project_files(&self, container: &docker::TaskSpecContainerSpec) -> Verdict {
        container.mounts.iter().flatten().filter_map(FilesImage::named_by).try_for_each(|name| {
            let is_own = FilesImage::parse(name).is_some()
                && Reference::parse(name).is_ok_and(|image| self.has_image(&image));
            ensure(is_own, || {
                format!("a seed or a mount of the type image must be project files of its stacks, not {name}")
            })
        })
    }

    fn check_volumes(&self, stack: &str, spec: &docker::ServiceSpec) -> Verdict {
        VolumeNames::of(spec).try_for_each(|names| {
            let may_be_of = |other: &&str| {
                names.meets(&VolumeNames { start: format!("{other}_"), is_whole: false })
            };
            ensure(self.has(&names.start, None) && !self.others().iter().any(may_be_of), || {
                format!(
                    "the volume {names} may belong to others: its name has to begin with {stack}_, \
                     and with no other stack's name, unless an admin has deployed {stack} with it"
                )
            })
        })
    }

    /// Nodes find a secret or config by its id alone.
    fn check_files(&self, template: &docker::TaskSpec) -> Verdict {
        file_references(template).try_for_each(|file| {
            let found = self.state.dependencies(file.kind).get(file.id);
            ensure(found.is_some_and(|one| self.has_dependency(one)), || {
                format!("the {} {} does not belong to the token's stacks", file.kind, file.name)
            })
        })
    }

    fn check_networks(&self, stack: &str, spec: &docker::ServiceSpec) -> Verdict {
        let lists = spec.task_template.iter().map(|it| &it.networks).chain([&spec.networks]);
        for attachment in lists.flatten().flatten() {
            let found = network_of(self.state, attachment);
            if found.is_none() && NodeNetwork::of(attachment) == Some(NodeNetwork::None) {
                continue;
            }
            let name = found.map_or(attachment.target.as_deref(), |it| Some(it.name()));
            let name = name.unwrap_or_default();
            let is_own = found.is_some_and(|network| self.has_network(network));
            ensure(is_own || found.is_some() && self.shares_network(name), || {
                format!(
                    "the network {name} does not belong to the token's stacks and is not allowed \
                     by --network"
                )
            })?;
            ensure(found.is_some_and(|it| !it.is_node_local() && !it.ingress), || {
                admin_only(format_args!("the network {name}, which is not an ordinary overlay"))
            })?;
            if !is_own {
                self.check_shared_names(stack, spec, attachment, name)?;
            }
        }
        Ok(())
    }

    /// On a network of others a service answers only to names of its own. `stack deploy` always adds
    /// the short one.
    fn check_shared_names(
        &self,
        stack: &str,
        spec: &docker::ServiceSpec,
        attachment: &docker::NetworkAttachmentConfig,
        network: &str,
    ) -> Verdict {
        let short = name_of(spec).strip_prefix(stack).and_then(|rest| rest.strip_prefix('_'));
        let hostname = container_of(spec).and_then(|container| container.hostname.as_ref());
        let names = attachment.aliases.iter().flatten().chain(hostname);
        names.filter(|name| !name.is_empty()).try_for_each(|name| {
            let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
            ensure(is_plain && (Some(name.as_str()) == short || self.has(name, None)), || {
                format!(
                    "on the shared network {network}, the alias or host name {name} has to begin \
                     with {stack}_ and have no dots or templates"
                )
            })
        })
    }

    /// A port that no service has may be that of a program of the hosts, such as sshd.
    fn check_ports(&self, spec: &docker::ServiceSpec) -> Verdict {
        let mut ports = spec.endpoint_spec.iter().flat_map(|it| it.ports.iter().flatten());
        ports.try_for_each(|port| {
            let port = port.published_port.unwrap_or(0);
            let has =
                |(first, last): &(u16, u16)| (i64::from(*first)..=i64::from(*last)).contains(&port);
            ensure(self.permit.ports.iter().any(has), || match port {
                0 => "each published port needs a number that was given by --port".to_owned(),
                _ => format!("the port {port} was not given by --port"),
            })
        })
    }

    fn check_routes(&self, spec: &docker::ServiceSpec) -> Verdict {
        for Reach { hosts, unbounded } in routes_of(spec) {
            if let Some(label) = unbounded {
                return Err(Refusal(format!(
                    "{label} must be a valid rule that matches only hosts that it lists explicitly"
                )));
            }
            for host in &hosts {
                ensure(self.permit.domains.iter().any(|domain| includes(domain, host)), || {
                    format!("the host {host} was not given by --domain")
                })?;
            }
        }
        Ok(())
    }
}

fn check_mount_types(container: &docker::TaskSpecContainerSpec) -> Verdict {
    container.mounts.iter().flatten().try_for_each(|mount| {
        let kind = mount.typ.unwrap_or(MountType::VOLUME);
        ensure([MountType::VOLUME, MountType::TMPFS, MountType::IMAGE].contains(&kind), || {
            admin_only(format_args!("a mount of the type {kind}"))
        })?;
        let config = mount.volume_options.as_ref().and_then(|it| it.driver_config.as_ref());
        let driver = config.and_then(|config| config.name.as_deref()).unwrap_or_default();
        ensure(["", "local"].contains(&driver), || {
            admin_only(format_args!("the volume driver {driver}"))
        })
    })
}

fn check_process(container: &docker::TaskSpecContainerSpec) -> Verdict {
    let privileges = json!(container.privileges);
    for filter in ["Seccomp", "AppArmor"] {
        let mode = privileges[filter]["Mode"].as_str().unwrap_or_default();
        ensure(["", "default"].contains(&mode), || {
            admin_only(format_args!("the {filter} mode {mode}"))
        })?;
    }
    // Files often drop all capabilities, and add some of the default ones again.
    let with = |added: &[String]| shoal_options::capabilities(added, &[]).ok();
    for name in container.capability_add.iter().flatten() {
        ensure(with(std::slice::from_ref(name)) == with(&[]), || {
            admin_only(format_args!("the capability {name}"))
        })?;
    }
    for name in container.sysctls.iter().flatten().map(|(name, _)| name) {
        let is_listed = SYSCTLS.iter().any(|start| name.starts_with(start));
        ensure(is_listed && !name.contains('/'), || admin_only(format_args!("the sysctl {name}")))?;
    }
    for name in container.ulimits.iter().flatten().flat_map(|limit| &limit.name) {
        ensure(ULIMITS.contains(&name.as_str()), || admin_only(format_args!("the ulimit {name}")))?;
    }
    ensure(container.oom_score_adj.unwrap_or(0) >= 0, || admin_only("a negative OomScoreAdj"))
}

fn check_template(template: &docker::TaskSpec) -> Verdict {
    let runtime = template.runtime.as_deref().unwrap_or_default();
    ensure(["", "container"].contains(&runtime), || admin_only("another runtime"))?;
    let Some(log) = &template.log_driver else { return Ok(()) };
    let driver = log.name.as_deref().unwrap_or_default();
    ensure(LOG_DRIVERS.contains(&driver), || admin_only(format_args!("the log driver {driver}")))?;
    // They would go to the node's default driver, and might name a socket of the host.
    ensure(!driver.is_empty() || log.options.iter().flatten().next().is_none(), || {
        "log options need the driver json-file or local".to_owned()
    })
}
