//! Describes and compares revisions for people.
//!
//! A file can put a variable into any field. So a report has the values of the [`SHOWN`] fields only,
//! and just names the others.
use serde_json::{Value, json};
use shoal_model::{
    Mode, State,
    binds::{FilesImage, mounts_of},
    comparable, file_references,
    stacks::{
        Difference, DifferenceKind, MountRecord, Revision, RevisionContent, RevisionReport,
        RevisionService,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The first part of the names of the fields whose values a report may have.
const SHOWN: [&str; 16] = [
    "Attachable",
    "Config",
    "Data",
    "DependsOn",
    "Driver",
    "Files",
    "Image",
    "ImageID",
    "Internal",
    "Mode",
    "Ports",
    "Resources",
    "RestartPolicy",
    "RollbackConfig",
    "Secret",
    "UpdateConfig",
];
/// The names of fields omit these parents.
const IMPLIED: [&str; 3] = ["TaskTemplate", "ContainerSpec", "EndpointSpec"];
/// The ends of the names of shown fields that have nanoseconds.
const DURATIONS: [&str; 3] = [".Delay", ".Monitor", ".Window"];
/// These only repeat other fields.
const OMITTED: [&str; 5] = ["Name", "Mode", "Secrets", "Configs", "Labels.com.docker.stack.image"];

/// Values by names such as `Env.PORT`.
type Fields = BTreeMap<String, String>;

pub(crate) fn report(content: &RevisionContent, from: Option<&Revision>) -> RevisionReport {
    let new = objects(content);
    let changes = from.map(|from| differences(&objects(&from.content), &new));
    let concealed =
        |fields: &Fields| fields.keys().map(|name| (name.clone(), shown(fields, name))).collect();
    RevisionReport {
        objects: new.iter().map(|(name, fields)| (name.clone(), concealed(fields))).collect(),
        nodes: BTreeMap::new(),
        from: from.map(|from| from.number),
        changes: changes.unwrap_or_default(),
    }
}

pub(crate) fn add_nodes(report: &mut RevisionReport, state: &State, mounts: &[MountRecord]) {
    for mount in mounts {
        for id in &mount.nodes {
            let name = state.nodes.get(&id.0).map_or(id.0.as_str(), |node| node.hostname());
            report.nodes.entry(mount.data.to_string()).or_default().insert(name.to_owned());
        }
    }
}

fn shown(fields: &Fields, name: &str) -> Option<String> {
    let first = name.split(['.', ' ']).next()?;
    if SHOWN.contains(&first) { fields.get(name).cloned() } else { None }
}

fn differences(old: &BTreeMap<String, Fields>, new: &BTreeMap<String, Fields>) -> Vec<Difference> {
    let mut all = Vec::new();
    for object in BTreeSet::from_iter(old.keys().chain(new.keys())) {
        let (Some(before), Some(after)) = (old.get(object), new.get(object)) else {
            all.extend(DifferenceKind::of(old.get(object), new.get(object)).map(|change| {
                Difference {
                    object: object.clone(),
                    field: String::new(),
                    change,
                    before: None,
                    after: None,
                }
            }));
            continue;
        };
        for field in BTreeSet::from_iter(before.keys().chain(after.keys())) {
            all.extend(DifferenceKind::of(before.get(field), after.get(field)).map(|change| {
                Difference {
                    object: object.clone(),
                    field: field.clone(),
                    change,
                    before: shown(before, field),
                    after: shown(after, field),
                }
            }));
        }
    }
    all
}

fn objects(content: &RevisionContent) -> BTreeMap<String, Fields> {
    let mut data: BTreeMap<&str, Fields> = BTreeMap::new();
    for mount in &content.mounts {
        let fields = data.entry(&mount.service).or_default();
        fields.insert(format!("Data {}", mount.target), mount.data.to_string());
    }
    let mut all = BTreeMap::new();
    for service in &content.services {
        let mut fields = service_fields(service);
        let own = service.spec.name.as_deref().and_then(|name| data.remove(name));
        fields.extend(own.into_iter().flatten());
        all.insert(format!("service {}", service.name), fields);
    }
    for network in &content.networks {
        let mut fields = Fields::new();
        flatten("", &comparable(json!(network)), &mut fields);
        all.insert(format!("network {}", network.name), fields);
    }
    all
}

fn service_fields(service: &RevisionService) -> Fields {
    let mut fields = Fields::new();
    flatten("", &comparable(json!(service.spec)), &mut fields);
    let mode = match Mode::of(&service.spec) {
        Mode::Replicated { replicas } => format!("replicated ({replicas})"),
        Mode::ReplicatedJob { total, .. } => format!("replicated job ({total})"),
        mode if mode.is_job() => "global job".to_owned(),
        _ => "global".to_owned(),
    };
    fields.insert("Mode".to_owned(), mode);
    fields.extend(service.image_id.clone().map(|id| ("ImageID".to_owned(), id)));
    for need in &service.needs {
        flatten(&format!("DependsOn.{}", need.service), &json!(need.condition), &mut fields);
    }
    let Some(template) = &service.spec.task_template else { return fields };
    for file in file_references(template) {
        let name = format!("{:?} {}", file.kind, file.target.unwrap_or(file.name));
        let mode = file.mode.map(|mode| format!(", {mode:o}")).unwrap_or_default();
        fields.insert(name, format!("{} ({}:{}{mode})", file.name, file.uid, file.gid));
    }
    for mount in mounts_of(template) {
        if let Some(files) = FilesImage::named_by(mount).and_then(FilesImage::parse)
            && let Some(target) = &mount.target
        {
            fields.remove(&format!("Mounts {target}.Source"));
            fields.insert(format!("Files {target}"), files.repository);
        }
    }
    fields
}

fn flatten(name: &str, value: &Value, fields: &mut Fields) {
    match value {
        _ if OMITTED.contains(&name) => {}
        Value::Object(children) => {
            for (key, child) in children {
                if name.is_empty() || IMPLIED.contains(&name) {
                    flatten(key, child, fields);
                } else if key != "Target" || !name.starts_with("Mounts ") {
                    flatten(&format!("{name}.{key}"), child, fields);
                }
            }
        }
        Value::Array(entries) if name == "Env" => {
            for entry in entries.iter().filter_map(Value::as_str) {
                let variable = entry.split_once('=').map_or(entry, |(variable, _)| variable);
                fields.insert(format!("Env.{variable}"), entry.to_owned());
            }
        }
        Value::Array(mounts) if name == "Mounts" => {
            for mount in mounts {
                flatten(&format!("Mounts {}", text(&mount["Target"])), mount, fields);
            }
        }
        Value::Array(ports) if name == "Ports" => {
            fields.insert(name.to_owned(), Vec::from_iter(ports.iter().map(port)).join(", "));
        }
        Value::Number(number) if DURATIONS.iter().any(|end| name.ends_with(end)) => {
            let duration =
                number.as_u64().map(|nanos| format!("{:?}", Duration::from_nanos(nanos)));
            fields.insert(name.to_owned(), duration.unwrap_or_else(|| text(value)));
        }
        _ => {
            fields.insert(name.to_owned(), text(value));
        }
    }
}

/// Such as `8080:80/udp/host`.
fn port(port: &Value) -> String {
    let joined = |keys: &[&str]| {
        Vec::from_iter(keys.iter().filter_map(|key| port.get(key)).map(text)).join("/")
    };
    let target = joined(&["TargetPort", "Protocol", "PublishMode"]);
    format!("{}:{target}", joined(&["PublishedPort"]))
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(image: &str, password: &str) -> Revision {
        let driver = json!({ "Options": { "o": password } });
        let container = json!({
            "Image": image,
            "Env": ["SAME=hunter0", format!("PASSWORD={password}")],
            "Args": [password],
            "HealthCheck": { "Test": [password] },
            "Mounts": [{ "Target": "/a", "VolumeOptions": { "DriverConfig": driver } }],
            "Secrets": [{ "SecretID": image, "SecretName": "shop_key" }],
        });
        let template = json!({ "ContainerSpec": container, "LogDriver": driver });
        let spec = json!({ "Labels": { "Image": password }, "TaskTemplate": template });
        let content = json!({ "Services": [{ "Name": "web", "Spec": spec }] });
        Revision { content: serde_json::from_value(content).unwrap(), ..Revision::default() }
    }

    #[test]
    fn a_report_names_the_changed_fields_and_shows_no_variable() {
        let old = revision("web:1", "hunter1");
        let report = report(&revision("web:2", "hunter2").content, Some(&old));
        let fields = Vec::from_iter(report.changes.iter().map(|change| change.field.as_str()));
        assert_eq!(
            fields.join(", "),
            "Args, Env.PASSWORD, HealthCheck.Test, Image, Labels.Image, LogDriver.Options.o, \
             Mounts /a.VolumeOptions.DriverConfig.Options.o"
        );
        let text = json!(report).to_string();
        assert!(text.contains("web:1") && text.contains("web:2"), "{text}");
        assert!(!text.contains("hunter"), "{text}");
    }
}
