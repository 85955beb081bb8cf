//! The parts of a service's `deploy` section.
use super::merge;
use super::values::{
    bytes, check_keys, cpus, duration, entries, integer, number, put, scalar, texts,
};
use serde_json::{Value, json};

/// Keys of a service that Compose has for settings of this section.
pub(super) const SHORT_FORMS: [(&str, &str); 5] = [
    ("scale", "replicas"),
    ("cpus", "resources.limits.cpus"),
    ("mem_limit", "resources.limits.memory"),
    ("pids_limit", "resources.limits.pids"),
    ("mem_reservation", "resources.reservations.memory"),
];

/// A service's section, with the [`SHORT_FORMS`] where it says nothing itself.
pub(super) fn with_short_forms(service: &Value) -> Value {
    let mut deploy = json!({});
    for (key, path) in SHORT_FORMS.into_iter().filter(|(key, _)| !service[key].is_null()) {
        *path.split('.').fold(&mut deploy, |at, step| &mut at[step]) = service[key].clone();
    }
    merge::definition(&mut deploy, service["deploy"].clone());
    deploy
}

pub(super) fn mode(deploy: &Value) -> Result<Value, String> {
    let given = &deploy["replicas"];
    let replicas = if given.is_null() { 1 } else { integer(given)? };
    match deploy["mode"].as_str().unwrap_or("replicated") {
        "global" | "global-job" if !given.is_null() => {
            Err("replicas can only be used with replicated or replicated-job mode".to_owned())
        }
        "replicated" => Ok(json!({ "Replicated": { "Replicas": replicas } })),
        "global" => Ok(json!({ "Global": {} })),
        "replicated-job" => Ok(json!({
            "ReplicatedJob": { "MaxConcurrent": replicas, "TotalCompletions": replicas }
        })),
        "global-job" => Ok(json!({ "GlobalJob": {} })),
        other => Err(format!("unknown mode {other:?}")),
    }
}

/// `update_config`, `rollback_config`.
pub(super) fn update(given: &Value) -> Result<Value, String> {
    let known = ["parallelism", "delay", "failure_action", "monitor", "max_failure_ratio", "order"];
    check_keys("update_config", given, &known)?;
    let mut config = json!({ "Parallelism": 1 });
    put(&mut config, "Parallelism", &given["parallelism"], integer)?;
    put(&mut config, "Delay", &given["delay"], duration)?;
    put(&mut config, "FailureAction", &given["failure_action"], scalar)?;
    put(&mut config, "Monitor", &given["monitor"], duration)?;
    put(&mut config, "MaxFailureRatio", &given["max_failure_ratio"], number)?;
    put(&mut config, "Order", &given["order"], scalar)?;
    Ok(config)
}

pub(super) fn placement(given: &Value) -> Result<Value, String> {
    check_keys("placement", given, &["constraints", "preferences", "max_replicas_per_node"])?;
    let mut placement = json!({});
    put(&mut placement, "Constraints", &given["constraints"], texts)?;
    put(&mut placement, "MaxReplicas", &given["max_replicas_per_node"], integer)?;
    let preferences = entries(given, "preferences")?.iter();
    let preferences = preferences.map(|preference| {
        check_keys("preferences", preference, &["spread"])?;
        Ok(json!({ "Spread": { "SpreadDescriptor": scalar(&preference["spread"])? } }))
    });
    let preferences: Vec<Value> = preferences.collect::<Result<_, String>>()?;
    if !preferences.is_empty() {
        placement["Preferences"] = preferences.into();
    }
    Ok(placement)
}

pub(super) fn resources(given: &Value) -> Result<Value, String> {
    check_keys("resources", given, &["limits", "reservations"])?;
    let mut resources = json!({});
    for (field, option, own) in [
        ("Limits", "limits", &["pids"][..]),
        ("Reservations", "reservations", &["generic_resources", "devices"]),
    ] {
        let given = &given[option];
        check_keys(option, given, &[&["cpus", "memory"], own].concat())?;
        let mut one = json!({});
        put(&mut one, "NanoCPUs", &given["cpus"], cpus)?;
        put(&mut one, "MemoryBytes", &given["memory"], bytes)?;
        // For no limit Compose has -1, and the API 0.
        put(&mut one, "Pids", &given["pids"], |count| Ok(integer(count)?.max(0)))?;
        put(&mut one, "GenericResources", &given["generic_resources"], generic_resources)?;
        resources[field] = one;
    }
    Ok(resources)
}

fn generic_resources(given: &Value) -> Result<Vec<Value>, String> {
    let resource = |entry: &Value| -> Result<Value, String> {
        check_keys("generic_resources", entry, &["discrete_resource_spec"])?;
        let discrete = &entry["discrete_resource_spec"];
        check_keys("discrete_resource_spec", discrete, &["kind", "value"])?;
        let (kind, value) = (scalar(&discrete["kind"])?, integer(&discrete["value"])?);
        Ok(json!({ "DiscreteResourceSpec": { "Kind": kind, "Value": value } }))
    };
    given.as_array().into_iter().flatten().map(resource).collect()
}

/// The restart policy of a single container, such as `on-failure:3`, for a service whose `deploy`
/// section has none.
pub(super) fn restart_of_container(given: &Value) -> Result<Option<Value>, String> {
    let text = scalar(given)?;
    let (name, attempts) = text.split_once(':').unwrap_or((&text, "0"));
    let condition = match name {
        "" | "no" => return Ok(None),
        "always" | "unless-stopped" => "any",
        "on-failure" => "on-failure",
        _ => return Err(format!("invalid restart policy: unknown policy {name:?}")),
    };
    let mut policy = json!({ "Condition": condition });
    match integer(&attempts.into())? {
        0 => {}
        attempts if attempts > 0 => policy["MaxAttempts"] = attempts.into(),
        _ => {
            return Err("invalid restart policy: maximum retry count cannot be negative".to_owned());
        }
    }
    Ok(Some(policy))
}

pub(super) fn restart(given: &Value) -> Result<Value, String> {
    check_keys("restart_policy", given, &["condition", "delay", "max_attempts", "window"])?;
    let mut policy = json!({});
    put(&mut policy, "Condition", &given["condition"], condition)?;
    put(&mut policy, "Delay", &given["delay"], duration)?;
    put(&mut policy, "MaxAttempts", &given["max_attempts"], integer)?;
    put(&mut policy, "Window", &given["window"], duration)?;
    Ok(policy)
}

/// Compose also takes the words of `restart` here.
fn condition(given: &Value) -> Result<&'static str, String> {
    match scalar(given)?.as_str() {
        "" => Ok(""),
        "any" | "always" | "unless-stopped" => Ok("any"),
        "on-failure" => Ok("on-failure"),
        "none" | "no" => Ok("none"),
        other => Err(format!("unknown condition {other:?}: use any, on-failure or none")),
    }
}
