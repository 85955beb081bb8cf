//! The routes of BuildKit's clients, and what the daemon does for their calls.
use super::{cache, solve::Solver, turns::Turns};
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    events::now,
    routes::methods::post,
    server::Peer,
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Request, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use hyper::upgrade::OnUpgrade;
use shoal_build::{CacheRecord, Prune};
use shoal_buildkit::{
    Backend, BuildRequest, CacheEntry, Client, Endpoint, Error, Progress, PruneOptions, Sessions,
    Worker,
};
use shoal_common::{boxed, spawn_blocking, spawn_to_end};
use shoal_model::access::{AuditEntry, Permit};
use std::{sync::Arc, time::SystemTime};

/// Longest name of an image in the audit log, characters.
const MAX_LOGGED_NAME: usize = 300;

/// What the clients of one node share.
#[derive(Clone, Default)]
struct Shared {
    endpoint: Endpoint,
    turns: Turns,
}

/// Builds for the user of one connection.
struct Caller {
    ctx: ApiContext,
    turns: Turns,
    /// As in the audit log.
    user: String,
    has_token: bool,
    peer: Option<Arc<Peer>>,
}

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/grpc", post(grpc))
        .route("/session", post(session))
        .route("/moby.buildkit.v1.Control/{call}", post(call))
        .route("/moby.buildkit.v1.frontend.LLBBridge/{call}", post(call))
        .layer(Extension(Shared::default()))
}

async fn grpc(State(ctx): State<ApiContext>, mut request: Request) -> Answer {
    client(ctx, &request).serve_calls(upgrade(&mut request)?)?;
    Ok(switching())
}

async fn session(State(ctx): State<ApiContext>, mut request: Request) -> Answer {
    let client = client(ctx, &request);
    let upgrade = upgrade(&mut request)?;
    let (head, _) = request.into_parts();
    client.serve_session(&head.headers, upgrade).await?;
    Ok(switching())
}

/// Since API 1.53, a client may skip `/grpc` and speak HTTP/2 on the socket itself.
async fn call(State(ctx): State<ApiContext>, request: Request) -> Response {
    let client = client(ctx, &request);
    client.answer(request).await.map(Body::new)
}

fn client(ctx: ApiContext, request: &Request) -> Client {
    let extensions = request.extensions();
    let shared = extensions.get::<Shared>().expect("the routes have this layer");
    let peer = extensions.get::<Arc<Peer>>().cloned();
    let token = extensions.get::<Arc<Permit>>();
    let user = match (token, &peer) {
        (Some(token), _) => format!("token:{}", token.name),
        (None, Some(peer)) => peer.user.clone(),
        (None, None) => "anonymous".to_owned(),
    };
    let turns = shared.turns.clone();
    let caller = Caller { ctx, turns, user: user.clone(), has_token: token.is_some(), peer };
    shared.endpoint.client(&user, Arc::new(caller))
}

fn upgrade(request: &mut Request) -> Result<OnUpgrade, ApiError> {
    if request.headers().get(header::UPGRADE).is_none_or(|protocol| protocol != "h2c") {
        return Err(ApiError::bad("this route needs the header Upgrade: h2c"));
    }
    Ok(hyper::upgrade::on(request))
}

fn switching() -> Response {
    let headers = [(header::CONNECTION, "Upgrade"), (header::UPGRADE, "h2c")];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

#[boxed]
impl Backend for Caller {
    fn worker(&self) -> Worker {
        Worker {
            id: self.ctx.daemon.id.clone(),
            version: self.ctx.daemon.version.to_string(),
            architecture: shoal_images::host_architecture(),
        }
    }

    async fn build(
        &self,
        request: BuildRequest,
        sessions: Sessions,
        progress: &mut Progress,
    ) -> Result<String, Error> {
        let tag = request.parameters.iter().find(|(name, _)| name == "t");
        let tag =
            tag.map_or_else(String::new, |(_, tag)| tag.chars().take(MAX_LOGGED_NAME).collect());
        // Each connection has a peer of its own.
        let connection = self.peer.as_ref().map_or(0, |peer| Arc::as_ptr(peer).addr());
        let Caller { ctx, turns, user, .. } = self;
        let solver = Solver { ctx, turns, user, connection, sessions, progress };
        self.audited("/build", tag, boxed(solver.build(request))).await
    }

    async fn cache(&self) -> Result<Vec<CacheEntry>, Error> {
        Ok(self.cache_entries().await?)
    }

    async fn prune(&self, options: PruneOptions) -> Result<Vec<CacheEntry>, Error> {
        let PruneOptions { ids, unused_for, keep, free } = options;
        let unused_since = unused_for.map(|time| (SystemTime::now() - time).into());
        let prune = cache::only_as_needed(Prune { ids, unused_since, keep, free });
        let builder = Arc::clone(&self.ctx.builder);
        let delete = async {
            let mut entries = self.cache_entries().await?;
            let pruned = spawn_to_end(async move { builder.prune(prune).await }).await??;
            entries.retain(|entry| pruned.ids.contains(&entry.id));
            Ok(entries)
        };
        self.audited("/build/prune", String::new(), delete).await
    }
}

impl Caller {
    async fn cache_entries(&self) -> Result<Vec<CacheEntry>, ApiError> {
        let builder = Arc::clone(&self.ctx.builder);
        let is_in_use = builder.is_building();
        let entry = |record: CacheRecord| CacheEntry {
            kind: cache::kind(&record),
            id: record.id,
            size: record.size,
            is_in_use,
            created: record.created.into(),
            last_used: record.last_used.into(),
            uses: record.uses,
        };
        Ok(spawn_blocking(move || builder.cache()).await?.into_iter().map(entry).collect())
    }

    /// Logs a change as the request that makes it in the classic API. The gate sees only the connection,
    /// which can carry any number of changes. As there, a token changes nothing that the log would miss.
    async fn audited<T>(
        &self,
        path: &str,
        object: String,
        change: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, Error> {
        let mut entry = AuditEntry {
            id: format!("{:016x}", rand::random::<u64>()),
            time_nano: now(),
            node: self.ctx.daemon.hostname.clone(),
            user: self.user.clone(),
            from: self.peer.as_ref().map_or_else(String::new, |peer| peer.from.clone()),
            method: "POST".to_owned(),
            path: path.to_owned(),
            object,
            ..AuditEntry::default()
        };
        if let Err(error) = self.ctx.audit.write(&entry, self.has_token).await
            && self.has_token
        {
            let text = "tokens cannot make changes while the audit log cannot be written";
            return Err(Error::Failed(format!("{text}: {error}")));
        }
        let result = change.await;
        entry.status =
            Some(result.as_ref().map_or_else(|error| error.status, |_| StatusCode::OK).as_u16());
        self.ctx.audit.write_result(&entry).await;
        Ok(result?)
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> ApiError {
        let status = match error {
            Error::Unsupported(_) => StatusCode::NOT_IMPLEMENTED,
            Error::TooMany { .. } => StatusCode::TOO_MANY_REQUESTS,
            Error::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        };
        ApiError::new(status, error.to_string())
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Error {
        Error::Failed(error.message)
    }
}
