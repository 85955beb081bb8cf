//! Makes a stack behave as with `docker compose up` on one host, or says what differs. What is
//! deployed with Swarm's meaning already keeps that meaning.

mod placement;

use crate::{Cluster, Messages, PlanError, Spec as _};
use shoal_labels::MAY_FINISH;
use shoal_model::{
    Mode,
    docker::{ServiceSpec, TaskSpecRestartPolicyConditionEnum as Condition},
};
use shoal_stackfile::{Intent, Restart, TypedStack, dotenv};
use std::collections::BTreeSet;

/// A service of the file.
struct Member<'a> {
    short: &'a str,
    name: String,
    intent: &'a Intent,
    has_to_end: bool,
    spec: &'a mut ServiceSpec,
    /// What the cluster has under its name.
    deployed: Option<&'a ServiceSpec>,
}

pub(crate) fn apply(
    stack: &mut TypedStack,
    cluster: &Cluster,
    messages: &mut Messages,
) -> Result<(), PlanError> {
    let mut members = Vec::from_iter(stack.services.iter_mut().map(|(short, service)| Member {
        short,
        name: service.spec.name().to_owned(),
        intent: &service.intent,
        has_to_end: service.has_to_end,
        deployed: cluster.spec_of(service.spec.name()),
        spec: &mut service.spec,
    }));
    let in_use = cluster.services.values().flat_map(|live| live.spec.variables()).collect();
    for member in &mut members {
        member.choose_variables(&in_use, messages);
        if !member.may_finish() {
            continue;
        }
        if member.intent.restart == Restart::No {
            let template = member.spec.task_template.get_or_insert_default();
            template.restart_policy.get_or_insert_default().condition = Some(Condition::NONE);
        }
        if cluster.nodes.is_some() {
            member.spec.set_label(MAY_FINISH, "true");
        }
    }
    placement::apply(&mut members, cluster.nodes.as_deref(), messages)
}

impl Member<'_> {
    fn choose_variables(&mut self, in_use: &BTreeSet<&String>, messages: &mut Messages) {
        let name = &self.name;
        let own = self.deployed.map(ServiceSpec::variables).unwrap_or_default();
        let chosen = self.intent.variables.choose(own, in_use);
        if !chosen.kept.is_empty() {
            messages.warnings.push(format!(
                "{name}: quotes, $ and # stay in the values of {}, because the stack runs \
                 with them. To read them as Compose does, write `env_file: [{{path: FILE}}]`",
                chosen.kept.join(", ")
            ));
        }
        if !chosen.parsed.is_empty() {
            messages.notes.push(format!(
                "{name}: reading quotes, $ and # in {} as Compose does. `env_file: [{{path: FILE, \
                 format: raw}}]` keeps them, as `docker stack deploy` would",
                chosen.parsed.join(", ")
            ));
            if self.intent.variables.uses_unset {
                messages.warnings.push(format!("{name}: env_file: {}", dotenv::UNSET));
            }
        }
        self.spec.container_mut().env = Some(chosen.env);
    }

    /// Whether an exit with 0 ends the service. A deployed one may rely on Swarm's default, such as
    /// a worker that exits after a number of jobs.
    fn may_finish(&self) -> bool {
        let has_swarms_default = self.deployed.is_some_and(|deployed| {
            let policy = deployed.task_template.as_ref().and_then(|it| it.restart_policy.as_ref());
            policy.is_none() && deployed.label(MAY_FINISH).is_none()
        });
        let is_meant = match self.intent.restart {
            Restart::No => true,
            Restart::Unsaid => !self.intent.is_for_cluster && !has_swarms_default,
            Restart::Policy => false,
        };
        let is_job = Mode::of(self.spec).is_job() || self.has_to_end || self.spec.is_scheduled();
        is_meant && !is_job && self.spec.label(MAY_FINISH).is_none()
    }
}
