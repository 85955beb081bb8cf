//! A node's part when a stack takes over a Compose project.
//!
//! Steps run one at a time, each in a task that outlives its request. The journal is written before
//! each change, so any client can finish or undo the takeover, also after a power cut.
mod containers;
mod copies;
mod engine;
mod images;
mod journal;
mod networks;

pub(super) use journal::Journal;

use super::{NODE_TIMEOUT, engines, find_node, read};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    params::Params,
    routes::ok,
};
use axum::{Extension, body::Body, extract::State, http::header, response::IntoResponse as _};
use engine::EngineApi;
use journal::Phase;
use serde_json::{Value, json};
use shoal_bind_mounts::takeover::{Call, Done, Inspection, Orders, Step, Transfer};
use shoal_common::{Backoff, spawn_blocking, spawn_to_end};
use shoal_files::FileIdentity;
use shoal_model::{engines::Engine, stacks::is_stack_name};
use shoal_volumes::{check_name, within};
use std::{path::Path, time::Duration};
use tokio::{sync::Mutex, time::sleep};

pub(super) const STEP: &str = "/shoal/node-binds/takeover";

/// A step may copy a whole disk.
const STEP_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

static TURN: Mutex<()> = Mutex::const_new(());

/// A manager passes the step on to its node.
pub(super) async fn forward(
    State(ctx): State<ApiContext>,
    cluster: Extension<Cluster>,
    params: Params,
    body: Body,
) -> Answer {
    let call: Call = read(body).await?;
    let node = find_node(&ctx, params.get("node").unwrap_or_default())?;
    let response =
        cluster.post_at(&node, STEP, json!(call).to_string().into(), STEP_TIMEOUT).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], response).into_response())
}

pub(super) async fn step(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let call: Call = read(body).await?;
    if !is_stack_name(&call.stack) {
        return Err(ApiError::bad(format!("invalid stack name {:?}", call.stack)));
    }
    Ok(ok(spawn_to_end(run(ctx, call)).await??))
}

async fn run(ctx: ApiContext, Call { stack, step }: Call) -> Result<Value, ApiError> {
    let _turn = TURN.lock().await;
    let journal = Journal::of(&ctx, &stack).await?;
    let open = journal.clone().filter(|journal| journal.phase != Phase::Finished);
    tracing::debug!(stack, phase = ?open.as_ref().map(|open| open.phase), "step of a takeover");
    Ok(match (step, open) {
        (Step::Inspect(directory), _) => json!(inspect(&ctx, directory, journal).await?),
        (Step::Image(order), _) => json!(images::provide(&ctx, &order).await?),
        (Step::Begin(orders), open) => json!(begin(&ctx, stack, orders, open).await?),
        (Step::Finish, Some(journal)) => json!(finish(&ctx, journal).await?),
        (Step::Undo, Some(journal)) => json!(undo(&ctx, journal).await?),
        (Step::Finish | Step::Undo, None) => json!(Done::default()),
    })
}

async fn inspect(
    ctx: &ApiContext,
    directory: String,
    journal: Option<Journal>,
) -> Result<Inspection, ApiError> {
    let report = engines::of_this_node(ctx).await?;
    spawn_blocking(move || {
        let identity = within(Path::new(&directory), NODE_TIMEOUT, FileIdentity::of).flatten();
        let diverged = journal.as_ref().map(copies::diverged).transpose()?.unwrap_or_default();
        Ok(Inspection { report, identity, orders: journal.map(|journal| journal.orders), diverged })
    })
    .await?
}

async fn begin(
    ctx: &ApiContext,
    stack: String,
    orders: Orders,
    open: Option<Journal>,
) -> Result<Done, ApiError> {
    for (name, order) in &orders.volumes {
        check_name(name).and_then(|()| check_name(&order.source))?;
    }
    let mut journal = open.unwrap_or_else(|| Journal::new(stack, orders.clone()));
    if journal.orders.project != orders.project || journal.orders.engine != orders.engine {
        let project = &journal.orders.project;
        return Err(ApiError::conflict(format!("the takeover of {project} is not finished")));
    }
    if journal.phase == Phase::Returning {
        copies::give_back(ctx, &mut journal).await?;
    }
    journal.orders = orders;
    let api = EngineApi::of(ctx, journal.orders.engine).await?;
    let prepared = copies::prepare(ctx, &journal).await?;
    let mut done = Done::default();
    containers::note(ctx, &api, &mut journal).await?;
    networks::note(&api, &mut journal, &mut done).await?;
    journal.save(ctx).await?;
    containers::stop(ctx, &api, &journal).await?;
    copies::install(ctx, &mut journal, prepared, &mut done).await?;
    // The stack's networks need these names and subnets. Docker's are not in their way.
    if journal.orders.engine == Engine::Shoal {
        networks::remove(&api, &journal).await?;
    }
    journal.enter(ctx, Phase::Adopted).await?;
    Ok(done)
}

async fn finish(ctx: &ApiContext, mut journal: Journal) -> Result<Done, ApiError> {
    if journal.phase != Phase::Adopted {
        return Err(ApiError::conflict("the stack has not adopted the project's data"));
    }
    let mut done = Done::default();
    // Their routes would overlap the stack's subnets.
    if journal.orders.engine == Engine::Docker
        && let Err(error) =
            networks::remove(&EngineApi::of(ctx, Engine::Docker).await?, &journal).await
    {
        done.warnings.push(format!("the project's networks stay in Docker: {}", error.message));
    }
    journal.enter(ctx, Phase::Finished).await?;
    Ok(done)
}

async fn undo(ctx: &ApiContext, mut journal: Journal) -> Result<Done, ApiError> {
    let api = EngineApi::of(ctx, journal.orders.engine).await?;
    containers::await_tasks(ctx, &journal.stack).await?;
    copies::give_back(ctx, &mut journal).await?;
    networks::restore(&api, &journal).await?;
    containers::start(&api, &journal).await?;
    journal.delete(ctx).await?;
    Ok(Done::default())
}

/// `docker compose down -v` removes volumes by name, also one that a stack has adopted in place and
/// that no task holds at the moment. Compose cannot be told from Docker's other clients.
pub(in crate::routes) async fn check_removal(ctx: &ApiContext, name: &str) -> Result<(), ApiError> {
    let ctx = ctx.clone();
    let name = name.to_owned();
    spawn_blocking(move || {
        let adopter = Journal::all(&ctx)?.into_iter().find(|journal| {
            journal.orders.volumes.get(&name).is_some_and(|order| order.transfer != Transfer::Device)
        });
        match adopter {
            // Compose reports any conflict as "still in use", and goes on.
            Some(Journal { stack, .. }) if ctx.runtime.volumes().content(&name).is_ok() => {
                Err(ApiError::conflict(format!(
                    "the stack {stack} has taken over volume {name}. To delete its data, run `shoal \
                     volume rm {name}`"
                )))
            }
            _ => Ok(()),
        }
    })
    .await?
}

/// Repeats a change for some 20 s, while this node lets go of a removed stack's objects.
async fn patiently<F>(attempt: impl Fn() -> F) -> Result<(), ApiError>
where
    F: Future<Output = Result<(), ApiError>>,
{
    const ATTEMPTS: usize = 16;
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
    for _ in 1..ATTEMPTS {
        let Err(error) = attempt().await else { return Ok(()) };
        tracing::debug!(?error, "a takeover cannot be undone yet");
        sleep(backoff.advance()).await;
    }
    attempt().await
}
