//! Exec: additional processes in containers.
//!
//! An attached exec has a tokio task, which ends with the process. If the client leaves before, the
//! process continues without it, as in Docker.
mod launch;
mod table;

use super::{
    created, done,
    methods::{get, post},
    ok,
};
use crate::{
    api_version::ApiVersion,
    context::ApiContext,
    error::{Answer, ApiError},
    params::{self, Params},
    server::ClientConnection,
    session,
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, Request, State},
};
use launch::Launch;
use serde_json::json;
use shoal_common::{DetachKeys, spawn};
use shoal_containers::{ContainerInfo, ContainerState, ExecSpec, TerminalSize};
use shoal_model::docker;
use std::sync::Arc;
pub(super) use table::Execs;
use table::{ExecPlan, Phase, no_such};

/// First API version with `ConsoleSize`. As in Docker, requests of earlier versions cannot set it.
const HAS_CONSOLE_SIZE: ApiVersion = ApiVersion(1, 42);

/// Needs [`Execs`] as an extension.
pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/containers/{id}/exec", post(create))
        .route("/exec/{id}/start", post(start))
        .route("/exec/{id}/resize", post(resize))
        .route("/exec/{id}/json", get(inspect))
}

async fn create(
    State(ctx): State<ApiContext>,
    Extension(execs): Extension<Arc<Execs>>,
    Extension(version): Extension<ApiVersion>,
    Path(reference): Path<String>,
    body: Body,
) -> Answer {
    let config: docker::ExecConfig = params::json(body).await?;
    let terminal_size = console_size(config.console_size, version)?;
    let container = ctx.runtime.inspect(&reference)?;
    check_running(&container, &reference)?;
    let text = |t: Option<String>| t.filter(|t| !t.is_empty());
    let keys = text(config.detach_keys).map(|keys| DetachKeys::parse(Some(&keys)));
    let spec = ExecSpec {
        cmd: config.cmd.unwrap_or_default(),
        env: config.env.unwrap_or_default(),
        user: text(config.user),
        working_dir: text(config.working_dir),
        tty: config.tty.unwrap_or(false),
        terminal_size,
        stdin: config.attach_stdin.unwrap_or(false),
        privileged: config.privileged.unwrap_or(false),
    };
    if spec.cmd.is_empty() {
        return Err(ApiError::bad("No exec command specified"));
    }
    if let Some(user) = &spec.user {
        ctx.runtime.check_user(&container.id, user).await?;
    }
    let command = spec.cmd.join(" ");
    let id = execs.add(ExecPlan {
        container: container.id.clone(),
        run: container.started_at,
        spec,
        keys: keys.transpose().map_err(ApiError::bad)?,
        stdout: config.attach_stdout.unwrap_or(false),
        stderr: config.attach_stderr.unwrap_or(false),
    })?;
    let attributes = [("execID".to_owned(), id.clone())].into();
    ctx.runtime.publish(&container.id, &format!("exec_create: {command}"), attributes);
    Ok(created(json!({ "Id": id })))
}

/// Refuses execs in a container that has no process, or whose processes are suspended. `reference`
/// is what the client calls it.
fn check_running(container: &ContainerInfo, reference: &str) -> Result<(), ApiError> {
    let id = &container.id;
    let refusal = if container.paused {
        format!("Container {reference} is paused, unpause the container before exec")
    } else if container.restarting {
        format!("Container {id} is restarting, wait until the container is running")
    } else if container.state != ContainerState::Running {
        format!("container {id} is not running")
    } else {
        return Ok(());
    };
    Err(ApiError::conflict(refusal))
}

/// Refuses to start an exec while its container is paused; it can be started later. As in Docker,
/// an exec that was not started is gone when its container ends.
fn check_run(ctx: &ApiContext, execs: &Execs, id: &str, plan: &ExecPlan) -> Result<(), ApiError> {
    let container = ctx.runtime.inspect(&plan.container).ok();
    let same = |c: &ContainerInfo| c.state == ContainerState::Running && c.started_at == plan.run;
    let Some(container) = container.filter(same) else {
        execs.forget(id);
        return Err(no_such(id));
    };
    check_running(&container, &container.id).inspect_err(|_| execs.set(id, Phase::Created))
}

/// Reads `ConsoleSize`: height and width.
fn console_size(
    given: Option<Vec<usize>>,
    version: ApiVersion,
) -> Result<Option<TerminalSize>, ApiError> {
    let Some(given) = given.filter(|_| version >= HAS_CONSOLE_SIZE) else { return Ok(None) };
    if let [rows, columns] = given[..]
        && let (Ok(rows), Ok(columns)) = (rows.try_into(), columns.try_into())
    {
        return Ok(Some(TerminalSize { rows, columns }));
    }
    let max = u16::MAX;
    Err(ApiError::bad(format!(
        "invalid ConsoleSize {given:?}: it must be [height, width], each at most {max}"
    )))
}

async fn start(
    State(ctx): State<ApiContext>,
    Extension(execs): Extension<Arc<Execs>>,
    Extension(version): Extension<ApiVersion>,
    client: Option<Extension<ClientConnection>>,
    Path(id): Path<String>,
    mut request: Request,
) -> Answer {
    let upgrade = session::upgrade(&mut request);
    let config: docker::ExecStartConfig = params::json(request.into_body()).await?;
    // As in Docker, the size given here counts only together with `Tty`. It then replaces the size
    // given at the exec's creation.
    let size = console_size(config.console_size, version)?.filter(|_| config.tty == Some(true));
    let mut plan = execs.claim(&id)?;
    check_run(&ctx, &execs, &id, &plan)?;
    plan.spec.terminal_size = size.or(plan.spec.terminal_size);
    // As in Docker, this request decides about frames, whether the exec has a terminal or not.
    let framed = config.tty != Some(true);
    let content_type = version.stream_type(!framed);
    let launch = Launch { ctx, execs, id, plan, framed };
    if config.detach == Some(true) {
        launch.detached().await?;
        return Ok(done());
    }
    let has_input = launch.plan.spec.stdin;
    let Some(upgrade) = upgrade.filter(|upgrade| upgrade.asked || has_input) else {
        if has_input {
            launch.execs.set(&launch.id, Phase::Created);
            return Err(ApiError::bad(
                "standard input needs a hijacked connection: send the headers Connection: Upgrade and Upgrade: tcp",
            ));
        }
        return launch.respond_plain(content_type).await;
    };
    let client = client.map(|Extension(client)| client);
    let head = upgrade.head(content_type);
    spawn(launch.serve(upgrade.connection, client));
    Ok(head)
}

async fn resize(
    Extension(execs): Extension<Arc<Execs>>,
    Path(id): Path<String>,
    params: Params,
) -> Answer {
    let (rows, columns) = params.terminal_size()?;
    let failed = |e| ApiError::internal(format!("cannot resize the terminal of exec {id}: {e}"));
    execs.running(&id).await?.resize(rows, columns).await.map_err(failed)?;
    Ok(done())
}

async fn inspect(
    State(ctx): State<ApiContext>,
    Extension(execs): Extension<Arc<Execs>>,
    Path(id): Path<String>,
) -> Answer {
    let exec = execs.json(&id, |container| ctx.runtime.inspect(container).is_ok())?;
    Ok(ok(exec))
}
