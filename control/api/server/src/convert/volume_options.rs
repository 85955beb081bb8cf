//! Masks passwords in volume options, in services and tasks. If a client sends back what it read,
//! the stored values are kept. Pure.
use shoal_model::docker;
use shoal_volumes::{HIDDEN, masked};
use std::collections::BTreeMap;

/// Driver options of a container's mounts, each with the mount's target.
fn options(
    container: Option<&mut docker::TaskSpecContainerSpec>,
) -> impl Iterator<Item = (String, &mut std::collections::HashMap<String, String>)> {
    let mounts = container.and_then(|c| c.mounts.as_mut()).into_iter().flatten();
    mounts.filter_map(|mount| {
        let target = mount.target.clone().unwrap_or_default();
        let driver = mount.volume_options.as_mut()?.driver_config.as_mut()?;
        Some((target, driver.options.as_mut()?))
    })
}

/// Masks passwords.
pub(crate) fn mask(container: Option<&mut docker::TaskSpecContainerSpec>) {
    for (_, options) in options(container) {
        let stored: BTreeMap<_, _> = options.drain().collect();
        options.extend(masked(&stored));
    }
}

/// Restores the values of masked options from the stored specification.
pub(crate) fn restore(spec: &mut docker::ServiceSpec, stored: &docker::ServiceSpec) {
    let mut stored = stored.clone();
    let stored = stored.task_template.as_mut().and_then(|t| t.container_spec.as_mut());
    let stored: BTreeMap<_, _> =
        options(stored).map(|(target, options)| (target, options.clone())).collect();
    let container = spec.task_template.as_mut().and_then(|t| t.container_spec.as_mut());
    for (target, options) in options(container) {
        let Some(before) = stored.get(&target) else { continue };
        for (key, value) in options.iter_mut().filter(|(_, value)| value.contains(HIDDEN)) {
            if let Some(before) = before.get(key) {
                *value = unmask(value, key, before);
            }
        }
    }
}

fn unmask(shown: &str, key: &str, before: &str) -> String {
    let pair = BTreeMap::from([(key.to_owned(), before.to_owned())]);
    if masked(&pair)[key] == shown {
        return before.to_owned();
    }
    // The client has changed another part of the list.
    let part = |part: &str| {
        let name = part.strip_suffix(HIDDEN).filter(|name| name.ends_with('='));
        let old = name.and_then(|name| before.split(',').find(|old| old.starts_with(name)));
        old.unwrap_or(part).to_owned()
    };
    shown.split(',').map(part).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn service(o: &str) -> docker::ServiceSpec {
        let driver = json!({ "Options": { "type": "cifs", "o": o } });
        let mount = json!({ "Type": "volume", "Target": "/a", "VolumeOptions": { "DriverConfig": driver } });
        let container = json!({ "ContainerSpec": { "Mounts": [mount] } });
        serde_json::from_value(json!({ "TaskTemplate": container })).unwrap()
    }

    fn shown(mut spec: docker::ServiceSpec) -> docker::ServiceSpec {
        mask(spec.task_template.as_mut().unwrap().container_spec.as_mut());
        spec
    }

    #[test]
    fn what_is_shown_can_be_written_back() {
        let stored = service("user=me,password=a,bc,vers=3");
        let mut back = shown(stored.clone());
        assert_eq!(back, service("user=me,password=****,vers=3"));
        restore(&mut back, &stored);
        assert_eq!(back, stored);
        let mut changed = service("user=you,password=****,vers=3");
        restore(&mut changed, &service("user=me,password=x,vers=3"));
        assert_eq!(changed, service("user=you,password=x,vers=3"));
        let mut new = service("user=me,password=new");
        restore(&mut new, &stored);
        assert_eq!(new, service("user=me,password=new"));
    }
}
