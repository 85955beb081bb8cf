//! Converts between the services' specifications and the planner's types.
use crate::{
    error::{CliError, CliResult},
    text::at,
};
use serde_json::{Value, json};
use shoal_bind_mounts::{Deployed, Plan, Replicas, Service, Source};
use shoal_files::FileIdentity;
use shoal_labels::BIND_STAMP;
use shoal_model::{Mode, binds::mounts_of, docker, gojson};
use shoal_stackfile::Stack;
use std::{collections::BTreeMap, path::Path};

pub(super) fn read(
    name: &str,
    directory: &Path,
    stack: &Stack,
    present: &BTreeMap<String, Value>,
) -> CliResult<shoal_bind_mounts::Stack> {
    let services =
        stack.services.values().map(|spec| service(spec, present.get(at(spec, "/Name"))));
    let sources = stack.bind_sources.iter().map(|(path, source)| {
        (path.clone(), Source { is_relative: source.is_relative, creates: source.creates })
    });
    Ok(shoal_bind_mounts::Stack {
        name: name.to_owned(),
        directory: shoal_common::clean_path(&directory.to_string_lossy()),
        identity: FileIdentity::of(directory),
        services: services.collect::<CliResult<_>>()?,
        sources: sources.collect(),
    })
}

fn service(given: &Value, present: Option<&Value>) -> CliResult<Service> {
    let spec = typed(given)?;
    let mode = Mode::of(&spec);
    let replicas = match mode {
        _ if mode.is_global() => Replicas::Global,
        Mode::Replicated { replicas: 0 | 1 } | Mode::ReplicatedJob { total: 0 | 1, .. } => {
            Replicas::Single
        }
        _ => Replicas::Several,
    };
    Ok(Service {
        name: at(given, "/Name").to_owned(),
        labels: spec.labels.into_iter().flatten().collect(),
        replicas,
        is_job: mode.is_job(),
        starts_first: at(given, "/UpdateConfig/Order") == "start-first",
        template: spec.task_template.unwrap_or_default(),
        deployed: present.map(|service| typed(&service["Spec"]).map(deployed)).transpose()?,
    })
}

fn deployed(spec: docker::ServiceSpec) -> Deployed {
    let template = spec.task_template.unwrap_or_default();
    let labels = template.container_spec.as_ref().and_then(|container| container.labels.as_ref());
    Deployed {
        labels: spec.labels.into_iter().flatten().collect(),
        mounts: mounts_of(&template).to_vec(),
        stamp: labels.and_then(|labels| labels.get(BIND_STAMP)).cloned(),
    }
}

/// The parts of a specification that decide where its data is.
fn typed(spec: &Value) -> CliResult<docker::ServiceSpec> {
    let template = &spec["TaskTemplate"];
    let container = &template["ContainerSpec"];
    let parts = json!({
        "Labels": spec["Labels"],
        "Mode": spec["Mode"],
        "TaskTemplate": {
            "Placement": template["Placement"],
            "ContainerSpec": { "Labels": container["Labels"], "Mounts": container["Mounts"] },
        },
    });
    gojson::from_value(&parts).map_err(|error| CliError::io(at(spec, "/Name"), error))
}

pub(super) fn change(stack: &mut Stack, plan: &Plan) {
    for spec in stack.services.values_mut() {
        let Some(change) = plan.services.get(at(spec, "/Name")) else { continue };
        for (name, value) in &change.labels {
            spec["Labels"][*name] = json!(value);
        }
        let container = &mut spec["TaskTemplate"]["ContainerSpec"];
        if let Some(stamp) = &change.stamp {
            container["Labels"][BIND_STAMP] = json!(stamp);
        }
        let Some(Value::Array(mounts)) = container.get_mut("Mounts") else { continue };
        for mount in std::mem::take(mounts) {
            match change.mounts.get(at(&mount, "/Target")) {
                Some(planned) => mounts.extend(planned.iter().map(|mount| json!(mount))),
                None => mounts.push(mount),
            }
        }
    }
}
