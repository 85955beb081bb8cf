//! What a node knows without the cluster: on a worker, on a host in no cluster, on a locked
//! manager, and on a manager without a leader.
use super::{OwnCopies, finding, plural, reports};
use shoal_model::{ClusterStatus, Fault, Finding, NodeHealth, Severity, Timestamp};

/// A node's membership in a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OwnMembership {
    /// In no cluster.
    None,
    /// It tries to join one.
    Joining,
    /// A manager that waits for its unlock key.
    Locked,
    /// A member whose daemon could not resume the membership, for example since a file is damaged.
    Suspended,
    /// A member.
    Member,
}

/// What a node knows of itself.
#[derive(Clone, Debug)]
pub struct OwnNode<'a> {
    /// Its host name.
    pub hostname: &'a str,
    /// Its membership.
    pub membership: OwnMembership,
    /// Why it has no session with a manager, or why it has not joined or resumed its membership;
    /// empty otherwise.
    pub session_error: &'a str,
    /// Whether a manager accepts its connections, but responds too late.
    pub managers_are_slow: bool,
    /// Since when a member has had no session.
    pub disconnected_since: Option<Timestamp>,
    /// The copies of volumes that it holds. Only needed for a member without a session.
    pub copies: OwnCopies,
    /// Why its manager part does not run; empty if it runs, or on a worker.
    pub manager_error: &'a str,
    /// Its own report.
    pub health: Option<&'a NodeHealth>,
}

/// Whether the other managers answer this one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ManagerContact {
    /// Host name of the manager's node.
    pub hostname: String,
    /// Its address.
    pub addr: String,
    /// Why it does not answer. `None`: it does.
    pub error: Option<String>,
}

/// The status of one node, for users who ask a node that cannot answer for the cluster.
pub fn node_status(node: &OwnNode<'_>, now: Timestamp) -> ClusterStatus {
    ClusterStatus::new(now, None, own_findings(node, now))
}

/// The status that a manager without a leader knows: which managers answer it, and its own health.
/// `since`: when it lost the leader; `None` if it still has one, which has not responded.
pub fn without_leader(
    node: &OwnNode<'_>,
    others: &[ManagerContact],
    since: Option<Timestamp>,
    now: Timestamp,
) -> ClusterStatus {
    // Its agent gets no answer from a leader, either.
    let mut findings = own_findings(&OwnNode { session_error: "", ..node.clone() }, now);
    let all_respond = !others.is_empty() && others.iter().all(|other| other.error.is_none());
    if all_respond && since.is_none() && node.manager_error.is_empty() {
        findings.push(slow_leader());
    } else if !others.is_empty() || node.manager_error.is_empty() {
        // No election helps if the only manager has failed.
        findings.push(quorum_lost(others, since));
    }
    ClusterStatus::new(now, None, findings)
}

fn slow_leader() -> Finding {
    let what = "the leader did not respond in time, although the managers reach each other";
    let remedy = "try again; if that keeps happening, give the leader more CPU time";
    finding(Severity::Warning, Fault::NodeOverloaded, "cluster", what.to_owned(), remedy)
}

/// The finding of a manager without a leader, which has tried to reach these others.
pub fn quorum_lost(others: &[ManagerContact], since: Option<Timestamp>) -> Finding {
    let unresponsive: Vec<String> = others
        .iter()
        .filter_map(|manager| {
            let error = manager.error.as_deref()?;
            Some(format!("{} ({}): {error}", manager.hostname, manager.addr))
        })
        .collect();
    let all = others.len() + 1;
    let what = match unresponsive.is_empty() {
        true => {
            format!("none of the {all} managers is the leader, although they can reach each other")
        }
        false => format!(
            "{} of the {all} managers respond, and {} are needed to change anything; no response \
             from {}",
            all - unresponsive.len(),
            all / 2 + 1,
            unresponsive.join("; ")
        ),
    };
    let remedy = match unresponsive.is_empty() {
        true => "wait for the election; if none succeeds, see the managers' logs".to_owned(),
        false => format!(
            "start {}, and make sure they can reach each other at port 2377/tcp; if they are \
             permanently lost, recover with what this manager has: \
             `shoal init --force-new-cluster`",
            plural(unresponsive.len(), "missing manager")
        ),
    };
    let lost = finding(Severity::Critical, Fault::QuorumLost, "cluster", what, remedy);
    Finding { since, ..lost }
}

fn own_findings(node: &OwnNode<'_>, now: Timestamp) -> Vec<Finding> {
    let (name, error) = (node.hostname, node.session_error);
    let object = format!("node {name}");
    let mut found = Vec::new();
    let mut add = |severity, fault, what: String, remedy: &str| {
        found.push(finding(severity, fault, &object, what, remedy));
    };
    match node.membership {
        OwnMembership::None if error.is_empty() => add(
            Severity::Notice,
            Fault::Other,
            "this node is not in a cluster".to_owned(),
            "create one with `shoal init`, or join one with `shoal join TOKEN`",
        ),
        OwnMembership::None | OwnMembership::Joining => add(
            Severity::Warning,
            Fault::ManagersUnreachable,
            format!("this node has not joined its cluster yet: {error}"),
            "check the manager's address, and open its port 2377/tcp; `shoal swarm leave` cancels \
             the attempt",
        ),
        OwnMembership::Locked => add(
            Severity::Critical,
            Fault::ManagerLocked,
            "this manager has been locked since the daemon started".to_owned(),
            "unlock it: `shoal swarm unlock`; `shoal swarm unlock-key` on another manager shows the \
             key",
        ),
        OwnMembership::Suspended => add(
            Severity::Critical,
            Fault::Other,
            format!("this node cannot resume its membership of the cluster: {error}"),
            "fix the cause, and the node resumes automatically; or leave with \
             `shoal swarm leave --force`, and join again",
        ),
        OwnMembership::Member => {}
    }
    if !node.manager_error.is_empty() {
        add(
            Severity::Critical,
            Fault::ManagerFailed,
            format!("this node's manager is not running: {}", node.manager_error),
            "fix the cause, and the manager restarts automatically, or immediately if you restart \
             the daemon",
        );
    }
    if node.membership == OwnMembership::Member && !error.is_empty() {
        if node.managers_are_slow {
            found.push(managers_slow(node, &object));
        } else {
            found.push(managers_unreachable(node, &object));
        }
    }
    if let Some(health) = node.health {
        found.extend(reports::of_node(name, health, now));
        found.extend(health.checks.iter().filter_map(super::checks::on_own_node));
        found.extend(
            health.frozen.iter().map(|one| super::unanswering::frozen_container(name, one)),
        );
        if health.clock_ahead_seconds.abs() >= reports::MAX_CLOCK_OFFSET {
            let wrong = reports::wrong_clock(name, health.clock_ahead_seconds, "the leader's");
            found.push(Finding { since: health.clock_wrong_since, ..wrong });
        }
        found.extend(super::paths::of_own_node(name, &health.paths));
        if let Some(overload) = health.overload {
            found.extend(super::overload::of_node(name, overload, now));
        }
    }
    found
}

/// The port is open and a manager's host is up, so neither a firewall rule nor a restore helps.
fn managers_slow(node: &OwnNode<'_>, object: &str) -> Finding {
    let what = format!(
        "no manager responds in time, so the managers or this node may be overloaded: {}",
        node.session_error
    );
    let remedy = "look for a lack of CPU time, memory or bandwidth here and on the managers, and \
         run `shoal status` on a manager; this node keeps trying";
    let found = finding(Severity::Warning, Fault::ManagersUnreachable, object, what, remedy);
    Finding { since: node.disconnected_since, ..found }
}

/// With one manager, this is all that an operator has to recover from.
fn managers_unreachable(node: &OwnNode<'_>, object: &str) -> Finding {
    let what =
        format!("no manager responds: {}; this node holds {}", node.session_error, node.copies);
    let remedy = "start the manager, and open its port 2377/tcp for this node; if another manager \
         is left, run `shoal status` there. If the disks of all managers are lost and you have \
         backups, run `shoal swarm restore --force-new-cluster --repository LOCATION \
         --password-file FILE` on a replacement host while its daemon is stopped, and follow the \
         steps that it prints; if that host has another address, also run `shoal swarm leave` and \
         `shoal join TOKEN` here, which keeps this node's copies. Without backups, run \
         `shoal swarm leave --force` and `shoal init` here, then `shoal volume recover VOLUME` for \
         each standby copy, and deploy your stacks again";
    let found = finding(Severity::Warning, Fault::ManagersUnreachable, object, what, remedy);
    Finding { since: node.disconnected_since, ..found }
}

#[cfg(test)]
mod tests;
