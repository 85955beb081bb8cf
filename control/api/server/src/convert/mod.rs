//! The cluster's state in Docker's JSON. Pure.
pub(crate) mod canonical;
pub(crate) mod containers;
pub(crate) mod dependencies;
pub(crate) mod disk_usage;
pub(crate) mod host_conflicts;
pub(crate) mod network_status;
pub(crate) mod networks;
pub(crate) mod node_networks;
pub(crate) mod nodes;
pub(crate) mod paths;
pub(crate) mod preview;
pub(crate) mod registries;
pub(crate) mod services;
pub(crate) mod sites;
pub(crate) mod stats;
pub(crate) mod swarm;
pub(crate) mod tasks;
pub(crate) mod volume_options;

use serde_json::Value;
use shoal_model::{GenericResource, Meta, USER_MAPS, docker};

/// Serialises a model as Docker does. Keys are sorted, so equal states give equal JSON. Floats
/// without a fraction are written as in Go (`0`, not `0.0`).
fn value(model: &impl serde::Serialize) -> Value {
    as_go(serde_json::to_value(model).expect("models have string keys only"))
}

fn as_go(value: Value) -> Value {
    match value {
        Value::Number(n) => match n.as_f64() {
            Some(f) if n.is_f64() && f.fract() == 0.0 && f.abs() < 1e15 => (f as i64).into(),
            _ => Value::Number(n),
        },
        Value::Array(items) => items.into_iter().map(as_go).collect(),
        Value::Object(map) => map
            .into_iter()
            .map(|(key, value)| match value {
                Value::Object(_) if USER_MAPS.contains(&key.as_str()) => (key, value),
                value => (go_name(key), as_go(value)),
            })
            .collect(),
        other => other,
    }
}

/// Docker's published specification, and so our types, differ from the names that Docker sends.
/// This maps the former to the latter.
fn go_name(key: String) -> String {
    match key.as_str() {
        "HealthCheck" => "Healthcheck".to_owned(),
        "AssignedGenericResources" => "GenericResources".to_owned(),
        _ => key,
    }
}

/// Generic resources in Docker's form; `None` if there are none.
pub(crate) fn generic_resources(
    all: &[GenericResource],
) -> Option<Vec<docker::GenericResourcesInner>> {
    let one = |resource: &GenericResource| match resource {
        GenericResource::Discrete { kind, value } => docker::GenericResourcesInner {
            discrete_resource_spec: Some(docker::GenericResourcesInnerDiscreteResourceSpec {
                kind: Some(kind.clone()),
                value: Some(*value),
            }),
            named_resource_spec: None,
        },
        GenericResource::Named { kind, value } => docker::GenericResourcesInner {
            named_resource_spec: Some(docker::GenericResourcesInnerNamedResourceSpec {
                kind: Some(kind.clone()),
                value: Some(value.clone()),
            }),
            discrete_resource_spec: None,
        },
    };
    (!all.is_empty()).then(|| all.iter().map(one).collect())
}

fn version(meta: &Meta) -> Option<docker::ObjectVersion> {
    Some(docker::ObjectVersion { index: Some(meta.version) })
}

/// An id of 64 hex digits, derived from a text (four FNV-1a hashes).
fn derived_id(text: &str) -> String {
    let part = |salt: u8| {
        let bytes = text.bytes().chain([salt]);
        bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        })
    };
    (0..4).map(|salt| format!("{:016x}", part(salt))).collect()
}
