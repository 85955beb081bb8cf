//! Specifications of services, and changes of them.
use super::{
    SECOND, dependencies,
    updates::{rollback_config, set_update, update_config},
};
use crate::{
    config::{Config, KIND},
    node::Image,
    rng::Rng,
};
use shoal_decisions::REBALANCE_LABEL;
use shoal_model::{Mode, State, docker};

/// Changes the number of tasks. For a global service this depends on the constraints.
pub(super) fn scale(config: &Config, spec: &mut docker::ServiceSpec, rng: &mut Rng) {
    match Mode::of(spec) {
        Mode::Replicated { .. } => set_replicas(spec, rng.between(0, config.replicas) as i64),
        Mode::ReplicatedJob { .. } => set_job(config, spec, rng),
        Mode::Global | Mode::GlobalJob => set_placement(spec, rng),
    }
}

/// Makes a job with a number of completions and of concurrent tasks. Sometimes it has fewer
/// completions than concurrent tasks.
fn set_job(config: &Config, spec: &mut docker::ServiceSpec, rng: &mut Rng) {
    let job = docker::ServiceSpecModeReplicatedJob {
        max_concurrent: Some(rng.between(1, 3) as i64),
        total_completions: rng.chance(800).then(|| rng.between(0, config.replicas) as i64),
    };
    spec.mode.get_or_insert_default().replicated_job = Some(job);
}

fn set_placement(spec: &mut docker::ServiceSpec, rng: &mut Rng) {
    let global = Mode::of(spec).is_global();
    let placement = placement(global, rng);
    spec.task_template.get_or_insert_default().placement = Some(placement);
}

pub(super) fn set_replicas(spec: &mut docker::ServiceSpec, replicas: i64) {
    let mode = spec.mode.get_or_insert_default();
    mode.replicated = Some(docker::ServiceSpecModeReplicated { replicas: Some(replicas) });
}

fn image(rng: &mut Rng) -> String {
    let image = Image::ALL[rng.weighted(&[60, 20, 5, 5, 10])];
    format!("{}:{}", image.word(), rng.below(1_000))
}

fn job_image(rng: &mut Rng) -> String {
    let images = [Image::Task, Image::Moody, Image::Flaky, Image::Broken, Image::Stable];
    let image = images[rng.weighted(&[50, 30, 10, 5, 5])];
    format!("{}:{}", image.word(), rng.below(1_000))
}

pub(super) fn set_image(spec: &mut docker::ServiceSpec, rng: &mut Rng) {
    let image = if Mode::of(spec).is_job() { job_image(rng) } else { image(rng) };
    let template = spec.task_template.get_or_insert_default();
    template.container_spec.get_or_insert_default().image = Some(image);
}

/// Changes one property of a specification. Jobs have no update settings: each update begins
/// another iteration.
pub(super) fn change(config: &Config, spec: &mut docker::ServiceSpec, rng: &mut Rng) {
    if Mode::of(spec).is_job() {
        match rng.weighted(&[30, 10, 10, 20]) {
            0 => set_image(spec, rng),
            1 => set_placement(spec, rng),
            2 => {
                let template = spec.task_template.get_or_insert_default();
                template.resources = Some(resources(config, rng));
            }
            // No change.
            _ => {}
        }
        return;
    }
    match rng.weighted(&[50, 15, 10, 10, 15]) {
        0 => set_image(spec, rng),
        1 => set_update(config, spec, rng),
        2 => set_placement(spec, rng),
        3 => {
            let template = spec.task_template.get_or_insert_default();
            template.resources = Some(resources(config, rng));
        }
        _ => {
            // Changes the update settings and the image.
            set_update(config, spec, rng);
            set_image(spec, rng);
            if let Mode::Replicated { .. } = Mode::of(spec) {
                set_replicas(spec, rng.between(1, config.replicas) as i64);
            }
        }
    }
}

pub(super) fn new_service(config: &Config, state: &State, rng: &mut Rng) -> docker::ServiceSpec {
    let networks: Vec<_> = state.networks.values().filter(|n| !n.ingress).collect();
    let attached = if rng.chance(700) { rng.pick(&networks) } else { None };
    let attachments = attached.map(|network| {
        vec![docker::NetworkAttachmentConfig {
            target: Some(network.spec.name.clone()),
            ..Default::default()
        }]
    });
    let mode = config.extended.as_ref().map_or(0, |extended| rng.weighted(&extended.modes));
    let (global, job) = (mode % 2 == 1, mode >= 2);
    let mut spec = docker::ServiceSpec {
        name: Some(format!("s{}", rng.below(config.services as u64 + 1))),
        task_template: Some(docker::TaskSpec {
            container_spec: Some(docker::TaskSpecContainerSpec {
                image: Some(if job { job_image(rng) } else { image(rng) }),
                ..Default::default()
            }),
            networks: attachments,
            placement: rng.chance(400).then(|| placement(global, rng)),
            resources: rng.chance(500).then(|| resources(config, rng)),
            restart_policy: rng.chance(700).then(|| restart_policy(config, rng)),
            ..Default::default()
        }),
        update_config: (!job && rng.chance(800)).then(|| update_config(config, rng)),
        rollback_config: (!job && config.extended.is_some() && rng.chance(600))
            .then(|| rollback_config(rng)),
        endpoint_spec: rng.chance(500).then(|| endpoint(config, rng)),
        ..Default::default()
    };
    if config.has_checks && attached.is_some() && !job && shoal_model::uses_vip(&spec) {
        let labels = spec.labels.get_or_insert_default();
        labels.insert("shoal.lb.check".to_owned(), "tcp:80".to_owned());
        labels.insert("shoal.lb.check.single".to_owned(), rng.chance(300).to_string());
    }
    if config.rebalance.is_some() {
        if rng.chance(600) {
            set_rebalance(&mut spec, rng);
        }
        if rng.chance(300) {
            prefer_zones(&mut spec);
        }
    }
    if config.dependencies.is_some() && rng.chance(700) {
        dependencies::refer(state, &mut spec, rng);
    }
    match mode {
        0 => set_replicas(&mut spec, rng.between(1, config.replicas) as i64),
        1 => spec.mode.get_or_insert_default().global = Some(Default::default()),
        2 => set_job(config, &mut spec, rng),
        _ => spec.mode.get_or_insert_default().global_job = Some(Default::default()),
    }
    spec
}

/// Requests rebalancing: always, once, or not any more.
pub(super) fn set_rebalance(spec: &mut docker::ServiceSpec, rng: &mut Rng) {
    let labels = spec.labels.get_or_insert_default();
    match rng.weighted(&[5, 3, 2]) {
        0 => labels.insert(REBALANCE_LABEL.to_owned(), "true".to_owned()),
        1 => labels.insert(REBALANCE_LABEL.to_owned(), "once".to_owned()),
        _ => labels.remove(REBALANCE_LABEL),
    };
}

/// Spreads the tasks over the zones.
fn prefer_zones(spec: &mut docker::ServiceSpec) {
    let template = spec.task_template.get_or_insert_default();
    let descriptor = Some("node.labels.zone".to_owned());
    let spread = docker::TaskSpecPlacementSpread { spread_descriptor: descriptor };
    let preference = docker::TaskSpecPlacementPreferences { spread: Some(spread) };
    template.placement.get_or_insert_default().preferences = Some(vec![preference]);
}

/// Clients refuse a maximum of replicas for global services.
fn placement(global: bool, rng: &mut Rng) -> docker::TaskSpecPlacement {
    let constraint = [
        "node.labels.zone==east",
        "node.labels.zone!=east",
        "node.role==worker",
        "node.hostname!=host-0",
    ];
    docker::TaskSpecPlacement {
        constraints: rng
            .chance(600)
            .then(|| rng.pick(&constraint).into_iter().map(|c| (*c).to_owned()).collect()),
        max_replicas: (!global && rng.chance(500)).then(|| rng.between(1, 2) as i64),
        ..Default::default()
    }
}

fn resources(config: &Config, rng: &mut Rng) -> docker::TaskSpecResources {
    let cpus = [0, 250_000_000, 500_000_000, 1_000_000_000];
    let memory = [0, 64 << 20, 256 << 20, 512 << 20];
    let generic = |rng: &mut Rng| docker::GenericResourcesInner {
        discrete_resource_spec: Some(docker::GenericResourcesInnerDiscreteResourceSpec {
            kind: Some(KIND.to_owned()),
            value: Some(rng.between(1, 2) as i64),
        }),
        ..Default::default()
    };
    docker::TaskSpecResources {
        reservations: Some(docker::ResourceObject {
            nano_cpus: rng.pick(&cpus).copied(),
            memory_bytes: rng.pick(&memory).copied(),
            generic_resources: (config.extended.is_some() && rng.chance(300))
                .then(|| vec![generic(rng)]),
        }),
        ..Default::default()
    }
}

fn restart_policy(config: &Config, rng: &mut Rng) -> docker::TaskSpecRestartPolicy {
    use docker::TaskSpecRestartPolicyConditionEnum as Condition;
    let conditions = [Condition::ANY, Condition::ON_FAILURE, Condition::NONE];
    // If faults are rare, failures of tasks must be, too; otherwise they would be the only events.
    let quiet = config.fault_gap as i64 > 60 * SECOND;
    // It must be well below the time for convergence.
    let gap = (config.fault_gap as i64).min(300 * SECOND);
    let delays = if quiet {
        [20 * SECOND, 60 * SECOND, gap, gap]
    } else {
        [0, SECOND, 5 * SECOND, 20 * SECOND]
    };
    docker::TaskSpecRestartPolicy {
        condition: Some(conditions[rng.weighted(&[6, 3, 1])]),
        delay: rng.chance(700).then(|| delays[rng.index(4)]),
        max_attempts: rng.chance(200).then(|| rng.between(1, 5) as i64),
        window: rng.chance(200).then(|| rng.between(10, 300) as i64 * SECOND),
    }
}

/// Changes the published ports: none, one, or sometimes two.
pub(super) fn republish(config: &Config, spec: &mut docker::ServiceSpec, rng: &mut Rng) {
    spec.endpoint_spec = rng.chance(850).then(|| endpoint(config, rng));
    let ports = spec.endpoint_spec.as_mut().and_then(|e| e.ports.as_mut());
    if let Some(ports) = ports.filter(|_| rng.chance(400)) {
        ports.push(docker::EndpointPortConfig {
            target_port: Some(81),
            published_port: Some(if rng.chance(500) { 0 } else { 8_100 + rng.below(2) as i64 }),
            ..Default::default()
        });
    }
}

fn endpoint(config: &Config, rng: &mut Rng) -> docker::EndpointSpec {
    if config.extended.is_some() && rng.chance(200) {
        return docker::EndpointSpec {
            ports: Some(vec![docker::EndpointPortConfig {
                target_port: Some(80),
                // Few ports, so that services conflict.
                published_port: Some(9_000 + rng.below(2) as i64),
                publish_mode: Some(docker::EndpointPortConfigPublishModeEnum::HOST),
                ..Default::default()
            }]),
            ..Default::default()
        };
    }
    let few = if config.extended.is_some() { 2 } else { 6 };
    let port = |rng: &mut Rng| docker::EndpointPortConfig {
        target_port: Some(80),
        // Few ports, so that services conflict.
        published_port: Some(if rng.chance(500) { 0 } else { 8_000 + rng.below(few) as i64 }),
        ..Default::default()
    };
    let published = rng.chance(700);
    docker::EndpointSpec {
        mode: (!published && rng.chance(500)).then_some(docker::EndpointSpecModeEnum::DNSRR),
        ports: published.then(|| vec![port(rng)]),
    }
}
