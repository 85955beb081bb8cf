//! Makes a stack behave as with `docker compose up` on one host, or says what differs. What is
//! deployed with Swarm's meaning already keeps that meaning.

mod placement;

use crate::{
    client::Client,
    commands::{progress::is_scheduled, task},
    error::{CliError, CliResult},
    text::at,
};
use serde_json::{Value, json};
use shoal_labels::MAY_FINISH;
use shoal_model::{Mode, NodeAbilities, docker, gojson};
use shoal_stackfile::{Intent, Restart, Stack, dotenv};
use std::collections::{BTreeMap, BTreeSet};

/// A service of the file.
struct Member {
    short: String,
    name: String,
    intent: Intent,
    spec: docker::ServiceSpec,
    /// What the cluster has under its name.
    deployed: Option<docker::ServiceSpec>,
}

/// `present` has the stack's services in the cluster, by their full names.
pub(super) async fn apply(
    client: &Client,
    stack: &mut Stack,
    present: &BTreeMap<String, Value>,
) -> CliResult<()> {
    let mut deployed = BTreeMap::new();
    for (name, service) in present {
        deployed.insert(name, typed(&service["Spec"])?);
    }
    let mut members = Vec::new();
    for (short, spec) in &stack.services {
        let name = at(spec, "/Name").to_owned();
        members.push(Member {
            short: short.clone(),
            intent: stack.intents.remove(short).unwrap_or_default(),
            spec: typed(spec)?,
            deployed: deployed.get(&name).cloned(),
            name,
        });
    }
    let nodes = abilities(client).await?;
    let in_use = deployed.values().flat_map(variables).collect();
    for member in &members {
        member.choose_variables(stack, &in_use);
        if !member.may_finish(stack) {
            continue;
        }
        if nodes.is_some() {
            stack.set_label(&member.short, MAY_FINISH, "true");
            member.repeat_if_finished(client, stack).await?;
        } else if member.intent.restart == Restart::No {
            eprintln!(
                "Warning: {} is restarted in spite of `restart: \"no\"`: upgrade the managers, or \
                 set `deploy.restart_policy.condition: on-failure`",
                member.name
            );
        }
    }
    placement::apply(stack, &members, nodes.as_deref())
}

/// Says where a bundle differs from Compose. It is made without a look at the cluster.
pub(crate) fn warn_for_bundle(stack: &Stack) {
    for (name, intent) in &stack.intents {
        let differing = intent.variables.differing().join(", ");
        if !differing.is_empty() {
            eprintln!(
                "Warning: services.{name}: in a bundle, quotes, $ and # stay in the values of \
                 {differing}. To read them as Compose does, write `env_file: [{{path: FILE}}]`"
            );
        }
        if intent.restart == Restart::No {
            eprintln!(
                "Warning: services.{name}.restart is not applied in a bundle: set \
                 `deploy.restart_policy.condition`"
            );
        }
    }
}

/// `None` while a manager has a version that would ignore or reject the labels that are set here.
async fn abilities(client: &Client) -> CliResult<Option<Vec<NodeAbilities>>> {
    let nodes: Vec<NodeAbilities> = match client.get("/shoal/abilities").await {
        // A token is refused the routes that a daemon does not know.
        Err(CliError::Daemon { status: 403 | 404, .. }) => return Ok(None),
        nodes => nodes?,
    };
    Ok(nodes.iter().all(|node| node.knows_sharing || !node.is_manager).then_some(nodes))
}

impl Member {
    fn choose_variables(&self, stack: &mut Stack, in_use: &BTreeSet<&String>) {
        let name = &self.name;
        let own = self.deployed.as_ref().map(variables).unwrap_or_default();
        let chosen = self.intent.variables.choose(own, in_use);
        if !chosen.kept.is_empty() {
            eprintln!(
                "Warning: {name}: quotes, $ and # stay in the values of {}, because the stack runs \
                 with them. To read them as Compose does, write `env_file: [{{path: FILE}}]`",
                chosen.kept.join(", ")
            );
        }
        if !chosen.parsed.is_empty() {
            eprintln!(
                "{name}: reading quotes, $ and # in {} as Compose does. `env_file: [{{path: FILE, \
                 format: raw}}]` keeps them, as `docker stack deploy` would",
                chosen.parsed.join(", ")
            );
            if self.intent.variables.uses_unset {
                eprintln!("Warning: {name}: env_file: {}", dotenv::UNSET);
            }
        }
        stack.set_variables(&self.short, chosen.env);
    }

    /// Whether an exit with 0 ends the service. A deployed one may rely on Swarm's default, such as
    /// a worker that exits after a number of jobs.
    fn may_finish(&self, stack: &Stack) -> bool {
        let has_swarms_default = self.deployed.as_ref().is_some_and(|deployed| {
            let policy = deployed.task_template.as_ref().and_then(|it| it.restart_policy.as_ref());
            policy.is_none() && label(deployed, MAY_FINISH).is_none()
        });
        let is_meant = match self.intent.restart {
            Restart::No => true,
            Restart::Unsaid => !self.intent.is_for_cluster && !has_swarms_default,
            Restart::Policy => false,
        };
        let is_job = Mode::of(&self.spec).is_job()
            || stack.has_to_end(&self.short)
            || is_scheduled(&json!({ "Spec": self.spec }));
        is_meant && !is_job && label(&self.spec, MAY_FINISH).is_none()
    }

    /// Each `docker compose up` starts a container again that has exited.
    async fn repeat_if_finished(&self, client: &Client, stack: &mut Stack) -> CliResult<()> {
        let Some(deployed) = &self.deployed else { return Ok(()) };
        let tasks = task::find(client, "service", std::slice::from_ref(&self.name), &[]).await?;
        if !tasks.is_empty() && tasks.iter().all(|task| at(task, "/DesiredState") == "shutdown") {
            eprintln!("{}: it has finished, and runs once more in this deployment", self.name);
            let count = deployed.task_template.as_ref().and_then(|it| it.force_update);
            stack.set_force_update(&self.short, count.unwrap_or(0).saturating_add(1));
        }
        Ok(())
    }
}

fn typed(spec: &Value) -> CliResult<docker::ServiceSpec> {
    gojson::from_value(spec).map_err(|error| CliError::io(at(spec, "/Name"), error))
}

fn container(spec: &docker::ServiceSpec) -> Option<&docker::TaskSpecContainerSpec> {
    spec.task_template.as_ref()?.container_spec.as_ref()
}

fn variables(spec: &docker::ServiceSpec) -> &[String] {
    container(spec).and_then(|container| container.env.as_deref()).unwrap_or_default()
}

fn label<'a>(spec: &'a docker::ServiceSpec, name: &str) -> Option<&'a str> {
    spec.labels.as_ref()?.get(name).map(String::as_str)
}
