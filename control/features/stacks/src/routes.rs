//! The API routes for a stack's history and lease. The gate has checked that a token has the stack.
use crate::{error::HistoryError, ledger::Draft, links::is_harmless, report, revisions};
use axum::{body::Body, extract::Path, http::HeaderMap};
use serde_json::json;
use shoal_api::feature::{
    Access::{StackDeployers, StackViewers},
    Answer, ApiError, Caller, Ctx, FeatureRoute, Params, changes_nothing, json_response, lease_in,
    ok, read_json,
};
use shoal_common::spawn_blocking;
use shoal_model::{
    ControlCall, ControlError, ErrorKind, State,
    access::Permit,
    api::StackHistory,
    docker::Mount,
    stacks::{
        Beginning, GRANTS, LeaseAction, LeaseId, Origin, Outcome, RevisionNumber, StackCall,
        is_stack_name, running_content,
    },
};
use shoal_roles::Scope;
use std::sync::Arc;

/// The length of an [`Origin`]'s texts together, in bytes. A path has at most 4,096.
const MAX_ORIGIN_BYTES: usize = 5_000;

pub(crate) fn all() -> Vec<FeatureRoute> {
    vec![
        FeatureRoute::new("GET /shoal/stacks/{stack}/revisions", StackViewers, list),
        FeatureRoute::new("GET /shoal/stacks/{stack}/revisions/{number}", StackViewers, show),
        FeatureRoute::new(
            "GET /shoal/stacks/{stack}/revisions/{number}/content",
            StackDeployers,
            content,
        ),
        FeatureRoute::new("POST /shoal/stacks/{stack}/lease", StackDeployers, acquire),
        FeatureRoute::new("POST /shoal/stacks/{stack}/renew", StackDeployers, renew),
        FeatureRoute::new("POST /shoal/stacks/{stack}/begin", StackDeployers, begin),
        FeatureRoute::new("POST /shoal/stacks/{stack}/finish", StackDeployers, finish),
        FeatureRoute::new("POST /shoal/stacks/{stack}/runs/{job}/renew", StackDeployers, renew_run),
    ]
}

async fn list(ctx: Ctx, Path(stack): Path<String>) -> Answer {
    ctx.swarm.catch_up().await?;
    let history = ctx.read(|state| revisions::list(state, &stack))??;
    let grants = ctx.read(|state| GRANTS.get(state, &stack))?.map_err(HistoryError::from)?;
    let history = revisions::for_clients(history);
    Ok(ok(json!(StackHistory { history, grants: grants.unwrap_or_default() })))
}

async fn show(ctx: Ctx, Path((stack, number)): Path<(String, u64)>, params: Params) -> Answer {
    ctx.swarm.catch_up().await?;
    let get = |number| -> Result<_, ApiError> {
        Ok(ctx.read(|state| revisions::get(state, &stack, RevisionNumber(number)))??.decode()?)
    };
    let revision = get(number)?;
    let history = ctx.read(|state| revisions::list(state, &stack))??;
    let mut numbers = history.revisions.iter().map(|other| other.number.0);
    let from = params.number::<u64>("from")?.or(numbers.rfind(|other| *other < number));
    let mut report = report::report(&revision.content, from.map(get).transpose()?.as_ref());
    ctx.read(|state| report::add_nodes(&mut report, state, &revision.content.mounts))?;
    Ok(ok(json!(revision.with_content(report))))
}

async fn content(ctx: Ctx, Path((stack, number)): Path<(String, u64)>) -> Answer {
    ctx.swarm.catch_up().await?;
    let revision = ctx.read(|state| revisions::get(state, &stack, RevisionNumber(number)))??;
    Ok(ok(json!(revision.decode()?)))
}

async fn acquire(ctx: Ctx, Path(stack): Path<String>, Caller(author): Caller) -> Answer {
    if !is_stack_name(&stack) {
        return Err(ApiError::bad(format!("invalid stack name: {stack:?}")));
    }
    let lease = LeaseId(format!("{:032x}", rand::random::<u128>()));
    let call = StackCall { stack, lease, action: LeaseAction::Acquire(author.name) };
    Ok(json_response(ctx.swarm.call(ControlCall::Stack(call)).await?))
}

async fn renew(ctx: Ctx, Path(stack): Path<String>, headers: HeaderMap) -> Answer {
    call(&ctx, &stack, &headers, LeaseAction::Renew).await
}

async fn renew_run(ctx: Ctx, Path((stack, job)): Path<(String, String)>) -> Answer {
    let call = StackCall { stack, lease: LeaseId(job), action: LeaseAction::RenewRun };
    Ok(json_response(ctx.swarm.call(ControlCall::Stack(call)).await?))
}

async fn begin(
    ctx: Ctx,
    Path(stack): Path<String>,
    Caller(author): Caller,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let mut beginning: Beginning = read_json(body).await?;
    let Origin { project, machine, directory, marks } = &beginning.origin;
    let marks: usize = marks.iter().flatten().map(String::len).sum();
    if project.len() + machine.len() + directory.len() + marks > MAX_ORIGIN_BYTES {
        return Err(ApiError::bad("the project's name or directory is too long"));
    }
    ctx.swarm.catch_up().await?;
    let former_permit = ctx.read(|state| check_rollback(state, &stack, &beginning))??;
    if let Some(permit) = &author.permit {
        drop_unproven(&ctx, permit, &stack, &mut beginning)?;
    }
    let permit = author.permit.or(former_permit).map(Box::new);
    let grants =
        if permit.is_none() { Some(grants(&ctx, &stack, &beginning).await?) } else { None };
    let name = stack.clone();
    let packed = spawn_blocking(move || Draft::pack(&name, beginning)).await;
    let packed = packed.map_err(|error| ApiError::internal(error.to_string()))??;
    let action = LeaseAction::Begin { packed, permit, grants };
    call(&ctx, &stack, &headers, action).await
}

async fn grants(ctx: &Ctx, stack: &str, beginning: &Beginning) -> Result<Vec<Mount>, ApiError> {
    let roots = [ctx.daemon.data_root.as_path(), ctx.daemon.exec_root.as_path()];
    let mut grants =
        ctx.read(|state| shoal_roles::grants(state, stack, &beginning.content, &roots))?;
    let daemon = Arc::clone(&ctx.daemon);
    let checked = spawn_blocking(move || {
        grants.retain(|grant| is_harmless(grant, &[&daemon.data_root, &daemon.exec_root]));
        grants
    });
    checked.await.map_err(|error| ApiError::internal(error.to_string()))
}

/// A deployer can write anything into a revision, and a rollback runs with its own user's rights.
/// Returns that deployer's permit, which the new revision inherits.
fn check_rollback(
    state: &State,
    stack: &str,
    beginning: &Beginning,
) -> Result<Option<Permit>, ControlError> {
    let Some(number) = beginning.restores else { return Ok(None) };
    let history = revisions::list(state, stack)?;
    let missing = || HistoryError::NoRevision { stack: stack.to_owned(), number };
    let Some(permit) = &history.get(number).ok_or_else(missing)?.content.permit else {
        return Ok(None);
    };
    let scope = Scope::new(state, permit);
    let checked = scope.check_revision(&beginning.content, |spec| changes_nothing(state, spec));
    checked.map_err(|why| {
        let text = format!(
            "the deployer {} wrote revision {number}, so a rollback to it has only that token's \
             rights: {why}. Choose another revision, or deploy the stack's files",
            permit.name
        );
        ControlError::new(ErrorKind::PermissionDenied, text)
    })?;
    Ok(Some(permit.clone()))
}

/// Removes a deployer's claims about other people's data and images, since later plans trust them.
fn drop_unproven(
    ctx: &Ctx,
    permit: &Permit,
    stack: &str,
    beginning: &mut Beginning,
) -> Result<(), ApiError> {
    let mut known = ctx.read(|state| {
        let scope = Scope::new(state, permit);
        beginning.content.mounts.retain(|mount| scope.may_record(mount));
        running_content(state, stack).services
    })?;
    if let Some(number) = beginning.restores {
        known.extend(
            ctx.read(|state| revisions::get(state, stack, number))??.decode()?.content.services,
        );
    }
    for service in &mut beginning.content.services {
        let (Some(name), Some(id)) = (service.image(), &service.image_id) else { continue };
        let is_proven = ctx.images.resolve(name).is_ok_and(|image| image.id == *id)
            || known
                .iter()
                .any(|old| old.image() == Some(name) && old.image_id == service.image_id);
        if !is_proven {
            service.image_id = None;
        }
    }
    Ok(())
}

async fn finish(ctx: Ctx, Path(stack): Path<String>, headers: HeaderMap, body: Body) -> Answer {
    let outcome: Outcome = read_json(body).await?;
    if matches!(outcome, Outcome::InProgress | Outcome::Adopted) {
        return Err(ApiError::bad(format!("a deployment cannot end as {}", outcome.as_str())));
    }
    call(&ctx, &stack, &headers, LeaseAction::Finish(outcome)).await
}

async fn call(ctx: &Ctx, stack: &str, headers: &HeaderMap, action: LeaseAction) -> Answer {
    let renewal = lease_in(headers)?.filter(|renewal| renewal.stack == stack);
    let renewal = renewal.ok_or_else(|| ApiError::bad("the request needs this stack's lease"))?;
    Ok(json_response(ctx.swarm.call(ControlCall::Stack(StackCall { action, ..renewal })).await?))
}
