//! What keeps a router's requests from its tasks.
use crate::{Middleware, Router};

impl Middleware {
    /// Whether it decides who may pass.
    pub(crate) fn is_guard(&self) -> bool {
        use Middleware::{BasicAuth, ForwardAuth, IpAllowList, RateLimit};
        matches!(
            self,
            BasicAuth { .. } | ForwardAuth { .. } | IpAllowList { .. } | RateLimit { .. }
        )
    }
}

/// The guards of one router.
#[derive(Debug)]
pub(crate) struct Guards {
    /// No request reaches a task: the router is closed, or has no pool.
    pub(crate) stop_all: bool,
    steps: Vec<Middleware>,
}

impl Guards {
    pub(crate) fn of(router: &Router) -> Guards {
        let steps = router.middlewares.iter().map(|(_, step)| step).filter(|step| step.is_guard());
        let stop_all = router.closed.is_some() || router.pool.is_none();
        Guards { stop_all, steps: steps.cloned().collect() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.stop_all && self.steps.is_empty()
    }

    /// Whether a request that passes these would pass the others, too.
    pub(crate) fn include(&self, others: &Guards) -> bool {
        self.stop_all || (!others.stop_all && others.steps.iter().all(|s| self.steps.contains(s)))
    }
}
