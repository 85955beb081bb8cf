//! Services.
use super::{
    auth, created, done, labels,
    methods::{get, post},
    networks, ok, ok_blocking, pitfalls, protection, pull, tasks,
};
use crate::{
    api_version::ApiVersion,
    cluster::Cluster,
    context::ApiContext,
    convert::{canonical, node_networks, preview::preview, services::ServiceView, volume_options},
    error::{Answer, ApiError},
    filters::{Filters, in_labels},
    limits::Limits,
    lookup,
    params::{self, Params},
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, State},
    http::HeaderMap,
};
use serde_json::json;
use shoal_common::spawn_blocking;
use shoal_decisions::{
    changed_addresses, dangers, hidden_domains, hidden_host_servers, ports_kept, ports_left_out,
    ports_unreachable, protection::Omission, slow_start_warning, too_old,
};
use shoal_images::Reference;
use shoal_labels::{ALLOW_TO, CANARY_HEADER, CANARY_OF, EGRESS_VIA, WATCH};
use shoal_model::{
    ControlCall, HTTP_PORTS_LABEL, INTERFACE_OPTIONS, LogSelector, Service, ServiceOptions,
    attachments, docker,
    exits::Via,
    gojson::Parsed,
    has_egress_policy,
    previews::{Preview, Replaces},
    replicas_of, scaling_warnings, uses_routing_mesh,
};
use shoal_policy::Policy;
use std::collections::BTreeSet;

const FILTERS: [&str; 5] = ["id", "name", "label", "mode", "runtime"];

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/services", get(list))
        .route("/services/create", post(create))
        .route("/services/{service}", get(inspect).delete(remove))
        .route("/services/{service}/update", post(update))
        .route("/services/{service}/logs", get(logs))
        .route("/shoal/services/{service}/preview", post(preview_update))
}

async fn list(State(ctx): State<ApiContext>, limits: Limits, params: Params) -> Answer {
    let filters = Filters::parse(params.get("filters"), &FILTERS)?;
    let (status, defaults) = (params.flag("status"), params.flag("insertDefaults"));
    let services: Vec<ServiceView> = ctx.read(|state| {
        let scope = limits.scope(state);
        let shown =
            state.services.values().filter(|s| scope.as_ref().is_none_or(|it| it.has_service(s)));
        let matching = shown.filter(|s| matches(&filters, s));
        matching.map(|s| ServiceView::of(state, s, status)).collect()
    })?;
    ok_blocking(move || services.iter().map(|service| service.json(defaults)).collect()).await
}

fn matches(filters: &Filters, service: &Service) -> bool {
    let mode = service.mode().as_str();
    filters.prefix("id", &service.id)
        && filters.prefix("name", service.name())
        && filters.exact("mode", mode)
        && filters.exact("runtime", "container")
        && filters.cluster_labels("label", in_labels(&service.spec.labels))
}

async fn create(
    State(ctx): State<ApiContext>,
    limits: Limits,
    Extension(version): Extension<ApiVersion>,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let auth = auth::of_service(&headers, &params)?;
    let Parsed { value: mut spec, unknown } = specification(body).await?;
    node_networks::names_for_ids(&mut spec, &networks::predefined_ids(&ctx));
    pull::pin(&ctx, version, &mut spec, &headers).await;
    let mut warnings = params::warnings(&unknown, &PARAMETERS);
    warnings.extend(ctx.read(|state| ignored_options(state, &spec))?);
    warnings.extend(pitfalls::warnings(&spec));
    warnings.extend(ignored_swappiness(&spec, super::system::has_cgroup_v2()));
    warnings.extend(about_other_services(&ctx, &spec, &params)?);
    warnings.extend(ctx.read(|state| ports_left_out(state, &spec))?);
    warnings.extend(ctx.read(|state| ports_unreachable(state, &spec))?);
    warnings.extend(ports_kept(&ctx.daemon.hostname, &ctx.containers.published_ports(), &spec));
    warnings.extend(ctx.read(|state| not_granted(state, &spec))?);
    warnings.extend(labels::of_service(&spec, None)?);
    warnings.extend(scaling_warnings(None, &spec));
    warnings.extend(reserved_name(&spec));
    warnings.extend(pitfalls::first_on_host(None, &spec));
    warnings.extend(pitfalls::moving_clients(None, &spec));
    warnings.extend(about_host_servers(&ctx, None, &spec).await?);
    warnings.extend(ctx.read(|state| hidden_domains(state, None, &spec))?);
    warnings.extend(ctx.read(|state| protection::carry(state, None, &mut spec, Omission::Keeps))??);
    warnings.extend(ctx.read(|state| dangers::warnings(state, &spec))?);
    let id = limits.call(&ctx, ControlCall::CreateService { spec: Box::new(spec), auth }).await?;
    Ok(created(json!({ "ID": id, "Warnings": unless_empty(warnings) })))
}

/// The warning for new ports of the routing mesh that a program of this host listens on.
async fn about_host_servers(
    ctx: &ApiContext,
    present: Option<&docker::ServiceSpec>,
    spec: &docker::ServiceSpec,
) -> Result<Option<String>, ApiError> {
    if !uses_routing_mesh(spec) {
        return Ok(None);
    }
    let containers = ctx.containers.clone();
    let mut listeners = match spawn_blocking(move || containers.host_listeners()).await {
        Ok(listeners) => listeners,
        Err(error) => {
            tracing::warn!(%error, "cannot compare published ports with the host's servers");
            return Ok(None);
        }
    };
    // A single container keeps its port, and its relay for IPv6 is a listener too.
    let of_containers = ctx.containers.published_ports().into_iter().flat_map(|(_, ports)| ports);
    let kept = BTreeSet::from_iter(of_containers.map(|(_, port)| port));
    listeners.retain(|listener| !kept.contains(&listener.port()));
    let node = &ctx.daemon.hostname;
    Ok(ctx.read(|state| hidden_host_servers(state, node, &listeners, present, spec))?)
}

/// The warning for a service that asks for a device or privilege that no node grants.
fn not_granted(state: &shoal_model::State, spec: &docker::ServiceSpec) -> Option<String> {
    let asked = shoal_model::Privileges::of(spec.task_template.as_ref()?).ok()?;
    let needs: Option<Vec<&str>> =
        state.nodes.values().map(|node| asked.missing_on(node)).collect();
    let (need, name) = (*needs?.first()?, spec.name.as_deref().unwrap_or("the service"));
    Some(format!(
        "no node can run {name}: it needs one that has {need}, and --allow-tasks {need} in its daemon"
    ))
}

/// The warning for a service whose name means something else in policies.
fn reserved_name(spec: &docker::ServiceSpec) -> Option<String> {
    let name = spec.name.as_deref().filter(|name| *name == shoal_model::OUTSIDE)?;
    Some(format!(
        "no policy can name this service alone: there {name} means all clients from outside"
    ))
}

/// The warning for a release that is to be verified, and that no request can test.
fn unverified(present: &docker::ServiceSpec, new: &docker::ServiceSpec) -> Option<String> {
    shoal_model::Tolerance::of(new).ok()??;
    let replicas = present.mode.as_ref()?.replicated.as_ref()?.replicas;
    (replicas == Some(0) && present.task_template != new.task_template).then(|| {
        "this update is not verified, since the service is scaled to zero or has no replicas"
            .to_owned()
    })
}

/// The warning for the first list of names of a service. Nodes do not know yet which addresses its
/// running tasks have looked up.
fn first_list(present: &docker::ServiceSpec, new: &docker::ServiceSpec) -> Option<String> {
    let policy = Policy::parse(|name| new.labels.as_ref()?.get(name)).ok()??;
    let is_first = !has_egress_policy(present) && !policy.watches;
    (is_first && policy.allowed.has_names()).then(|| {
        format!(
            "label {ALLOW_TO}: running tasks lose their connections to the listed names, until they \
             look the names up again or are replaced (`service update --force`); to avoid this \
             for other services, set {WATCH}=egress first"
        )
    })
}

/// The warning for a service whose running tasks cannot reach the exit that it gets.
fn first_exit(present: &docker::ServiceSpec, new: &docker::ServiceSpec) -> Option<String> {
    (Via::of(new).is_some() && !uses_routing_mesh(present)).then(|| {
        format!(
            "label {EGRESS_VIA}: the tasks are replaced. Until then, the connections that should \
             take the exit are rejected"
        )
    })
}

/// The warning for a swappiness, which version 2 of cgroups has only for the whole host.
fn ignored_swappiness(spec: &docker::ServiceSpec, is_v2: bool) -> Option<String> {
    let swappiness = spec.task_template.as_ref()?.resources.as_ref()?.memory_swappiness?;
    let text = "MemorySwappiness has no effect on nodes with cgroup version 2, such as this one";
    (is_v2 && swappiness >= 0).then(|| text.to_owned())
}

/// The warning for a canary whose tasks would each get over twice the load of a task without it.
fn small_canary<'a>(
    spec: &docker::ServiceSpec,
    named: impl Fn(&str) -> Option<&'a docker::ServiceSpec>,
) -> Option<String> {
    let options = ServiceOptions::parse(spec.labels.iter().flatten()).ok()?;
    let (of, weight) = options.canary.as_ref().map(|canary| (&canary.of, canary.weight))?;
    let others = replicas_of(options.candidates(of).find_map(|name| named(&name))?);
    let (own, even) = (replicas_of(spec), others.saturating_mul(weight.into()).div_ceil(100));
    (own > 0 && even > own.saturating_mul(2)).then(|| {
        format!(
            "this canary gets {weight} % of the load of {of}, which is the work of {even} \
             replicas, and has only {own}"
        )
    })
}

fn unless_empty(warnings: Vec<String>) -> Option<Vec<String>> {
    (!warnings.is_empty())
        .then(|| warnings.iter().map(|text| shoal_common::shortened(text)).collect())
}

/// Query parameters that dockerode also writes into the specification.
const PARAMETERS: [&str; 4] = ["version", "registryAuthFrom", "rollback", "authconfig"];

fn about_other_services(
    ctx: &ApiContext,
    spec: &docker::ServiceSpec,
    params: &Params,
) -> Result<Vec<String>, ApiError> {
    let pending =
        Vec::from_iter(params.get("pending").into_iter().flat_map(|list| list.split(',')));
    Ok(ctx.read(|state| {
        let named = |name: &str| Some(&state.service_named(name)?.spec);
        let stack = shoal_model::stack_in(spec.labels.as_ref());
        let is_group = |name: &str| {
            let mut all = state.services.keys().map(|id| &state.service_config(id).traffic);
            all.any(|other| {
                other.stack.as_deref() == stack
                    && other.group().is_some_and(|group| group.eq_ignore_ascii_case(name))
            })
        };
        let mut warnings = reference_warnings(spec, &pending, named, is_group);
        // The deployment may be about to change the other service.
        let ignored = shoal_decisions::traffic::ignored_labels(state, spec).into_iter();
        let ignored = ignored.filter(|problem| pending.is_empty() || problem.label != CANARY_OF);
        warnings.extend(ignored.map(|problem| problem.to_string()));
        warnings
    })?)
}

/// Warnings about the services that labels name. The same deployment is about to create or update
/// the `pending` services, so their present state is no reason for a warning.
fn reference_warnings<'a>(
    spec: &docker::ServiceSpec,
    pending: &[&str],
    named: impl Fn(&str) -> Option<&'a docker::ServiceSpec>,
    is_group: impl Fn(&str) -> bool,
) -> Vec<String> {
    // Invalid labels are rejected later, by name.
    let Ok(options) = ServiceOptions::parse(spec.labels.iter().flatten()) else {
        return Vec::new();
    };
    let is_pending = |name: &str| {
        let mut candidates = options.candidates(name);
        candidates.any(|full| pending.contains(&full.as_str()) || spec.name == Some(full))
    };
    let find = |name: &str| options.candidates(name).find_map(|full| named(&full));
    let mut warnings = Vec::new();
    for (label, name) in BTreeSet::from_iter(options.named()) {
        if !is_pending(name) && find(name).is_none() && (label == CANARY_OF || !is_group(name)) {
            warnings.push(format!(
                "label {label} names service {name}, which does not exist: it has no effect until \
                 the service is created"
            ));
        }
    }
    if let Some(canary) = &options.canary
        && !is_pending(&canary.of)
        && let Some(main) = find(&canary.of)
    {
        warnings.extend(small_canary(spec, &named));
        if canary.header.is_some() && !shoal_model::is_proxied(main) {
            warnings.push(format!(
                "label {CANARY_HEADER} has no effect until service {} has a route or the label \
                 {HTTP_PORTS_LABEL}",
                main.name.as_ref().unwrap_or(&canary.of)
            ));
        }
    }
    warnings
}

/// Warnings about driver options of a service's networks that have no effect, as in Docker.
fn ignored_options(state: &shoal_model::State, spec: &docker::ServiceSpec) -> Vec<String> {
    let has_plugin = |at| {
        shoal_decisions::network_of(state, at)
            .and_then(|n| shoal_model::network_plugin(&n.spec))
            .is_some()
    };
    let options = attachments(spec)
        .iter()
        .filter(|at| !has_plugin(at))
        .flat_map(|at| at.driver_opts.iter().flatten());
    let ignored = options.map(|(key, _)| key).filter(|key| !key.starts_with(INTERFACE_OPTIONS));
    let ignored: BTreeSet<&String> = ignored.collect();
    let text = |key| format!("the driver option {key} of a network has no effect on a service");
    ignored.into_iter().map(text).collect()
}

/// Reads a specification into its canonical form, and checks what Docker's daemon checks before it
/// calls the swarm.
async fn specification(body: Body) -> Result<Parsed<docker::ServiceSpec>, ApiError> {
    let Parsed { value, unknown } = params::given(body).await?;
    Ok(Parsed { value: canonical_and_checked(value)?, unknown })
}

pub(super) fn canonical_and_checked(
    value: docker::ServiceSpec,
) -> Result<docker::ServiceSpec, ApiError> {
    let value =
        canonical::specification(value).map_err(|e| ApiError::bad(format!("invalid JSON: {e}")))?;
    let template = value.task_template.as_ref();
    if template.is_none_or(|t| t.container_spec.is_none() && t.plugin_spec.is_none()) {
        return Err(ApiError::bad(
            "mismatched Runtime and *Spec fields: TaskTemplate.ContainerSpec is missing",
        ));
    }
    if let Some(container) = template.and_then(|t| t.container_spec.as_ref()) {
        check_container(container)?;
    }
    Ok(value)
}

/// Refuses what no node could run: its tasks would be rejected again and again.
fn check_container(container: &docker::TaskSpecContainerSpec) -> Result<(), ApiError> {
    if let Some(image) = container.image.as_deref().filter(|image| !image.is_empty()) {
        Reference::parse(image)?;
    }
    match container.env.iter().flatten().find(|entry| entry.is_empty() || entry.starts_with('=')) {
        Some(entry) => Err(ApiError::bad(format!("invalid environment variable: {entry:?}"))),
        None => Ok(()),
    }
}

async fn inspect(
    State(ctx): State<ApiContext>,
    Path(reference): Path<String>,
    params: Params,
) -> Answer {
    let defaults = params.get("insertDefaults").map(|_| params.flag("insertDefaults"));
    let service = ctx.read(|state| {
        lookup::service(state, &reference).map(|service| ServiceView::of(state, service, false))
    })??;
    Ok(ok(match defaults {
        Some(false) => service.json_without_defaults(),
        Some(true) => service.json(true),
        None => service.json(false),
    }))
}

async fn update(
    State(ctx): State<ApiContext>,
    (Extension(api), limits): (Extension<ApiVersion>, Limits),
    cluster: Option<Extension<Cluster>>,
    Path(reference): Path<String>,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let version = params.version("service")?;
    let rollback = match params.get("rollback") {
        None | Some("none") => false,
        Some("previous") => true,
        Some(other) => {
            return Err(ApiError::bad(format!(
                "unrecognized rollback option {other}: use previous or none"
            )));
        }
    };
    let auth = auth::of_service(&headers, &params)?;
    let Parsed { value: mut spec, unknown } = specification(body).await?;
    node_networks::names_for_ids(&mut spec, &networks::predefined_ids(&ctx));
    let mut warnings = Vec::new();
    if !rollback {
        pull::pin(&ctx, api, &mut spec, &headers).await;
        warnings = params::warnings(&unknown, &PARAMETERS);
        warnings.extend(pull::keep_digest(&ctx, &reference, &mut spec).await?);
        warnings.extend(ctx.read(|state| ignored_options(state, &spec))?);
        warnings.extend(pitfalls::warnings(&spec));
        let lacking =
            ctx.read(|state| shoal_decisions::check_fixed_addresses(state, &spec).err())?;
        warnings.extend(lacking.map(|error| format!("{error}: {}", error.remedy())));
        warnings.extend(ignored_swappiness(&spec, super::system::has_cgroup_v2()));
        warnings.extend(about_other_services(&ctx, &spec, &params)?);
        warnings.extend(ctx.read(|state| ports_left_out(state, &spec))?);
        warnings.extend(ctx.read(|state| ports_unreachable(state, &spec))?);
        warnings.extend(ports_kept(&ctx.daemon.hostname, &ctx.containers.published_ports(), &spec));
        warnings.extend(ctx.read(|state| not_granted(state, &spec))?);
    }
    let Aligned { id, present, runs_image } = align(&ctx, cluster, &reference, &mut spec).await?;
    if !rollback {
        let omission = protection::omission(&params, &spec);
        warnings.extend(
            ctx.read(|state| protection::carry(state, Some(&present), &mut spec, omission))??,
        );
        warnings.extend(labels::of_service(&spec, Some(&present))?);
        warnings.extend(scaling_warnings(Some(&present), &spec));
        warnings.extend(ctx.read(|state| dangers::warnings(state, &spec))?);
        warnings.extend(ctx.read(|state| hidden_domains(state, Some(&present), &spec))?);
        warnings.extend(unverified(&present, &spec));
        warnings.extend(first_list(&present, &spec));
        warnings.extend(pitfalls::first_on_host(Some(&present), &spec));
        warnings.extend(pitfalls::moving_clients(Some(&present), &spec));
        warnings.extend(first_exit(&present, &spec));
        warnings.extend(changed_addresses(&present, &spec));
        warnings.extend(about_host_servers(&ctx, Some(&present), &spec).await?);
        warnings.extend(ctx.read(|state| {
            let warning = slow_start_warning(state, &id, &spec)?;
            (preview_aligned(state, &present, spec.clone(), runs_image).replaces == Replaces::All)
                .then_some(warning)
        })?);
    } else if let Some(previous) =
        ctx.read(|state| state.services.get(&id)?.previous_spec.clone())?
    {
        warnings.extend(changed_addresses(&present, &previous));
        warnings.extend(ctx.read(|state| protection::of_rollback(state, &present, previous))?);
    }
    warnings.extend(ctx.read(|state| {
        too_old::service_warning(state, &id)
            .or_else(|| too_old::update_warning(state, state.services.get(&id)?))
    })?);
    let spec = Box::new(spec);
    limits
        .call(&ctx, ControlCall::UpdateService { id, version, spec, rollback, runs_image, auth })
        .await?;
    Ok(ok(json!({ "Warnings": unless_empty(warnings) })))
}

/// The service that an update is for.
struct Aligned {
    id: String,
    present: docker::ServiceSpec,
    /// Whether the update adds a digest for the image that the tasks already run.
    runs_image: bool,
}

/// Takes over from a service what `spec` only spells differently.
async fn align(
    ctx: &ApiContext,
    cluster: Option<Extension<Cluster>>,
    reference: &str,
    spec: &mut docker::ServiceSpec,
) -> Result<Aligned, ApiError> {
    let (id, present, unpinned) = ctx.read(|state| {
        lookup::service(state, reference).map(|present| {
            volume_options::restore(spec, &present.spec);
            let unpinned = canonical::without_new_digest(state, &present.spec, spec);
            (present.id.clone(), present.spec.clone(), unpinned)
        })
    })??;
    if let (Some(cluster), Some((image, unpinned))) = (cluster, unpinned)
        && cluster.runs_image(&id, &image).await
    {
        *spec = unpinned;
        ctx.read(|state| canonical::keep_tasks(state, &present, spec))?;
        let template = spec.task_template.get_or_insert_default();
        template.container_spec.get_or_insert_default().image = Some(image);
        return Ok(Aligned { id, present, runs_image: true });
    }
    ctx.read(|state| canonical::keep_tasks(state, &present, spec))?;
    Ok(Aligned { id, present, runs_image: false })
}

/// A digest for the image that the tasks run is a changed field, but replaces none of them.
fn preview_aligned(
    state: &shoal_model::State,
    present: &docker::ServiceSpec,
    spec: docker::ServiceSpec,
    runs_image: bool,
) -> Preview {
    let mut changes = preview(state, present, spec.clone());
    if runs_image && let Some((_, unpinned)) = canonical::without_new_digest(state, present, &spec)
    {
        changes.replaces = preview(state, present, unpinned).replaces;
    }
    changes
}

/// Tells what an update with this specification would change.
async fn preview_update(
    State(ctx): State<ApiContext>,
    cluster: Option<Extension<Cluster>>,
    Path(reference): Path<String>,
    body: Body,
) -> Answer {
    let mut spec = specification(body).await?.value;
    node_networks::names_for_ids(&mut spec, &networks::predefined_ids(&ctx));
    let Aligned { present, runs_image, .. } = align(&ctx, cluster, &reference, &mut spec).await?;
    ctx.read(|state| protection::carry(state, Some(&present), &mut spec, Omission::Keeps))??;
    Ok(ok(json!(ctx.read(|state| preview_aligned(state, &present, spec, runs_image))?)))
}

async fn remove(
    State(ctx): State<ApiContext>,
    limits: Limits,
    Path(reference): Path<String>,
) -> Answer {
    let id = id(&ctx, &reference)?;
    let warning = ctx.read(|state| too_old::service_warning(state, &id))?;
    limits.call(&ctx, ControlCall::RemoveService { id }).await?;
    Ok(labels::warned(done(), warning.as_slice()))
}

fn id(ctx: &ApiContext, reference: &str) -> Result<String, ApiError> {
    ctx.read(|state| lookup::service(state, reference).map(|s| s.id.clone()))?
}

async fn logs(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    Path(reference): Path<String>,
    params: Params,
) -> Answer {
    let (tty, id) = ctx.read(|state| {
        lookup::service(state, &reference).map(|service| {
            let template = service.spec.task_template.as_ref();
            (tasks::has_terminal(template), service.id.clone())
        })
    })??;
    tasks::log_answer(&ctx, version, &params, tty, LogSelector::Service(id.clone()), id).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(name: &str, replicas: u32, image: &str) -> docker::ServiceSpec {
        let spec = json!({
            "Name": name,
            "Labels": {"shoal.update.verify": "true", "shoal.http.ports": "80"},
            "Mode": {"Replicated": {"Replicas": replicas}},
            "TaskTemplate": {"ContainerSpec": {"Image": image}},
        });
        serde_json::from_value(spec).unwrap()
    }

    #[test]
    fn a_release_of_a_service_without_tasks_is_said_to_be_unverified() {
        let warns = |replicas, image| {
            unverified(&spec("a", replicas, "v1"), &spec("a", 1, image)).is_some()
        };
        assert_eq!([warns(0, "v2"), warns(0, "v1"), warns(1, "v2")], [true, false, false]);
    }

    #[test]
    fn only_the_first_list_of_names_of_an_unwatched_service_gets_a_warning() {
        let with = |labels: &[(&str, &str)]| docker::ServiceSpec {
            labels: Some(labels.iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect()),
            ..spec("a", 1, "v1")
        };
        let (name, address, watch) =
            ((ALLOW_TO, "a.example"), (ALLOW_TO, "192.0.2.1"), (WATCH, "egress"));
        let warns = |old: &[_], new: &[_]| first_list(&with(old), &with(new)).is_some();
        assert!(warns(&[], &[name]));
        assert!(!warns(&[], &[address]) && !warns(&[], &[name, watch]));
        assert!(!warns(&[watch], &[name]) && !warns(&[name], &[name]));
    }

    #[test]
    fn a_canary_with_too_few_replicas_for_its_share_gets_a_warning() {
        let stable = spec("web", 10, "v1");
        let warns = |replicas, weight: &str| {
            let labels = [(CANARY_OF, "web"), (shoal_labels::CANARY_WEIGHT, weight)];
            let labels = Some(labels.map(|(key, value)| (key.into(), value.into())).into());
            let canary = docker::ServiceSpec { labels, ..spec("next", replicas, "v2") };
            small_canary(&canary, |name| (name == "web").then_some(&stable)).is_some()
        };
        assert_eq!([warns(1, "50"), warns(1, "20"), warns(3, "50")], [true, false, false]);
    }

    fn api_of_shop(mut labels: serde_json::Value) -> docker::ServiceSpec {
        labels["com.docker.stack.namespace"] = "shop".into();
        let labels = serde_json::from_value(labels).unwrap();
        docker::ServiceSpec { labels, ..spec("shop_api", 1, "v1") }
    }

    #[test]
    fn a_policy_may_name_its_own_service_and_a_pending_one_but_a_typo_gets_one_warning() {
        let api = api_of_shop(json!({"shoal.policy.allow-from": "api,web,wbe:80,wbe:81"}));
        let warnings = reference_warnings(&api, &["shop_web"], |_| None, |_| false);
        assert!(matches!(&warnings[..], [only] if only.contains("service wbe,")), "{warnings:?}");
        assert_eq!(reference_warnings(&api, &["blog_web"], |_| None, |_| false).len(), 2);
    }

    #[test]
    fn a_canary_is_not_compared_with_a_service_that_is_about_to_change() {
        let canary = api_of_shop(json!({
            "shoal.lb.canary-of": "web",
            "shoal.lb.canary-weight": "50",
            "shoal.lb.canary-header": "X-Canary=yes",
        }));
        let main = docker::ServiceSpec { labels: None, ..spec("shop_web", 10, "v1") };
        assert_eq!(reference_warnings(&canary, &[], |_| Some(&main), |_| false).len(), 2);
        assert!(reference_warnings(&canary, &["shop_web"], |_| Some(&main), |_| false).is_empty());
        assert!(reference_warnings(&canary, &["shop_web"], |_| None, |_| false).is_empty());
    }

    #[test]
    fn a_swappiness_gets_a_warning_where_cgroups_have_none() {
        let warns = |value: i64, is_v2| {
            let spec = json!({"TaskTemplate": {"Resources": {"MemorySwappiness": value}}});
            ignored_swappiness(&serde_json::from_value(spec).unwrap(), is_v2).is_some()
        };
        assert_eq!([warns(0, true), warns(-1, true), warns(0, false)], [true, false, false]);
    }

    #[test]
    fn a_service_called_outside_gets_a_warning() {
        let warned = ["outside", "a"].map(|name| reserved_name(&spec(name, 1, "v1")).is_some());
        assert_eq!(warned, [true, false]);
    }
}
