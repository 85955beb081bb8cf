//! Expands the templates in a container's specification.
use shoal_model::{AssignedTask, MAX_CONFIG_SIZE, NodeDescription, docker};
use shoal_template::{Context, MAX_OUTPUT, MAX_TEMPLATE, TemplateError, expand};
use std::collections::BTreeMap;

// Every config can be a template, and the result of one.
const _: () = assert!(MAX_TEMPLATE == MAX_CONFIG_SIZE && MAX_OUTPUT == MAX_CONFIG_SIZE);

/// What templates may read of a task on a node.
pub fn task_context(assigned: &AssignedTask, node_id: &str, node: &NodeDescription) -> Context {
    let task = &assigned.task;
    Context {
        service_id: task.service_id.clone(),
        service_name: assigned.service_name.clone(),
        service_labels: (*assigned.service_labels).clone(),
        node_id: node_id.to_owned(),
        node_hostname: node.hostname.clone(),
        node_os: node.os.clone(),
        node_architecture: node.architecture.clone(),
        task_id: task.id.clone(),
        task_name: task.name.clone(),
        task_slot: match task.slot {
            0 => node_id.to_owned(),
            slot => slot.to_string(),
        },
        log: None,
    }
}

/// Expands a container's specification as SwarmKit does: values of environment variables, sources
/// and targets of mounts with the labels and options of their volumes, and the host name.
///
/// # Errors
///
/// If a template is invalid. The specification is then partly expanded.
pub fn expand_container(
    spec: &mut docker::TaskSpecContainerSpec,
    context: &Context,
) -> Result<(), TemplateError> {
    for variable in spec.env.iter_mut().flatten() {
        let Some((name, value)) = variable.split_once('=') else { continue };
        let value = expand(&format!("variable {name}"), value, context)?;
        *variable = format!("{name}={value}");
    }
    for (n, mount) in spec.mounts.iter_mut().flatten().enumerate() {
        expand_mount(mount, n + 1, context)?;
    }
    if let Some(hostname) = &mut spec.hostname {
        *hostname = expand("the host name", hostname, context)?;
    }
    Ok(())
}

fn expand_mount(
    mount: &mut docker::Mount,
    number: usize,
    context: &Context,
) -> Result<(), TemplateError> {
    let name = |what: &str| format!("{what} of mount {number}");
    if let Some(source) = &mut mount.source {
        *source = expand(&name("the source"), source, context)?;
    }
    if let Some(target) = &mut mount.target {
        *target = expand(&name("the target"), target, context)?;
    }
    let Some(volume) = &mut mount.volume_options else { return Ok(()) };
    let options = volume.driver_config.iter_mut().filter_map(|d| d.options.as_mut());
    for (key, value) in volume.labels.iter_mut().chain(options).flatten() {
        *value = expand(&name(&format!("volume label or option {key}")), value, context)?;
    }
    Ok(())
}

/// Checks a service's templates by expanding them for an imaginary task. The labels are the
/// service's own. Returns the specification of that task, for more checks.
///
/// # Errors
///
/// If a template is invalid.
pub fn check_service(
    spec: &docker::ServiceSpec,
) -> Result<docker::TaskSpecContainerSpec, TemplateError> {
    let container = spec.task_template.as_ref().and_then(|t| t.container_spec.clone());
    let mut container = container.unwrap_or_default();
    let labels: BTreeMap<String, String> = spec.labels.clone().into_iter().flatten().collect();
    let made_up = Context {
        service_id: "serviceid".to_owned(),
        service_name: spec.name.clone().unwrap_or_default(),
        service_labels: labels,
        node_id: "nodeid".to_owned(),
        node_hostname: "hostname".to_owned(),
        node_os: "os".to_owned(),
        node_architecture: "architecture".to_owned(),
        task_id: "taskid".to_owned(),
        task_name: "taskname".to_owned(),
        task_slot: "1".to_owned(),
        log: None,
    };
    expand_container(&mut container, &made_up)?;
    Ok(container)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_checked_as_its_container_will_be_expanded() {
        let volume = docker::MountVolumeOptions {
            labels: Some([("slot".to_owned(), "{{.Task.Slot}}".to_owned())].into()),
            ..Default::default()
        };
        let mount = docker::Mount {
            source: Some("data-{{.Task.Slot}}".into()),
            target: Some("/data/{{.Service.Name}}".into()),
            volume_options: Some(volume),
            ..Default::default()
        };
        let container = docker::TaskSpecContainerSpec {
            env: Some(vec![
                "{{.No}}=x".into(),
                "A={{.Node.Hostname}}={{.Service.Labels.tier}}".into(),
                "BARE".into(),
            ]),
            hostname: Some("{{.Service.Name}}-{{.Task.Slot}}".into()),
            mounts: Some(vec![mount]),
            ..Default::default()
        };
        let service = |container, label: &str| docker::ServiceSpec {
            name: Some("web".into()),
            labels: Some([(label.to_owned(), "front".to_owned())].into()),
            task_template: Some(docker::TaskSpec {
                container_spec: Some(container),
                ..Default::default()
            }),
            ..Default::default()
        };
        let context = Context {
            service_name: "web".into(),
            service_labels: [("tier".to_owned(), "front".to_owned())].into(),
            node_hostname: "host-1".into(),
            task_slot: "3".into(),
            ..Context::default()
        };
        let mut expanded = container.clone();
        expand_container(&mut expanded, &context).unwrap();
        assert_eq!(expanded.env.as_deref().unwrap(), ["{{.No}}=x", "A=host-1=front", "BARE"]);
        assert_eq!(expanded.hostname.as_deref(), Some("web-3"));
        let mount = &expanded.mounts.as_ref().unwrap()[0];
        assert_eq!(
            (mount.source.as_deref(), mount.target.as_deref()),
            (Some("data-3"), Some("/data/web"))
        );
        assert_eq!(mount.volume_options.as_ref().unwrap().labels.as_ref().unwrap()["slot"], "3");
        let checked = check_service(&service(container.clone(), "tier")).unwrap();
        assert_eq!(checked.hostname.as_deref(), Some("web-1"));
        let error = check_service(&service(container.clone(), "other")).unwrap_err().to_string();
        let expected =
            "template of variable A, line 1, column 22: map has no entry for key \"tier\"";
        assert_eq!(error, expected);
        let bad = docker::TaskSpecContainerSpec {
            hostname: Some("{{.Host}}".into()),
            env: None,
            ..container
        };
        let error = check_service(&service(bad, "tier")).unwrap_err().to_string();
        assert!(error.starts_with("template of the host name, line 1"), "{error}");
        assert!(check_service(&docker::ServiceSpec::default()).is_ok());
    }
}
