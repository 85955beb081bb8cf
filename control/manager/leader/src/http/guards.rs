//! Changes that are refused, since a guard of a route would be lost with them. Pure.
use super::stored;
use shoal_model::{DependencyKind, State, docker};
use shoal_routes::{Settings, check_changed_rules, check_config};

/// Refuses a config that cannot be read in the place of another, whose routers would be forgotten.
pub(super) fn check_configs(state: &State, settings: &Settings) -> Result<(), String> {
    let before = stored::settings(state).unwrap_or_default().configs;
    let Some(old) = before.iter().find(|name| !settings.configs.contains(name)) else {
        return Ok(());
    };
    let new = settings.configs.iter().filter(|name| !before.contains(name));
    new.filter_map(|name| state.dependency_named(DependencyKind::Config, name)).try_for_each(
        |new| {
            check_config(&new.name, new.content.bytes()).map_err(|cause| {
                format!("config {} cannot replace {old}, which stays in effect: {cause}", new.name)
            })
        },
    )
}

/// The same for the rules in the labels of a service. `id` is its own, if it exists.
pub(super) fn check_rules(
    state: &State,
    id: Option<&str>,
    spec: &docker::ServiceSpec,
) -> Result<(), String> {
    let present = id.and_then(|id| state.services.get(id));
    let Some(present) = present.filter(|_| stored::settings(state).is_some()) else {
        return Ok(());
    };
    let [before, after] = [&present.spec.labels, &spec.labels]
        .map(|labels| labels.iter().flatten().map(|(key, value)| (key.as_str(), value.as_str())));
    check_changed_rules(before, after)
}
