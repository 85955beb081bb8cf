//! Who sends a request, whether it may pass, and its lines in the audit log.
//!
//! [`Gate::identify`] comes first, then the authorization plugins, then [`Gate::authorize`]. A client of
//! the unix socket, or one with a certificate, passes without any look at the cluster's state.
mod objects;
mod record;
mod redact;
mod streams;
pub(crate) mod table;
mod throttle;
mod visible;

use crate::{
    api_version::split,
    cluster::NODE_HEADER,
    context::ApiContext,
    error::{Answer, ApiError},
    events::now,
    limits::{Limits, forbidden},
    params,
    pass::pass,
    server::{ClientConnection, Peer},
};
use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use futures_util::StreamExt;
use objects::Execs;
use record::Record;
use shoal_model::{
    ErrorCode,
    access::{Permit, TOKEN_PREFIX, Token, TokenRole},
};
use shoal_roles::{TokenError, authenticate};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use streams::Streams;
use table::Audience;
use throttle::Throttle;
use tokio::time::timeout;

/// Refusals of one user that are logged in a minute. Further ones are only counted, so that a flood
/// pushes nothing out of the log. All clients without a valid token count as one user.
const MAX_REFUSALS: u32 = 60;
/// Requests of one viewer or deployer that are logged in a minute. Further ones get 429.
const MAX_CHANGES: u32 = 1_200;
/// Wrong tokens in a minute for which the leader is asked whether they are new.
/// Beyond that this manager's own state decides, so a flood does not reach the leader.
const MAX_DOUBTS: u32 = 60;
/// How long the body of a refused request is read, so that its client sees the response.
const DRAIN_TIME: Duration = Duration::from_secs(2);

/// The checks of one socket's routes.
pub(crate) struct Gate {
    ctx: ApiContext,
    is_read_only: bool,
    feature_routes: Vec<table::Route>,
    execs: Execs,
    streams: Arc<Streams>,
    refusals: Throttle,
    changes: Throttle,
    doubts: Throttle,
}

/// A request's path without the version.
fn bare_path(request: &Request) -> &str {
    let path = request.uri().path();
    split(path).map_or(path, |(_, bare)| bare)
}

fn unauthorized(why: impl ToString) -> ApiError {
    ApiError::new(StatusCode::UNAUTHORIZED, why.to_string())
}

/// Takes a token out of the headers, so that no other node gets it. A client that has all rights anyway
/// may send other credentials, which are meant for a proxy in front.
fn take_token(request: &mut Request, needs_token: bool) -> Option<HeaderValue> {
    let value = request.headers().get(header::AUTHORIZATION)?;
    let prefix = TOKEN_PREFIX.as_bytes();
    let is_token = needs_token || value.as_bytes().windows(prefix.len()).any(|it| it == prefix);
    is_token.then(|| request.headers_mut().remove(header::AUTHORIZATION))?
}

/// Reads what a refused client is still writing, since it would see a broken connection.
async fn refuse(body: Body, refusal: ApiError) -> Response {
    let rest = body.into_data_stream().take_while(|chunk| std::future::ready(chunk.is_ok()));
    drop(timeout(DRAIN_TIME, rest.count()).await);
    let mut response = refusal.into_response();
    if response.status() == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

impl Gate {
    pub(crate) fn new(ctx: ApiContext, is_read_only: bool) -> Arc<Gate> {
        Arc::new(Gate {
            streams: Streams::new(ctx.clone()),
            feature_routes: table::of_features(&(ctx.feature_routes)()),
            ctx,
            is_read_only,
            execs: Execs::default(),
            refusals: Throttle::new(MAX_REFUSALS),
            changes: Throttle::new(MAX_CHANGES),
            doubts: Throttle::new(MAX_DOUBTS),
        })
    }

    /// Finds out who sends a request, has it answered, and logs both.
    pub(crate) async fn identify<A: Future<Output = Response>>(
        &self,
        mut request: Request,
        answer: impl FnOnce(Request) -> A,
    ) -> Response {
        // A manager that forwards a request has checked and logged it.
        let Some(peer) = request.extensions().get::<Arc<Peer>>().cloned() else {
            return answer(request).await;
        };
        let (method, path) = (request.method().clone(), bare_path(&request).to_owned());
        let is_logged = table::is_logged(&method, &path);
        let presented = take_token(&mut request, peer.needs_token);
        let mut record = Record::new(&self.ctx, &peer, &method, &path);
        let token = match &presented {
            Some(value) => self.authenticate(value, &mut record).await.map(Some),
            None if peer.needs_token && !table::is_public(&method, &path) => Err(unauthorized(
                "this daemon needs a client certificate, or a token in SHOAL_TOKEN or in the header \
                 Authorization: Bearer",
            )),
            None => Ok(None),
        };
        let token = match token {
            Ok(token) => token,
            Err(refusal) => {
                // Browsers ask without a token before they show the login.
                if presented.is_some() || is_logged {
                    self.log_refusal("", record, &refusal).await;
                }
                return refuse(request.into_body(), refusal).await;
            }
        };
        let permit = token.map(|token| self.admit(token, &mut request));
        let permit = permit.as_deref();
        if is_logged && !self.is_read_only {
            let (described, described_well) = record.describe(&self.ctx, request).await;
            request = described;
            if let Err(refusal) = self.log_beginning(permit, &mut record).await.and(described_well)
            {
                self.log_refusal(&record.user(), record, &refusal).await;
                return refuse(request.into_body(), refusal).await;
            }
        }
        let response = answer(request).await;
        let (status, reason) = (response.status(), response.extensions().get::<ApiError>());
        match reason.filter(|_| status == StatusCode::FORBIDDEN) {
            Some(refusal) if !record.has_begun() => {
                self.log_refusal(&record.user(), record, refusal).await;
            }
            refusal if record.has_begun() => record.end(&self.ctx, status, refusal).await,
            _ => {}
        }
        response
    }

    async fn authenticate(
        &self,
        value: &HeaderValue,
        record: &mut Record,
    ) -> Result<Token, ApiError> {
        let text = value.to_str().unwrap_or_default().trim();
        let text = text.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let text = text.map_or("", |(_, text)| text.trim());
        let look_up = || self.ctx.read(|state| authenticate(state, text, now()));
        let mut found = look_up()?;
        // Another manager may have just made the token, or removed it.
        let is_in_doubt =
            found == Err(TokenError::Unknown) && self.doubts.count("", Instant::now()).is_ok();
        if found.is_ok() || is_in_doubt {
            self.ctx.swarm.catch_up().await?;
            found = look_up()?;
        }
        if let Ok(Token { permit: Permit { name, .. }, .. })
        | Err(TokenError::Removed(name) | TokenError::Expired(name, _)) = &found
        {
            record.set_token(name);
        }
        found.map_err(unauthorized)
    }

    /// Gives the request the token's limits, and ends its connection with the token.
    fn admit(&self, token: Token, request: &mut Request) -> Arc<Permit> {
        if let Some(connection) = request.extensions().get::<ClientConnection>() {
            self.streams.watch(connection, &token);
        }
        let permit = Arc::new(token.permit);
        let limits = (permit.role < TokenRole::Admin).then(|| Arc::clone(&permit));
        request.extensions_mut().insert(Limits(limits));
        request.extensions_mut().insert(Arc::clone(&permit));
        permit
    }

    /// Nothing is done for a token that the log would not have. The socket and certificates work with a
    /// full disk, too, so that an admin can make room.
    async fn log_beginning(
        &self,
        permit: Option<&Permit>,
        record: &mut Record,
    ) -> Result<(), ApiError> {
        if let Some(limited) = permit.filter(|permit| permit.role < TokenRole::Admin)
            && self.changes.count(&limited.name, Instant::now()).is_err()
        {
            let text =
                format!("a token may make {MAX_CHANGES} changes in a minute: try again later");
            return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, text));
        }
        match record.begin(&self.ctx, permit.is_some()).await {
            Err(error) if permit.is_some() => Err(ApiError::new(
                StatusCode::INSUFFICIENT_STORAGE,
                format!(
                    "tokens cannot make changes while the audit log cannot be written: {error}"
                ),
            )),
            _ => Ok(()),
        }
    }

    async fn log_refusal(&self, user: &str, mut record: Record, refusal: &ApiError) {
        match self.refusals.count(user, Instant::now()) {
            Ok(0) => {}
            Ok(left_out) => record.add("EarlierRefusalsLeftOut", &left_out.to_string()),
            Err(1) => record.add("FurtherRefusals", "left out for up to a minute"),
            Err(_) if record.has_begun() => {}
            Err(_) => return,
        }
        record.end(&self.ctx, refusal.status, Some(refusal)).await;
    }

    /// Passes a request on to the routes if its socket and its token allow it, and leaves out of the
    /// response what they do not.
    pub(crate) async fn authorize(&self, routes: Router, mut request: Request) -> Response {
        let permit = request.extensions().get::<Limits>().and_then(|limits| limits.0.clone());
        if permit.is_none() && !self.is_read_only {
            return pass(routes, request).await;
        }
        let found = table::find(&self.feature_routes, request.method(), bare_path(&request));
        let checked = self.check(permit.as_deref(), found, &mut request).await;
        let route = match checked {
            Ok(route) => route,
            Err(refusal) => {
                drop(params::buffer(request.into_body()).await);
                return refusal.into_response();
            }
        };
        let node = request.headers().get(NODE_HEADER).cloned();
        let response = pass(routes, request).await;
        self.show(permit, route, node, response).await.unwrap_or_else(IntoResponse::into_response)
    }

    async fn check<'a>(
        &self,
        permit: Option<&Permit>,
        found: Option<&'a table::Route>,
        request: &mut Request,
    ) -> Result<&'a table::Route, ApiError> {
        let asked = format!("{} {}", request.method(), bare_path(request));
        if self.is_read_only && !found.is_some_and(|route| route.audience.has_read_only_socket()) {
            let text = format!("this socket only lists and inspects: {asked} is not served here");
            return Err(ApiError::new(StatusCode::FORBIDDEN, text));
        }
        let role = |route: &table::Route| match route.audience {
            Audience::Anyone | Audience::Readers | Audience::Viewers => TokenRole::Viewer,
            Audience::Deployers => TokenRole::Deployer,
            Audience::ReadOnlySocket => TokenRole::Admin,
        };
        match (permit, found) {
            (Some(permit), Some(route)) if permit.role >= role(route) => {
                objects::check(&self.ctx, &self.execs, permit, route, request).await.map(|()| route)
            }
            (Some(permit), found) => {
                let needed = found.map_or(TokenRole::Admin, role).as_str();
                Err(forbidden(permit, format_args!("{asked} needs the role {needed}"))
                    .with_code(ErrorCode::RoleRequired))
            }
            (None, found) => {
                request.headers_mut().remove(NODE_HEADER);
                found.ok_or_else(ApiError::no_such_route)
            }
        }
    }

    async fn show(
        &self,
        permit: Option<Arc<Permit>>,
        route: &table::Route,
        node: Option<HeaderValue>,
        mut response: Response,
    ) -> Answer {
        if !response.status().is_success() {
            return Ok(response);
        }
        if let Some(permit) = permit {
            response = match route.object {
                table::Object::NewExec => self.execs.remember(&permit, node, response).await?,
                _ => visible::filter(&self.ctx, permit, route.shown, response).await?,
            };
        }
        match self.is_read_only {
            true => redact::response(route.shown, response).await,
            false => Ok(response),
        }
    }
}
