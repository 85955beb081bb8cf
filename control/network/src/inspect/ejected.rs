//! Tasks that the load balancer has ejected.

/// What the load balancer knows of a task that it has ejected.
#[derive(Clone, Copy, Debug)]
pub struct Ejected {
    /// How often, in all.
    pub total: u64,
    /// What has become of it.
    pub standing: Standing,
}

/// What has become of an ejected task.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// It is still ejected.
    Avoided,
    /// Its ejection is over, and it has not been tried since.
    Untried,
    /// It has accepted a connection since.
    Restored,
    /// It is no backend, or its node does not answer. Its ejections say nothing of the task itself.
    Excused,
}
