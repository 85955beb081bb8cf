//! `status`: whether the cluster is healthy, and if not, what is wrong, since when, and what to do.
use super::balancer::supported;
use crate::{
    args::Status,
    client::Client,
    durations,
    error::{CliError, CliResult},
    help::findings::{Entry, code, entry},
    text::pretty,
};
use shoal_model::{ClusterCounts, ClusterStatus, Fault, Finding, Severity, Timestamp};
use std::collections::BTreeMap;

/// Findings of one kind that are shown without `--all`.
const MAX_OF_KIND: usize = 3;

pub(crate) async fn run(client: &Client, args: Status) -> CliResult<()> {
    let probe = if args.probe { "?probe=1" } else { "" };
    let status: ClusterStatus = supported(client.get(&format!("/shoal/status{probe}")).await)?;
    match args.json {
        true => println!("{}", pretty(&status)),
        false => print!("{}{}", summary(&status), findings(&status, args.all)),
    }
    match status.is_healthy() {
        true => Ok(()),
        false => Err(CliError::Silent(1)),
    }
}

/// Prints a fault's entry in the reference.
pub(super) fn explain(fault: Fault) {
    let Entry { meaning, fix, guide } = entry(fault);
    println!("{}\n  {meaning}\n  What to do: {fix}\n  In the manual: docs/{guide}", code(fault));
}

/// One line for the whole cluster.
fn summary(status: &ClusterStatus) -> String {
    let Some(counts) = &status.cluster else {
        return match status.is_healthy() {
            true => "This node is healthy. Only managers know the whole cluster.\n".to_owned(),
            false => "This node has only a partial view of the cluster:\n".to_owned(),
        };
    };
    let ClusterCounts { nodes, ready_nodes, managers, services, running_tasks } = counts;
    let sizes = format!(
        "{ready_nodes} of {nodes} nodes are ready; managers: {managers}, services: {services}, \
         running tasks: {running_tasks}"
    );
    let count = |severity| status.findings.iter().filter(|f| f.severity == severity).count();
    match status.is_healthy() {
        true => format!("The cluster is healthy: {sizes}\n"),
        false => format!(
            "The cluster is not healthy ({} critical, {} warnings): {sizes}\n",
            count(Severity::Critical),
            count(Severity::Warning)
        ),
    }
}

/// The findings, the worst first. Without `all` only the first ones of each kind.
pub(super) fn findings(status: &ClusterStatus, all: bool) -> String {
    let mut out = String::new();
    let mut counts: BTreeMap<Fault, usize> = BTreeMap::new();
    for finding in &status.findings {
        let count = counts.entry(finding.fault).or_default();
        *count += 1;
        if all || *count <= MAX_OF_KIND {
            out.push_str(&paragraph(finding, status.time_nano));
        }
    }
    let shown = counts.values().map(|count| if all { *count } else { MAX_OF_KIND.min(*count) });
    let hidden = status.findings.len() - shown.sum::<usize>();
    if hidden > 0 {
        out.push_str(&format!("\n{hidden} more findings of the same kinds (shown by --all)\n"));
    }
    if status.omitted > 0 {
        out.push_str(&format!("\n{} further findings are left out\n", status.omitted));
    }
    out
}

fn paragraph(finding: &Finding, now: Timestamp) -> String {
    let Finding { severity, object, what, remedy, .. } = finding;
    let age = finding.since.map(|since| {
        let age = durations::words(now.since(since)).to_lowercase();
        format!(" (for {age})")
    });
    let severity = severity.as_str().to_uppercase();
    let reference = match finding.fault {
        // Its entry only refers back to the finding.
        Fault::Other => String::new(),
        fault => format!("  More: shoal status --explain {}\n", code(fault)),
    };
    format!(
        "\n{severity}: {object}{}\n  {}\n  What to do: {}\n{reference}",
        age.unwrap_or_default(),
        printable(what),
        printable(remedy)
    )
}

/// Texts of containers may have control characters, which must not move the terminal's cursor.
pub(super) fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(severity: Severity, object: &str) -> Finding {
        Finding {
            severity,
            object: object.to_owned(),
            what: "it is down".to_owned(),
            since: Some(Timestamp(0)),
            remedy: "start it".to_owned(),
            ..Finding::default()
        }
    }

    #[test]
    fn a_finding_has_its_object_time_and_remedy() {
        let now = Timestamp(240_000_000_000);
        let status = ClusterStatus::new(now, None, vec![finding(Severity::Warning, "node beta")]);
        assert_eq!(
            findings(&status, false),
            "\nWARNING: node beta (for 4 minutes)\n  it is down\n  What to do: start it\n"
        );
        assert_eq!(summary(&status), "This node has only a partial view of the cluster:\n");
    }

    #[test]
    fn many_findings_of_a_kind_are_counted() {
        let names = ["a", "b", "c", "d", "e"];
        let all = names.map(|name| finding(Severity::Critical, name)).to_vec();
        let counts = ClusterCounts { nodes: 5, ..ClusterCounts::default() };
        let status = ClusterStatus::new(Timestamp(1), Some(counts), all);
        let shown = findings(&status, false);
        assert_eq!(shown.matches("CRITICAL").count(), MAX_OF_KIND);
        assert!(
            shown.ends_with("\n2 more findings of the same kinds (shown by --all)\n"),
            "{shown}"
        );
        assert_eq!(findings(&status, true).matches("CRITICAL").count(), names.len());
        assert!(
            summary(&status).starts_with("The cluster is not healthy (5 critical, 0 warnings)")
        );
    }
}
