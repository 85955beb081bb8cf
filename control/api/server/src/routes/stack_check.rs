//! Tells whether the cluster would accept a deployment, by making its changes in a copy of the state.
mod images;

use super::{cuts, http, methods::post, networks, ok, protection, services};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    convert::{canonical, node_networks, preview::preview, volume_options},
    error::{Answer, ApiError},
    limits::Limits,
    params,
};
use axum::{Extension, Router, body::Body, extract};
use images::Draft;
use serde_json::json;
use shoal_decisions::{Allocator, TableBudget, protection::Omission};
use shoal_model::{
    ControlCall, DependencyKind, ErrorCode, RegistryAuth, State,
    api::AcceptedDeployment,
    docker,
    previews::{Deployment, Preview},
};
use shoal_network::Prediction;
use tokio::{sync::Mutex, task::spawn_blocking};

/// Begins the error for a deployment with problems.
const REJECTED: &str = "the stack cannot be deployed:";
/// Objects in one request. A larger deployment is not checked in advance.
const MAX_OBJECTS: usize = 2_000;
/// Problems in one response. The check ends there.
const MAX_PROBLEMS: usize = 20;

/// Held with the copy of the state, which may be large.
static ONE_COPY: Mutex<()> = Mutex::const_new(());

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route("/shoal/services/check", post(check))
}

async fn check(
    extract::State(ctx): extract::State<ApiContext>,
    limits: Limits,
    cluster: Option<Extension<Cluster>>,
    body: Body,
) -> Answer {
    let deployment: Deployment = params::json(body).await?;
    let Deployment { secrets, configs, removed, networks, services, .. } = &deployment;
    if secrets.len() + configs.len() + removed.len() + networks.len() + services.len() > MAX_OBJECTS
    {
        return Err(ApiError::bad(format!("a check takes at most {MAX_OBJECTS} objects"))
            .with_code(ErrorCode::TooLarge));
    }
    ctx.swarm.catch_up().await?;
    let turn = ONE_COPY.lock().await;
    let rehearse = {
        let ctx = ctx.clone();
        move || {
            let _turn = turn;
            let copy = ctx.read(State::clone)?;
            Rehearsal {
                ctx,
                limits,
                copy,
                budget: TableBudget::default().into(),
                allocator: Allocator::default(),
                before: None,
                problems: Vec::new(),
                drafts: Vec::new(),
            }
            .run(deployment)
        }
    };
    let Rehearsed { drafts, prediction } = spawn_blocking(rehearse).await??;
    let cuts = cuts::predict(&ctx, cluster.as_deref(), prediction).await?;
    let previews = images::complete(&ctx, cluster.as_deref(), drafts).await?;
    let warnings = previews.values().flat_map(|preview| preview.messages.clone()).collect();
    Ok(ok(json!(AcceptedDeployment { services: previews, cuts, warnings })))
}

struct Rehearsal {
    ctx: ApiContext,
    limits: Limits,
    copy: State,
    budget: parking_lot::Mutex<TableBudget>,
    allocator: Allocator,
    /// The copy before its first call. An unchanged stack needs none.
    before: Option<State>,
    problems: Vec<ApiError>,
    drafts: Vec<Draft>,
}

struct Rehearsed {
    drafts: Vec<Draft>,
    prediction: Option<Prediction>,
}

impl Rehearsal {
    fn run(mut self, deployment: Deployment) -> Result<Rehearsed, ApiError> {
        let secrets = deployment.secrets.into_iter().map(|it| (DependencyKind::Secret, it));
        let configs = deployment.configs.into_iter().map(|it| (DependencyKind::Config, it));
        for (kind, spec) in secrets.chain(configs) {
            self.attempt(&format!("{kind} {}", spec.name), |it| {
                it.call(ControlCall::CreateDependency { kind, spec: Box::new(spec) })
            });
        }
        for name in deployment.removed {
            let Some(id) = self.id_of(&name) else { continue };
            self.attempt(&format!("service {name}"), |it| {
                it.call(ControlCall::RemoveService { id })
            });
        }
        for request in deployment.networks {
            self.attempt(&format!("network {}", request.name), |it| it.network(request));
        }
        // Services would only repeat that these objects are missing.
        self.verdict()?;
        for spec in deployment.services {
            let what = format!("service {}", spec.name.as_deref().unwrap_or_default());
            let login = spec.name.as_ref().and_then(|name| deployment.logins.get(name));
            let auth = match login {
                Some(login) => RegistryAuth::New(login.clone().into_bytes().into()),
                None if deployment.with_registry_auth => RegistryAuth::New(Vec::new().into()),
                None => RegistryAuth::Present,
            };
            self.attempt(&what, |it| it.service(spec, auth));
        }
        self.verdict()?;
        for conflict in http::conflicts(&self.ctx, &self.limits, &self.copy) {
            if let Some(draft) = self.drafts.iter_mut().find(|draft| draft.name == conflict.service)
            {
                draft.preview.messages.push(conflict.message);
            }
        }
        let prepare = |before| cuts::prepare(&self.ctx, &self.limits, before, &self.copy);
        let prediction = self.before.as_ref().and_then(prepare);
        Ok(Rehearsed { drafts: self.drafts, prediction })
    }

    fn attempt(&mut self, what: &str, change: impl FnOnce(&mut Self) -> Result<(), ApiError>) {
        if self.problems.len() < MAX_PROBLEMS
            && let Err(ApiError { status, message, .. }) = change(self)
        {
            tracing::debug!(what, %status, "a deployment's change would be rejected");
            let without_code =
                message.strip_prefix("rpc error: ").and_then(|it| it.split_once(" desc = "));
            let message = without_code.map_or(&*message, |(_, text)| text);
            self.problems.push(ApiError::new(status, format!("{what}: {message}")));
        }
    }

    fn verdict(&self) -> Result<(), ApiError> {
        let Some(first) = self.problems.first() else { return Ok(()) };
        let lines = String::from_iter(self.problems.iter().flat_map(|it| ["\n  ", &it.message]));
        Err(ApiError::new(first.status, format!("{REJECTED}{lines}"))
            .with_code(ErrorCode::StackRejected))
    }

    fn call(&mut self, call: ControlCall) -> Result<(), ApiError> {
        self.limits.check_in(&self.copy, &call)?;
        self.before.get_or_insert_with(|| self.copy.clone());
        Ok(self.ctx.swarm.rehearse(&mut self.copy, &self.budget, &mut self.allocator, call)?)
    }

    /// Only of a service that the client may see.
    fn id_of(&self, name: &str) -> Option<String> {
        let service = self.copy.service_named(name)?;
        let is_visible = self.limits.scope(&self.copy).is_none_or(|it| it.has_service(service));
        is_visible.then(|| service.id.clone())
    }

    fn network(&mut self, request: docker::NetworkCreateRequest) -> Result<(), ApiError> {
        let mut request = Box::new(request);
        self.limits
            .check_in(&self.copy, &ControlCall::CreateNetwork { request: request.clone() })?;
        self.ctx.containers.complete_network(&mut request);
        if networks::is_for_cluster(&self.ctx, &request, &mut Vec::new())? {
            self.ctx.swarm.rehearse(
                &mut self.copy,
                &self.budget,
                &mut self.allocator,
                ControlCall::CreateNetwork { request },
            )?;
        }
        Ok(())
    }

    fn service(&mut self, spec: docker::ServiceSpec, auth: RegistryAuth) -> Result<(), ApiError> {
        let mut spec = Box::new(services::canonical_and_checked(spec)?);
        node_networks::names_for_ids(&mut spec, &networks::predefined_ids(&self.ctx));
        self.set_file_ids(&mut spec);
        let name = spec.name.clone().unwrap_or_default();
        let container = spec.task_template.as_ref().and_then(|task| task.container_spec.as_ref());
        let image = container.and_then(|container| container.image.clone()).unwrap_or_default();
        let present = self.id_of(&name).and_then(|id| self.copy.services.get(&id));
        let before = present.map(|service| &service.spec);
        let messages = protection::carry(&self.copy, before, &mut spec, Omission::Keeps)?;
        let Some(present) = present else {
            let preview = Preview { messages, ..Preview::default() };
            self.drafts.push(Draft { name, image, preview, ..Draft::default() });
            return self.call(ControlCall::CreateService { spec, auth });
        };
        volume_options::restore(&mut spec, &present.spec);
        let changes = Preview {
            has_new_login: matches!(&auth, RegistryAuth::New(login)
                if !login.bytes().is_empty() && present.registry_auth.as_ref() != Some(login)),
            running_image: present.image_id.clone(),
            messages,
            ..preview(&self.copy, &present.spec, (*spec).clone())
        };
        let is_unchanged = changes.fields.is_empty();
        let mut draft = Draft {
            name,
            service_id: Some(present.id.clone()),
            image,
            preview: changes,
            replaces_without_digest: None,
        };
        if is_unchanged {
            spec.task_template.clone_from(&present.spec.task_template);
        } else {
            let unpinned = canonical::without_new_digest(&self.copy, &present.spec, &spec);
            draft.replaces_without_digest =
                unpinned.map(|(_, spec)| preview(&self.copy, &present.spec, spec).replaces);
            canonical::keep_tasks(&self.copy, &present.spec, &mut spec);
        }
        self.drafts.push(draft);
        let id = present.id.clone();
        let version = present.meta.version;
        let call = ControlCall::UpdateService {
            id,
            version,
            spec,
            rollback: false,
            runs_image: false,
            auth,
        };
        // An unchanged service may still be restarted, which the token has to allow.
        if is_unchanged { self.limits.check_in(&self.copy, &call) } else { self.call(call) }
    }

    /// The client cannot know the ids of the secrets and configs that only the copy has.
    fn set_file_ids(&self, spec: &mut docker::ServiceSpec) {
        let scope = self.limits.scope(&self.copy);
        let set = |kind, name: Option<&str>, id: &mut Option<String>| {
            if let Some(found) = self.copy.dependency_named(kind, name.unwrap_or_default())
                && scope.as_ref().is_none_or(|scope| scope.has_dependency(found))
            {
                *id = Some(found.id.clone());
            }
        };
        for container in spec.task_template.iter_mut().flat_map(|it| &mut it.container_spec) {
            for one in container.secrets.iter_mut().flatten() {
                set(DependencyKind::Secret, one.secret_name.as_deref(), &mut one.secret_id);
            }
            for one in container.configs.iter_mut().flatten() {
                set(DependencyKind::Config, one.config_name.as_deref(), &mut one.config_id);
            }
        }
    }
}
