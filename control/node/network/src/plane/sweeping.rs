//! Keeps the load balancer's tables free of ended connections, and of UDP flows to ended tasks, and
//! resizes them.

use super::Plane;
use shoal_common::{boxed, spawn_blocking, tick};
use shoal_lb::{FlowSweeper, LbError};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// How often the loads that other nodes have reported are reduced, ended tasks are forgotten, and
/// the sizes of the maps are checked.
const AGE_INTERVAL: Duration = Duration::from_secs(10);
/// While many tasks end, looking for their flows uses about this fraction (1/n) of one CPU's time.
const CPU_SHARE: u32 = 10;

impl Plane {
    /// Returns when the node has left the cluster.
    #[boxed]
    pub async fn sweep_flows(self: Arc<Self>) {
        self.opened().await;
        // Each ends when there is no load balancer any more.
        tokio::select! {
            _ = self.remove_ended_connections() => {}
            _ = self.remove_flows_to_ended_tasks() => {}
            () = self.age_loads() => {}
            () = self.resize_maps() => {}
        }
    }

    async fn remove_ended_connections(&self) -> Option<()> {
        loop {
            let (sweeper, took) = self.remove_flows(FlowSweeper::sweep).await?;
            tick(sweeper.pause(took)).await;
        }
    }

    async fn remove_flows_to_ended_tasks(&self) -> Option<()> {
        let (mut ended, mut done) = (self.ended.subscribe(), BTreeSet::new());
        loop {
            let now = ended.borrow_and_update().clone();
            let new = &now - &done;
            done = now;
            if !new.is_empty() {
                let (_, took) = self.remove_flows(move |of| of.remove_udp_flows(&new)).await?;
                sleep(took * CPU_SHARE).await;
            }
            ended.changed().await.ok()?;
        }
    }

    /// Calls `remove` on another thread. Returns how long it took, or none if there is no table.
    async fn remove_flows(
        &self,
        remove: impl FnOnce(&FlowSweeper) -> Result<usize, LbError> + Send + 'static,
    ) -> Option<(FlowSweeper, Duration)> {
        let sweeper = self.with_lb(|lb| Ok(lb.sweeper())).ok()?;
        let removal = spawn_blocking(move || {
            let start = Instant::now();
            match remove(&sweeper) {
                Ok(removed) => tracing::trace!(removed, "ended flows were removed"),
                Err(error) => tracing::warn!(%error, "ended flows were not removed"),
            }
            (sweeper, start.elapsed())
        });
        removal.await.ok()
    }

    async fn age_loads(&self) {
        let age = |lb: &mut shoal_lb::Lb| {
            lb.age_loads();
            if let Err(error) = lb.forget_ended_tasks() {
                tracing::warn!(%error, "the measurements of ended tasks were not removed");
            }
            Ok(())
        };
        while self.with_lb(age).is_ok() {
            tick(AGE_INTERVAL).await;
        }
    }

    async fn resize_maps(self: &Arc<Self>) {
        loop {
            match self.resize_once().await {
                Ok(true) => {}
                Ok(false) => tick(AGE_INTERVAL).await,
                Err(_) if self.with_lb(|_| Ok(())).is_err() => return,
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "BPF maps were not resized");
                    sleep(AGE_INTERVAL).await;
                }
            }
        }
    }

    /// Returns whether there was anything to resize. Updates continue while the programs are loaded.
    async fn resize_once(self: &Arc<Self>) -> anyhow::Result<bool> {
        let Some(plan) = self.with_lb(|lb| lb.plan_resize())? else { return Ok(false) };
        let loaded = spawn_blocking(move || plan.load()).await??;
        let plane = Arc::clone(self);
        spawn_blocking(move || plane.with_lb(|lb| lb.finish_resize(loaded))).await??;
        Ok(true)
    }
}
