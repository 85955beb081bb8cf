//! Building images. This file has the protocol of Docker's classic builder, and `buildkit` that of buildx.
mod bases;
mod buildkit;
mod cache;
mod fetch;
mod request;
mod solve;
mod turns;

pub(super) use cache::usage as cache_usage;

use super::{
    images::transfer::receive,
    methods::{get, post},
    progress,
};
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    params::{self, Params},
    server::ClientConnection,
};
use axum::{Extension, Router, body::Body, extract::State, http::HeaderMap};
use progress::Reporter;
use request::BuildRequest;
use serde_json::{Value, json};
use shoal_build::{Build, BuildError, Context, FailedStep, Network};
use shoal_common::{Work, short_id, spawn_to_end};
use shoal_images::Reference;
use shoal_standalone::LentNetwork;
use std::{collections::VecDeque, sync::Arc};
use tokio::sync::mpsc;

/// Lines of a build that wait for its client. Then the build waits.
const QUEUE: usize = 64;
/// The last lines of a quiet build, which are shown if it fails.
const QUIET_LINES: usize = 200;

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/build", post(build))
        .route("/build/prune", post(cache::prune))
        .route("/shoal/build-contexts/{key}", get(cache::kept_files))
        .merge(buildkit::routes())
}

async fn build(
    State(ctx): State<ApiContext>,
    client: Option<Extension<ClientConnection>>,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let (options, request) = match request::read(&params, &headers) {
        Ok(read) => read,
        Err(refusal) => {
            drop(params::buffer(body).await);
            return Err(refusal);
        }
    };
    let (builder, tags) = (Arc::clone(&ctx.builder), options.tags.clone());
    let unpack = move |tar, cancel: &_| Ok(builder.receive(tar, options, cancel));
    let context = receive(body, client, unpack).await??;
    progress::stream(|reporter| async move {
        // From here on errors are lines, and a client that leaves is noticed.
        reporter.begin().await;
        let is_quiet = request.is_quiet;
        Ok(match run(ctx, context, request, &reporter).await {
            Ok(id) => result(&id, &tags, is_quiet),
            Err(failure) => vec![failure.line()],
        })
    })
    .await
}

/// Returns the image's id.
async fn run(
    ctx: ApiContext,
    context: Context,
    request: BuildRequest,
    reporter: &Reporter,
) -> Result<String, Failure> {
    let is_quiet = request.is_quiet;
    let report = |step| {
        if !is_quiet {
            reporter.report(step)
        }
    };
    let mut bases = Vec::new();
    for base in context.bases() {
        let credentials = async { Ok(request.credentials_for(&Reference::parse(&base.name)?)) };
        bases.push(bases::provide(&ctx, base, request.pulls, credentials, &report).await?.id);
    }
    for warning in request.warnings.iter().filter(|_| !is_quiet) {
        reporter.send(&text(format!("[Warning] {warning}\n"))).await;
    }
    let Started { built, mut lines } = start(ctx, context, bases, request);
    let mut kept = VecDeque::new();
    while let Some(line) = lines.recv().await {
        if is_quiet {
            kept.drain(..kept.len().saturating_sub(QUIET_LINES - 1));
            kept.push_back(line);
        } else {
            reporter.send(&text(line)).await;
        }
    }
    let built = built.await?;
    for line in kept.into_iter().filter(|_| built.is_err()) {
        reporter.send(&text(line)).await;
    }
    built
}

/// A running build.
struct Started {
    /// Gives the image's id.
    built: Work<Result<String, Failure>>,
    /// Its output. Dropping this ends the build, and its network is still returned.
    lines: mpsc::Receiver<String>,
}

/// Starts a build whose bases are the images with these ids.
fn start(ctx: ApiContext, context: Context, bases: Vec<String>, request: BuildRequest) -> Started {
    let BuildRequest { network_mode, extra_hosts, secrets, .. } = request;
    let (output, lines) = mpsc::channel(QUEUE);
    let built = spawn_to_end(async move {
        let id = context.id().to_owned();
        let is_default = matches!(network_mode.as_deref(), None | Some("" | "default" | "bridge"));
        let LentNetwork { namespace, hosts, resolv_conf } =
            ctx.containers.lend_network(&id, network_mode, extra_hosts).await?;
        let network = Network { namespace, hosts, resolv_conf };
        let built = ctx.builder.build(Build { context, bases, network, secrets, output }).await;
        let returned = spawn_to_end(async move { ctx.containers.return_network(&id).await });
        // Deleting a link takes long. Only a client that may remove the network next has to wait.
        if !is_default || built.is_err() {
            returned.await?;
        }
        built.map_err(|error| match error {
            BuildError::Step(step) => Failure::Step(step),
            other => other.into(),
        })
    });
    Started { built, lines }
}

/// The last lines of a build. Clients find the image by their words.
fn result(id: &str, tags: &[Reference], is_quiet: bool) -> Vec<Value> {
    let mut lines = vec![json!({ "aux": { "ID": id } })];
    if is_quiet {
        lines.push(text(format!("{id}\n")));
    } else {
        lines.push(text(format!("Successfully built {}\n", short_id(id))));
        lines.extend(
            tags.iter().map(|tag| text(format!("Successfully tagged {}\n", tag.familiar()))),
        );
    }
    lines
}

/// Why a build has no image. The two protocols have different words for a failed step.
enum Failure {
    Step(FailedStep),
    Other(ApiError),
}

impl<E: Into<ApiError>> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::Other(error.into())
    }
}

impl Failure {
    /// The last line of a classic build. Docker's client exits with the step's code.
    fn line(self) -> Value {
        match self {
            Failure::Step(step) => {
                let code = step.code;
                let mut line = progress::failure(&BuildError::Step(step).into());
                line["errorDetail"]["code"] = code.into();
                line
            }
            Failure::Other(error) => progress::failure(&error),
        }
    }

    /// The error in BuildKit's words.
    fn for_buildkit(self) -> ApiError {
        match self {
            Failure::Step(FailedStep { command, code, remedy }) => {
                let process = format!("process {command:?} did not complete successfully");
                BuildError::Failed(format!("{process}: exit code: {code}{remedy}")).into()
            }
            Failure::Other(error) => error,
        }
    }
}

fn text(text: String) -> Value {
    json!({ "stream": text })
}
