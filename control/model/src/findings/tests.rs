use super::*;

fn finding(severity: Severity, object: &str) -> Finding {
    Finding { severity, object: object.to_owned(), ..Finding::default() }
}

#[test]
fn the_worst_findings_come_first_and_the_number_of_omitted_ones_is_known() {
    let mut all = vec![finding(Severity::Notice, "c"), finding(Severity::Critical, "b")];
    all.extend((0..ClusterStatus::MAX_FINDINGS).map(|_| finding(Severity::Warning, "a")));
    let status = ClusterStatus::new(Timestamp(1), None, all);
    assert_eq!(status.findings[0].object, "b");
    assert_eq!((status.findings.len(), status.omitted), (ClusterStatus::MAX_FINDINGS, 2));
    assert!(!status.is_healthy());
    let notice = vec![finding(Severity::Notice, "c")];
    assert!(ClusterStatus::new(Timestamp(1), None, notice).is_healthy());
}

#[test]
fn further_findings_are_sorted_in_and_the_rest_of_the_status_stays() {
    let status = ClusterStatus {
        versions: vec![VersionInUse::default()],
        omitted: 2,
        ..ClusterStatus::new(Timestamp(1), None, vec![finding(Severity::Notice, "c")])
    };
    let findings = vec![finding(Severity::Critical, "b"), finding(Severity::Notice, "c")];
    let more = status.clone().with_findings([finding(Severity::Critical, "b")]);
    assert_eq!(more, ClusterStatus { findings, ..status });
}

#[test]
fn a_kind_of_a_later_version_can_be_read() {
    let read = |text| serde_json::from_str::<Fault>(text).unwrap();
    assert_eq!(read("\"disk-full\""), Fault::DiskFull);
    assert_eq!(read("\"volcano\""), Fault::Other);
}
