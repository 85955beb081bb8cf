//! A service's labels as its tasks' nodes get them. The protocol carries text, which nodes of every
//! version can read, and each node parses that text once.
use crate::{ServiceOptions, binds::FilesInPlace, option_labels, scrapes::MetricsEndpoint};
use serde::{Deserialize, Serialize};
use shoal_labels::{
    Anonymous, ContainerFiles, HTTP_DRAIN, MAY_FINISH, METRICS, SCALE_CPU, START_TIMEOUT, VERIFY,
    is_on, parse_time, read,
};
use std::{
    collections::BTreeMap,
    fmt,
    ops::Deref,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The settings that a task's own node applies. They change without a new task.
#[derive(Debug)]
pub struct TaskConfig {
    /// Balancing, policy and readiness checks.
    pub traffic: ServiceOptions,
    /// How long the task may take to serve.
    pub start_timeout: Option<Duration>,
    /// How long its stop waits for open requests.
    pub drain: Option<Duration>,
    /// Where it serves metrics.
    pub metrics: Option<MetricsEndpoint>,
    /// Whether it stays stopped after it exits with 0.
    pub may_finish: bool,
    /// Whether updates are verified by its calls.
    pub is_verified: bool,
    /// Whether the autoscaler needs its CPU use.
    pub scales_by_cpu: bool,
    /// Whether it gets its predecessor's anonymous volumes.
    pub keeps_anonymous_volumes: bool,
    /// Whether its container's files outlast a restart.
    pub keeps_files: bool,
    /// The project files that it mounts from the host, if it runs on their node.
    pub files_in_place: Option<FilesInPlace>,
}

impl TaskConfig {
    /// Only a manager of another version accepts a value that is invalid here.
    fn of(labels: &BTreeMap<String, String>) -> TaskConfig {
        let time = |label| read(labels, label, parse_time).ok().flatten();
        TaskConfig {
            traffic: ServiceOptions::from_accepted_labels(&option_labels(labels)),
            start_timeout: time(START_TIMEOUT),
            drain: time(HTTP_DRAIN),
            metrics: labels.get(METRICS).and_then(|value| value.parse().ok()),
            may_finish: is_on(labels, MAY_FINISH),
            is_verified: is_on(labels, VERIFY),
            scales_by_cpu: labels.contains_key(SCALE_CPU),
            keeps_anonymous_volumes: Anonymous::Keep.is_in(labels),
            keeps_files: ContainerFiles::Keep.is_in(labels),
            files_in_place: FilesInPlace::of(labels),
        }
    }
}

/// The labels of an assigned task's service. Copies share the parsed settings.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AssignedLabels {
    text: BTreeMap<String, String>,
    #[serde(skip)]
    config: Arc<OnceLock<Box<TaskConfig>>>,
}

impl AssignedLabels {
    pub(crate) fn config(&self) -> &TaskConfig {
        self.config.get_or_init(|| Box::new(TaskConfig::of(&self.text)))
    }
}

impl Deref for AssignedLabels {
    type Target = BTreeMap<String, String>;

    fn deref(&self) -> &BTreeMap<String, String> {
        &self.text
    }
}

impl FromIterator<(String, String)> for AssignedLabels {
    fn from_iter<Labels: IntoIterator<Item = (String, String)>>(labels: Labels) -> Self {
        AssignedLabels { text: labels.into_iter().collect(), config: Arc::default() }
    }
}

impl PartialEq for AssignedLabels {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl fmt::Debug for AssignedLabels {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_travel_as_text_and_all_copies_share_one_parse() {
        let json = r#"{"shoal.http.drain":"'1d'","shoal.start.timeout":"soon"}"#;
        let labels: AssignedLabels = serde_json::from_str(json).unwrap();
        let copy = labels.clone();
        assert_eq!(labels.config().drain, Some(Duration::from_secs(86_400)));
        assert_eq!(labels.config().start_timeout, None);
        assert_eq!(AssignedLabels::default().config().drain, None);
        assert!(std::ptr::eq(labels.config(), copy.config()));
        assert_eq!(serde_json::to_string(&copy).unwrap(), json);
    }
}
