//! Why a task has failed, for the managers and for users.
use shoal_containers::ExitStatus;
use shoal_model::FailureCause;

/// A task's failure.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) cause: FailureCause,
    /// In Docker's words, where Docker has some.
    pub(crate) text: String,
}

impl Failure {
    pub(crate) fn new(cause: FailureCause, text: impl Into<String>) -> Failure {
        Failure { cause, text: text.into() }
    }

    /// The failure of a container that has ended with a code other than 0.
    pub(crate) fn of_exit(exit: ExitStatus) -> Failure {
        let text = format!("task: non-zero exit ({})", exit.code);
        match exit.error {
            Some(error) => error.into(),
            None if exit.oom => Failure::new(FailureCause::OutOfMemory, text + ": out of memory"),
            None => Failure::new(FailureCause::Exit, text),
        }
    }

    /// The failure of an unhealthy container, which has ended with this code when it was stopped.
    pub(crate) fn unhealthy(code: i32) -> Failure {
        let text = match code {
            0 => "task: unhealthy container".to_owned(),
            code => format!("task: non-zero exit ({code}): dockerexec: unhealthy container"),
        };
        Failure::new(FailureCause::Unhealthy, text)
    }

    /// The failure of a task that cannot be attached to its networks.
    pub(crate) fn of_attachment(error: &anyhow::Error) -> Failure {
        let is_port = error.is::<shoal_network::InUse>();
        let cause = if is_port { FailureCause::PortInUse } else { FailureCause::Other };
        Failure::new(cause, format!("cannot attach networks: {error:#}"))
    }
}

/// A failure on which nothing depends but its text.
impl From<String> for Failure {
    fn from(text: String) -> Failure {
        Failure { cause: FailureCause::Other, text }
    }
}
