//! The list of features, and their parts on this node.
use crate::{
    arguments::DaemonArguments,
    forwarding::{ForwardedApi, OnceStarted},
};
use anyhow::Result;
use shoal_api::feature::FeatureRoute;
use shoal_containers::Runtime;
use shoal_feature_registration::{Feature, NodeContext, NodePart, NodeStart};
use shoal_manager::feature::ManagerFeature;
use shoal_network::NodePlane;
use std::sync::Arc;
use tokio::task::JoinSet;
use tonic::service::Routes;

/// The leader collects findings in this order.
const FEATURES: &[Feature] = &[
    shoal_standbys::FEATURE,
    shoal_floating_addresses::FEATURE,
    shoal_backups::FEATURE,
    shoal_alerts::FEATURE,
    shoal_stacks::FEATURE,
    shoal_support_bundle::FEATURE,
];

pub(crate) fn routes() -> Vec<FeatureRoute> {
    FEATURES.iter().flat_map(|feature| (feature.routes)()).collect()
}

pub(crate) fn of_managers() -> Vec<ManagerFeature> {
    FEATURES.iter().map(|one| ManagerFeature { name: one.name, start: one.manager }).collect()
}

/// The features' parts that have started on this node.
pub(crate) struct NodeParts {
    parts: Vec<Box<dyn NodePart>>,
    context: NodeContext,
}

impl NodeParts {
    pub(crate) fn start_early(
        arguments: &DaemonArguments,
        forwarded: &Arc<ForwardedApi>,
        chores: &mut JoinSet<()>,
    ) -> Result<NodeParts> {
        let asked = Arc::clone(forwarded);
        let context = NodeContext {
            exec_root: arguments.exec_root.clone(),
            address_command: arguments.address_command.clone(),
            member: Arc::clone(forwarded) as _,
            managers: Arc::new(OnceStarted(Arc::clone(forwarded))),
            contact: Arc::new(move || asked.contact()),
        };
        let mut started = NodeParts { parts: Vec::new(), context };
        for feature in FEATURES {
            if let Some(NodeStart::Early(open)) = feature.node {
                let part = open(&started.context)?;
                started.start(part, chores);
            }
        }
        Ok(started)
    }

    pub(crate) fn start_with_runtime(
        &mut self,
        runtime: &Runtime,
        chores: &mut JoinSet<()>,
    ) -> Result<()> {
        for feature in FEATURES {
            if let Some(NodeStart::WithRuntime(open)) = feature.node {
                let part = open(&self.context, runtime)?;
                self.start(part, chores);
            }
        }
        Ok(())
    }

    fn start(&mut self, part: Box<dyn NodePart>, chores: &mut JoinSet<()>) {
        chores.spawn(part.run());
        self.parts.push(part);
    }

    pub(crate) fn set_plane(&self, plane: &Arc<NodePlane>) {
        for part in &self.parts {
            part.set_plane(Arc::clone(plane));
        }
    }

    pub(crate) fn add_services(&self, services: Routes) -> Routes {
        self.parts.iter().fold(services, |services, part| part.add_service(services))
    }

    pub(crate) async fn prepare_restart(&self) {
        for part in &self.parts {
            part.prepare_restart().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::routes;
    use axum::http::Method;
    use shoal_api::feature::needs_admin;

    #[test]
    fn only_stacks_and_the_lists_of_standbys_and_backups_are_open_to_tokens() {
        let all = routes();
        let patterns = all.iter().map(|route| route.pattern);
        let open = Vec::from_iter(patterns.filter(|pattern| {
            let (method, path) = pattern.split_once(' ').unwrap();
            !path.starts_with("/shoal/stacks/{stack}/")
                && !needs_admin(&all, &method.parse().unwrap(), path)
        }));
        assert_eq!(open, ["GET /shoal/standbys", "GET /shoal/backups"]);
    }

    #[test]
    fn a_request_that_no_feature_has_opened_needs_an_admin() {
        assert!(needs_admin(&[], &Method::GET, "/shoal/backups"));
        assert!(needs_admin(&routes(), &Method::POST, "/shoal/backups"));
        assert!(needs_admin(&routes(), &Method::GET, "/shoal/backups/unknown"));
    }
}
