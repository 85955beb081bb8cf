//! Service specifications from flags. Pure.

mod containers;
mod forms;
mod policies;
#[cfg(test)]
mod tests;

use super::{
    Parsed, pairs,
    values::{environment, health},
};
use crate::args::{ContainerSettings, ServiceCreate, ServiceSettings, ServiceUpdate};
use forms::{network, ports, preference};
use policies::{generic_resources, log_driver, resources, restart, rollback_config, update_config};
use shoal_labels::REBALANCE;
use shoal_model::{PUBLISH_ADDRESSES_LABEL, PortAddresses, docker};
use shoal_stackfile::{forms::words, publishing};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The specification that `service create` sends.
pub(crate) fn from_create(create: &ServiceCreate) -> Parsed<docker::ServiceSpec> {
    let mode = mode(create)?;
    let networks = create.container.network.iter().map(|n| network(n));
    let mut spec = docker::ServiceSpec {
        name: create.name.clone(),
        labels: Some(pairs(&create.label)),
        mode: Some(mode),
        task_template: Some(docker::TaskSpec {
            container_spec: Some(docker::TaskSpecContainerSpec {
                image: Some(create.image.image().to_owned()),
                args: Some(create.image.command().to_vec()),
                labels: Some(pairs(&create.container_label)),
                // Without --init, docker's client sends false, which overrides the daemon's
                // default.
                init: Some(create.settings.container.init.unwrap_or(false)),
                ..Default::default()
            }),
            networks: Some(networks.collect::<Parsed<_>>()?),
            ..Default::default()
        }),
        ..Default::default()
    };
    if !create.container.publish.is_empty() {
        let ports =
            create.container.publish.iter().map(|p| ports(p)).collect::<Parsed<Vec<_>>>()?;
        publishing::add(&mut spec, ports.concat())?;
    }
    if !create.constraint.is_empty() {
        placement(&mut spec).constraints = Some(create.constraint.clone());
    }
    if !create.placement_pref.is_empty() {
        placement(&mut spec).preferences =
            Some(create.placement_pref.iter().map(|p| preference(p)).collect::<Parsed<_>>()?);
    }
    if !create.generic_resource.is_empty() {
        generic_resources(&mut spec, &create.generic_resource, &[])?;
    }
    let template = spec.task_template.get_or_insert_default();
    containers::create(template.container_spec.get_or_insert_default(), create)?;
    let settings = ServiceSettings { replicas: None, ..create.settings.clone() };
    apply_settings(&mut spec, &settings)?;
    let job =
        spec.mode.as_ref().is_some_and(|m| m.replicated_job.is_some() || m.global_job.is_some());
    if job && (spec.update_config.is_some() || spec.rollback_config.is_some()) {
        return Err("update and rollback configuration is not supported for jobs".to_owned());
    }
    Ok(spec)
}

/// The mode. Numbers that do not belong to it are refused.
fn mode(create: &ServiceCreate) -> Parsed<docker::ServiceSpecMode> {
    let (replicas, concurrent) = (create.settings.replicas, create.max_concurrent);
    let per_node = create.settings.replicas_max_per_node.is_some_and(|max| max > 0);
    let refuse = |invalid: bool, flag: &str, modes: &str| match invalid {
        true => Err(format!("{flag} can only be used with {modes} mode")),
        false => Ok(()),
    };
    let global = ["global", "global-job"].contains(&create.mode.as_str());
    refuse(global && replicas.is_some(), "replicas", "replicated or replicated-job")?;
    refuse(global && per_node, "replicas-max-per-node", "replicated or replicated-job")?;
    let job = create.mode == "replicated-job";
    refuse(!job && concurrent.is_some(), "max-concurrent", "replicated-job")?;
    let mut mode = docker::ServiceSpecMode::default();
    match create.mode.as_str() {
        "replicated" => mode.replicated = Some(docker::ServiceSpecModeReplicated { replicas }),
        "global" => mode.global = Some(HashMap::new()),
        "replicated-job" => {
            mode.replicated_job = Some(docker::ServiceSpecModeReplicatedJob {
                max_concurrent: concurrent.or(replicas),
                total_completions: replicas,
            });
        }
        "global-job" => mode.global_job = Some(HashMap::new()),
        other => {
            return Err(format!(
                "unknown mode: {other}, only replicated, global, replicated-job and global-job supported"
            ));
        }
    }
    Ok(mode)
}

/// Applies the flags of `service update` to a specification. `networks` has the ids of the networks
/// that [`networks`] returns, by name.
pub(crate) fn update(
    spec: &mut docker::ServiceSpec,
    update: &ServiceUpdate,
    networks: &BTreeMap<String, String>,
) -> Parsed<()> {
    let labels = spec.labels.get_or_insert_default();
    labels.extend(pairs(&update.label_add));
    labels.retain(|key, _| !update.label_rm.contains(key));
    if update.rebalance {
        // The manager removes this label and rebalances the service once.
        labels.insert(REBALANCE.to_owned(), "once".to_owned());
    }
    let template = spec.task_template.get_or_insert_default();
    if update.force {
        template.force_update = Some(template.force_update.unwrap_or(0) + 1);
    }
    let container = template.container_spec.get_or_insert_default();
    if let Some(image) = &update.image {
        container.image = Some(image.clone());
    }
    if let Some(args) = &update.args {
        container.args = Some(words(args)?);
    }
    if !update.container_label_add.is_empty() || !update.container_label_rm.is_empty() {
        let labels = container.labels.get_or_insert_default();
        labels.extend(pairs(&update.container_label_add));
        labels.retain(|key, _| !update.container_label_rm.contains(key));
    }
    if !update.env_add.is_empty() || !update.env_rm.is_empty() {
        let key = |e: &str| e.split('=').next().unwrap_or_default().to_owned();
        let added = environment::set_variables(&update.env_add);
        let env = container.env.get_or_insert_default();
        env.retain(|e| !update.env_rm.contains(&key(e)) && !added.iter().any(|a| key(a) == key(e)));
        env.extend(added);
    }
    if !update.network_add.is_empty() || !update.network_rm.is_empty() {
        update_networks(template.networks.get_or_insert_default(), update, networks)?;
    }
    if !update.constraint_add.is_empty() || !update.constraint_rm.is_empty() {
        let constraints = placement(spec).constraints.get_or_insert_default();
        constraints.retain(|c| !update.constraint_rm.contains(c));
        constraints.extend(update.constraint_add.iter().cloned());
    }
    if !update.placement_pref_add.is_empty() || !update.placement_pref_rm.is_empty() {
        let removed: Vec<_> =
            update.placement_pref_rm.iter().map(|p| preference(p)).collect::<Parsed<_>>()?;
        let added: Vec<_> =
            update.placement_pref_add.iter().map(|p| preference(p)).collect::<Parsed<_>>()?;
        let preferences = placement(spec).preferences.get_or_insert_default();
        preferences.retain(|p| !removed.contains(p));
        preferences.extend(added);
    }
    if !update.generic_resource_add.is_empty() || !update.generic_resource_rm.is_empty() {
        generic_resources(spec, &update.generic_resource_add, &update.generic_resource_rm)?;
    }
    let template = spec.task_template.get_or_insert_default();
    containers::update(template.container_spec.get_or_insert_default(), &update.container)?;
    update_ports(spec, update)?;
    apply_settings(spec, &update.settings)
}

/// Names of the networks that the flags add or remove.
pub(crate) fn networks(update: &ServiceUpdate) -> Parsed<Vec<String>> {
    let mut names = update.network_rm.clone();
    for added in &update.network_add {
        names.extend(network(added)?.target);
    }
    Ok(names)
}

/// Removes the networks that the flags name, then adds the new ones. Services have their ids.
fn update_networks(
    present: &mut Vec<docker::NetworkAttachmentConfig>,
    update: &ServiceUpdate,
    ids: &BTreeMap<String, String>,
) -> Parsed<()> {
    let removed: Vec<&String> =
        update.network_rm.iter().map(|name| ids.get(name).unwrap_or(name)).collect();
    present.retain(|network| network.target.as_ref().is_none_or(|id| !removed.contains(&id)));
    for text in &update.network_add {
        let mut added = network(text)?;
        let name = added.target.unwrap_or_default();
        let id = ids.get(&name).unwrap_or(&name).clone();
        if present.iter().any(|network| network.target.as_ref() == Some(&id)) {
            return Err(format!("service is already attached to network {name}"));
        }
        added.target = Some(id);
        present.push(added);
    }
    Ok(())
}

fn update_ports(spec: &mut docker::ServiceSpec, update: &ServiceUpdate) -> Parsed<()> {
    if update.publish_add.is_empty() && update.publish_rm.is_empty() {
        return Ok(());
    }
    let present = spec.endpoint_spec.get_or_insert_default().ports.get_or_insert_default();
    // Ranges have thousands of ports, so these are compared by sets.
    let target =
        |port: &docker::EndpointPortConfig| (port.target_port, port.protocol, port.publish_mode);
    for removed in &update.publish_rm {
        let removed: BTreeSet<_> = ports(removed)?.iter().map(|(port, _)| target(port)).collect();
        present.retain(|port| !removed.contains(&target(port)));
    }
    // A target port may have several published ones.
    let key =
        |port: &docker::EndpointPortConfig| (target(port), port.published_port, port.name.clone());
    let mut known: BTreeSet<_> = present.iter().map(key).collect();
    // A label that this command sets is the user's own, and the daemon checks it.
    let sets_label = pairs(&update.label_add).contains_key(PUBLISH_ADDRESSES_LABEL);
    if !update.publish_rm.is_empty() && !sets_label {
        publishing::forget_removed(spec);
    }
    let mut added =
        update.publish_add.iter().map(|p| ports(p)).collect::<Parsed<Vec<_>>>()?.concat();
    let label = PortAddresses::of(spec).ok().filter(|_| !sets_label).unwrap_or_default();
    let mut open =
        added.iter().filter(|(_, at)| at.is_none()).map(|(port, _)| publishing::numbers(port));
    if let Some(port) = open.find(|port| label.at(*port).is_some()) {
        return Err(format!(
            "target port {} is published at specific addresses: to open it on all addresses, also \
             remove it with --publish-rm",
            port.target
        ));
    }
    added.retain(|(port, at)| known.insert(key(port)) || at.is_some());
    Ok(publishing::add(spec, added)?)
}

/// Applies the flags that both commands have.
fn apply_settings(spec: &mut docker::ServiceSpec, s: &ServiceSettings) -> Parsed<()> {
    containers::privileges(spec, s);
    if let Some(replicas) = s.replicas {
        let mode = spec.mode.get_or_insert_default();
        let Some(replicated) = &mut mode.replicated else {
            return Err("replicas can only be used with replicated mode".to_owned());
        };
        replicated.replicas = Some(replicas);
    }
    if let Some(max) = s.replicas_max_per_node {
        placement(spec).max_replicas = Some(max);
    }
    if let Some(mode) = &s.endpoint_mode {
        spec.endpoint_spec.get_or_insert_default().mode = Some(match mode.as_str() {
            "dnsrr" => docker::EndpointSpecModeEnum::DNSRR,
            _ => docker::EndpointSpecModeEnum::VIP,
        });
    }
    update_config(spec, &s.update);
    rollback_config(spec, &s.rollback);
    let template = spec.task_template.get_or_insert_default();
    log_driver(template, &s.container);
    resources(template, s);
    restart(template, s);
    let container = template.container_spec.get_or_insert_default();
    container.stop_grace_period = s.stop_grace_period.or(container.stop_grace_period);
    apply_container_settings(container, &s.container)
}

fn apply_container_settings(
    container: &mut docker::TaskSpecContainerSpec,
    s: &ContainerSettings,
) -> Parsed<()> {
    if let Some(entrypoint) = &s.entrypoint {
        container.command = Some(words(entrypoint)?);
    }
    let put = |field: &mut Option<String>, value: &Option<String>| {
        if value.is_some() {
            field.clone_from(value);
        }
    };
    put(&mut container.hostname, &s.hostname);
    put(&mut container.user, &s.user);
    put(&mut container.dir, &s.workdir);
    put(&mut container.stop_signal, &s.stop_signal);
    container.init = s.init.or(container.init);
    container.oom_score_adj = s.oom_score_adj.or(container.oom_score_adj);
    if let Some(isolation) = &s.isolation {
        let isolation = isolation.to_lowercase().parse();
        container.isolation = Some(isolation.map_err(|_| "invalid isolation".to_owned())?);
    }
    container.read_only = s.read_only.or(container.read_only);
    container.tty = s.tty.or(container.tty);
    health(&mut container.health_check, s);
    Ok(())
}

fn placement(spec: &mut docker::ServiceSpec) -> &mut docker::TaskSpecPlacement {
    spec.task_template.get_or_insert_default().placement.get_or_insert_default()
}
