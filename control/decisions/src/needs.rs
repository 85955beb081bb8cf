//! The volumes and images that services need, whether or not they have a container now.
//!
//! [`crate::network_user`] does the same for networks.
use shoal_model::{
    Node, Service, State, UpdateState,
    binds::{FilesImage, mounts_of},
    data::{AnonymousOwner, DataId},
    docker,
};
use shoal_template::{Context, expand};
use std::collections::BTreeSet;

/// Stands for any slot number. No volume's name has these brackets.
const ANY_SLOT: &str = "<slot>";

/// What no prune and no garbage collection may remove from one node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Needs {
    volumes: BTreeSet<String>,
    /// Names with [`ANY_SLOT`]. A service that was scaled down returns to its higher slots.
    slot_volumes: BTreeSet<String>,
    /// The owners whose anonymous volumes a service keeps.
    anonymous_owners: BTreeSet<AnonymousOwner>,
    images: BTreeSet<String>,
    /// A stack's history is unreadable, so it may need any image.
    has_all_images: bool,
}

/// What the cluster's services need on this node. Placement is ignored, because the node may have
/// the only copy. A rollback's image always counts, because its registry may have dropped it.
pub fn needs(state: &State, node_id: &str) -> Needs {
    let node = state.nodes.get(node_id);
    let mut needs = Needs::default();
    for service in state.services.values() {
        if let Some(template) = &service.spec.task_template {
            needs.add_volumes(service, template, node, 1);
            needs.add_images(template);
        }
        for template in service.previous_spec.iter().flat_map(|spec| &spec.task_template) {
            needs.add_images(template);
            if has_open_update(service) {
                needs.add_volumes(service, template, node, 1);
            }
        }
        needs.images.extend(service.image_id.iter().chain(&service.previous_image_id).cloned());
        needs.anonymous_owners.extend(AnonymousOwner::kept_by(service));
    }
    match shoal_model::stacks::retained_images(state) {
        Ok(images) => needs.images.extend(images),
        Err(_) => needs.has_all_images = true,
    }
    // A task may be older than both specifications.
    for task in state.tasks_of_node(node_id).filter(|task| !task.status.state.is_terminal()) {
        let Some(service) = state.services.get(&task.service_id) else { continue };
        needs.add_volumes(service, &task.spec, node, task.slot);
        needs.add_images(&task.spec);
    }
    needs
}

/// Whether any slot of the service mounts this volume when it runs on this node.
pub(crate) fn mounts_volume(service: &Service, node: &Node, volume: &str) -> bool {
    service.spec.task_template.as_ref().is_some_and(|template| {
        let mut needs = Needs::default();
        needs.add_volumes(service, template, Some(node), 1);
        needs.has_volume(volume)
    })
}

impl Needs {
    /// Whether the volume with this name is needed.
    pub fn has_volume(&self, name: &str) -> bool {
        let owner = AnonymousOwner::of_data(&DataId::parse(name));
        self.volumes.contains(name)
            || owner.is_some_and(|owner| self.anonymous_owners.contains(&owner))
            || self.slot_volumes.iter().any(|pattern| is_of_some_slot(pattern, name))
    }

    /// Whether the image with this name or id is needed. A service may name the start of an id.
    pub fn has_image(&self, name: &str) -> bool {
        if self.has_all_images {
            return true;
        }
        let Some(digits) = name.strip_prefix("sha256:") else { return self.images.contains(name) };
        let mut starts = (1..=digits.len()).filter_map(|length| digits.get(..length));
        starts.any(|start| {
            self.images.contains(start) || self.images.contains(&format!("sha256:{start}"))
        })
    }

    /// Adds another spelling of each image's name, such as its normal form.
    pub fn add_image_spellings(&mut self, spell: impl Fn(&str) -> Option<String>) {
        let spellings = Vec::from_iter(self.images.iter().filter_map(|name| spell(name)));
        self.images.extend(spellings);
    }

    fn add_images(&mut self, template: &docker::TaskSpec) {
        self.images.extend(template.container_spec.iter().filter_map(|spec| spec.image.clone()));
        for name in mounts_of(template).iter().filter_map(FilesImage::named_by) {
            self.images.insert(name.to_owned());
            self.images.extend(FilesImage::parse(name).map(|files| files.image_id()));
        }
    }

    /// `known_slot` is for templates that compare the slot instead of printing it.
    fn add_volumes(
        &mut self,
        service: &Service,
        template: &docker::TaskSpec,
        node: Option<&Node>,
        known_slot: u64,
    ) {
        for mount in mounts_of(template) {
            let (None | Some(docker::MountType::VOLUME), Some(source)) = (mount.typ, &mount.source)
            else {
                continue;
            };
            if !DataId::parse(source).is_template() {
                self.volumes.insert(source.clone());
                continue;
            }
            let mut context = template_context(service, node);
            // A task without a slot has its node's id there.
            for slot in [ANY_SLOT.to_owned(), known_slot.to_string(), context.node_id.clone()] {
                context.task_slot = slot;
                // No task starts with a template that fails.
                let Ok(name) = expand("a volume", source, &context) else { continue };
                if name.contains(ANY_SLOT) {
                    self.slot_volumes.insert(name);
                } else {
                    self.volumes.insert(name);
                }
            }
        }
    }
}

fn has_open_update(service: &Service) -> bool {
    let update = service.update_status.as_ref().map(|status| status.state);
    matches!(update, Some(UpdateState::Updating | UpdateState::Paused))
}

/// It names no task, because no later task mounts a volume that is named after one.
pub(crate) fn template_context(service: &Service, node: Option<&Node>) -> Context {
    let mut context = Context {
        service_id: service.id.clone(),
        service_name: service.name().to_owned(),
        service_labels: service.spec.labels.clone().into_iter().flatten().collect(),
        ..Context::default()
    };
    if let Some(node) = node
        && let Some(description) = &node.description
    {
        context.node_id.clone_from(&node.id);
        context.node_hostname.clone_from(&description.hostname);
        context.node_os.clone_from(&description.os);
        context.node_architecture.clone_from(&description.architecture);
    }
    context
}

fn is_of_some_slot(pattern: &str, name: &str) -> bool {
    let rest = pattern.split_once(ANY_SLOT).and_then(|(start, _)| name.strip_prefix(start));
    let Some(rest) = rest else { return false };
    let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
    (1..=digits).any(|length| pattern.replace(ANY_SLOT, &rest[..length]) == name)
}

#[cfg(test)]
mod tests;
