//! Volumes whose names depend on the task's slot. A plan follows only the first slot, but the summary
//! lists them all.

use super::output::DataRow;
use crate::{
    client::Client,
    error::{CliError, CliResult},
};
use shoal_bind_mounts::{Survey, SurveyRequest};
use shoal_model::{
    Mode,
    data::{DataId, Naming},
    docker::ServiceSpec,
};
use shoal_stack_plan::{Plan, Spec as _};
use std::collections::{BTreeMap, BTreeSet};

/// Slots of one service that get rows.
const MAX_SLOTS: u64 = 100;

/// The rows for the second and later slots. Call it before the deployment creates their volumes.
pub(super) async fn further_rows(
    client: &Client,
    stack: &str,
    plan: &Plan,
) -> CliResult<Vec<DataRow>> {
    let mut users: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for service in &plan.services {
        for volume in further_volumes(&service.spec) {
            users.entry(volume).or_default().insert(service.spec.name().to_owned());
        }
    }
    if users.is_empty() {
        return Ok(Vec::new());
    }
    let volumes = users.keys().cloned().collect();
    let request = SurveyRequest { stack: stack.to_owned(), volumes, ..SurveyRequest::default() };
    let survey: Survey = match client.post_json("/shoal/binds/survey", &request).await {
        // Docker's daemon and socket proxies lack the route.
        Err(CliError::Daemon { status: 403 | 404, .. }) => return Ok(Vec::new()),
        survey => survey?,
    };
    let rows = users.into_iter().map(|(name, services)| {
        let claims = survey.claims.iter().filter(|claim| claim.name == name);
        let mut nodes = Vec::from_iter(claims.map(|claim| claim.hostname.clone()));
        if nodes.is_empty() {
            let copies = survey.copies.get(&name).into_iter().flatten();
            nodes.extend(copies.filter_map(|id| Some(survey.nodes.get(id)?.hostname.clone())));
        }
        DataRow { name, services: services.into_iter().collect(), is_new: nodes.is_empty(), nodes }
    });
    Ok(rows.collect())
}

fn further_volumes(spec: &ServiceSpec) -> Vec<String> {
    let Mode::Replicated { replicas } = Mode::of(spec) else { return Vec::new() };
    let mut volumes = Vec::new();
    for written in spec.mounts().iter().filter_map(DataId::of_mount) {
        for slot in 2..=replicas.min(MAX_SLOTS) {
            if let Naming::OfSlot(data) =
                Naming::by_service_name(written.clone(), spec.name(), slot)
                && data.host_path().is_none()
            {
                volumes.push(data.into());
            }
        }
    }
    volumes
}
