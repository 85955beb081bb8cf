//! Lays one file or service over another, by the rules of the Compose Specification.

use super::{
    ports,
    values::{host_entries, pairs, scalar},
    yaml,
};
use serde_json::{Map, Value};
use std::{collections::BTreeMap, mem::take};

/// Mappings that may be written as lists of `key=value`, or of keys.
const MAPPINGS: [&str; 7] =
    ["additional_contexts", "environment", "labels", "sysctls", "networks", "depends_on", "args"];
/// Lists that may be written as their only entry.
const LISTS: [&str; 6] = ["label_file", "dns", "dns_search", "dns_opt", "env_file", "tmpfs"];
/// Lists that are one value.
const COMMANDS: [&str; 3] = ["command", "entrypoint", "test"];
/// Further mappings whose keys are the user's, so that no rule applies to them.
const OPTIONS: [&str; 3] = ["options", "driver_opts", "ulimits"];

/// Merges a later file into `base`.
pub(super) fn file(base: &mut Value, later: yaml::Document) {
    for path in &later.replaced {
        match &path[..] {
            [part, name, within @ ..] if !within.is_empty() => {
                let found = base.get_mut(part).and_then(|all| all.get_mut(name));
                found.into_iter().for_each(|found| drop_key(found, within));
            }
            path => yaml::remove(base, path),
        }
    }
    by_key(base, later.value, &|_, base, part| {
        by_key(base, part, &|_, base, later| definition(base, later));
    });
}

/// Merges a later definition of a service, a network or the like into `base`.
pub fn definition(base: &mut Value, later: Value) {
    by_key(base, later, &field);
}

/// Removes a key from a definition, also from a mapping that is written as a list.
pub(super) fn drop_key(definition: &mut Value, path: &[String]) {
    match path {
        [key, within @ ..] if !within.is_empty() => {
            let Some(value) = definition.get_mut(key) else { return };
            if MAPPINGS.contains(&key.as_str()) {
                *value = as_mapping(take(value));
            }
            drop_key(value, within);
        }
        path => yaml::remove(definition, path),
    }
}

fn by_key(base: &mut Value, later: Value, merge: &dyn Fn(&str, &mut Value, Value)) {
    match (base, later) {
        (_, Value::Null) => {}
        (Value::Object(base), Value::Object(later)) => {
            for (key, value) in later {
                merge(&key, base.entry(key.clone()).or_insert(Value::Null), value);
            }
        }
        (base, later) => *base = later,
    }
}

fn field(key: &str, base: &mut Value, later: Value) {
    if later.is_null() {
        return;
    }
    // The options of one log driver mean nothing to another.
    let drivers = base.get("driver").zip(later.get("driver")).filter(|_| key == "logging");
    if base.is_null() || COMMANDS.contains(&key) || drivers.is_some_and(|(old, new)| old != new) {
        *base = later;
    } else if MAPPINGS.contains(&key) || OPTIONS.contains(&key) {
        *base = as_mapping(take(base));
        by_key(base, as_mapping(later), &|_, base, later| match key {
            "networks" | "depends_on" => definition(base, later),
            _ => *base = later,
        });
    } else if key == "build" {
        *base = as_build(take(base));
        definition(base, as_build(later));
    } else if key == "extra_hosts" {
        *base = list(key, as_hosts(take(base)), as_hosts(later));
    } else if LISTS.contains(&key) || base.is_array() && later.is_array() {
        *base = list(key, take(base), later);
    } else {
        definition(base, later);
    }
}

/// A wrong value stays as it is, here and below. The conversion names it.
fn as_mapping(value: Value) -> Value {
    let Some(pairs) = value.is_array().then(|| pairs(&value).ok()).flatten() else { return value };
    Map::from_iter(pairs.into_iter().map(|(key, value)| (key, value.into()))).into()
}

fn as_build(value: Value) -> Value {
    if value.is_string() { serde_json::json!({ "context": value }) } else { value }
}

fn as_hosts(value: Value) -> Value {
    let line = |(name, address)| format!("{name}={address}");
    host_entries(&value).map_or(value, |hosts| hosts.into_iter().map(line).collect())
}

/// Both lists in one. A later entry takes the place of an earlier one for the same thing.
fn list(key: &str, base: Value, later: Value) -> Value {
    let entries = |value| if let Value::Array(entries) = value { entries } else { vec![value] };
    let mut all = entries(base);
    let places: BTreeMap<String, usize> = all.iter().map(|e| identity(key, e)).zip(0..).collect();
    for entry in entries(later) {
        match places.get(&identity(key, &entry)) {
            Some(place) => all[*place] = entry,
            None => all.push(entry),
        }
    }
    all.into()
}

fn identity(key: &str, entry: &Value) -> String {
    let text = scalar(entry).unwrap_or_else(|_| entry.to_string());
    let (target, source) = (entry["target"].as_str(), entry["source"].as_str().unwrap_or(&text));
    match key {
        "config" => entry["subnet"].to_string(),
        "volumes" | "devices" => {
            target.or(text.split(':').nth(1)).unwrap_or(&text).trim_end_matches('/').into()
        }
        "tmpfs" => text.split(':').next().unwrap_or_default().into(),
        "secrets" => target.unwrap_or(source).trim_start_matches("/run/secrets/").into(),
        "configs" => target.unwrap_or(source).trim_start_matches('/').into(),
        "ports" => ports::identity(entry).unwrap_or(text),
        _ => text,
    }
}
