//! The tasks that run beside the API, and the features' parts on this node.
use crate::{arguments::DaemonArguments, features::NodeParts, forwarding::ForwardedApi, kept_logs};
use anyhow::Result;
use shoal_common::boxed;
use shoal_containers::Runtime;
use shoal_image_sharing::Exchange;
use shoal_node_server::{api_server, drains_server, paths_server, readiness_server};
use shoal_volume_copies::{Transfers, thaw_all};
use std::sync::Arc;
use tokio::task::JoinSet;
use tonic::service::Routes;

/// Dropping this cancels the tasks.
pub(super) struct Background {
    pub(super) features: NodeParts,
    pub(super) forwarded: Arc<ForwardedApi>,
    pub(super) chores: JoinSet<()>,
}

impl Background {
    /// Starts the features that continue the supervisor's work.
    pub(super) fn start(arguments: &DaemonArguments) -> Result<Background> {
        let forwarded = Arc::new(ForwardedApi::default());
        let mut chores = JoinSet::new();
        let features = NodeParts::start_early(arguments, &forwarded, &mut chores)?;
        Ok(Background { features, forwarded, chores })
    }

    /// Call this before any container starts, because a container may need a lease on its volume.
    pub(super) async fn attach_runtime(&mut self, runtime: &Runtime) -> Result<()> {
        thaw_all(runtime).await;
        self.features.start_with_runtime(runtime, &mut self.chores)?;
        self.chores.spawn(boxed(kept_logs::trim(runtime.clone())));
        Ok(())
    }

    /// Starts the services that every node offers to other nodes.
    pub(super) fn start_node_services(
        &mut self,
        runtime: &Runtime,
        exchange: &Arc<Exchange>,
    ) -> Routes {
        let transfers = Transfers::new(runtime.clone(), Arc::clone(&self.forwarded) as _);
        self.chores.spawn(boxed(Arc::clone(&transfers).clean_up()));
        let services = Routes::default()
            .add_service(exchange.service())
            .add_service(transfers.service())
            .add_service(api_server(Arc::clone(&self.forwarded) as _))
            .add_service(drains_server(Arc::clone(&self.forwarded) as _))
            .add_service(readiness_server(Arc::clone(&self.forwarded) as _))
            .add_service(paths_server(Arc::clone(&self.forwarded) as _));
        self.features.add_services(services)
    }
}
