//! Reads services from their specifications, and writes the planned changes back.
use crate::{Deployed, Replicas, Service, ServiceChange};
use shoal_labels::BIND_STAMP;
use shoal_model::{
    Mode,
    binds::mounts_of,
    docker::{ServiceSpec, ServiceSpecUpdateConfigOrderEnum, TaskSpec, TaskSpecContainerSpec},
};

impl Service {
    /// A service as it is wanted, and as the cluster has it.
    pub fn of(spec: &ServiceSpec, present: Option<&ServiceSpec>) -> Service {
        let mode = Mode::of(spec);
        let template = spec.task_template.as_ref();
        // The template is sent to the manager, which needs nothing else.
        let container = TaskSpecContainerSpec {
            mounts: template.map(|template| mounts_of(template).to_vec()),
            ..TaskSpecContainerSpec::default()
        };
        let order = spec.update_config.as_ref().and_then(|config| config.order);
        let template = TaskSpec {
            placement: template.and_then(|template| template.placement.clone()),
            container_spec: Some(container),
            ..TaskSpec::default()
        };
        Service {
            name: spec.name.clone().unwrap_or_default(),
            image: image_of(spec),
            labels: spec.labels.clone().into_iter().flatten().collect(),
            replicas: replicas_of(spec),
            is_stopped: is_stopped(spec),
            is_job: mode.is_job(),
            starts_first: order == Some(ServiceSpecUpdateConfigOrderEnum::START_FIRST),
            outline: outline(spec, template.clone()),
            template,
            deployed: present.map(Deployed::of),
        }
    }
}

impl Deployed {
    /// The parts of a specification that decide where its data is.
    pub fn of(spec: &ServiceSpec) -> Deployed {
        let labels = container_of(spec).and_then(|container| container.labels.as_ref());
        Deployed {
            image: image_of(spec),
            labels: spec.labels.clone().into_iter().flatten().collect(),
            replicas: replicas_of(spec),
            is_stopped: is_stopped(spec),
            mounts: spec.task_template.iter().flat_map(mounts_of).cloned().collect(),
            stamp: labels.and_then(|labels| labels.get(BIND_STAMP)).cloned(),
        }
    }
}

impl ServiceChange {
    /// Gives a specification its final mounts and labels.
    pub fn apply(&self, spec: &mut ServiceSpec) {
        if let Some(labels) = &mut spec.labels {
            labels.retain(|name, _| !self.removed_labels.contains(&name.as_str()));
        }
        for (name, value) in &self.labels {
            spec.labels.get_or_insert_default().insert((*name).to_owned(), value.clone());
        }
        let template = spec.task_template.get_or_insert_default();
        let container = template.container_spec.get_or_insert_default();
        if let Some(stamp) = &self.stamp {
            container.labels.get_or_insert_default().insert(BIND_STAMP.to_owned(), stamp.clone());
        }
        if self.mounts.is_empty() {
            return;
        }
        let mut planned = self.mounts.clone();
        let mut mounts = Vec::new();
        for mount in container.mounts.take().into_iter().flatten() {
            match mount.target.as_ref().and_then(|target| planned.remove(target)) {
                Some(replacements) => mounts.extend(replacements),
                None => mounts.push(mount),
            }
        }
        mounts.extend(planned.into_values().flatten());
        container.mounts = Some(mounts);
    }
}

/// Leaves out the variables, which may be large or secret.
fn outline(spec: &ServiceSpec, mut template: TaskSpec) -> ServiceSpec {
    if let Some((slim, full)) = template.container_spec.as_mut().zip(container_of(spec)) {
        slim.image.clone_from(&full.image);
        slim.command.clone_from(&full.command);
        slim.args.clone_from(&full.args);
    }
    ServiceSpec {
        name: spec.name.clone(),
        labels: spec.labels.clone(),
        mode: spec.mode.clone(),
        task_template: Some(template),
        ..ServiceSpec::default()
    }
}

fn container_of(spec: &ServiceSpec) -> Option<&TaskSpecContainerSpec> {
    spec.task_template.as_ref()?.container_spec.as_ref()
}

pub(crate) fn image_of(spec: &ServiceSpec) -> String {
    container_of(spec).and_then(|container| container.image.clone()).unwrap_or_default()
}

fn is_stopped(spec: &ServiceSpec) -> bool {
    matches!(Mode::of(spec), Mode::Replicated { replicas: 0 })
}

fn replicas_of(spec: &ServiceSpec) -> Replicas {
    match Mode::of(spec) {
        mode if mode.is_global() => Replicas::Global,
        Mode::Replicated { replicas: 0 | 1 } | Mode::ReplicatedJob { total: 0 | 1, .. } => {
            Replicas::Single
        }
        _ => Replicas::Several,
    }
}
