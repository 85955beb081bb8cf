//! Number of findings, for alerts.
use super::Families;
use shoal_model::{ClusterStatus, Severity};

pub(super) fn of_status(families: &Families<'_>, status: &ClusterStatus) -> anyhow::Result<()> {
    let by_severity = families.gauge(
        "shoal_findings",
        "Problems that `shoal status` reports: for the whole cluster on the leader, and for the \
         local node elsewhere.",
        &["severity"],
    )?;
    for severity in Severity::ALL {
        let count = status.findings.iter().filter(|finding| finding.severity == severity).count();
        by_severity.with_label_values(&[severity.as_str()]).set(i64::try_from(count)?);
    }
    Ok(())
}
