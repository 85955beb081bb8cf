//! Flags of the daemon for containers that have no such settings of their own.
use anyhow::{Context, Error, Result};
use clap::Args;
use shoal_containers::{ContainerDefaults, DnsDefaults, LogConfig, Seccomp, Ulimit};
use shoal_options::parse_size;
use std::{collections::BTreeMap, fs, net::IpAddr};

/// Defaults of containers.
#[derive(Args, Debug)]
pub(crate) struct ContainerArguments {
    /// DNS server for containers on all networks, instead of the host's
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub(crate) dns: Vec<IpAddr>,
    /// DNS search domain for containers, instead of the host's; . for none
    #[arg(long, value_name = "DOMAIN", value_parser = word)]
    dns_search: Vec<String>,
    /// Option in resolv.conf of containers, instead of the host's
    #[arg(long = "dns-opt", value_name = "OPTION", value_parser = word)]
    dns_options: Vec<String>,
    /// Default driver for container logs
    #[arg(long, value_name = "DRIVER", default_value = "json-file")]
    log_driver: String,
    /// Default log driver options for containers
    #[arg(long = "log-opt", value_name = "KEY=VALUE")]
    log_options: Vec<String>,
    /// Default ulimits for containers
    #[arg(long = "default-ulimit", value_name = "NAME=SOFT[:HARD]")]
    ulimits: Vec<Ulimit>,
    /// Run an init in the container to forward signals and reap processes
    #[arg(long)]
    init: bool,
    /// Default cgroup namespace of containers
    #[arg(long, value_name = "MODE", value_parser = ["private", "host"])]
    default_cgroupns_mode: Option<String>,
    /// Default IPC namespace of containers: whether others may join it
    #[arg(long, value_name = "MODE", value_parser = ["private", "shareable"])]
    default_ipc_mode: Option<String>,
    /// Default size of /dev/shm in containers, instead of 64m
    #[arg(long, value_name = "SIZE", value_parser = size)]
    default_shm_size: Option<i64>,
    /// Set no-new-privileges by default for new containers
    #[arg(long)]
    no_new_privileges: bool,
    /// Default seccomp profile of containers: a file, builtin or unconfined
    #[arg(long, value_name = "PROFILE")]
    seccomp_profile: Option<String>,
}

impl ContainerArguments {
    pub(crate) fn defaults(&self) -> Result<ContainerDefaults> {
        let option = |text: &String| {
            let (key, value) = text.split_once('=')?;
            Some((key.to_owned(), value.to_owned()))
        };
        let options: Option<BTreeMap<_, _>> = self.log_options.iter().map(option).collect();
        let options = options.context("invalid --log-opt: expected KEY=VALUE")?;
        let given = |words: &[String]| words.iter().filter(|w| !w.is_empty()).cloned().collect();
        let name = self.seccomp_profile.as_deref().filter(|name| !["", "builtin"].contains(name));
        Ok(ContainerDefaults {
            host_cgroupns: self.default_cgroupns_mode.as_deref() == Some("host"),
            shareable_ipc: self.default_ipc_mode.as_deref() == Some("shareable"),
            shm_size: self.default_shm_size,
            no_new_privileges: self.no_new_privileges,
            seccomp: name.map_or(Ok(Seccomp::Default), seccomp)?,
            seccomp_name: name.map(str::to_owned),
            log: LogConfig::parse(&self.log_driver, options).map_err(Error::msg)?,
            ulimits: self.ulimits.clone(),
            init: self.init,
            allowed_to_tasks: Vec::new(),
            dns: DnsDefaults {
                servers: self.dns.iter().map(IpAddr::to_string).collect(),
                search: given(&self.dns_search),
                options: given(&self.dns_options),
            },
        })
    }
}

/// Reads a word of a line in `resolv.conf`.
fn word(text: &str) -> Result<String, &'static str> {
    match text.trim() {
        word if word.contains(char::is_whitespace) => Err("expected one word for each entry"),
        word => Ok(word.to_owned()),
    }
}

fn size(text: &str) -> Result<i64, &'static str> {
    let bytes = parse_size(text.trim(), 1024.0).and_then(|bytes| i64::try_from(bytes).ok());
    bytes.ok_or("expected a size such as 128m")
}

fn seccomp(name: &str) -> Result<Seccomp> {
    if name == "unconfined" {
        return Ok(Seccomp::Unconfined);
    }
    let profile = fs::read(name).map_err(Error::from).and_then(|text| {
        Seccomp::parse(text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&text)).map_err(Error::msg)
    });
    profile.with_context(|| format!("opening seccomp profile ({name}) failed"))
}
