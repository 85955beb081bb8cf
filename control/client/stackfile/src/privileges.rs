//! The options for which Docker's services have no fields, as labels of the containers.

use super::values::{check_keys, entries, flag, scalar, texts};
use serde_json::Value;
use shoal_model::PRIVILEGE_LABELS;

pub(super) const KEYS: [&str; 6] = ["devices", "gpus", "privileged", "pid", "ipc", "shm_size"];

pub(super) fn labels(service: &Value) -> Result<Vec<(&'static str, String)>, String> {
    let mut devices =
        entries(service, "devices")?.iter().map(device).collect::<Result<Vec<_>, _>>()?;
    let (mut gpus, listed) = match &service["gpus"] {
        Value::Array(listed) => (String::new(), &listed[..]),
        other => (scalar(other)?, &[][..]),
    };
    let reserved = entries(&service["deploy"]["resources"]["reservations"], "devices")?;
    for request in listed.iter().chain(reserved) {
        check_keys(
            "a request for devices",
            request,
            &["capabilities", "count", "device_ids", "driver"],
        )?;
        let (ids, count) = (texts(&request["device_ids"])?, scalar(&request["count"])?);
        match scalar(&request["driver"])?.as_str() {
            "cdi" => devices.extend(ids),
            "" | "nvidia" | "amd" if !gpus.is_empty() => {
                return Err("it asks for GPUs twice".to_owned());
            }
            "" | "nvidia" | "amd" if !ids.is_empty() => gpus = format!("device={}", ids.join(",")),
            "" | "nvidia" | "amd" => {
                gpus = if ["", "-1"].contains(&&*count) { "all".to_owned() } else { count }
            }
            other => {
                return Err(format!(
                    "unknown driver of devices {other:?}: expected cdi, nvidia or amd"
                ));
            }
        }
    }
    let privileged = !service["privileged"].is_null() && flag(&service["privileged"])?;
    let word = |is_set: bool, word: &str| if is_set { word.to_owned() } else { String::new() };
    let [pid, ipc] = ["pid", "ipc"].map(|key| word(service[key] == "host", "host"));
    let values = [
        devices.join(","),
        gpus,
        word(privileged, "true"),
        pid,
        ipc,
        scalar(&service["shm_size"])?,
    ];
    Ok(PRIVILEGE_LABELS.into_iter().zip(values).filter(|(_, value)| !value.is_empty()).collect())
}

/// The options that ask for the namespace of another container, which may be on another node.
pub(super) fn ignored(service: &Value) -> impl Iterator<Item = &'static str> {
    let is_shared = |key: &&str| {
        service[*key].as_str().is_some_and(|mode| !["", "host", "private"].contains(&mode))
    };
    ["ipc", "pid"].into_iter().filter(is_shared)
}

fn device(entry: &Value) -> Result<String, String> {
    const PARTS: [&str; 3] = ["source", "target", "permissions"];
    if !entry.is_object() {
        return scalar(entry);
    }
    check_keys("devices", entry, &PARTS)?;
    let mut parts = PARTS.iter().map(|key| scalar(&entry[key])).collect::<Result<Vec<_>, _>>()?;
    // `docker compose config` gives CDI devices a target and permissions, too.
    parts.truncate(if parts[0].starts_with('/') { PARTS.len() } else { 1 });
    parts.retain(|part| !part.is_empty());
    Ok(parts.join(":"))
}
