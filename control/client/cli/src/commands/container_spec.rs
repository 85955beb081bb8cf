//! The request for a container, from the flags of `run` and `create`. Pure but for the files and
//! the environment that some flags name.

mod devices;
mod networks;
mod ports;
mod resources;
mod security;
#[cfg(test)]
mod tests;
mod volumes;

pub(crate) use resources::resources;

use super::{
    Parsed, pairs,
    values::{capabilities, environment, extra_host, health, mount, ulimit},
};
use crate::args::ContainerOptions;
use shoal_model::docker;
use std::collections::HashMap;

/// A list, or nothing.
fn some(list: &[String]) -> Option<Vec<String>> {
    Some(list.to_vec()).filter(|list| !list.is_empty())
}

/// The request for a container. `proxies` are variables that it gets unless a flag sets them.
pub(crate) fn from_flags(
    options: &ContainerOptions,
    proxies: &[(String, String)],
) -> Parsed<docker::ContainerCreateBody> {
    let (lists, settings) = (&options.lists, &options.settings);
    let mut env = lists.env.clone();
    for (name, value) in proxies {
        if !env.iter().any(|entry| entry.split('=').next() == Some(name.as_str())) {
            env.push(format!("{name}={value}"));
        }
    }
    let mut labels = Vec::new();
    for file in &options.label_file {
        labels.extend(environment::lines(file)?.into_iter().filter(|line| line.contains('=')));
    }
    labels.extend(options.label.iter().cloned());
    let attached = |stream: &str| options.attach.iter().any(|a| a.eq_ignore_ascii_case(stream));
    let input = options.interactive || attached("stdin");
    let (exposed, port_bindings) = ports::ports(&lists.publish, &options.network.expose)?;
    let (binds, volumes) = volumes::volumes(&options.volume)?;
    let (network_mode, endpoints) = networks::networks(&lists.network, &options.network)?;
    let mut healthcheck = None;
    health(&mut healthcheck, settings);
    let mut host = docker::HostConfig {
        annotations: Some(pairs(&options.annotation)).filter(|all| !all.is_empty()),
        auto_remove: Some(options.rm),
        binds: Some(binds).filter(|binds| !binds.is_empty()),
        cap_add: some(&capabilities(&lists.cap_add)),
        cap_drop: some(&capabilities(&lists.cap_drop)),
        dns: some(&lists.dns),
        dns_options: some(&lists.dns_option),
        dns_search: some(&lists.dns_search),
        extra_hosts: some(&extra_hosts(&options.network.add_host)?),
        init: settings.init,
        isolation: settings.isolation.as_deref().map(parse("--isolation")).transpose()?,
        links: some(&options.network.link),
        log_config: Some(log_config(settings.log_driver.as_ref(), &settings.log_opt)?),
        mounts: Some(lists.mount.iter().map(|m| mount(m)).collect::<Parsed<Vec<_>>>()?)
            .filter(|mounts| !mounts.is_empty()),
        network_mode: Some(network_mode),
        oom_score_adj: settings.oom_score_adj,
        port_bindings: Some(port_bindings),
        publish_all_ports: Some(options.network.publish_all),
        readonly_rootfs: settings.read_only,
        runtime: options.runtime.clone(),
        storage_opt: storage_options(&options.storage_opt)?,
        sysctls: Some(pairs(&lists.sysctl)).filter(|all| !all.is_empty()),
        tmpfs: Some(volumes::tmpfs(&options.tmpfs)).filter(|all| !all.is_empty()),
        volume_driver: options.volume_driver.clone(),
        volumes_from: some(&options.volumes_from),
        ..resources(&options.resources)?
    };
    if host.restart_policy.is_none() {
        host.restart_policy = Some(docker::RestartPolicy {
            name: Some(docker::RestartPolicyNameEnum::NO),
            maximum_retry_count: None,
        });
    }
    // Docker sends the values of these also if no flag sets them.
    host.pids_limit = host.pids_limit.or(Some(0));
    host.ulimits = ulimits(&lists.ulimit)?;
    devices::devices(&mut host, &options.devices)?;
    security::isolation(&mut host, &options.isolation)?;
    if options.rm && host.restart_policy.as_ref().is_some_and(|policy| !is_none(policy)) {
        return Err("conflicting options: cannot specify both --restart and --rm".to_owned());
    }
    Ok(docker::ContainerCreateBody {
        attach_stdin: Some(input),
        attach_stdout: Some(options.attach.is_empty() || attached("stdout")),
        attach_stderr: Some(options.attach.is_empty() || attached("stderr")),
        cmd: some(options.image.command()),
        domainname: options.domainname.clone(),
        // An empty one resets the image's.
        entrypoint: settings.entrypoint.clone().map(|entrypoint| vec![entrypoint]),
        env: environment::variables(&lists.env_file, &env)?,
        exposed_ports: Some(exposed).filter(|ports| !ports.is_empty()),
        healthcheck,
        host_config: Some(host),
        hostname: settings.hostname.clone(),
        image: Some(options.image.image().to_owned()),
        labels: Some(pairs(&labels)),
        networking_config: Some(docker::NetworkingConfig { endpoints_config: Some(endpoints) }),
        open_stdin: Some(options.interactive),
        // The input ends with the client that it is from.
        stdin_once: Some(options.interactive && input),
        stop_signal: settings.stop_signal.clone(),
        stop_timeout: options.stop_timeout,
        tty: settings.tty,
        user: settings.user.clone(),
        volumes: Some(volumes).filter(|volumes| !volumes.is_empty()),
        working_dir: settings.workdir.clone(),
        ..Default::default()
    })
}

/// Parses a word that the API has an enumeration for.
fn parse<T: std::str::FromStr>(flag: &str) -> impl Fn(&str) -> Parsed<T> {
    move |text| text.to_lowercase().parse().map_err(|_| format!("{flag}: invalid value {text:?}"))
}

fn extra_hosts(flags: &[String]) -> Parsed<Vec<String>> {
    let one = |text: &String| extra_host(text).map(|(name, address)| format!("{name}:{address}"));
    flags.iter().map(one).collect()
}

fn log_config(driver: Option<&String>, options: &[String]) -> Parsed<docker::HostConfigLogConfig> {
    if driver.is_some_and(|driver| driver == "none") && !options.is_empty() {
        return Err("invalid logging opts for driver none".to_owned());
    }
    let config = Some(pairs(options)).filter(|options| !options.is_empty());
    Ok(docker::HostConfigLogConfig { typ: driver.cloned(), config })
}

fn storage_options(flags: &[String]) -> Parsed<Option<HashMap<String, String>>> {
    match flags.iter().all(|flag| flag.contains('=')) {
        true => Ok(Some(pairs(flags)).filter(|options| !options.is_empty())),
        false => Err("invalid storage option".to_owned()),
    }
}

/// By name; the last flag of each counts.
fn ulimits(flags: &[String]) -> Parsed<Option<Vec<docker::ResourcesUlimits>>> {
    let mut all: Vec<docker::ResourcesUlimits> = Vec::new();
    for flag in flags {
        let limit = ulimit(flag)?;
        all.retain(|other| other.name != limit.name);
        all.push(limit);
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(Some(all).filter(|all| !all.is_empty()))
}

fn is_none(policy: &docker::RestartPolicy) -> bool {
    use docker::RestartPolicyNameEnum::{EMPTY, NO};
    matches!(policy.name, None | Some(EMPTY | NO))
}
