//! `migrate`: moves the services of a Docker Swarm here, while they serve.
//!
//! | module | content |
//! |---|---|
//! | `side` | reads what a daemon and its swarm have |
//! | `plan` | compares both sides; pure |
//! | `service` | specifications of a service while it is moved; pure |
//! | `firewall` | stops at rules of Docker's firewall that would not apply any more |
//! | `change` | takes the steps of a plan |
//!
//! Each step is also right after an interruption: another run compares both sides again and does
//! what is left.

mod change;
mod firewall;
mod plan;
mod service;
mod side;

use crate::{
    args::{Connection, Migrate},
    client::Client,
    error::{CliError, CliResult},
};
use change::Changes;
use plan::{Options, Plan, Step};
use side::Side;
use std::time::Duration;

/// Moves services from Docker's daemons to the one of `client`.
pub(crate) async fn run(client: &Client, migrate: Migrate) -> CliResult<()> {
    let mut here = Side::read(client).await?;
    here.read_node_volumes(client).await;
    let (mut clients, mut daemons) = (Vec::new(), Vec::new());
    for host in &migrate.from {
        let client = docker(host, client)?;
        let side = Side::read(&client).await?;
        if side.id == here.id {
            return Err(CliError::usage(format!(
                "{host} is the daemon to move to: specify Docker's with --from, and Shoal's with \
                 --host"
            )));
        }
        clients.push(client);
        daemons.push(side);
    }
    let options = Options {
        names: migrate.names,
        secrets: migrate.secrets.into_iter().collect(),
        keep_running: migrate.keep_running,
    };
    let plan = plan::plan(&daemons, &here, &options);
    // Before the steps, as some warn of what the steps do.
    for note in &plan.notes {
        println!("Note: {note}.");
    }
    if migrate.dry_run {
        for step in &plan.steps {
            println!("would {step}");
        }
    }
    if !migrate.ignore_docker_user && !plan.steps.is_empty() {
        firewall::check(client, &here, &daemons).await?;
    }
    if migrate.dry_run {
        return finish(&plan, 0);
    }
    let timeout = Duration::from_nanos(u64::try_from(migrate.timeout).unwrap_or(0));
    let changes = Changes { here: client, docker: &clients, timeout };
    let mut failed: Vec<&Step> = Vec::new();
    for step in &plan.steps {
        println!("{step}");
        let needed = match step {
            Step::Service(moved) => failed.iter().find(|earlier| moved.needs(earlier)),
            _ => None,
        };
        let done = match needed {
            Some(earlier) => Err(format!("skipped, as it needs a step that failed: {earlier}")),
            None => changes.make(step).await.map_err(|error| format!("failed: {error}")),
        };
        if let Err(reason) = done {
            eprintln!("  {reason}");
            failed.push(step);
        }
    }
    finish(&plan, failed.len())
}

/// A client for requests without an API version: Docker's daemons answer with their newest.
fn docker(host: &str, own: &Client) -> CliResult<Client> {
    let flags = Connection { host: Some(with_socket(host)), ..Connection::default() };
    Ok(Client::new(&flags, own.settings().clone(), own.program_version())?.without_version())
}

/// Adds Docker's socket to a host that is reached by SSH. Shoal's would be the default there.
fn with_socket(host: &str) -> String {
    match host.strip_prefix("ssh://").map(|name| name.trim_end_matches('/')) {
        Some(name) if !name.contains('/') => format!("ssh://{name}/var/run/docker.sock"),
        _ => host.to_owned(),
    }
}

/// Prints what is left to do, and fails if there is anything.
fn finish(plan: &Plan, failed: usize) -> CliResult<()> {
    if plan.steps.is_empty() && plan.left.is_empty() {
        println!("There is nothing to move.");
    }
    for left in &plan.left {
        eprintln!("Not moved: {left}.");
    }
    match (failed, plan.left.len()) {
        (0, 0) => Ok(()),
        (0, _) => Err(CliError::Silent(1)),
        _ => Err(CliError::usage(format!(
            "{failed} of {} steps failed: fix the causes and run the command again",
            plan.steps.len()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_behind_ssh_is_asked_for_dockers_daemon() {
        let with_docker = "ssh://me@h:22/var/run/docker.sock";
        for host in ["ssh://me@h:22", "ssh://me@h:22/", with_docker] {
            assert_eq!(with_socket(host), with_docker);
        }
        assert_eq!(with_socket("tcp://h"), "tcp://h");
    }
}
