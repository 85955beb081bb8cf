//! Why a task has failed.
use crate::TaskStatus;
use serde::{Deserialize, Serialize};

/// How the message of a task begins whose image is being transferred. The progress follows.
pub const FETCHING_IMAGE: &str = "fetching the image: ";
/// The error of a task whose node was restarted.
pub const NODE_RESTARTED: &str = "the container did not survive a restart of the node";

/// Why a task has failed or was rejected, as its node knows it. The text is only for users.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureCause {
    /// Neither a node nor the registry has given its image.
    ImageMissing,
    /// The node has no room for its image, or its disk fails.
    ImageNotStored,
    /// One of its secrets or configs is gone.
    DependencyMissing,
    /// Something else has a port that it publishes on its node.
    PortInUse,
    /// Its health check has failed.
    Unhealthy,
    /// It does not serve a port. A task that has not ended may have this cause, too.
    NotServing,
    /// The kernel has killed it for lack of memory.
    OutOfMemory,
    /// Its process has ended with a code other than 0.
    Exit,
    /// It has ended with its node.
    NodeRestarted,
    /// Any other cause, also one that only a later version knows.
    #[serde(other)]
    Other,
}

impl TaskStatus {
    /// Why the task has failed.
    pub fn failure(&self) -> FailureCause {
        self.cause.unwrap_or_else(|| of_earlier_release(&self.err))
    }
}

/// The nodes of releases up to 0.2 report only a text, and their managers store only that.
fn of_earlier_release(err: &str) -> FailureCause {
    let begins = |words: &str| err.starts_with(words);
    match err {
        NODE_RESTARTED => FailureCause::NodeRestarted,
        _ if begins("No such image") => FailureCause::ImageMissing,
        _ if begins("cannot store image") => FailureCause::ImageNotStored,
        _ if begins("secret not found") || begins("config not found") => {
            FailureCause::DependencyMissing
        }
        _ if err.contains("port is already allocated") => FailureCause::PortInUse,
        _ if err.ends_with("unhealthy container") => FailureCause::Unhealthy,
        _ if err.ends_with("out of memory") => FailureCause::OutOfMemory,
        _ if begins("task: non-zero exit") => FailureCause::Exit,
        _ => FailureCause::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TaskState, Timestamp};
    use serde_json::json;

    fn reported(err: &str, cause: Option<&str>) -> FailureCause {
        let (state, since) = (TaskState::Failed, Timestamp(0));
        let mut status = json!({ "state": state, "since": since, "message": "", "err": err });
        if let Some(cause) = cause {
            status["cause"] = cause.into();
        }
        serde_json::from_value::<TaskStatus>(status).unwrap().failure()
    }

    #[test]
    fn the_text_counts_only_if_the_node_reports_no_cause() {
        let text = "starting container failed: exec: \"port is already allocated\": not found";
        assert_eq!(reported(text, Some("other")), FailureCause::Other);
        assert_eq!(reported("in other words", Some("port-in-use")), FailureCause::PortInUse);
        assert_eq!(reported("No such image: app:1", None), FailureCause::ImageMissing);
    }

    #[test]
    fn a_cause_of_a_later_version_is_read() {
        assert_eq!(reported("No such image: app:1", Some("sunspots")), FailureCause::Other);
    }
}
