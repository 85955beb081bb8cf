//! Tasks whose metrics cannot be scraped. Prometheus shows only a status code, so this names the cause.
use super::finding;
use shoal_labels::METRICS;
use shoal_model::{Fault, Finding, NodeHealth, Severity, scrapes::FailingScrape};

/// One finding for each service that a node reports.
pub(super) fn findings(node: &str, health: &NodeHealth) -> Vec<Finding> {
    health.failing_scrapes.iter().map(|failing| of_task(node, failing)).collect()
}

fn of_task(node: &str, failing: &FailingScrape) -> Finding {
    let FailingScrape { service, task, reason, since } = failing;
    let object = format!("service {service}");
    let what = format!("the metrics of task {task} on {node} cannot be scraped: {reason}");
    let remedy = format!(
        "check `shoal service logs {service}`, or correct the endpoint: \
         `shoal service update -d --label-add {METRICS}=PORT/PATH {service}`"
    );
    let found = finding(Severity::Warning, Fault::ScrapeFails, &object, what, remedy);
    Finding { since: Some(*since), ..found }
}
