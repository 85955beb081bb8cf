//! The labels that Compose gives its containers.
use shoal_model::engines::ComposeLabels;
use std::collections::BTreeMap;

/// Names the project of a container, volume or network.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";

pub(crate) fn parse(labels: &BTreeMap<String, String>) -> Option<ComposeLabels> {
    let label = |key: &str| labels.get(&format!("com.docker.compose.{key}")).map(String::as_str);
    // Each is `SERVICE:CONDITION:RESTART`.
    let needs = label("depends_on").into_iter().flat_map(|list| list.split_terminator(','));
    Some(ComposeLabels {
        project: labels.get(PROJECT_LABEL)?.clone(),
        service: label("service")?.to_owned(),
        directory: label("project.working_dir").unwrap_or_default().to_owned(),
        number: label("container-number").and_then(|number| number.parse().ok()).unwrap_or(1),
        // Any container inherits the first two labels from an image that Compose has built.
        is_one_off: label("oneoff")?.eq_ignore_ascii_case("true"),
        depends_on: needs.filter_map(|need| need.split(':').next()).map(str::to_owned).collect(),
    })
}
