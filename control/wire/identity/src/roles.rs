//! Authorisation: the only place that decides which caller may call which method.

use crate::Identity;
use shoal_model::Role;
use std::time::Duration;
use tonic::Status;

/// Allowed callers of a method.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// Anyone who can reach the port; the method checks its arguments.
    Anyone,
    /// Nodes with a certificate of this cluster.
    AnyNode,
    /// Managers with a certificate of this cluster.
    Manager,
}

/// Membership of the node in a certificate, according to the cluster's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MembershipStatus {
    /// A member with this role.
    Member(Role),
    /// Removed, or never a member.
    Removed,
    /// This manager's state may be old, so that it cannot decide. Only the certificate counts.
    Unknown,
}

/// Looks up the calling node for [`crate::serve`] before every call.
pub trait Members: Send + Sync + 'static {
    /// The membership of a node.
    fn membership_status(&self, node_id: &str) -> MembershipStatus;

    /// How long nodes wait for a connection.
    fn connect_timeout(&self) -> Duration;
}

/// All methods by path. Any other method is refused.
pub const METHODS: &[(&str, Caller)] = &[
    ("/shoal.v1.Certificates/Root", Caller::Anyone),
    ("/shoal.v1.Certificates/Issue", Caller::Anyone),
    ("/shoal.v1.Dispatcher/Session", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/PublishLogs", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/ReportPaths", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/ReportHealth", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/Leave", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/Announce", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/Attach", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/FindNetwork", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/FindUnneeded", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/ReportContainers", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/ChangeBans", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/WatchBans", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/FollowHttp", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/ReportTraffic", Caller::AnyNode),
    ("/shoal.v1.Dispatcher/RequestCallBack", Caller::AnyNode),
    ("/shoal.v1.Raft/Call", Caller::Manager),
    ("/shoal.v1.Raft/Appends", Caller::Manager),
    ("/shoal.v1.Control/Forward", Caller::Manager),
    ("/shoal.v1.Control/Logs", Caller::Manager),
    ("/shoal.v1.Managers/Join", Caller::Manager),
    ("/shoal.v1.Managers/Leave", Caller::Manager),
    ("/shoal.v1.Managers/List", Caller::AnyNode),
    ("/shoal.v1.Images/Share", Caller::AnyNode),
    ("/shoal.v1.Images/Member", Caller::AnyNode),
    ("/shoal.v1.Images/Release", Caller::AnyNode),
    ("/shoal.v1.Layers/Fetch", Caller::AnyNode),
    ("/shoal.v1.Engine/Open", Caller::Manager),
    ("/shoal.v1.Paths/Probe", Caller::Manager),
    ("/shoal.v1.Drains/Identify", Caller::AnyNode),
    ("/shoal.v1.Readiness/Watch", Caller::AnyNode),
    ("/shoal.v1.Readiness/Relay", Caller::AnyNode),
    ("/shoal.v1.Volumes/Offer", Caller::Manager),
    ("/shoal.v1.Volumes/Receive", Caller::Manager),
    ("/shoal.v1.Volumes/Discard", Caller::Manager),
    ("/shoal.v1.Volumes/Mark", Caller::Manager),
    ("/shoal.v1.Volumes/Fetch", Caller::AnyNode),
    ("/shoal.v1.Standby/Direct", Caller::Manager),
    ("/shoal.v1.Standby/Lease", Caller::AnyNode),
    ("/shoal.v1.Standby/Follow", Caller::AnyNode),
    ("/shoal.v1.Addresses/Direct", Caller::Manager),
];

/// Whether `caller` (`None`: without a certificate) may call the method at `path`. For methods of
/// nodes both the certificate and the state must allow it. So a node that was removed or demoted is
/// refused at once, and a worker's certificate never counts as a manager's.
pub fn authorize(
    path: &str,
    caller: Option<&Identity>,
    members: &dyn Members,
) -> Result<(), Status> {
    let Some((_, allowed)) = METHODS.iter().find(|(method, _)| *method == path) else {
        return Err(Status::permission_denied(format!("no such method: {path}")));
    };
    decide(path, *allowed, caller, |id| members.membership_status(id))
}

fn decide(
    path: &str,
    allowed: Caller,
    caller: Option<&Identity>,
    status: impl Fn(&str) -> MembershipStatus,
) -> Result<(), Status> {
    if allowed == Caller::Anyone {
        return Ok(());
    }
    let Some(caller) = caller else {
        return Err(Status::unauthenticated(format!(
            "{path} needs a node certificate and none was presented; join the swarm first"
        )));
    };
    let managers_only = || {
        let id = &caller.node_id;
        let text = format!("{path} may only be called by managers, and node {id} is a worker");
        Err(Status::permission_denied(text))
    };
    match (allowed, caller.role, status(&caller.node_id)) {
        (_, _, MembershipStatus::Removed) => Err(unknown_node(&caller.node_id)),
        (Caller::Manager, Role::Worker, _)
        | (Caller::Manager, _, MembershipStatus::Member(Role::Worker)) => managers_only(),
        _ => Ok(()),
    }
}

/// The error for a node whose certificate is valid but that was removed.
pub fn unknown_node(id: &str) -> Status {
    Status::not_found(format!(
        "node {id} is not in this swarm any more: leave with `swarm leave --force`, then join again"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    fn identity(role: Role) -> Identity {
        Identity { node_id: "n".into(), role, cluster_id: "c".into() }
    }

    const STATUSES: [MembershipStatus; 4] = [
        MembershipStatus::Member(Role::Worker),
        MembershipStatus::Member(Role::Manager),
        MembershipStatus::Removed,
        MembershipStatus::Unknown,
    ];

    struct Always(MembershipStatus);

    impl Members for Always {
        fn membership_status(&self, _: &str) -> MembershipStatus {
            self.0
        }

        fn connect_timeout(&self) -> Duration {
            Duration::from_secs(2)
        }
    }

    #[test]
    fn every_combination_of_rule_certificate_and_status_is_decided() {
        use Code::{NotFound, PermissionDenied, Unauthenticated};
        // Columns: member as a worker, member as a manager, gone, unsure.
        let (ok, gone, denied) = (None, Some(NotFound), Some(PermissionDenied));
        let no_certificate = [Some(Unauthenticated); 4];
        let table = [
            (Caller::Anyone, None, [ok; 4]),
            (Caller::Anyone, Some(Role::Worker), [ok; 4]),
            (Caller::Anyone, Some(Role::Manager), [ok; 4]),
            (Caller::AnyNode, None, no_certificate),
            (Caller::AnyNode, Some(Role::Worker), [ok, ok, gone, ok]),
            (Caller::AnyNode, Some(Role::Manager), [ok, ok, gone, ok]),
            (Caller::Manager, None, no_certificate),
            (Caller::Manager, Some(Role::Worker), [denied, denied, gone, denied]),
            (Caller::Manager, Some(Role::Manager), [denied, ok, gone, ok]),
        ];
        for (rule, role, expected) in table {
            let caller = role.map(identity);
            for (status, code) in STATUSES.into_iter().zip(expected) {
                let result = decide("/m", rule, caller.as_ref(), |_| status);
                let result = result.err().map(|s| s.code());
                assert_eq!(result, code, "{rule:?} {role:?} {status:?}");
            }
        }
    }

    #[test]
    fn every_pair_of_method_and_caller_is_as_intended() {
        let (worker, manager) = (identity(Role::Worker), identity(Role::Manager));
        let callers = [
            (None, MembershipStatus::Removed),
            (Some(&worker), MembershipStatus::Member(Role::Worker)),
            (Some(&manager), MembershipStatus::Member(Role::Manager)),
            (Some(&manager), MembershipStatus::Member(Role::Worker)),
            (Some(&manager), MembershipStatus::Removed),
        ];
        // Columns: without a certificate, worker, manager, demoted manager, removed manager.
        let anyone = [true, true, true, true, true];
        let nodes = [false, true, true, true, false];
        let managers = [false, false, true, false, false];
        let table = [
            ("/shoal.v1.Certificates/Root", anyone),
            ("/shoal.v1.Certificates/Issue", anyone),
            ("/shoal.v1.Dispatcher/Session", nodes),
            ("/shoal.v1.Dispatcher/PublishLogs", nodes),
            ("/shoal.v1.Dispatcher/ReportPaths", nodes),
            ("/shoal.v1.Dispatcher/ReportHealth", nodes),
            ("/shoal.v1.Dispatcher/Leave", nodes),
            ("/shoal.v1.Dispatcher/Announce", nodes),
            ("/shoal.v1.Dispatcher/Attach", nodes),
            ("/shoal.v1.Dispatcher/FindNetwork", nodes),
            ("/shoal.v1.Dispatcher/FindUnneeded", nodes),
            ("/shoal.v1.Dispatcher/ReportContainers", nodes),
            ("/shoal.v1.Dispatcher/ChangeBans", nodes),
            ("/shoal.v1.Dispatcher/WatchBans", nodes),
            ("/shoal.v1.Dispatcher/FollowHttp", nodes),
            ("/shoal.v1.Dispatcher/ReportTraffic", nodes),
            ("/shoal.v1.Dispatcher/RequestCallBack", nodes),
            ("/shoal.v1.Raft/Call", managers),
            ("/shoal.v1.Raft/Appends", managers),
            ("/shoal.v1.Control/Forward", managers),
            ("/shoal.v1.Control/Logs", managers),
            ("/shoal.v1.Managers/Join", managers),
            ("/shoal.v1.Managers/Leave", managers),
            ("/shoal.v1.Managers/List", nodes),
            ("/shoal.v1.Images/Share", nodes),
            ("/shoal.v1.Images/Member", nodes),
            ("/shoal.v1.Images/Release", nodes),
            ("/shoal.v1.Layers/Fetch", nodes),
            ("/shoal.v1.Engine/Open", managers),
            ("/shoal.v1.Paths/Probe", managers),
            ("/shoal.v1.Drains/Identify", nodes),
            ("/shoal.v1.Readiness/Watch", nodes),
            ("/shoal.v1.Readiness/Relay", nodes),
            ("/shoal.v1.Volumes/Offer", managers),
            ("/shoal.v1.Volumes/Receive", managers),
            ("/shoal.v1.Volumes/Discard", managers),
            ("/shoal.v1.Volumes/Mark", managers),
            ("/shoal.v1.Volumes/Fetch", nodes),
            ("/shoal.v1.Standby/Direct", managers),
            ("/shoal.v1.Standby/Lease", nodes),
            ("/shoal.v1.Standby/Follow", nodes),
            ("/shoal.v1.Addresses/Direct", managers),
            ("/shoal.v1.Dispatcher/session", [false; 5]),
            ("/shoal.v1.Dispatcher/Session/", [false; 5]),
            ("/shoal.v1.Raft/Append", [false; 5]),
            ("", [false; 5]),
        ];
        for (path, expected) in table {
            let results = callers.map(|(c, s)| authorize(path, c, &Always(s)).is_ok());
            assert_eq!(results, expected, "{path}");
        }
        assert!(METHODS.iter().all(|(path, _)| table.iter().any(|(tested, _)| tested == path)));
    }

    #[test]
    fn every_method_of_the_protocol_has_a_row() {
        let proto = std::fs::read_to_string(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../rpc/proto/shoal.proto"
        ))
        .unwrap();
        let mut paths = Vec::new();
        let mut service = "";
        for line in proto.lines() {
            let mut words = line.split([' ', '(']).filter(|w| !w.is_empty());
            match (words.next(), words.next()) {
                (Some("service"), Some(name)) => service = name,
                (Some("rpc"), Some(name)) => paths.push(format!("/shoal.v1.{service}/{name}")),
                _ => {}
            }
        }
        assert_eq!(paths, METHODS.iter().map(|(path, _)| *path).collect::<Vec<_>>());
    }
}
