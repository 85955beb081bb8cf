//! Compares parts of specifications by what they mean.
//!
//! Clients omit a field, send it empty, or send its default. All three mean the same. They also
//! differ in the order of lists, and in how they spell images and capabilities.
use serde_json::Value;
use std::collections::BTreeSet;

/// Objects whose keys users choose. Each of their entries counts, even one with an empty value.
pub const USER_MAPS: [&str; 5] = ["Labels", "Sysctls", "DriverOpts", "Options", "Secrets"];

/// Fields in which 0 differs from a missing value. For these, a missing value means Docker's
/// default.
const ZERO_COUNTS: [&str; 5] =
    ["Delay", "StopGracePeriod", "Mode", "SwapBytes", "MemorySwappiness"];

/// Lists whose order has no meaning.
const UNORDERED: [&str; 10] = [
    "Aliases",
    "CapabilityAdd",
    "CapabilityDrop",
    "Configs",
    "Constraints",
    "Mounts",
    "Networks",
    "Ports",
    "Secrets",
    "Ulimits",
];

/// Returns a part of a service's specification without the fields that mean the same as missing
/// ones. Parts with the same meaning give equal results.
pub fn comparable(part: Value) -> Value {
    significant("", part).unwrap_or_default()
}

/// The value without empty fields and defaults; `None` if nothing is left.
fn significant(key: &str, value: Value) -> Option<Value> {
    let counts = match &value {
        Value::Null => false,
        // Without a value, the node decides whether an init process runs.
        Value::Bool(on) => *on || key == "Init",
        Value::Number(n) => n.as_f64() != Some(0.0) || ZERO_COUNTS.contains(&key),
        Value::String(text) => !text.is_empty() && text.as_str() != default_word(key),
        Value::Array(items) => !items.is_empty(),
        Value::Object(map) => !map.is_empty(),
    };
    match value {
        _ if !counts => None,
        Value::Array(items) => {
            // An empty item of a list counts: `Args` may hold "".
            let item = |item| match item {
                Value::Object(_) => comparable(item),
                plain => plain,
            };
            let mut items: Vec<Value> = items.into_iter().map(item).collect();
            if key.starts_with("Capability") {
                items = capabilities(&items);
            }
            if UNORDERED.contains(&key) {
                items.sort_by_cached_key(Value::to_string);
            }
            // Only the order of the entries for one name has a meaning.
            match key {
                "Env" => items.sort_by_cached_key(|entry| word(entry, '=', 0)),
                "Hosts" if items.iter().all(|entry| word(entry, ' ', 2).is_none()) => {
                    items.sort_by_cached_key(|entry| word(entry, ' ', 1));
                }
                _ => {}
            }
            Some(Value::Array(items))
        }
        Value::Object(map) if !USER_MAPS.contains(&key) => {
            let fields = map.into_iter().filter_map(|(key, value)| {
                let value = significant(&key, value)?;
                Some((key, value))
            });
            let mut map: serde_json::Map<String, Value> = fields.collect();
            // What is added is not dropped.
            if let Some(Value::Array(added)) = map.get("CapabilityAdd").cloned()
                && let Some(Value::Array(mut dropped)) = map.remove("CapabilityDrop")
            {
                dropped.retain(|name| !added.contains(name));
                map.extend(
                    (!dropped.is_empty()).then(|| ("CapabilityDrop".into(), dropped.into())),
                );
            }
            (!map.is_empty()).then_some(Value::Object(map))
        }
        Value::String(name) if key == "Image" => Some(image(&name).into()),
        other => Some(other),
    }
}

fn word(entry: &Value, separator: char, index: usize) -> Option<String> {
    entry.as_str()?.split(separator).nth(index).map(str::to_owned)
}

/// Capabilities without `CAP_`, each once. `ALL` includes the others.
fn capabilities(given: &[Value]) -> Vec<Value> {
    let names = given.iter().filter_map(Value::as_str).map(|name| name.trim().to_uppercase());
    let names: BTreeSet<String> =
        names.map(|name| name.strip_prefix("CAP_").unwrap_or(&name).to_owned()).collect();
    if names.contains("ALL") {
        vec!["ALL".into()]
    } else {
        names.into_iter().map(Value::from).collect()
    }
}

/// An image's name without the parts that go without saying.
fn image(name: &str) -> &str {
    let on_hub = ["docker.io/", "index.docker.io/"].iter().find_map(|hub| name.strip_prefix(hub));
    // What remains must not look like the name of another registry.
    let is_path = |path: &&str| path.split_once('/').is_none_or(|(first, _)| !first.contains('.'));
    let name = on_hub.filter(is_path).unwrap_or(name);
    let name = name.strip_prefix("library/").filter(|rest| !rest.contains('/')).unwrap_or(name);
    name.strip_suffix(":latest").unwrap_or(name)
}

/// The word that means the same as a missing value.
fn default_word(key: &str) -> &'static str {
    match key {
        "Runtime" => "container",
        "Isolation" => "default",
        "Condition" => "any",
        "Mode" => "vip",
        "PublishMode" => "ingress",
        "Protocol" => "tcp",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn defaults_and_empty_fields_mean_nothing() {
        let wordy = json!({
            "ContainerSpec": { "Image": "i", "Labels": {}, "Isolation": "default", "TTY": false },
            "RestartPolicy": { "Condition": "any", "MaxAttempts": 0 },
            "Resources": { "Limits": {} }, "Runtime": "container",
        });
        assert_eq!(comparable(wordy), json!({ "ContainerSpec": { "Image": "i" } }));
        assert_eq!(comparable(json!({ "Placement": {} })), Value::Null);
    }

    #[test]
    fn spellings_and_orders_of_clients_mean_nothing() {
        let same = |field: &str, one: Value, other: Value| {
            comparable(json!({ field: one })) == comparable(json!({ field: other }))
        };
        assert!(same("Image", json!("docker.io/library/db"), json!("db:latest")));
        assert!(!same("Image", json!("docker.io/r.example/db"), json!("r.example/db")));
        assert!(same(
            "CapabilityAdd",
            json!(["net_admin", "KILL"]),
            json!(["CAP_KILL", "NET_ADMIN"])
        ));
        assert!(same("Env", json!(["A=1", "A1=2"]), json!(["A1=2", "A=1"])));
        assert!(!same("Env", json!(["A=1", "A=2"]), json!(["A=2", "A=1"])));
        assert!(same("Hosts", json!(["::1 a", "::2 b"]), json!(["::2 b", "::1 a"])));
        assert!(!same("Hosts", json!(["::1 a", "::2 a"]), json!(["::2 a", "::1 a"])));
        assert!(!same("Args", json!(["a", "b"]), json!(["b", "a"])));
    }

    #[test]
    fn entries_of_users_maps_and_meaningful_zeros_stay() {
        let full = json!({
            "ContainerSpec": {
                "Args": ["", "a"], "Init": false, "Labels": { "empty": "" },
                "Mounts": [{ "VolumeOptions": { "Labels": { "empty": "" } } }],
                "StopGracePeriod": 0, "Sysctls": { "net.ipv4.ip_forward": "" },
            },
            "Resources": { "SwapBytes": 0, "MemorySwappiness": 0 },
            "RestartPolicy": { "Delay": 0 },
        });
        assert_eq!(comparable(full.clone()), full);
    }
}
