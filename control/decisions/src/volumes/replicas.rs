//! Warns before more replicas start without the data of the present ones.
use super::{claims, mounts, suitable_nodes};
use crate::diagnosis::list;
use shoal_model::{Service, State, data::DataId, docker::ServiceSpec, replicas_of};

/// A warning if this update of the service with this id adds replicas that may get empty storage.
pub fn empty_replicas_warning(state: &State, id: &str, spec: &ServiceSpec) -> Option<String> {
    let present = state.services.get(id)?;
    let scaled = Service { spec: spec.clone(), ..Service::clone(present) };
    if scaled.is_single() || replicas_of(spec) <= replicas_of(&present.spec) {
        return None;
    }
    let nodes = suitable_nodes(state, spec.task_template.as_ref()?);
    let after = mounts::of_service(&scaled);
    let is_left_behind = |data: &DataId| {
        let has_other_owner = claims::current(state, data).iter().any(|(claim, _)| {
            claim.service != present.name() && claims::has_owner(state, &claim.service, data)
        });
        let is_followed =
            after.get(data).is_some_and(|mounted| mounted.is_owned_by(&scaled) || has_other_owner);
        !is_followed && nodes.len() > 1 && nodes.iter().any(|node| node.has_volume(data))
    };
    let mounted = mounts::of_service(present);
    let left =
        Vec::from_iter(mounted.keys().filter(|data| is_left_behind(data)).map(DataId::as_str));
    (!left.is_empty()).then(|| {
        format!(
            "replicas of {} on different nodes do not share {}, so new replicas may start with empty \
             storage; to share it, add a placement constraint or use a network file system",
            present.name(),
            list(&left)
        )
    })
}
