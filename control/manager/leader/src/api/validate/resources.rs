//! Checks limits and reservations of CPUs, memory and other resources.
use super::{Verdict, check};
use shoal_model::docker;

/// Docker's smallest memory reservation, bytes.
const MIN_RESERVATION: i64 = 4 << 20;

/// Docker's smallest memory limit, bytes. No container starts with less.
const MIN_LIMIT: i64 = 6 << 20;

/// Docker's smallest CPU limit, 10⁻⁹ CPUs.
const MIN_CPUS: i64 = 1_000_000;

/// Checks limits and reservations.
pub(super) fn resources(resources: &docker::TaskSpecResources) -> Verdict {
    let limit = resources.limits.as_ref().and_then(|l| l.memory_bytes).unwrap_or(0);
    let swap = resources.swap_bytes;
    check(swap.is_none_or(|n| n >= -1), "Resources.SwapBytes must be -1 (no limit) or more")?;
    check(
        swap.is_none() || limit > 0,
        "memory swap provided, but no memory-limit was set: Resources.SwapBytes needs one",
    )?;
    let swappiness = resources.memory_swappiness.unwrap_or(-1);
    check(
        (-1..=100).contains(&swappiness),
        "Resources.MemorySwappiness must be from 0 to 100, or -1 for the host's",
    )?;
    let mut cpus = Vec::new();
    if let Some(limits) = &resources.limits {
        cpus.push(limits.nano_cpus.unwrap_or(0));
        check(limits.pids.unwrap_or(0) >= 0, "Resources.Limits.Pids cannot be negative")?;
        check(
            limit == 0 || limit >= MIN_LIMIT,
            format!("invalid memory limit {limit}: minimum memory limit allowed is 6MB"),
        )?;
    }
    if let Some(reserved) = &resources.reservations {
        cpus.push(reserved.nano_cpus.unwrap_or(0));
        let memory = reserved.memory_bytes.unwrap_or(0);
        check(
            memory == 0 || memory >= MIN_RESERVATION,
            format!("invalid memory value {memory}: Must be at least 4MiB"),
        )?;
        reserved.generic_resources.iter().flatten().try_for_each(generic)?;
    }
    for cpus in cpus.into_iter().filter(|c| *c != 0) {
        let cores = cpus as f64 / 1e9;
        check(cpus >= MIN_CPUS, format!("invalid cpu value {cores}: Must be at least 0.001"))?;
    }
    Ok(())
}

/// A generic resource: a number of a kind, or a named one.
fn generic(resource: &docker::GenericResourcesInner) -> Verdict {
    let bad = |kind: &str, reason: &str| format!("invalid argument for resource {kind}: {reason}");
    let kind = |kind: &Option<String>| {
        let kind = kind.clone().unwrap_or_default();
        check(!kind.is_empty(), "GenericResources: a kind must be provided").map(|()| kind)
    };
    if let Some(asked) = &resource.named_resource_spec {
        let kind = kind(&asked.kind)?;
        let named = asked.value.as_ref().is_some_and(|value| !value.is_empty());
        check(named, bad(&kind, "a name must be provided"))?;
        let both = resource.discrete_resource_spec.is_some();
        return check(!both, bad(&kind, "ask by name or by number, not by both"));
    }
    let asked = resource.discrete_resource_spec.clone().unwrap_or_default();
    let kind = kind(&asked.kind)?;
    let value = asked.value.unwrap_or(0);
    check(value > 0, bad(&kind, &format!("{value} is not a positive number")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn verdict_of(asked: Value) -> Result<(), String> {
        resources(&serde_json::from_value(asked).unwrap()).map_err(|refusal| refusal.message)
    }

    #[test]
    fn limits_and_generic_resources_are_checked() {
        let generic = |asked: Value| json!({ "Reservations": { "GenericResources": [asked] } });
        for right in [
            json!({ "Limits": { "MemoryBytes": 6 << 20, "NanoCPUs": 1_000_000 }, "SwapBytes": 0 }),
            json!({ "Limits": { "MemoryBytes": 0 }, "MemorySwappiness": 0 }),
            generic(json!({ "DiscreteResourceSpec": { "Kind": "ssd", "Value": 2 } })),
            generic(json!({ "NamedResourceSpec": { "Kind": "gpu", "Value": "UUID1" } })),
        ] {
            assert_eq!(verdict_of(right.clone()), Ok(()), "{right}");
        }
        for (wrong, reason) in [
            (json!({ "Limits": { "MemoryBytes": 5 << 20 } }), "allowed is 6MB"),
            (json!({ "Reservations": { "MemoryBytes": 5 } }), "at least 4MiB"),
            (json!({ "Limits": { "NanoCPUs": 5 } }), "at least 0.001"),
            (json!({ "SwapBytes": 5 }), "no memory-limit was set"),
            (json!({ "MemorySwappiness": 101 }), "from 0 to 100"),
            (generic(json!({})), "a kind must be provided"),
            (generic(json!({ "DiscreteResourceSpec": { "Kind": "a" } })), "not a positive number"),
            (generic(json!({ "NamedResourceSpec": { "Kind": "a" } })), "a name must be provided"),
        ] {
            let error = verdict_of(wrong.clone()).unwrap_err();
            assert!(error.contains(reason), "{wrong}: {error}");
        }
    }
}
