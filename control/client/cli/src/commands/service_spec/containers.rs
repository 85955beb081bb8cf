//! Settings of a container besides its image: file systems, names, limits, capabilities.
use super::Parsed;
use crate::{
    args::{ContainerChanges, ContainerFlags, ServiceCreate, ServiceSettings},
    commands::values::{capabilities, environment, extra_host, mount, ulimit},
};
use shoal_model::{PRIVILEGE_LABELS, docker};
use std::collections::HashMap;

type Container = docker::TaskSpecContainerSpec;

/// Applies the flags of `service create`.
pub(super) fn create(container: &mut Container, create: &ServiceCreate) -> Parsed<()> {
    lists(container, &create.container)?;
    let hosts = create.extra_host.iter().map(|h| host(h)).collect::<Parsed<Vec<_>>>()?;
    container.hosts = Some(hosts).filter(|hosts| !hosts.is_empty());
    container.groups = Some(create.group.clone()).filter(|groups| !groups.is_empty());
    Ok(())
}

/// Applies the flags that `run` has, too.
fn lists(container: &mut Container, flags: &ContainerFlags) -> Parsed<()> {
    let mut env = Vec::new();
    for file in &flags.env_file {
        env.extend(environment::lines(file)?);
    }
    // Flags override files.
    env.extend(flags.env.iter().cloned());
    container.env = Some(last_of_each(environment::set_variables(&env)));
    let (added, mut dropped) = (capabilities(&flags.cap_add), capabilities(&flags.cap_drop));
    dropped.retain(|name| !added.contains(name));
    container.capability_add = Some(added);
    container.capability_drop = Some(dropped);
    let some = |list: &[String]| (!list.is_empty()).then(|| list.to_vec());
    let all = |mounts: &[String]| mounts.iter().map(|m| mount(m)).collect::<Parsed<Vec<_>>>();
    container.mounts = Some(all(&flags.mount)?).filter(|mounts| !mounts.is_empty());
    if !(flags.dns.is_empty() && flags.dns_search.is_empty() && flags.dns_option.is_empty()) {
        container.dns_config = Some(docker::TaskSpecContainerSpecDnsConfig {
            nameservers: some(&flags.dns),
            search: some(&flags.dns_search),
            options: some(&flags.dns_option),
        });
    }
    if !flags.sysctl.is_empty() {
        container.sysctls = Some(super::pairs(&flags.sysctl));
    }
    if !flags.ulimit.is_empty() {
        container.ulimits = Some(flags.ulimit.iter().map(|u| ulimit(u)).collect::<Parsed<_>>()?);
    }
    Ok(())
}

/// Applies the flags of `service update`.
pub(super) fn update(container: &mut Container, changes: &ContainerChanges) -> Parsed<()> {
    if !changes.mount_add.is_empty() || !changes.mount_rm.is_empty() {
        let mounts = container.mounts.get_or_insert_default();
        mounts.retain(|m| m.target.as_ref().is_none_or(|t| !changes.mount_rm.contains(t)));
        for added in &changes.mount_add {
            let added = mount(added)?;
            mounts.retain(|m| m.target != added.target);
            mounts.push(added);
        }
    }
    let hosts = |all: &[String]| all.iter().map(|h| host(h)).collect::<Parsed<Vec<_>>>();
    edit(&mut container.hosts, &hosts(&changes.host_add)?, &hosts(&changes.host_rm)?);
    let lists = [
        (&changes.dns_add, &changes.dns_rm),
        (&changes.dns_search_add, &changes.dns_search_rm),
        (&changes.dns_option_add, &changes.dns_option_rm),
    ];
    if lists.iter().any(|(added, removed)| !added.is_empty() || !removed.is_empty()) {
        let dns = container.dns_config.get_or_insert_default();
        let fields = [&mut dns.nameservers, &mut dns.search, &mut dns.options];
        for (field, (added, removed)) in fields.into_iter().zip(lists) {
            edit(field, added, removed);
        }
    }
    edit(&mut container.groups, &changes.group_add, &changes.group_rm);
    if !changes.sysctl_add.is_empty() || !changes.sysctl_rm.is_empty() {
        let sysctls: &mut HashMap<_, _> = container.sysctls.get_or_insert_default();
        sysctls.retain(|name, _| !changes.sysctl_rm.contains(name));
        sysctls.extend(super::pairs(&changes.sysctl_add));
    }
    if !changes.ulimit_add.is_empty() || !changes.ulimit_rm.is_empty() {
        let ulimits = container.ulimits.get_or_insert_default();
        ulimits.retain(|u| u.name.as_ref().is_none_or(|name| !changes.ulimit_rm.contains(name)));
        for added in &changes.ulimit_add {
            let added = ulimit(added)?;
            ulimits.retain(|u| u.name != added.name);
            ulimits.push(added);
        }
    }
    // Adding a capability ends its drop, and the other way round.
    let (added, dropped) = (capabilities(&changes.cap_add), capabilities(&changes.cap_drop));
    edit(&mut container.capability_add, &added, &dropped);
    edit(&mut container.capability_drop, &dropped, &added);
    Ok(())
}

/// Applies the flags for which Docker's services have no fields, as labels. An empty value removes one.
pub(super) fn privileges(spec: &mut docker::ServiceSpec, flags: &ServiceSettings) {
    let devices = (!flags.device.is_empty()).then(|| flags.device.join(","));
    let privileged = flags.privileged.map(|on| on.to_string());
    let values = [&devices, &flags.gpus, &privileged, &flags.pid, &flags.ipc, &flags.shm_size];
    for (label, value) in PRIVILEGE_LABELS.into_iter().zip(values) {
        let Some(value) = value else { continue };
        let container =
            spec.task_template.get_or_insert_default().container_spec.get_or_insert_default();
        match value.as_str() {
            "" => container.labels.get_or_insert_default().remove(label),
            _ => container.labels.get_or_insert_default().insert(label.to_owned(), value.clone()),
        };
    }
}

/// Adds and removes items of a list.
fn edit(list: &mut Option<Vec<String>>, added: &[String], removed: &[String]) {
    if added.is_empty() && removed.is_empty() {
        return;
    }
    let list = list.get_or_insert_default();
    list.retain(|item| !removed.contains(item) && !added.contains(item));
    list.extend(added.iter().cloned());
}

/// Keeps the last value of a repeated variable, at the position of the first.
fn last_of_each(env: Vec<String>) -> Vec<String> {
    let key = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    let mut out: Vec<String> = Vec::new();
    for entry in env {
        match out.iter_mut().find(|known| key(known) == key(&entry)) {
            Some(known) => *known = entry,
            None => out.push(entry),
        }
    }
    out
}

/// `name:ip` or `name=ip` → `ip name`, as in a hosts file.
fn host(text: &str) -> Parsed<String> {
    extra_host(text).map(|(name, address)| format!("{address} {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_override_files_of_variables() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("env");
        std::fs::write(&file, "A=file\n  B=two words\nNOT_SET_ANYWHERE_4711\n").unwrap();
        let env = vec!["A=flag".to_owned()];
        let flags = ContainerFlags { env_file: vec![file], env, ..Default::default() };
        let mut container = Container::default();
        lists(&mut container, &flags).unwrap();
        assert_eq!(container.env.unwrap(), ["A=flag", "B=two words"]);
    }

    #[test]
    fn hosts_limits_and_capabilities_are_added_and_removed() {
        let hosts = ["db:10.0.0.1", "six=[fd00::1]"].map(|h| host(h).unwrap());
        assert_eq!(hosts, ["10.0.0.1 db", "fd00::1 six"]);
        let mut container = Container { hosts: Some(hosts.to_vec()), ..Default::default() };
        let flags = ContainerFlags { ulimit: vec!["nofile=5:6".into()], ..Default::default() };
        lists(&mut container, &flags).unwrap();
        let changes = ContainerChanges {
            host_rm: vec!["db:10.0.0.1".into()],
            ulimit_add: vec!["nofile=9".into()],
            dns_search_add: vec!["example.com".into()],
            cap_add: vec!["net_admin".into()],
            ..Default::default()
        };
        update(&mut container, &changes).unwrap();
        assert_eq!(container.hosts.as_deref().unwrap(), ["fd00::1 six"]);
        let ulimits = container.ulimits.clone().unwrap();
        assert_eq!((ulimits.len(), ulimits[0].soft, ulimits[0].hard), (1, Some(9), Some(9)));
        assert_eq!(container.capability_add.as_deref().unwrap(), ["CAP_NET_ADMIN"]);
        let changes = ContainerChanges { cap_drop: vec!["NET_ADMIN".into()], ..Default::default() };
        update(&mut container, &changes).unwrap();
        assert_eq!(container.capability_add.as_deref(), Some(&[][..]));
        assert_eq!(container.capability_drop.as_deref().unwrap(), ["CAP_NET_ADMIN"]);
    }
}
