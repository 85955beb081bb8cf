//! `shoal upgrade`.
use super::{
    Host, Options, none_of, packages::Packages, parse_findings, read_nodes, survey, wait::Wait,
};
use crate::{
    Api, Problem, Role, SetupError,
    plan::{
        cluster::{Membership, Node},
        package::{Package, choose},
        text,
        upgrade::{Health, Service, check_quorum, check_step, is_needed, outdated, position},
        version::Version,
    },
    remote::Remote,
};
use serde_json::Value;
use std::{net::SocketAddr, time::Duration};
use tokio::time::sleep;

const BACKUP: &str = "/var/backups/shoal-before-upgrade.backup";
/// Time for a restarted node to report tasks that it has lost.
const SETTLE: Duration = Duration::from_secs(3);

struct Step<'a> {
    host: &'a Host,
    node: &'a Node,
    package: &'a Package,
}

/// Upgrades the hosts one at a time. `client` is used only if none of them is a manager.
pub async fn upgrade(options: &Options, client: &dyn Api) -> Result<(), SetupError> {
    let mut hosts = survey(options).await?;
    unlock_interrupted(options, &mut hosts, client).await?;
    if let Some(host) = hosts.iter().find(|host| host.membership == Membership::Outside) {
        // After a failed installation, the survey tolerates a daemon that is down.
        let problem = match host.facts.binary {
            Some(_) => host.remote.membership().await.err(),
            None => None,
        };
        return Err(problem.unwrap_or(Problem::NotAMember).reject(host.url()));
    }
    let manager_host = hosts.iter().find(|host| host.membership.is_manager());
    let manager = choose_manager(&hosts, client);
    let before = read_health(manager).await;
    let before = before.map_err(|it| Problem::NoManager(it.to_string()).reject(manager.url()))?;
    let packages = Packages::find(options, manager_host)?;
    let steps = plan(options, &hosts, &before.nodes, &packages.available)?;

    // Problems from before are not tolerated by default. Otherwise, repeating a command that
    // stopped at a broken node would break the next one.
    let tolerated = if options.ignore_findings { before.clone() } else { Health::default() };
    if let Some(reason) = before.regression(&Health::default()) {
        let next = if options.ignore_findings {
            "Continuing anyway."
        } else {
            "Waiting for it to recover. To upgrade anyway, add --ignore-findings."
        };
        (options.report)(&format!("The cluster is not healthy: {reason}. {next}"));
    }
    let rollout = Rollout { options, manager, packages: &packages, tolerated };
    let stop = |problem: Problem| problem.stop(manager.url());
    let mut nodes = rollout.wait_for_health(manager.url(), None).await.map_err(stop)?;
    // A repeated run keeps the backup from before the first node was upgraded.
    if steps.len() == hosts.len()
        && let Some(host) = manager_host
    {
        host.remote.back_up(BACKUP).await.map_err(stop)?;
        options.say(host.url(), &format!("saved the cluster's state in {BACKUP}"));
    } else if !steps.is_empty() {
        let reason = match manager_host {
            Some(_) => "some of these nodes are already upgraded",
            None => "none of these nodes is a manager",
        };
        (options.report)(&format!("Not taking a new backup, because {reason}."));
    }
    for step in &steps {
        nodes = rollout.run(step, &nodes).await.map_err(|problem| problem.stop(step.host.url()))?;
    }

    let named = hosts.iter().filter_map(|host| host.membership.find(&nodes).ok());
    let current: Vec<Version> = named.filter_map(|node| node.version.clone()).collect();
    let remaining = outdated(&nodes, &current);
    if !remaining.is_empty() {
        return Err(SetupError::Incomplete(remaining.join(", ")));
    }
    (options.report)(&format!("All nodes are up to date ({} upgraded).", steps.len()));
    Ok(())
}

fn choose_manager<'a>(hosts: &'a [Host], client: &'a dyn Api) -> &'a dyn Api {
    match hosts.iter().find(|host| host.membership.is_manager()) {
        Some(host) => &host.remote,
        None => client,
    }
}

/// Checks all hosts, and returns the ones to upgrade in order.
fn plan<'a>(
    options: &Options,
    hosts: &'a [Host],
    nodes: &'a [Node],
    packages: &'a [Package],
) -> Result<Vec<Step<'a>>, SetupError> {
    let check = |host: &'a Host| -> Result<Option<Step<'a>>, Problem> {
        let node = host.membership.find(nodes)?;
        let package = choose(packages, &host.facts, None)?;
        if !is_needed(&host.facts, node, &package.version)? {
            let message = format!("already runs {}, the newest package found for it", package.name);
            options.say(host.url(), &message);
            return Ok(None);
        }
        check_step(&host.facts, nodes, &package.version)?;
        match host.facts.obstacles(package).pop() {
            Some(problem) => Err(problem),
            None => Ok(Some(Step { host, node, package })),
        }
    };
    let newest = packages.iter().map(|package| &package.version).max_by(|a, b| a.compare(b));
    let mut steps: Vec<Step<'a>> = Vec::new();
    let mut errors = Vec::new();
    for host in hosts {
        // An old package for one architecture must not make its hosts look up to date.
        if let Some(newest) = newest
            && let Ok(package) = choose(packages, &host.facts, None)
            && package.version.compare(newest).is_lt()
        {
            let needed = format!("a file like {} with version {newest}", package.name);
            errors.push(Problem::NoPackage(needed).on(host.url()));
            continue;
        }
        match check(host) {
            Ok(step) => steps.extend(step),
            Err(problem) => errors.push(problem.on(host.url())),
        }
    }
    none_of(errors).map_err(SetupError::Rejected)?;
    steps.sort_by_key(|step| position(step.node));
    Ok(steps)
}

struct Rollout<'a> {
    options: &'a Options,
    manager: &'a dyn Api,
    packages: &'a Packages<'a>,
    tolerated: Health,
}

impl Rollout<'_> {
    /// Upgrades one node. Returns the cluster's nodes once it is healthy again.
    async fn run(&self, step: &Step<'_>, nodes: &[Node]) -> Result<Vec<Node>, Problem> {
        let url = step.host.url();
        check_quorum(nodes, step.node)?;
        // Read now, because the restart may lock the only manager that knows the key.
        let key = match step.node.role {
            Role::Manager => {
                Wait::new(self.options, url).read(self.manager, "/swarm/unlockkey").await?
            }
            Role::Worker => Value::Null,
        };
        let version = self.packages.install(step.host, step.package).await?;
        resume(self.options, &step.host.remote, &key).await?;
        let expected = Node { version: Some(version), ..step.node.clone() };
        self.wait_for_health(url, Some(&expected)).await?;
        sleep(SETTLE).await;
        let nodes = self.wait_for_health(url, Some(&expected)).await?;
        self.options.say(url, &format!("node {} is upgraded and ready", expected.name));
        Ok(nodes)
    }

    async fn wait_for_health(
        &self,
        url: &str,
        expected: Option<&Node>,
    ) -> Result<Vec<Node>, Problem> {
        let is_missing = |nodes: &[Node]| {
            expected.is_some_and(|new| {
                !nodes.iter().any(|it| it.id == new.id && it.version == new.version && it.is_up)
            })
        };
        let mut wait = Wait::new(self.options, url);
        loop {
            let reason = match read_health(self.manager).await {
                Ok(health) if is_missing(&health.nodes) => {
                    "the node is not ready with the new version".to_owned()
                }
                Ok(health) => match health.regression(&self.tolerated) {
                    Some(reason) => reason,
                    None => return Ok(health.nodes),
                },
                Err(problem) => problem.on(self.manager.url()).to_string(),
            };
            wait.retry(reason).await?;
        }
    }
}

async fn read_health(manager: &dyn Api) -> Result<Health, Problem> {
    Ok(Health {
        nodes: read_nodes(manager).await?,
        services: Service::parse_list(&manager.read("/services?status=true").await?),
        findings: parse_findings(manager.read("/shoal/status").await?)?,
    })
}

/// Waits until a restarted daemon is a member again. `key` is the response of `/swarm/unlockkey`.
async fn resume(options: &Options, host: &Remote, key: &Value) -> Result<Membership, Problem> {
    let mut wait = Wait::new(options, host.url());
    loop {
        let reason = match host.membership().await {
            Ok(member @ Membership::Member { .. }) => return Ok(member),
            Ok(Membership::Locked) if text(key, "/UnlockKey").is_empty() => {
                return Err(Problem::Locked);
            }
            Ok(Membership::Locked) => {
                options.say(host.url(), "unlocking the manager");
                host.post("/swarm/unlock", key).await?;
                "the manager is starting".to_owned()
            }
            Ok(_) => "the node has not rejoined the cluster".to_owned(),
            Err(problem) => problem.to_string(),
        };
        wait.retry(reason).await?;
    }
}

/// Unlocks managers that an interrupted run has restarted, with the key from another manager.
async fn unlock_interrupted(
    options: &Options,
    hosts: &mut [Host],
    client: &dyn Api,
) -> Result<(), SetupError> {
    if hosts.iter().all(|host| host.membership != Membership::Locked) {
        return Ok(());
    }
    // Without a quorum these requests fail, and the user has to unlock the manager.
    let manager = choose_manager(hosts, client);
    let nodes = read_nodes(manager).await.unwrap_or_default();
    let key = manager.read("/swarm/unlockkey").await.unwrap_or_default();
    for host in hosts.iter_mut().filter(|host| host.membership == Membership::Locked) {
        // A locked host has no node ID. Its address keeps the key from going to another cluster.
        let is_missing_manager = nodes.iter().filter(|node| !node.is_up).any(|node| {
            let address = node.manager_address.parse::<SocketAddr>();
            address.is_ok_and(|it| host.facts.addresses.iter().any(|own| own.ip == it.ip()))
        });
        if !is_missing_manager {
            return Err(Problem::Locked.stop(host.url()));
        }
        let resumed = resume(options, &host.remote, &key).await;
        host.membership = resumed.map_err(|problem| problem.stop(host.url()))?;
    }
    Ok(())
}
