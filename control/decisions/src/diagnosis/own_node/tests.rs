use super::*;
use shoal_model::checks::CheckProblem;

fn own(membership: OwnMembership, session_error: &'static str) -> OwnNode<'static> {
    OwnNode {
        hostname: "beta",
        membership,
        session_error,
        managers_are_slow: false,
        disconnected_since: None,
        copies: OwnCopies::default(),
        manager_error: "",
        health: None,
    }
}

#[test]
fn a_node_that_cannot_ask_a_manager_explains_why() {
    let status = |node: &OwnNode<'_>| {
        let status = node_status(node, Timestamp(9));
        assert_eq!(status.cluster, None);
        status.findings.iter().map(|f| (f.severity, f.fault)).collect::<Vec<_>>()
    };
    assert_eq!(status(&own(OwnMembership::Member, "")), []);
    for (membership, error, expected) in [
        (OwnMembership::None, "", (Severity::Notice, Fault::Other)),
        (OwnMembership::Joining, "refused", (Severity::Warning, Fault::ManagersUnreachable)),
        (OwnMembership::Locked, "", (Severity::Critical, Fault::ManagerLocked)),
        (OwnMembership::Suspended, "damaged", (Severity::Critical, Fault::Other)),
        (OwnMembership::Member, "refused", (Severity::Warning, Fault::ManagersUnreachable)),
    ] {
        assert_eq!(status(&own(membership, error)), [expected]);
    }
    let failed = OwnNode { manager_error: "disk full", ..own(OwnMembership::Member, "") };
    assert_eq!(status(&failed), [(Severity::Critical, Fault::ManagerFailed)]);
}

#[test]
fn problems_with_readiness_checks_are_reported_without_a_leader() {
    use Fault::{CheckUnreachable, CheckUnstable, NoTaskReady, SeveralPrimaries};
    for fault in [NoTaskReady, SeveralPrimaries, CheckUnstable, CheckUnreachable] {
        let problem =
            CheckProblem { service: "id".into(), name: "db".into(), fault, tasks: [].into() };
        let health = NodeHealth { checks: vec![problem], ..NodeHealth::default() };
        let node = OwnNode { health: Some(&health), ..own(OwnMembership::Member, "refused") };
        let findings = node_status(&node, Timestamp(9)).findings;
        assert!(findings.iter().any(|it| it.fault == fault && it.object == "service db"));
    }
}

#[test]
fn the_full_disk_of_the_only_manager_is_the_first_finding() {
    let disks = vec![shoal_model::NearlyFullDisk { full: true, ..Default::default() }];
    let health = NodeHealth { disks, ..NodeHealth::default() };
    let node = OwnNode {
        manager_error: "No space left on device",
        health: Some(&health),
        ..own(OwnMembership::Member, "")
    };
    let status = without_leader(&node, &[], None, Timestamp(9));
    let faults = Vec::from_iter(status.findings.iter().map(|finding| finding.fault));
    assert_eq!(faults, [Fault::DiskFull, Fault::ManagerFailed]);
}

#[test]
fn a_lost_quorum_names_the_managers_that_do_not_answer() {
    let manager = |name: &str, error: Option<&str>| ManagerContact {
        hostname: name.to_owned(),
        addr: "192.0.2.3:2377".to_owned(),
        error: error.map(str::to_owned),
    };
    let others = [manager("gamma", Some("refused")), manager("delta", Some("no answer"))];
    let node = own(OwnMembership::Member, "");
    let status = without_leader(&node, &others, Some(Timestamp(3)), Timestamp(9));
    let Finding { severity, fault, what, since, .. } = &status.findings[0];
    assert_eq!(
        (*severity, *fault, *since),
        (Severity::Critical, Fault::QuorumLost, Some(Timestamp(3)))
    );
    let expected = "1 of the 3 managers respond, and 2 are needed to change anything; no response from \
                    gamma (192.0.2.3:2377): refused; delta (192.0.2.3:2377): no answer";
    assert_eq!(what, expected);
    let what = |since| {
        without_leader(&node, &[manager("gamma", None)], since, Timestamp(9))
            .findings
            .remove(0)
            .what
    };
    assert!(what(Some(Timestamp(3))).contains("none of the 2 managers is the leader"));
    assert!(what(None).starts_with("the leader did not respond in time"));
}

#[test]
fn a_worker_without_a_manager_says_since_when_and_which_copies_it_holds() {
    let standby = crate::OwnStandby { volume: "rows".into(), time: Timestamp(5_000_000_000) };
    let node = OwnNode {
        disconnected_since: Some(Timestamp(7)),
        copies: OwnCopies { current: vec!["files".into()], standby: vec![standby] },
        ..own(OwnMembership::Member, "refused")
    };
    let status = node_status(&node, Timestamp(9));
    assert!(!status.is_healthy());
    assert_eq!(status.findings[0].since, Some(Timestamp(7)));
    assert_eq!(
        status.findings[0].what,
        "no manager responds: refused; this node holds a standby copy of rows from \
         1970-01-01T00:00:05Z, the current copy of files"
    );
}

#[test]
fn slow_managers_are_not_blamed_on_a_closed_port() {
    let node = OwnNode { managers_are_slow: true, ..own(OwnMembership::Member, "timed out") };
    let found = node_status(&node, Timestamp(9)).findings.remove(0);
    assert!(found.what.contains("overloaded"), "{found:?}");
    assert!(!found.remedy.contains("2377"), "{found:?}");
}
