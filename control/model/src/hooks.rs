//! Compose's `post_start` and `pre_stop`. Docker's services have no field for them, so they are labels
//! of the containers.
use crate::docker::TaskSpec;
use serde::{Deserialize, Serialize};
use shoal_labels::{POST_START, PRE_STOP};

/// When hooks run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HookPoint {
    /// After the container has started, and before its task gets traffic.
    PostStart,
    /// After the task's traffic has left, and before its stop signal.
    PreStop,
}

/// A command that runs in a task's container.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct Hook {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Further variables, as `NAME=VALUE`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<String>,
    /// `None` for the container's user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// `None` for the container's directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
}

impl HookPoint {
    /// Both, in the order of a task's life.
    pub const ALL: [HookPoint; 2] = [HookPoint::PostStart, HookPoint::PreStop];

    /// Its key in a Compose file.
    pub fn key(self) -> &'static str {
        match self {
            HookPoint::PostStart => "post_start",
            HookPoint::PreStop => "pre_stop",
        }
    }

    /// The label with its hooks.
    pub fn label(self) -> &'static str {
        match self {
            HookPoint::PostStart => POST_START,
            HookPoint::PreStop => PRE_STOP,
        }
    }

    /// The hooks of a task, in their order.
    ///
    /// # Errors
    /// If the label is no list of hooks.
    pub fn hooks(self, template: &TaskSpec) -> Result<Vec<Hook>, serde_json::Error> {
        let labels = template.container_spec.as_ref().and_then(|spec| spec.labels.as_ref());
        match labels.and_then(|labels| labels.get(self.label())) {
            Some(list) => serde_json::from_str(list),
            None => Ok(Vec::new()),
        }
    }
}
