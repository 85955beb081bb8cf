//! Loads the load balancer's programs when the node first needs them.
use super::Plane;
use anyhow::{Result, bail};
use shoal_lb::ProgramGroup;
use std::{collections::BTreeMap, time::Duration};
use tokio::{task::block_in_place, time::Instant};

/// A kernel that has rejected a program will probably do so again, and each attempt is expensive.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The last failure of each group. Locked during a load, so that containers that start together
/// share one.
pub(super) type LoadFailures = tokio::sync::Mutex<BTreeMap<ProgramGroup, LoadFailure>>;

pub(super) struct LoadFailure {
    retry_at: Instant,
    reason: String,
}

impl Plane {
    /// Loads the programs for containers ahead of time, so that the kernel verifies them while the
    /// first task's image is fetched.
    #[shoal_common::boxed]
    pub async fn prepare_for_containers(&self) {
        self.opened().await;
        // The error is logged, and the task reports it when it needs its network.
        let _ = self.load_programs(ProgramGroup::Containers).await;
    }

    /// Loads a group if it is missing. Tables are still applied while the kernel verifies it.
    pub(super) async fn load_programs(&self, group: ProgramGroup) -> Result<()> {
        if self.with_lb(|lb| Ok(lb.has_group(group)))? {
            return Ok(());
        }
        let mut failures = self.load_failures.lock().await;
        if let Some(failure) = failures.get(&group)
            && Instant::now() < failure.retry_at
        {
            bail!("{}", failure.reason);
        }
        let loaded = block_in_place(|| self.verify_programs(group));
        if let Err(error) = &loaded {
            let reason = format!("{error:#}");
            tracing::error!(?group, "cannot load the load balancer's BPF programs: {reason}");
            // The verifier's log follows, and is too long for a task's status.
            let reason = reason.lines().take(1).collect::<String>();
            let retry_at = Instant::now() + RETRY_DELAY;
            failures.insert(group, LoadFailure { retry_at, reason: reason.clone() });
            bail!("{reason}");
        }
        Ok(())
    }

    fn verify_programs(&self, group: ProgramGroup) -> Result<()> {
        // Repeats only if a resize has replaced the maps meanwhile.
        while let Some(planned) = self.with_lb(|lb| lb.plan_group(group))? {
            let loaded = planned.load()?;
            self.with_lb(|lb| lb.finish_group(loaded))?;
        }
        Ok(())
    }
}
