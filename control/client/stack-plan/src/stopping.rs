//! Stops and starts a deployed service without its files. A stopped service has no tasks, and its label
//! [`STOPPED`] has the settings that would give it some.
use crate::{Action, Cluster, LiveService, Plan, PlanError, ServicePlan, Spec as _};
use serde::{Deserialize, Serialize};
use shoal_labels::{CRONJOB_ENABLE, STOPPED};
use shoal_model::{Mode, docker::ServiceSpec, previews::Replaces};
use shoal_stackfile::{Condition, Need};
use std::collections::{BTreeMap, BTreeSet};

/// A global service has no number of replicas. No node meets this constraint.
const NOWHERE: &str = "node.id==stopped";
/// The start of the autoscaler's labels.
const SCALING: &str = "shoal.scale.";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SetAside {
    replicas: Option<i64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
    /// The seconds that the nodes give the tasks in this stop. A new grace period in the specification
    /// would reach only new tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    timeout: Option<u32>,
}

/// `None` for a global service or job.
fn replicas(spec: &mut ServiceSpec) -> Option<&mut Option<i64>> {
    let mode = spec.mode.as_mut()?;
    let of_job = mode.replicated_job.as_mut().map(|job| &mut job.total_completions);
    of_job.or(mode.replicated.as_mut().map(|replicated| &mut replicated.replicas))
}

fn constraints(spec: &mut ServiceSpec) -> &mut Vec<String> {
    let placement = spec.task_template.get_or_insert_default().placement.get_or_insert_default();
    placement.constraints.get_or_insert_default()
}

/// The specification of the stopped service. `timeout` is in seconds, and replaces its grace period.
pub fn stopped(spec: &ServiceSpec, timeout: Option<u32>) -> Result<ServiceSpec, PlanError> {
    let mut spec = resumed(spec)?;
    let labels = spec.labels.get_or_insert_default();
    let labels = labels.extract_if(|name, _| name.starts_with(SCALING) || name == CRONJOB_ENABLE);
    let mut aside = SetAside { replicas: None, labels: labels.collect(), timeout };
    match replicas(&mut spec) {
        Some(count) => aside.replicas = count.replace(0),
        None => constraints(&mut spec).push(NOWHERE.to_owned()),
    }
    let label = serde_json::to_string(&aside).expect("numbers and texts are valid JSON");
    spec.set_label(STOPPED, &label);
    Ok(spec)
}

/// The specification as it was before [`stopped`]. Replicas that were set since then stay.
pub(crate) fn resumed(spec: &ServiceSpec) -> Result<ServiceSpec, PlanError> {
    let mut spec = spec.clone();
    let Some(label) = spec.labels.as_mut().and_then(|labels| labels.remove(STOPPED)) else {
        return Ok(spec);
    };
    let aside: SetAside = serde_json::from_str(&label).map_err(|error| PlanError::Label {
        service: spec.name().to_owned(),
        cause: format!("label {STOPPED}: {error}"),
    })?;
    for (name, value) in aside.labels {
        spec.labels.get_or_insert_default().entry(name).or_insert(value);
    }
    match replicas(&mut spec) {
        Some(count) if *count == Some(0) => *count = aside.replicas,
        Some(_) => {}
        None => constraints(&mut spec).retain(|constraint| constraint != NOWHERE),
    }
    Ok(spec)
}

impl Plan {
    /// Starts those of the `wanted` services that are stopped or have ended. With `restarts`, it also
    /// replaces the tasks of the others. Each is listed after the services that it needs.
    pub fn starting(
        stack: &str,
        wanted: &[(String, Vec<Need>)],
        cluster: &Cluster,
        restarts: bool,
    ) -> Result<Plan, PlanError> {
        let live = |key: &str| cluster.services.get(&format!("{stack}_{key}"));
        let keys = wanted.iter().map(|(key, _)| key).filter(|key| live(key).is_some());
        let keys = BTreeSet::from_iter(keys);
        let needs = wanted.iter().flat_map(|(_, needs)| needs);
        let awaited = needs.filter(|need| need.condition == Condition::Completed);
        let awaited = BTreeSet::from_iter(awaited.map(|need| &need.service));
        let mut plan = Plan::default();
        for (key, needs) in wanted {
            let Some(live) = live(key) else { continue };
            let mut spec = resumed(&live.spec)?;
            let is_stopped = live.spec.label(STOPPED).is_some();
            // An update would run a scheduled job outside its times.
            let replaces = !is_stopped && !spec.is_scheduled() && (restarts || has_ended(live));
            if replaces {
                spec.set_force_update(spec.force_update().saturating_add(spec.restart_step()));
            }
            tracing::debug!(service = spec.name(), is_stopped, replaces, "planned a start");
            plan.services.push(ServicePlan {
                key: key.clone(),
                spec,
                needs: needs.iter().filter(|need| keys.contains(&need.service)).cloned().collect(),
                has_to_end: awaited.contains(key),
                action: if is_stopped || replaces { Action::Update } else { Action::Keep },
                fields: Vec::new(),
                replaces: Replaces::All,
                image_id: None,
                remarks: Vec::new(),
            });
        }
        Ok(plan)
    }
}

fn has_ended(live: &LiveService) -> bool {
    let is_job = Mode::of(&live.spec).is_job();
    !live.tasks.is_empty()
        && live.tasks.iter().all(|task| !task.is_wanted || is_job && task.state == "complete")
}
