//! One update of the data plane. It builds only the part of the tables that has changed, if it can.
use super::{DesiredState, Plane};
use crate::{change_log::ChangeLog, incremental::Part, input::Input};
use anyhow::{Context as _, Result};
use shoal_dns::ServicePolicy;
use shoal_model::NodeTable;
use std::sync::Arc;
use tokio::task::block_in_place;

const POLICIES: &str = "policies of services";

impl DesiredState {
    pub(super) fn table_with_unlisted(&self) -> Arc<NodeTable> {
        self.unlisted.added_to(&self.table, &self.local)
    }

    fn input(&self, policies: Vec<ServicePolicy>) -> Input {
        Input {
            generation: self.generation,
            table: self.table_with_unlisted(),
            node: Arc::new(self.node.clone()),
            local: Arc::new(self.local.clone()),
            address: self.public_address.or_else(|| self.host_address()),
            policies: Arc::new(policies),
        }
    }
}

impl Plane {
    /// Returns the generation that is in force.
    pub(super) async fn apply_desired(&self, reads_host: bool) -> Result<u64> {
        if reads_host {
            self.update_host_links().await?;
        }
        self.update_mtus().await;
        let in_force = self.with_lb(|lb| lb.destinations().policies()).context(POLICIES)?;
        let (next, clients, policies) = {
            let desired = self.desired.lock();
            let policies = desired.policies.tables(&desired.local, &in_force);
            (desired.input(policies.names.clone()), desired.client_rules(), policies)
        };
        self.report_closed_prefixes(&policies);
        let egress = &policies.kernel;
        let generation = next.generation;
        // An update that failed may have changed some of the tables.
        let has_failed = self.last_error.lock().is_some();
        let needs_whole = has_failed || self.with_lb(|lb| Ok(lb.has_conflict()))?;
        let last = self.applied_input.lock().clone().filter(|_| !needs_whole);
        let part = block_in_place(|| Part::between(&last?, &next, &mut self.index.lock()));
        let of_tasks = part.as_ref().filter(|part| part.is_of_tasks);
        self.with_lb(|lb| lb.destinations().loosen(egress)).context(POLICIES)?;
        // The peers are set first, because the tunnel must reach every endpoint in the maps.
        self.update_net(&next, of_tasks).await.context("shoal net")?;
        block_in_place(|| self.with_lb(|lb| lb.enforce_destinations(egress))).context(POLICIES)?;
        if generation != 0 {
            self.update_plain(&next).context("trusted subnets")?;
        }
        self.with_lb(|lb| lb.add_client_rules(&clients)).context("lists of clients")?;
        block_in_place(|| self.balance(next, part.as_ref())).context("load balancer")?;
        self.with_lb(|lb| lb.destinations().retain(egress)).context(POLICIES)?;
        // A restarted daemon knows the ports of its tasks before it knows their lists.
        if generation != 0 {
            self.with_lb(|lb| lb.retain_client_rules(&clients)).context("lists of clients")?;
        }
        self.route_to_proxies().await;
        self.address_routed_containers().await;
        // A stopping task waits for this table, so the proxy must have it, too.
        self.give_backends(of_tasks).await;
        if generation != 0 {
            self.balance_requests(of_tasks).await;
        }
        block_in_place(|| self.close_sockets());
        Ok(generation)
    }

    async fn update_net(&self, next: &Input, part: Option<&Part>) -> Result<()> {
        if let Some(Part { before, after, .. }) = part
            && self.net.apply_part(before.net_table(), after.net_table()).await?
        {
            return Ok(());
        }
        Ok(self.net.apply(block_in_place(|| next.net_table())).await?)
    }

    pub(super) fn log_first_connections(&self) {
        self.change_log.lock().handle_tick(|task| self.lb.lock().as_ref()?.connections_to(task));
    }

    /// Writes the load balancer's maps.
    fn balance(&self, next: Input, part: Option<&Part>) -> Result<()> {
        let whole = self.with_lb(|lb| {
            if let Some(Part { lb: [before, after], .. }) = part
                && lb.apply_incremental(before, after)?.is_some()
            {
                return Ok(None);
            }
            let whole = next.whole_lb_table();
            lb.apply(&whole)?;
            Ok(Some(whole))
        })?;
        if ChangeLog::is_enabled() {
            if let Some(Part { before, after, lb: [old, new], .. }) = part {
                self.change_log.lock().handle_update(before, old, after, new);
            } else if let Some(new) = &whole {
                let before = self.applied_input.lock().clone().unwrap_or_default();
                self.change_log.lock().handle_update(&before, &before.lb_table(), &next, new);
            }
        }
        // Only now the ended tasks cannot be chosen again.
        self.ended.send_modify(|ended| {
            match part {
                Some(part) => part.before.ended().for_each(|task| _ = ended.remove(task)),
                None => ended.clear(),
            }
            ended.extend(part.map_or(&next, |part| &part.after).ended().cloned());
        });
        *self.applied_input.lock() = Some(next);
        Ok(())
    }
}
