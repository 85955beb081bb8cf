//! Follows which of a task's host ports have a server only for IPv4, within the task's runner.
use super::Plane;
use crate::ports::ipv4_only_here;
use anyhow::Result;
use shoal_links::NetNs;
use shoal_model::PortKey;
use std::{collections::BTreeSet, convert::Infallible, future::pending, time::Duration};
use tokio::{task::spawn_blocking, time::sleep};

/// The pauses between two looks grow by half, since most servers listen soon and never change.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

impl Plane {
    /// Sends IPv6 clients through the relay wherever the task would refuse them. Runs until it is
    /// cancelled, and the last result then stays.
    pub async fn follow_ipv4_servers(&self, task: &str) -> Infallible {
        let has_ipv6 = self.addresses_of(task).iter().any(|at| at.v6.is_some());
        if !has_ipv6 || self.bindings_of(task).is_empty() {
            pending::<!>().await;
        }
        let mut known = BTreeSet::new();
        let mut pause = FIRST_PAUSE;
        loop {
            sleep(pause).await;
            pause = LONGEST_PAUSE.min(pause + pause / 2);
            // Boxed, so that a waiting runner stays small.
            match Box::pin(self.find_ipv4_servers(task, known.clone())).await {
                Ok(found) if found == known => {}
                Ok(found) => {
                    tracing::debug!(task, ports = ?found, "these ports listen only on IPv4");
                    self.core.change(|state| state.handle_ipv4_servers(task, found.clone()));
                    known = found;
                }
                Err(error) => tracing::debug!(task, "cannot list the task's sockets: {error:#}"),
            }
        }
    }

    async fn find_ipv4_servers(
        &self,
        task: &str,
        before: BTreeSet<PortKey>,
    ) -> Result<BTreeSet<PortKey>> {
        let Some(netns) = self.netns_of(task) else { return Ok(before) };
        let ports = self.bindings_of(task);
        let look = move || ipv4_only_here(&ports, &before);
        Ok(spawn_blocking(move || NetNs::open(&netns)?.run_in(look)).await??)
    }
}
