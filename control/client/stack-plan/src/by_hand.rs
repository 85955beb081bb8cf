//! Finds the settings that were made with `service update`, and that a deployment would undo.
//!
//! A setting is hand-made if the service has a value that no deployment gave it. Only names are shown,
//! since values may be passwords.
use crate::{Action, Cluster, ServicePlan, Spec as _};
use serde_json::Value;
use shoal_labels::{
    ANONYMOUS, BIND_PATHS, BINDS_IN_PLACE, CONTAINER_FILES, FIRST_NODE, VOLUME_COPIES,
};
use shoal_model::{docker::ServiceSpec, previews::comparable_spec, stacks::Outcome};
use shoal_stackfile::IMAGE;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// Labels that deployments derive from the file and from the data.
const DERIVED_LABELS: [&str; 7] =
    [ANONYMOUS, BIND_PATHS, BINDS_IN_PLACE, CONTAINER_FILES, FIRST_NODE, IMAGE, VOLUME_COPIES];
/// Fields that follow from other settings.
const DERIVED_FIELDS: [&str; 2] = ["TaskTemplate.ForceUpdate", "TaskTemplate.Placement.Platforms"];
/// Fields of list entries that the API shows differently from a revision: ids and masked passwords.
const UNSTABLE_FIELDS: [&str; 3] =
    ["/SecretID", "/ConfigID", "/VolumeOptions/DriverConfig/Options"];

/// A field, or one entry of a list.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Setting {
    /// As in a preview.
    field: String,
    entry: Option<String>,
}

type Settings = BTreeMap<Setting, Value>;

/// Splits specifications into settings.
pub(crate) struct Reader<'a> {
    /// By id, which is how a stored service names them.
    network_names: BTreeMap<&'a str, &'a str>,
}

/// One warning for each service that loses such settings.
pub(crate) fn warnings(services: &[ServicePlan], cluster: &Cluster) -> Vec<String> {
    let reader = Reader::new(cluster);
    // An incomplete revision may or may not have reached a service.
    let mut deployed: BTreeMap<&str, Vec<&ServiceSpec>> = BTreeMap::new();
    for service in cluster.revisions.iter().flat_map(|revision| &revision.content.services) {
        deployed.entry(service.spec.name()).or_default().push(&service.spec);
    }
    // An adopted revision already includes what was made by hand.
    let is_adopted = cluster.revisions.last().is_some_and(|last| last.outcome == Outcome::Adopted);
    let mut warnings = Vec::new();
    for service in services.iter().filter(|service| service.action == Action::Update) {
        let name = service.spec.name();
        let Some(present) = cluster.spec_of(name) else { continue };
        // A stop is no setting. A label that cannot be read counts as one.
        let resumed = crate::stopping::resumed(present);
        let present = reader.settings(resumed.as_ref().unwrap_or(present));
        let wanted = reader.settings(&service.spec);
        let bases = Vec::from_iter(
            deployed.get(name).into_iter().flatten().map(|spec| reader.settings(spec)),
        );
        let is_known = !is_adopted && !bases.is_empty();
        let mut lost = BTreeSet::from_iter(present.keys().chain(wanted.keys()));
        lost.retain(|setting| {
            let value = present.get(setting);
            let is_by_hand =
                !bases.is_empty() && bases.iter().all(|base| base.get(setting) != value);
            // The manager keeps some settings, such as backup labels and autoscaled replicas.
            service.fields.contains(&setting.field)
                && value != wanted.get(setting)
                && (is_by_hand || !is_known && !wanted.contains_key(setting))
        });
        if lost.is_empty() {
            continue;
        }
        let lost = Vec::from_iter(lost.iter().map(ToString::to_string)).join(", ");
        let origin = if is_known { "were" } else { "may have been" };
        warnings.push(format!(
            "{name}: this removes settings that {origin} made by hand: {lost}. To keep them, add \
             them to the stack file"
        ));
    }
    warnings
}

impl<'a> Reader<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Reader<'a> {
        let named = cluster
            .networks
            .iter()
            .filter_map(|(name, network)| Some((network.id.as_deref()?, name.as_str())));
        Reader { network_names: named.collect() }
    }

    pub(crate) fn is_same(&self, one: &ServiceSpec, other: &ServiceSpec) -> bool {
        one == other || self.settings(one) == self.settings(other)
    }

    fn settings(&self, spec: &ServiceSpec) -> Settings {
        let mut spec = spec.clone();
        spec.labels.get_or_insert_default().retain(|name, _| !DERIVED_LABELS.contains(&&**name));
        let attachments = spec.task_template.iter_mut().flat_map(|template| &mut template.networks);
        for target in attachments.flatten().flat_map(|attachment| &mut attachment.target) {
            if let Some(name) = self.network_names.get(target.as_str()) {
                *target = (*name).to_owned();
            }
        }
        let mut settings = Settings::new();
        split(String::new(), comparable_spec(&spec), &mut settings);
        settings
    }
}

fn split(field: String, value: Value, settings: &mut Settings) {
    match value {
        _ if DERIVED_FIELDS.contains(&field.as_str()) => {}
        Value::Object(parts) => {
            for (key, part) in parts {
                split(
                    if field.is_empty() { key } else { format!("{field}.{key}") },
                    part,
                    settings,
                );
            }
        }
        Value::Array(entries)
            if entries.iter().all(|entry| entry_name(&field, entry).is_some()) =>
        {
            for mut entry in entries {
                for pointer in UNSTABLE_FIELDS {
                    entry.pointer_mut(pointer).map(Value::take);
                }
                settings.insert(
                    Setting { field: field.clone(), entry: entry_name(&field, &entry) },
                    entry,
                );
            }
        }
        value => drop(settings.insert(Setting { field, entry: None }, value)),
    }
}

/// `None` for a list that is one setting as a whole, such as a command.
fn entry_name(field: &str, entry: &Value) -> Option<String> {
    Some(match field.rsplit('.').next()? {
        "Env" => format!("variable {}", entry.as_str()?.split('=').next()?),
        "Constraints" => format!("constraint {}", entry.as_str()?),
        "Mounts" => format!("mount {}", entry["Target"].as_str()?),
        "Networks" => format!("network {}", entry["Target"].as_str()?),
        "Secrets" => format!("secret {}", entry["SecretName"].as_str()?),
        "Configs" => format!("config {}", entry["ConfigName"].as_str()?),
        "Ports" => {
            let port = entry.get("PublishedPort").or(entry.get("TargetPort"))?;
            format!("port {port}/{}", entry["Protocol"].as_str().unwrap_or("tcp"))
        }
        _ => return None,
    })
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let field = self.field.trim_start_matches("TaskTemplate.");
        if let Some(entry) = &self.entry {
            f.write_str(entry)
        } else if let Some(label) = field.strip_prefix("Labels.") {
            write!(f, "label {label}")
        } else if let Some(label) = field.strip_prefix("ContainerSpec.Labels.") {
            write!(f, "container label {label}")
        } else {
            f.write_str(
                field.trim_start_matches("ContainerSpec.").trim_start_matches("Mode.Replicated."),
            )
        }
    }
}
