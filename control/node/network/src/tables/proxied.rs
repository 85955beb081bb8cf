//! Translates a plan for either proxy. Pure.
use shoal_decisions::traffic::{Missing, Plan, WhenEmpty};
use shoal_model::TableService;
use shoal_routes::{ServiceTasks, Share};
use std::{collections::BTreeMap, net::IpAddr};

/// The caller adds the backends with [`set_backends`], and applies the plan's access.
pub(super) fn service_tasks(service: &TableService, plan: &Plan<'_>) -> ServiceTasks {
    let Plan {
        access: _,
        backends: _,
        starting: _,
        silent: _,
        preferred,
        canaries,
        affinity,
        when_empty,
    } = plan;
    let WhenEmpty { missing, wakes, wait_seconds } = *when_empty;
    let canaries = canaries.iter().map(|share| Share {
        service: share.service.id.clone(),
        weight: share.canary.weight,
        header: share.canary.header.clone(),
    });
    ServiceTasks {
        name: service.name.clone(),
        serving: Default::default(),
        silent: Vec::new(),
        checked: Default::default(),
        preferred: preferred.clone(),
        spill_at: service.options.near_limit,
        is_changing: missing != Missing::None,
        is_withdrawn: missing == Missing::Withdrawn,
        has_successor: missing == Missing::Changing { has_successor: true },
        has_affinity: affinity.is_some(),
        wait_seconds,
        wakes,
        canaries: canaries.collect(),
    }
}

/// Sets the addresses of the backends that the proxy can reach. Only with such a backend does it
/// stop waiting for the tasks of silent nodes.
pub(super) fn set_backends(
    tasks: &mut ServiceTasks,
    plan: &Plan<'_>,
    addresses: BTreeMap<String, IpAddr>,
) {
    if !addresses.is_empty() {
        tasks.silent = plan.silent.iter().map(|task| task.id.clone()).collect();
    }
    tasks.serving = addresses;
}
