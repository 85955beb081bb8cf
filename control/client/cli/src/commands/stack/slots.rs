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
    data::DataId,
    docker::{Mount, ServiceSpec},
};
use shoal_stack_plan::{Plan, Spec as _};
use shoal_template::{Context, expand};
use std::collections::{BTreeMap, BTreeSet};

/// Slots of one service that get rows.
const MAX_SLOTS: u64 = 100;

/// What a slot's task mounts. `None` for a mount without a name, or with an invalid template.
pub(super) fn data_of(service: &str, mount: &Mount, slot: u64) -> Option<DataId> {
    let data = DataId::of_mount(mount)?;
    if !data.as_str().contains("{{") {
        return Some(data);
    }
    let context = Context {
        service_name: service.to_owned(),
        task_slot: slot.to_string(),
        ..Context::default()
    };
    expand("a mount", data.as_str(), &context).ok().map(DataId::from)
}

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
    for mount in spec.mounts() {
        let first = data_of(spec.name(), mount, 1);
        // Such a name also depends on the node or the task, so the plan does not follow it.
        let is_elusive = mount.source.iter().any(|source| {
            [".Node.", ".Task.ID", ".Task.Name", ".Service.ID", ".Service.Labels"]
                .iter()
                .any(|field| source.contains(field))
        });
        if is_elusive || first.as_ref().is_none_or(|data| data.host_path().is_some()) {
            continue;
        }
        let later =
            (2..=replicas.min(MAX_SLOTS)).filter_map(|slot| data_of(spec.name(), mount, slot));
        volumes.extend(later.filter(|data| Some(data) != first.as_ref()).map(String::from));
    }
    volumes
}
