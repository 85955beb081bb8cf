//! Empty entries of lists. Files write `dns_search: ${DOMAIN:-}` to make a setting optional.

use super::{DEFINITIONS, StackError};
use serde_json::Value;

/// An empty word of a command is an argument. Without its only entry, `networks` would mean the
/// default network and `device_ids` all devices.
const KEPT: [&str; 5] = ["command", "entrypoint", "test", "networks", "device_ids"];
/// A service's lists that may be written as their only entry.
const SINGLE: &str = "cap_add cap_drop depends_on dns dns_opt dns_search env_file environment \
    expose extra_hosts group_add label_file labels links profiles security_opt sysctls tmpfs \
    volumes_from";

/// Removes the empty entries from the lists of a [loaded](super::load) file. Returns the paths of
/// these lists.
pub fn drop_empty_entries(file: &mut Value) -> Result<Vec<String>, StackError> {
    let mut changed = Vec::new();
    for part in DEFINITIONS {
        let definitions = file.get_mut(part).and_then(Value::as_object_mut);
        for (name, definition) in definitions.into_iter().flatten() {
            // Without the mount, the service would write its data into the container.
            if definition["volumes"].as_array().is_some_and(|mounts| mounts.iter().any(is_blank)) {
                let reason = "an entry is empty: set its variable, or remove it".to_owned();
                return Err(StackError::Service { key: format!("{name}.volumes"), reason });
            }
            for (key, value) in definition.as_object_mut().into_iter().flatten() {
                let is_empty_text = part == "services" && value.is_string() && is_blank(value);
                if is_empty_text && SINGLE.split(' ').any(|list| list == key) {
                    *value = vec![value.take()].into();
                }
            }
            drop_below(definition, &format!("{part}.{name}"), &mut changed);
        }
    }
    Ok(changed)
}

fn drop_below(value: &mut Value, path: &str, changed: &mut Vec<String>) {
    match value {
        Value::Array(entries) => {
            if entries.iter().any(is_blank) {
                entries.retain(|entry| !is_blank(entry));
                changed.push(path.to_owned());
            }
            entries.iter_mut().for_each(|entry| drop_below(entry, path, changed));
        }
        Value::Object(fields) => {
            for (key, field) in fields.iter_mut().filter(|(key, _)| !key.starts_with("x-")) {
                if field.is_object() || field.is_array() && !KEPT.contains(&key.as_str()) {
                    drop_below(field, &format!("{path}.{key}"), changed);
                }
            }
        }
        _ => {}
    }
}

fn is_blank(entry: &Value) -> bool {
    entry.is_null() || entry.as_str().is_some_and(|text| text.trim().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn empty_entries_are_dropped_and_reported_except_in_commands() {
        let mut file = json!({ "services": { "test": {
            "command": ["echo", ""], "dns_search": "", "ports": [null, 80, " "],
            "environment": { "dns": "" }, "networks": { "test": { "aliases": ["", "a"] } },
        } } });
        let lists = ["dns_search", "networks.test.aliases", "ports"];
        let changed = drop_empty_entries(&mut file).unwrap();
        assert_eq!(changed, lists.map(|list| format!("services.test.{list}")));
        let expected = json!({
            "command": ["echo", ""], "dns_search": [], "ports": [80],
            "environment": { "dns": "" }, "networks": { "test": { "aliases": ["a"] } },
        });
        assert_eq!(file["services"]["test"], expected);
    }

    #[test]
    fn an_empty_mount_is_rejected() {
        let mut file = json!({ "services": { "db": { "volumes": [""] } } });
        let error = drop_empty_entries(&mut file).unwrap_err().to_string();
        assert!(error.starts_with("services.db.volumes: an entry is empty"), "{error}");
    }
}
