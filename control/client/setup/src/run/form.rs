//! `shoal init HOST...` and `shoal node add`.
use super::{
    Host, Options,
    join::{create, join},
    packages::Packages,
    parse_findings,
    prepare::Preparation,
    read_nodes, require_all, survey, survey_each,
    wait::Wait,
};
use crate::{
    Api, Problem, Role, SetupError,
    plan::{
        cluster::{Membership, Node, manager_count},
        network::Network,
    },
};
use serde_json::Value;
use shoal_model::Fault;

/// How hosts join.
#[derive(Debug)]
pub struct Joining {
    /// The body for `/swarm/join`, without the token and the managers.
    pub addresses: Value,
    /// Whether to open the cluster's ports in ufw or firewalld.
    pub open_firewall: bool,
}

/// Forms a cluster whose first hosts are the managers. `request` is the body for `/swarm/init`.
pub async fn init(
    options: &Options,
    joining: &Joining,
    managers: Option<usize>,
    request: &Value,
) -> Result<(), SetupError> {
    let managers = manager_count(managers, options.hosts.len())?;
    let network = Network::new(&joining.addresses, options.hosts.len())?;
    let hosts = survey(options).await?;
    let first = &hosts[0];
    let mut nodes = Vec::new();
    if first.membership.is_manager() {
        nodes = read_nodes(&first.remote).await.map_err(|problem| problem.reject(first.url()))?;
        // An interrupted run leaves no nodes other than the named hosts.
        let members = hosts.iter().filter(|host| host.membership != Membership::Outside).count();
        if members < nodes.len() && members < hosts.len() {
            return Err(Problem::OtherCluster.reject(first.url()));
        }
    }
    let preparation = Preparation {
        options,
        hosts: &hosts,
        nodes: &nodes,
        managers,
        packages: Packages::find(options, Some(first))?,
        ports: network.ports(request),
        network,
        open_firewall: joining.open_firewall,
    };
    preparation.run().await?;
    create(options, &first.remote, request).await.map_err(|problem| problem.stop(first.url()))?;
    join_hosts(options, joining, &hosts, &first.remote, managers).await?;
    (options.report)(&format!("The cluster is ready. Try `shoal -H {} status`.", first.url()));
    if let Some(user) = &first.facts.user_without_access {
        (options.report)(&format!(
            "First run `sudo usermod -aG docker {user}` on that host, because other commands do \
             not use sudo. The group is equivalent to root."
        ));
    }
    Ok(())
}

/// Adds hosts to the cluster of the manager that `client` talks to.
pub async fn add(
    options: &Options,
    joining: &Joining,
    role: Role,
    client: &dyn Api,
) -> Result<(), SetupError> {
    let network = Network::new(&joining.addresses, options.hosts.len())?;
    let mut urls = options.hosts.clone();
    if client.url().starts_with("ssh://") {
        urls.push(client.url().to_owned());
    }
    let mut results = survey_each(options, &urls).await?;
    // Root on the manager gives access to its package. Without sudo, the API alone is enough.
    let manager_host = match results.split_off(options.hosts.len()).pop() {
        Some(Ok(host)) => Some(host),
        None
        | Some(Err(Problem::NoRoot(_) | Problem::CommandsRejected(_) | Problem::NoPassword)) => {
            None
        }
        Some(Err(problem)) => return Err(problem.reject(client.url())),
    };
    let manager: &dyn Api = match &manager_host {
        Some(host) => &host.remote,
        None => client,
    };
    let no_manager =
        |problem: Problem| Problem::NoManager(problem.to_string()).reject(client.url());
    let swarm = manager.read("/swarm").await.map_err(no_manager)?;
    let nodes = read_nodes(manager).await.map_err(no_manager)?;
    let hosts = require_all(options, results)?;
    let managers = if role == Role::Manager { hosts.len() } else { 0 };
    let preparation = Preparation {
        options,
        hosts: &hosts,
        nodes: &nodes,
        managers,
        packages: Packages::find(options, manager_host.as_ref())?,
        ports: network.ports(&swarm),
        network,
        open_firewall: joining.open_firewall,
    };
    preparation.run().await?;
    join_hosts(options, joining, &hosts, manager, managers).await
}

/// Joins one host at a time, because each new manager changes the quorum.
async fn join_hosts(
    options: &Options,
    joining: &Joining,
    hosts: &[Host],
    manager: &dyn Api,
    managers: usize,
) -> Result<(), SetupError> {
    let mut joined = Vec::new();
    for (index, host) in hosts.iter().enumerate() {
        let role = if index < managers { Role::Manager } else { Role::Worker };
        let node = join(options, &host.remote, manager, role, &joining.addresses).await;
        let node = node.map_err(|problem| problem.stop(host.url()))?;
        let actual = if node.role == Role::Manager { "manager" } else { "worker" };
        options.say(host.url(), &format!("node {} is ready as a {actual}", node.name));
        if node.role != role {
            options.say(host.url(), "to change an existing node's role, use `shoal node update`");
        }
        joined.push(node);
    }
    if options.ignore_findings {
        return Ok(());
    }
    check_overlay(options, manager, &joined).await.map_err(|problem| problem.stop(manager.url()))
}

/// Tests the UDP paths of the new nodes, which needs running daemons at both ends.
async fn check_overlay(options: &Options, manager: &dyn Api, new: &[Node]) -> Result<(), Problem> {
    (options.report)("Testing the overlay network");
    let mut wait = Wait::new(options, manager.url());
    loop {
        let findings = parse_findings(wait.read(manager, "/shoal/status?probe=1").await?)?;
        // An overloaded node cannot tell whether its port is open.
        let faults = [Fault::PortBlocked, Fault::NodeOverloaded];
        let blocked = findings.iter().filter(|finding| faults.contains(&finding.fault));
        let mut lines = blocked.map(|it| format!("{}: {}; {}", it.object, it.what, it.remedy));
        let is_new = |word: &str| new.iter().any(|node| node.name == word);
        // A finding about many nodes does not name them all.
        let may_concern_new_node = |line: &String| {
            line.starts_with("cluster:") || line.split([' ', ',', ':', ';']).any(is_new)
        };
        match lines.find(may_concern_new_node) {
            Some(line) => wait.retry(line).await?,
            None => return Ok(()),
        }
    }
}
