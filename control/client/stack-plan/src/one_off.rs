//! Turns a planned service into the job of `compose run`: one task with the service's image, networks,
//! secrets, policy and data, which gets none of its traffic.
use crate::{Action, LiveService, PlanError, ServicePlan, Spec as _};
use shoal_labels::{
    ALLOW_CLIENTS, ALLOW_FROM, ALLOW_TO, BIND_PATHS, BINDS, DENY_CLIENTS, EGRESS_VIA, FIRST_NODE,
    PLACEMENT_GROUP, PLACEMENT_HOME, PUBLISH_ADDRESSES, RUN_OF, START_TIMEOUT, WATCH,
};
use shoal_model::{
    data::DataId,
    docker::{
        HealthConfig, ServiceSpec, ServiceSpecMode, ServiceSpecModeReplicatedJob,
        TaskSpecRestartPolicy, TaskSpecRestartPolicyConditionEnum as Restart,
    },
    previews::Replaces,
};
use shoal_stackfile::NAMESPACE;
use std::collections::BTreeSet;

/// The service's labels that the job keeps. The others would give it routes, backups or a schedule.
const KEPT: [&str; 10] = [
    NAMESPACE,
    ALLOW_FROM,
    ALLOW_TO,
    EGRESS_VIA,
    WATCH,
    BINDS,
    BIND_PATHS,
    FIRST_NODE,
    PLACEMENT_GROUP,
    PLACEMENT_HOME,
];
/// These guard published ports.
const KEPT_WITH_PORTS: [&str; 3] = [PUBLISH_ADDRESSES, ALLOW_CLIENTS, DENY_CLIENTS];
/// The length of a service's name.
const MAX_NAME: usize = 63;

/// One run of a service's command.
#[derive(Clone, Default, Debug)]
pub struct OneOff {
    /// The service's name in the file.
    pub key: String,
    /// The job's full name, from [`OneOff::job_name`].
    pub name: String,
    /// Whether the task waits for a client, and ends with it.
    pub is_attended: bool,
    /// Whether it gets a terminal.
    pub has_terminal: bool,
    /// Whether it publishes the service's ports.
    pub has_ports: bool,
    /// Whether it also gets the service's names in DNS.
    pub has_aliases: bool,
}

impl OneOff {
    /// `STACK_SERVICE-run-SUFFIX`, with as much of the service's name as fits.
    pub fn job_name(stack: &str, key: &str, suffix: &str) -> String {
        let end = format!("-run-{suffix}");
        let start = format!("{stack}_{}", key.replace('.', "-"));
        let start = String::from_iter(start.chars().take(MAX_NAME.saturating_sub(end.len())));
        start + &end
    }

    /// `live` is the service in the cluster, which stays as it is.
    pub(crate) fn job(
        &self,
        service: ServicePlan,
        live: Option<&LiveService>,
    ) -> Result<ServicePlan, PlanError> {
        let mut spec = service.spec;
        let origin = spec.name().to_owned();
        // The job has another name and slot, so it would get another, empty volume.
        if let Some(data) =
            spec.mounts().iter().filter_map(DataId::of_mount).find(DataId::is_template)
        {
            return Err(PlanError::TemplatedMount { service: origin, mount: data.into() });
        }
        let node = live.and_then(|live| node_with_data(&spec, live));
        spec.name = Some(self.name.clone());
        spec.labels.get_or_insert_default().retain(|name, _| {
            KEPT.contains(&name.as_str())
                || self.has_ports && KEPT_WITH_PORTS.contains(&name.as_str())
        });
        spec.set_label(RUN_OF, &origin);
        if self.has_ports {
            spec.set_label(START_TIMEOUT, "0s");
        } else {
            spec.endpoint_spec = None;
        }
        let once =
            ServiceSpecModeReplicatedJob { max_concurrent: Some(1), total_completions: Some(1) };
        spec.mode = Some(ServiceSpecMode { replicated_job: Some(once), ..Default::default() });
        spec.update_config = None;
        spec.rollback_config = None;
        self.change_task(&mut spec, node);
        Ok(ServicePlan {
            spec,
            has_to_end: false,
            action: Action::Create,
            replaces: Replaces::All,
            remarks: Vec::new(),
            ..service
        })
    }

    fn change_task(&self, spec: &mut ServiceSpec, node: Option<&str>) {
        let container = spec.container_mut();
        container.open_stdin = Some(self.is_attended);
        container.tty = Some(self.has_terminal);
        // The check is for the service's own command, and a failed one would end the task.
        let no_check = HealthConfig { test: Some(vec!["NONE".to_owned()]), ..Default::default() };
        container.health_check = Some(no_check);
        // A proxy that reads containers' labels must not send it requests.
        let is_route = |name: &str| name.starts_with("traefik.") || name.starts_with("shoal.http.");
        container.labels.get_or_insert_default().retain(|name, _| !is_route(name));
        let template = spec.task_template.get_or_insert_default();
        template.restart_policy =
            Some(TaskSpecRestartPolicy { condition: Some(Restart::NONE), ..Default::default() });
        if let Some(node) = node {
            let constraints = &mut template.placement.get_or_insert_default().constraints;
            constraints.get_or_insert_default().push(format!("node.id=={node}"));
        }
        if !self.has_aliases {
            let networks = template.networks.iter_mut().chain(&mut spec.networks).flatten();
            networks.for_each(|network| network.aliases = None);
        }
    }
}

/// The node of a running task that mounts all data of `spec`. The managers know where claimed data is,
/// but not which copy of a replicated or global service is meant.
fn node_with_data<'a>(spec: &ServiceSpec, live: &'a LiveService) -> Option<&'a str> {
    let data =
        |spec: &ServiceSpec| BTreeSet::from_iter(spec.mounts().iter().filter_map(DataId::of_mount));
    let wanted = data(spec);
    if wanted.is_empty() || !wanted.is_subset(&data(&live.spec)) {
        return None;
    }
    let running = live.tasks.iter().filter(|task| task.is_wanted && task.state == "running");
    running.map(|task| task.node_id.as_str()).min()
}
