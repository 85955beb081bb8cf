//! Makes one prepared host a node.
use super::{Options, parse_findings, read_nodes, wait::Wait};
use crate::{
    Api, Problem, Role,
    plan::{
        cluster::{Membership, Node},
        text,
    },
    remote::Remote,
};
use serde_json::Value;
use shoal_model::{Fault, Severity};

/// A busy manager can miss the short deadline of a host check.
const CHECK_ATTEMPTS: usize = 3;

/// Creates the cluster, unless an earlier run has.
pub(super) async fn create(
    options: &Options,
    host: &Remote,
    request: &Value,
) -> Result<(), Problem> {
    if host.membership().await? == Membership::Outside {
        check(options, host, request).await?;
        options.say(host.url(), "creating the cluster");
        host.post("/swarm/init", request).await?;
    } else {
        options.say(host.url(), "the cluster already exists and keeps its settings");
    }
    // Printed now, because the manager needs the key even if a later step fails.
    if request["AutoLockManagers"].as_bool() == Some(true) {
        let response = Wait::new(options, host.url()).read(host, "/swarm/unlockkey").await?;
        let key = text(&response, "/UnlockKey");
        if !key.is_empty() {
            (options.report)(&format!(
                "Store this key in a password manager. `shoal swarm unlock` needs it after every \
                 restart of a manager:\n\n    {key}\n"
            ));
        }
    }
    Ok(())
}

/// Joins the host unless it is a member, and waits until it is ready.
pub(super) async fn join(
    options: &Options,
    host: &Remote,
    manager: &dyn Api,
    role: Role,
    addresses: &Value,
) -> Result<Node, Problem> {
    let mut wait = Wait::new(options, host.url());
    if host.membership().await? == Membership::Outside {
        let request = loop {
            match join_request(manager, role, addresses).await {
                Ok(request) => break request,
                Err(problem) => wait.retry(problem.on(manager.url()).to_string()).await?,
            }
        };
        check(options, host, &request).await?;
        options.say(host.url(), "joining the cluster");
        // A slow join returns an error, but continues in the background.
        if let Err(problem) = host.post("/swarm/join", &request).await
            && host.membership().await? == Membership::Outside
        {
            return Err(problem);
        }
    }
    loop {
        let reason = match host.membership().await? {
            Membership::Outside => {
                let output = "See `journalctl -u shoal` on the host.".to_owned();
                return Err(Problem::Failed { action: "join the cluster", output });
            }
            Membership::Joining { error } => format!("the host has not joined yet. {error}"),
            member => match read_nodes(manager).await {
                Ok(nodes) => match member.find(&nodes) {
                    Ok(node) if node.is_up => return Ok(node.clone()),
                    _ => "the node is not ready".to_owned(),
                },
                Err(problem) => problem.on(manager.url()).to_string(),
            },
        };
        wait.retry(reason).await?;
    }
}

async fn join_request(manager: &dyn Api, role: Role, addresses: &Value) -> Result<Value, Problem> {
    let swarm = manager.read("/swarm").await?;
    let nodes = read_nodes(manager).await?;
    let managers = nodes.into_iter().filter(Node::is_working_manager);
    let managers: Vec<String> = managers.map(|node| node.manager_address).collect();
    if managers.is_empty() {
        return Err(Problem::Api("no manager is ready".to_owned()));
    }
    let token = match role {
        Role::Worker => text(&swarm, "/JoinTokens/Worker"),
        Role::Manager => text(&swarm, "/JoinTokens/Manager"),
    };
    let mut request = addresses.clone();
    request["JoinToken"] = token.into();
    request["RemoteAddrs"] = managers.into();
    Ok(request)
}

/// Runs the daemon's own host check, as `shoal init` and `shoal join` do locally.
async fn check(options: &Options, host: &Remote, request: &Value) -> Result<(), Problem> {
    let mut findings = Vec::new();
    for _ in 0..CHECK_ATTEMPTS {
        let status = host.post("/shoal/host-check", request).await?;
        findings = parse_findings(status)?;
        if findings.iter().all(|finding| finding.fault != Fault::ManagersUnreachable) {
            break;
        }
    }
    let mut critical = Vec::new();
    for finding in findings {
        let line = format!("{}: {}; {}", finding.severity.as_str(), finding.what, finding.remedy);
        if finding.severity == Severity::Critical && !options.ignore_findings {
            critical.push(line);
        } else {
            options.say(host.url(), &line);
        }
    }
    if critical.is_empty() { Ok(()) } else { Err(Problem::Findings(critical.join("\n"))) }
}
