//! The nodes' reports on their standalone containers and volumes.
use super::{NODE_TIMEOUT, takeover::Journal};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    routes::{images::blocking, ok},
};
use axum::extract::State;
use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::json;
use shoal_bind_mounts::NodeId;
use shoal_common::{clean_path, spawn_blocking};
use shoal_engines::PROJECT_LABEL;
use shoal_model::{
    Node,
    engines::{Container, DockerState, EngineReport},
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const REPORT: &str = "/shoal/node-binds/engines";

/// The body lists the images whose volumes are wanted. A 0.7.0 manager sends none.
pub(super) async fn report(State(ctx): State<ApiContext>, body: Bytes) -> Answer {
    let list: &[u8] = if body.is_empty() { b"[]" } else { &body };
    let wanted: Vec<String> = serde_json::from_slice(list)
        .map_err(|error| ApiError::bad(format!("invalid JSON: {error}")))?;
    let image_volumes = blocking(&ctx, move |images| {
        let declared = wanted.into_iter().filter_map(|name| {
            let image = images.resolve(&name).ok()?;
            let paths = image.config.config().iter().flat_map(|config| config.volumes()).flatten();
            Some((name, paths.map(|path| clean_path(path)).collect()))
        });
        Ok(declared.collect())
    });
    let image_volumes = image_volumes.await?;
    Ok(ok(json!(EngineReport { image_volumes, ..of_this_node(&ctx).await? })))
}

pub(super) async fn of_this_node(ctx: &ApiContext) -> Result<EngineReport, ApiError> {
    let ctx = ctx.clone();
    spawn_blocking(move || {
        let takeovers = Journal::all(&ctx)?.iter().map(Journal::mark).collect();
        let mut report = EngineReport { takeovers, ..shoal_engines::report(&ctx.runtime) };
        for network in ctx.containers.networks() {
            report.projects.extend(network.labels.get(PROJECT_LABEL).cloned());
        }
        // A pulled image has the label of the machine that built it.
        for image in ctx.images.list()?.iter().filter(|image| image.repo_digests.is_empty()) {
            let project = image.config_json["config"]["Labels"][PROJECT_LABEL].as_str();
            report.projects.extend(project.map(str::to_owned));
        }
        Ok(report)
    })
    .await?
}

/// Lacks the nodes that do not respond.
pub(super) async fn collect(
    cluster: &Cluster,
    nodes: &[Node],
    images: &BTreeSet<String>,
) -> BTreeMap<NodeId, EngineReport> {
    let body = Bytes::from(json!(images).to_string());
    let asked = nodes.iter().map(|node| cluster.post_at(node, REPORT, body.clone(), NODE_TIMEOUT));
    let mut reports = BTreeMap::new();
    for (node, response) in nodes.iter().zip(join_all(asked).await) {
        match response.map(|body| serde_json::from_slice::<EngineReport>(&body)) {
            Ok(Ok(report)) => drop(reports.insert(NodeId(node.id.clone()), report)),
            error => tracing::debug!(node = node.hostname(), ?error, "no report on containers"),
        }
    }
    reports
}

/// Leaves what a deployer may know. `may_see` gets names of volumes and host paths. A project counts
/// as the deployer's if its volumes would. Of any other container, only its use of that data shows.
pub(super) fn restrict(report: &mut EngineReport, may_see: impl Fn(&str) -> bool) {
    let is_own = |project: &str| may_see(&format!("{project}_data"));
    report.takeovers.retain(|mark| is_own(&mark.stack));
    report.projects.retain(|project| is_own(project));
    report
        .images
        .retain(|name| name.match_indices(['-', '_']).any(|(end, _)| is_own(&name[..end])));
    report.volumes.retain(|volume| may_see(&volume.name));
    if let DockerState::Unreadable(reason) = &mut report.docker {
        "an admin's dry run shows the reason".clone_into(reason);
    }
    report.containers.retain_mut(|container| {
        if container.project().is_some_and(is_own) {
            return true;
        }
        let mut mounts = std::mem::take(&mut container.mounts);
        mounts.retain_mut(|mount| {
            mount.target.clear();
            mount.volume.take_if(|name| !may_see(name));
            mount.volume.is_some() || may_see(&mount.path)
        });
        *container = Container {
            engine: container.engine,
            name: "HIDDEN".to_owned(),
            is_running: container.is_running,
            starts_at_boot: container.starts_at_boot,
            mounts,
            ..Container::default()
        };
        !container.mounts.is_empty()
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::data::DataId;

    #[test]
    fn a_deployer_learns_of_a_foreign_writer_but_nothing_about_it() {
        let mount = |path: &str| json!({ "Target": "/bank", "Path": path, "IsWritable": true });
        let mut report: EngineReport = serde_json::from_value(json!({
            "Docker": { "Unreadable": "/bank" },
            "Volumes": [{ "Name": "bank_rows" }, { "Name": "shop_rows" }],
            "Images": ["bank-web:latest", "shop-web:latest"],
            "Projects": ["bank"],
            "Takeovers": [{ "Project": "bank", "Stack": "bank" }],
            "Containers": [
                { "Name": "bank-1", "Mounts": [mount("/srv/bank")] },
                { "Name": "bank-2", "Mounts": [mount("/srv/bank"), mount("/srv/shop")] },
                { "Name": "shop-db-1", "Compose": { "Project": "shop" } },
            ],
        }))
        .unwrap();
        restrict(&mut report, |name| name.starts_with("shop_") || name == "/srv/shop");
        assert!(!format!("{report:?}").contains("bank"), "{report:?}");
        assert!(report.containers[0].writes(&DataId::parse("/srv/shop")));
        assert_eq!(report.containers[1].name, "shop-db-1");
        assert_eq!(report.volumes.len(), 1);
        assert_eq!(report.images.len(), 1);
    }
}
