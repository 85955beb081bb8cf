//! Flags of the daemon for containers that have no such settings of their own.
use anyhow::{Context, Error, Result};
use clap::Args;
use shoal_containers::{ContainerDefaults, DnsDefaults, LogConfig, Ulimit};
use std::{collections::BTreeMap, net::IpAddr};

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
}

impl ContainerArguments {
    pub(crate) fn defaults(&self) -> Result<ContainerDefaults> {
        let option = |text: &String| {
            let (key, value) = text.split_once('=')?;
            Some((key.to_owned(), value.to_owned()))
        };
        let options: Option<BTreeMap<_, _>> = self.log_options.iter().map(option).collect();
        let options = options.context("invalid --log-opt: want KEY=VALUE")?;
        let given = |words: &[String]| words.iter().filter(|w| !w.is_empty()).cloned().collect();
        Ok(ContainerDefaults {
            log: LogConfig::parse(&self.log_driver, options).map_err(Error::msg)?,
            ulimits: self.ulimits.clone(),
            init: self.init,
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
        word if word.contains(char::is_whitespace) => Err("want one word for each entry"),
        word => Ok(word.to_owned()),
    }
}
