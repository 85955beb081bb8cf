//! Rules in `DOCKER-USER`, which would stop to protect a port when it is moved.

use super::side::{Side, hostname};
use crate::{
    client::Client,
    commands::balancer::supported,
    error::{CliError, CliResult},
    text::escape,
};
use futures_util::future::join_all;
use shoal_labels::name;
use shoal_model::some_of;
use std::{collections::BTreeSet, fmt::Write as _};

/// Rules of one host that are shown. fail2ban may have added thousands.
const MAX_SHOWN: usize = 20;

const ADVICE: &str = concat!(
    "\
No packet of a port that Shoal publishes passes that chain. Replace each rule:
  who may reach a service   its labels ",
    name!(ALLOW_CLIENTS),
    " and ",
    name!(DENY_CLIENTS),
    "; add them in Docker,
                            and they move with the service
  clients that are blocked  `shoal ban ADDRESS`; in fail2ban's jails `banaction = shoal`
  who may reach a host      input rules of its firewall, for the published port
  what may leave            an internal network
Then repeat this command with --ignore-docker-user."
);

/// Fails if a host of Shoal's swarm has such rules. Prints which of Docker's hosts cannot be asked.
pub(super) async fn check(client: &Client, here: &Side, docker: &[Side]) -> CliResult<()> {
    let nodes = here.nodes.iter().chain(docker.iter().flat_map(|side| &side.nodes)).map(hostname);
    let daemons = docker.iter().chain([here]).map(|side| side.hostname.as_str());
    let hosts: BTreeSet<&str> = nodes.chain(daemons).collect();
    let asked = join_all(hosts.into_iter().map(|host| async move {
        let path = match host == here.hostname {
            true => "/shoal/docker-user-rules".to_owned(),
            false => format!("/shoal/nodes/{}/docker-user-rules", escape(host)),
        };
        (host, supported(client.get::<Vec<String>>(&path).await))
    }));
    let (mut found, mut unknown) = (String::new(), Vec::new());
    for (host, answer) in asked.await {
        let rules = answer.unwrap_or_else(|error| {
            unknown.push(format!("{host} ({error})"));
            Vec::new()
        });
        for rule in rules.iter().take(MAX_SHOWN) {
            let _ = writeln!(found, "  {host}: {rule}");
        }
        if rules.len() > MAX_SHOWN {
            let _ = writeln!(found, "  {host}: and {} more", rules.len() - MAX_SHOWN);
        }
    }
    if let Some(hosts) = some_of(unknown.iter()) {
        println!(
            "Note: the chain DOCKER-USER cannot be read on {hosts}. Its rules do not apply to \
             Shoal: check them with `iptables -S DOCKER-USER`."
        );
    }
    match found.is_empty() {
        true => Ok(()),
        false => Err(CliError::usage(format!(
            "nothing is moved, as these rules in DOCKER-USER would stop working:\n{found}{ADVICE}"
        ))),
    }
}
