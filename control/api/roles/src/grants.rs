//! The host paths and foreign volumes that an admin has given to a stack by deploying it with them.
//!
//! A grant is a mount without the parts that give no access, such as its target. A deployer's mount
//! must equal one, or be its read-only form.
use crate::{
    Refusal, Scope, Verdict, admin_only, ensure,
    scope::{is_below, label_of, name_of},
};
use serde_json::json;
use shoal_labels::BIND_PATHS;
use shoal_model::{
    State,
    binds::{bind_source, is_system_path, is_within, mounts_of, overlap},
    comparable,
    docker::{self, Mount, MountBindOptionsPropagationEnum as Propagation, MountType},
    stacks::{GRANTS, RevisionContent, services_of},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Component, Path},
};

/// Access to these, to anything in them or to a directory above them can give control of the host.
const HOST_TREES: &str = "/etc /lib32 /libx32 /nix /opt/bin /opt/cni /opt/containerd /snap /usr \
    /var/backups /var/cache/apt /var/lib/cloud /var/lib/containerd /var/lib/containers \
    /var/lib/docker /var/lib/dpkg /var/lib/incus /var/lib/kubelet /var/lib/lxd /var/lib/rpm \
    /var/lib/shoal /var/lib/systemd /var/lock /var/snap /var/spool";
/// The only system paths that pass, and only for reading. Many projects mount them.
const TIME_ZONE: [&str; 3] = ["/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo"];

/// A stack's grants after an admin has deployed this content. `roots` are the daemon's directories.
pub fn grants(
    state: &State,
    stack: &str,
    content: &RevisionContent,
    roots: &[&Path],
) -> Vec<Mount> {
    let specs = || content.services.iter().map(|service| &service.spec);
    let mut all = Vec::from_iter(specs().flat_map(mounts).map(essence));
    // Services of an inactive profile keep their grants.
    let deployed = BTreeSet::from_iter(specs().map(name_of));
    let others = services_of(state, stack).filter(|service| !deployed.contains(service.name()));
    if let Ok(Some(former)) = GRANTS.get(state, stack) {
        let used = others.flat_map(|service| mounts(&service.spec)).map(essence);
        all.extend(used.filter(|mount| former.contains(mount)));
    }
    all.retain(|mount| {
        can_pass(stack, mount)
            && application_path(mount).is_none_or(|path| may_lead_to(path, roots))
    });
    all.sort_by_cached_key(|mount| json!(mount).to_string());
    all.dedup();
    all
}

/// The host path of a grant, unless it is the time zone.
pub fn application_path(grant: &Mount) -> Option<&str> {
    host_path(grant).filter(|path| !TIME_ZONE.contains(path))
}

/// Whether a granted path may be this path, or a link to it.
pub fn may_lead_to(path: &str, roots: &[&Path]) -> bool {
    is_application_path(path) && !roots.iter().any(|root| overlap(path, &root.to_string_lossy()))
}

impl<'a> Scope<'a> {
    /// Whether a volume or host path is its own, or was given to one of its stacks.
    pub fn has_data(&self, name: &str) -> bool {
        self.has(name, None) || self.permit.stacks.iter().any(|stack| self.is_given(stack, name))
    }

    fn is_given(&self, stack: &str, name: &str) -> bool {
        self.grants_of(stack).any(|grant| Path::new(source(grant)) == Path::new(name))
    }

    /// An unreadable record grants nothing.
    fn all_grants(&self) -> &BTreeMap<&'a str, Vec<Mount>> {
        self.grants.get_or_init(|| GRANTS.entries(self.state).into_iter().collect())
    }

    fn grants_of(&self, stack: &str) -> impl Iterator<Item = &Mount> {
        self.all_grants().get(stack).into_iter().flatten()
    }

    /// Checks the bind mounts. Returns the specification without what the stack's grants allow, for
    /// the other checks.
    pub(crate) fn without_granted(
        &self,
        stack: &str,
        spec: &docker::ServiceSpec,
    ) -> Result<docker::ServiceSpec, Refusal> {
        let mut rest = spec.clone();
        let containers = rest.task_template.iter_mut().flat_map(|task| &mut task.container_spec);
        for mount in containers.flat_map(|container| &mut container.mounts).flatten() {
            if !self.is_granted(stack, mount) {
                ensure(mount.typ != Some(MountType::BIND), || self.why_not(stack, mount))?;
                continue;
            }
            host_path(mount).map_or(Ok(()), |path| self.check_parents(path))?;
            // What remains is an anonymous volume with the same labels.
            mount.typ = Some(MountType::VOLUME);
            mount.source = None;
            mount.bind_options = None;
            if let Some(options) = &mut mount.volume_options {
                options.driver_config = None;
            }
        }
        self.check_kept_paths(stack, spec)?;
        Ok(rest)
    }

    fn is_granted(&self, stack: &str, mount: &Mount) -> bool {
        let wanted = essence(mount);
        let writable = Mount { read_only: None, ..wanted.clone() };
        self.grants_of(stack).any(|grant| *grant == wanted || *grant == writable)
            && !self.others().iter().any(|other| is_below(other, source(mount)))
    }

    fn why_not(&self, stack: &str, mount: &Mount) -> String {
        let path = source(mount);
        let refusal = admin_only(format_args!("a mount of the type bind for {path}"));
        if !can_pass(stack, &essence(mount)) {
            return format!(
                "{refusal}, which could give control of the host: move that service to a stack \
                 that an admin deploys"
            );
        }
        let detail = if self.is_given(stack, path) { " with this mode and options" } else { "" };
        format!(
            "{refusal}{detail}: use a named volume (an admin copies existing data with \
             `shoal volume convert`), or have an admin run `shoal stack deploy` for \
             {stack} once with this mount, which allows it for the stack's deployers \
             unless it leads to a system path"
        )
    }

    /// Whoever writes a directory can replace anything in it with a link, which the next mount follows.
    fn check_parents(&self, path: &str) -> Verdict {
        let all = self.all_grants().values().flatten();
        let mut written = all.filter(|grant| is_writable(grant)).filter_map(host_path);
        ensure(!written.any(|parent| is_within(path, parent) && !is_within(parent, path)), || {
            admin_only(format_args!(
                "{path}, because tasks can write a directory above it and could replace it with a \
                 link: have an admin deploy with paths that do not contain each other"
            ))
        })
    }

    /// Backups and restores use the label's paths, which could otherwise lie above or below a mount.
    fn check_kept_paths(&self, stack: &str, spec: &docker::ServiceSpec) -> Verdict {
        let Some(list) = spec.labels.as_ref().and_then(|labels| labels.get(BIND_PATHS)) else {
            return Ok(());
        };
        let has_binds = mounts(spec).any(|mount| bind_source(mount).is_some());
        let are_given = serde_json::from_str::<Vec<String>>(list)
            .is_ok_and(|paths| paths.iter().all(|path| self.is_given(stack, path)));
        ensure(!has_binds || are_given, || {
            format!("the label {BIND_PATHS} may list only paths that an admin has given to {stack}")
        })
    }

    /// A service with more rights runs what is in its paths, and follows links to them. Other stacks
    /// may mount the very same path, since an admin gave it to both.
    pub(crate) fn check_path_users(&self, spec: &docker::ServiceSpec) -> Verdict {
        for path in mounts(spec).filter(|mount| is_writable(mount)).filter_map(host_path) {
            let is_exposed = self.state.services.values().any(|service| {
                let is_sibling = label_of(&service.spec) == label_of(spec);
                let mut paths = mounts(&service.spec).filter_map(host_path);
                paths.any(|other| is_within(other, path) && (is_sibling || !is_within(path, other)))
                    && self.is_closed(service)
            });
            ensure(!is_exposed, || {
                format!(
                    "{path} has files of a service that the token cannot access: mount it \
                     read-only, or have an admin deploy the stack"
                )
            })?;
        }
        Ok(())
    }
}

fn mounts(spec: &docker::ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task_template.iter().flat_map(mounts_of)
}

fn source(mount: &Mount) -> &str {
    mount.source.as_deref().unwrap_or_default()
}

fn is_writable(mount: &Mount) -> bool {
    mount.read_only != Some(true)
}

fn driver(mount: &Mount) -> Option<&docker::MountVolumeOptionsDriverConfig> {
    mount.volume_options.as_ref()?.driver_config.as_ref()
}

/// The path of a bind mount, or of a local volume that only binds a directory.
fn host_path(mount: &Mount) -> Option<&str> {
    bind_source(mount).or_else(|| {
        let driver = driver(mount)?;
        let options = driver.options.as_ref()?;
        let is_local = matches!(driver.name.as_deref(), None | Some("" | "local"));
        if is_local && options.get("o")? == "bind" {
            options.get("device").map(String::as_str)
        } else {
            None
        }
    })
}

fn essence(mount: &Mount) -> Mount {
    let mut mount = Mount { target: None, consistency: None, ..mount.clone() };
    if let Some(options) = &mut mount.bind_options {
        options.create_mountpoint = None;
        options.propagation.take_if(|mode| *mode == Propagation::RPRIVATE);
    }
    if let Some(options) = &mut mount.volume_options {
        options.labels = None;
        options.no_copy = None;
        if let Some(driver) = &mut options.driver_config {
            driver.name.take_if(|name| name == "local");
        }
    }
    let typ = mount.typ.or(Some(MountType::VOLUME));
    // Without the normal form, fewer mounts are equal.
    Mount { typ, ..serde_json::from_value(comparable(json!(mount))).unwrap_or(mount) }
}

/// Whether an admin's deployment grants the [`essence`] of a mount. Own volumes need no grant.
fn can_pass(stack: &str, mount: &Mount) -> bool {
    // A deployer chooses what a template expands to.
    if source(mount).is_empty() || json!(mount).to_string().contains("{{") {
        return false;
    }
    match host_path(mount) {
        Some(path) if TIME_ZONE.contains(&path) => !is_writable(mount),
        Some(path) => is_application_path(path),
        None => {
            mount.typ == Some(MountType::VOLUME)
                && driver(mount).is_none()
                && !is_below(stack, source(mount))
        }
    }
}

fn is_application_path(path: &str) -> bool {
    if !path.starts_with('/')
        || Path::new(path).components().any(|part| part == Component::ParentDir)
    {
        return false;
    }
    let parts = Vec::from_iter(path.split('/').filter(|part| !["", "."].contains(part)));
    let is_of_host = match parts[..] {
        ["var", "lib", "docker", "volumes", _, "_data"] => return true,
        ["root"] | ["home"] | ["home", _] => true,
        ["root", name, ..] | ["home", _, name, ..] if name.starts_with('.') || name == "bin" => {
            true
        }
        [.., name] => name.ends_with(".sock") || name.ends_with(".socket"),
        [] => true,
    };
    !is_of_host
        && !is_system_path(path)
        && !HOST_TREES.split_whitespace().any(|tree| overlap(path, tree))
}
