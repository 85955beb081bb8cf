//! Names the changes that a user may not expect from the files: another image, an earlier secret, and a
//! stack that was last deployed from elsewhere.
use crate::{Action, Cluster, Messages, Request, ServicePlan, Spec as _, StoredFile};
use shoal_common::short_id;
use shoal_labels::{RUN_OF, VERSION_OF};
use shoal_model::{docker::ServiceSpec, file_references, previews::Preview};

/// Call this when the service's action is settled.
pub(crate) fn of_service(
    service: &ServicePlan,
    preview: Option<&Preview>,
    request: &Request,
    cluster: &Cluster,
    messages: &mut Messages,
) {
    let name = service.spec.name();
    let Some(present) = cluster.spec_of(name).filter(|_| service.action == Action::Update) else {
        return;
    };
    let running = preview.and_then(|preview| preview.running_image.as_deref());
    if let Some(change) = image_change(service, present, running) {
        messages.changes.push(format!("{name}: image {change}"));
    }
    let before = mounted(present, cluster);
    for wanted in mounted(&service.spec, cluster) {
        let is_replaced =
            |file: &&&StoredFile| file.kind == wanted.kind && family(file) == family(wanted);
        let Some(replaced) = before.iter().find(is_replaced).filter(|_| !before.contains(&wanted))
        else {
            continue;
        };
        let subject = format!("{name}: the {} {}", wanted.kind, family(wanted));
        let versions = format!("{} -> {}", replaced.name, wanted.name);
        tracing::debug!(
            service = name,
            versions,
            "a service gets a version that is already stored"
        );
        if wanted.created >= replaced.created {
            messages.changes.push(format!("{subject} changes to a stored value: {versions}"));
        } else if request.rollback.is_some() {
            messages.changes.push(format!("{subject} returns to a former value: {versions}"));
        } else {
            messages.warnings.push(format!(
                "{subject} returns to a former value: {versions}. If your file is out of date, run \
                 `shoal stack rollback {}`",
                request.stack.name
            ));
        }
    }
}

/// A line if the deployment changes services that were last deployed from another place.
pub(crate) fn of_origin(
    services: &[ServicePlan],
    request: &Request,
    cluster: &Cluster,
) -> Option<String> {
    let last = cluster.revisions.last()?;
    let origin = &last.origin;
    let is_elsewhere = origin.machine != request.machine || origin.directory != request.directory;
    let has_changes = services.iter().any(|service| {
        matches!(service.action, Action::Create | Action::Update)
            && service.spec.label(RUN_OF).is_none()
    });
    // An adopted revision has no origin, and a rollback has no files.
    if origin.directory.is_empty() || request.rollback.is_some() || !is_elsewhere || !has_changes {
        return None;
    }
    let advice = if request.origin().continues(origin) {
        ""
    } else {
        ". If this is another project, give it another name: it gets the same services and data"
    };
    Some(format!(
        "The last revision of {}, number {}, came from another place: {}:{}. This one comes from \
         {}:{}{advice}",
        request.stack.name,
        last.number,
        origin.machine,
        origin.directory,
        request.machine,
        request.directory
    ))
}

/// `OLD -> NEW`. `running` is the id of the present image, if that was built or loaded.
fn image_change(
    service: &ServicePlan,
    present: &ServiceSpec,
    running: Option<&str>,
) -> Option<String> {
    let old = shortened(present.image());
    let new = shortened(service.spec.image());
    if old != new {
        return Some(format!("{old} -> {new}"));
    }
    let running = running?;
    let wanted = service.image_id.as_deref().filter(|id| *id != running)?;
    Some(format!("{old} ({}) -> {new} ({})", short_id(running), short_id(wanted)))
}

fn shortened(image: &str) -> String {
    match image.split_once('@') {
        Some((name, digest)) => format!("{name}@{}", short_id(digest)),
        None => image.to_owned(),
    }
}

/// Leaves out the versions that a step is going to create, which it announces itself.
fn mounted<'a>(spec: &ServiceSpec, cluster: &'a Cluster) -> Vec<&'a StoredFile> {
    let references = spec.task_template.iter().flat_map(file_references);
    let stored = references.filter_map(|reference| {
        cluster.files.iter().find(|file| file.kind == reference.kind && file.name == reference.name)
    });
    stored.collect()
}

/// The name of its first version.
fn family(file: &StoredFile) -> &str {
    file.labels.get(VERSION_OF).unwrap_or(&file.name)
}
