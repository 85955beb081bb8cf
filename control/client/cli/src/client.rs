//! A client of the Engine API.
mod pool;

use crate::{
    args::Connection,
    endpoint::{Endpoint, Stream},
    error::{CliError, CliResult},
    settings::{Settings, variable},
};
use bytes::Bytes;
use futures_util::StreamExt;
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::{Frame, Incoming},
    header::{self, HeaderName, HeaderValue},
};
use hyper_util::rt::TokioIo;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use shoal_common::http1;
use shoal_model::{
    ERROR_HEADER, ErrorCode, PROTOCOL_HEADER, ProtocolLevel, ReceivedError, access::TOKEN_PREFIX,
    gojson,
};
use std::sync::{Arc, OnceLock};

/// API version of all requests, unless `DOCKER_API_VERSION` has another one.
const API_VERSION: &str = "1.50";

type Body = UnsyncBoxBody<Bytes, std::io::Error>;

/// The bytes of a connection after its upgrade.
pub(crate) type Upgraded = TokioIo<hyper::upgrade::Upgraded>;

/// A client. It keeps connections open only over SSH.
#[derive(Clone)]
pub(crate) struct Client {
    endpoint: Endpoint,
    /// API version of its requests. Empty: the daemon's newest.
    version: String,
    /// Version of this program, with its commit.
    program_version: &'static str,
    /// `HttpHeaders` of the settings, and the token.
    headers: HeaderMap,
    settings: Settings,
    /// Whether a flag or `SHOAL_HOST` has named the daemon.
    has_own_host: bool,
    pool: pool::Pool,
    /// The level in the daemon's first response. `None` for Docker's daemon.
    level: Arc<OnceLock<Option<ProtocolLevel>>>,
    accepts_old_daemons: bool,
}

impl Client {
    /// A client of the daemon that flags, environment or the current context name.
    pub(crate) fn new(
        flags: &Connection,
        settings: Settings,
        program_version: &'static str,
    ) -> CliResult<Client> {
        let endpoint = Endpoint::new(flags, &settings)?;
        let version = variable("DOCKER_API_VERSION").unwrap_or_else(|| API_VERSION.to_owned());
        let mut headers = HeaderMap::new();
        for (name, value) in settings.get("HttpHeaders").as_object().into_iter().flatten() {
            let invalid = |e| CliError::io(format!("HTTP header {name:?} in config.json"), e);
            let value = value.as_str().unwrap_or_default();
            let value =
                HeaderValue::from_bytes(value.as_bytes()).map_err(|e| invalid(e.to_string()))?;
            let name: Result<HeaderName, _> = name.parse();
            headers.insert(name.map_err(|e| invalid(e.to_string()))?, value);
        }
        if let Some(token) = variable("SHOAL_TOKEN") {
            headers.insert(header::AUTHORIZATION, bearer(&token, &endpoint)?);
        }
        let has_own_host =
            flags.host.is_some() || flags.context.is_some() || variable("SHOAL_HOST").is_some();
        let pool = pool::Pool::default();
        Ok(Client {
            endpoint,
            version,
            program_version,
            headers,
            settings,
            has_own_host,
            pool,
            level: Arc::default(),
            accepts_old_daemons: false,
        })
    }

    /// A client for the commands that show that a daemon is too old, or that upgrade it.
    pub(crate) fn accepting_old_daemons(&self) -> Client {
        Client { accepts_old_daemons: true, ..self.clone() }
    }

    /// The daemon's protocol level. `None` for Docker's daemon.
    async fn level(&self) -> CliResult<Option<ProtocolLevel>> {
        if let Some(level) = self.level.get() {
            return Ok(*level);
        }
        // An error has the level too, so this needs no token.
        let ping = Request::head("/_ping").header(header::HOST, "docker").body(empty());
        let response = self.send(ping.expect("the request is constant")).await?;
        Ok(*self.level.get_or_init(|| level_in(response.headers())))
    }

    fn check_level(&self, level: Option<ProtocolLevel>) -> CliResult<()> {
        if level.is_some_and(ProtocolLevel::is_too_old) && !self.accepts_old_daemons {
            return Err(CliError::TooOld { host: self.host().to_owned() });
        }
        Ok(())
    }

    /// Leaves out the API version, for daemons that do not have this client's.
    pub(crate) fn without_version(self) -> Client {
        Client { version: String::new(), ..self }
    }

    /// A client whose requests about containers and execs a manager passes on to this node.
    pub(crate) fn at_node(&self, id: &str) -> CliResult<Client> {
        self.with_header("shoal-node", id)
    }

    /// A client that sends this header with each request. The value comes from the daemon.
    pub(crate) fn with_header(&self, name: &'static str, value: &str) -> CliResult<Client> {
        let mut client = self.clone();
        client.headers.insert(name, value.parse().map_err(CliError::bad_response)?);
        Ok(client)
    }

    /// The daemon's address, as the user gave it.
    pub(crate) fn host(&self) -> &str {
        &self.endpoint.host
    }

    /// Whether Docker's client would find the same daemon by the environment or the current context.
    pub(crate) fn shares_dockers_settings(&self) -> bool {
        !self.has_own_host && self.host() != crate::endpoint::DEFAULT_HOST
    }

    /// The API version of its requests.
    pub(crate) fn version(&self) -> &str {
        &self.version
    }

    /// The version of this program, with its commit.
    pub(crate) fn program_version(&self) -> &'static str {
        self.program_version
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Opens a connection, for bytes that are not the client's own.
    pub(crate) async fn connect(&self) -> CliResult<Box<dyn Stream>> {
        self.endpoint.connect().await.map_err(|e| self.unreachable(e))
    }

    fn unreachable(&self, reason: impl std::fmt::Display) -> CliError {
        CliError::Connect { host: self.host().to_owned(), reason: reason.to_string() }
    }

    async fn send(&self, request: Request<Body>) -> CliResult<Response<Incoming>> {
        let mut sender = match self.pool.take().await {
            Some(sender) => sender,
            None => http1::open(self.connect().await?).await.map_err(|e| self.unreachable(e))?,
        };
        let response = sender.send_request(request).await.map_err(|e| self.unreachable(e))?;
        if self.host().starts_with("ssh://") {
            self.pool.keep(sender);
        }
        Ok(response)
    }

    /// Sends a request. A status of 400 or more is an error.
    async fn call(
        &self,
        method: Method,
        path: &str,
        headers: &[(HeaderName, &str)],
        body: Body,
    ) -> CliResult<Response<Incoming>> {
        // The response to a change would show too late that the daemon is too old for it.
        if !method.is_safe() {
            self.check_level(self.level().await?)?;
        }
        let path = match self.version.as_str() {
            "" => path.to_owned(),
            version => format!("/v{version}{path}"),
        };
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "docker")
            .header(header::USER_AGENT, format!("shoal/{}", self.program_version));
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        for (name, value) in headers {
            request = request.header(name, *value);
        }
        let request =
            request.body(body).map_err(|e| CliError::usage(format!("invalid argument: {e}")))?;
        let response = self.send(request).await?;
        let level = level_in(response.headers());
        self.level.get_or_init(|| level);
        self.check_level(level)?;
        let status = response.status();
        if status.as_u16() < 400 {
            for warning in response.headers().get_all("shoal-warning") {
                eprintln!("{}", String::from_utf8_lossy(warning.as_bytes()));
            }
            return Ok(response);
        }
        let headers = response.headers().clone();
        let bytes = read(response).await?;
        let value: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let message = match value["message"].as_str() {
            Some(message) => message.trim_end().to_owned(),
            None if bytes.is_empty() => status.to_string(),
            None => String::from_utf8_lossy(&bytes).trim().to_owned(),
        };
        let code = error_code(status, &headers, &message);
        Err(CliError::Daemon { status: status.as_u16(), code, message })
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> CliResult<T> {
        parse(&read(self.call(Method::GET, path, &[], empty()).await?).await?)
    }

    /// Returns the response as a stream.
    pub(crate) async fn stream(&self, path: &str) -> CliResult<Response<Incoming>> {
        self.call(Method::GET, path, &[], empty()).await
    }

    /// Returns the headers of a response, which has no body.
    pub(crate) async fn head(&self, path: &str) -> CliResult<HeaderMap> {
        Ok(self.call(Method::HEAD, path, &[], empty()).await?.headers().clone())
    }

    pub(crate) async fn delete(&self, path: &str) -> CliResult<Bytes> {
        read(self.call(Method::DELETE, path, &[], empty()).await?).await
    }

    /// Posts JSON and returns the response's body, which may be empty.
    pub(crate) async fn post(&self, path: &str, body: &impl Serialize) -> CliResult<Bytes> {
        let response = self.call(Method::POST, path, &[JSON], json(body)?).await?;
        read(response).await
    }

    pub(crate) async fn post_json<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> CliResult<T> {
        parse(&self.post(path, body).await?)
    }

    /// Posts an empty body and returns the response's, which may be empty, too.
    pub(crate) async fn post_empty(&self, path: &str) -> CliResult<Bytes> {
        read(self.post_as(path, None).await?).await
    }

    /// Posts an empty body and returns the response's JSON.
    pub(crate) async fn ask<T: DeserializeOwned>(&self, path: &str) -> CliResult<T> {
        parse(&self.post_empty(path).await?)
    }

    /// Posts an empty body with credentials for a registry, and returns the response as a stream.
    pub(crate) async fn post_as(
        &self,
        path: &str,
        auth: Option<&str>,
    ) -> CliResult<Response<Incoming>> {
        self.call(Method::POST, path, credentials(auth).as_slice(), empty()).await
    }

    /// Posts JSON with credentials for a registry, if there are any.
    pub(crate) async fn post_with(
        &self,
        path: &str,
        body: &impl Serialize,
        login: Option<&str>,
    ) -> CliResult<Value> {
        let headers: Vec<_> = [JSON].into_iter().chain(credentials(login)).collect();
        parse(&read(self.call(Method::POST, path, &headers, json(body)?).await?).await?)
    }

    /// Gets JSON with credentials for a registry, if there are any.
    pub(crate) async fn get_with<T: DeserializeOwned>(
        &self,
        path: &str,
        login: Option<&str>,
    ) -> CliResult<T> {
        let headers = credentials(login);
        parse(&read(self.call(Method::GET, path, headers.as_slice(), empty()).await?).await?)
    }

    /// Posts JSON and returns the response as a stream.
    pub(crate) async fn post_for_stream(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> CliResult<Response<Incoming>> {
        self.call(Method::POST, path, &[JSON], json(body)?).await
    }

    /// Uploads a tar archive and returns the response as a stream.
    pub(crate) async fn upload(
        &self,
        method: Method,
        path: &str,
        chunks: impl futures_util::Stream<Item = std::io::Result<Bytes>> + Send + 'static,
    ) -> CliResult<Response<Incoming>> {
        self.upload_with(method, path, &[], chunks).await
    }

    /// The same with further headers.
    pub(crate) async fn upload_with(
        &self,
        method: Method,
        path: &str,
        headers: &[(HeaderName, &str)],
        chunks: impl futures_util::Stream<Item = std::io::Result<Bytes>> + Send + 'static,
    ) -> CliResult<Response<Incoming>> {
        let body = StreamBody::new(chunks.map(|c| c.map(Frame::data))).boxed_unsync();
        let tar = [(header::CONTENT_TYPE, "application/x-tar")];
        self.call(method, path, &[headers, &tar].concat(), body).await
    }

    /// Posts JSON and upgrades the connection to a stream of bytes in both directions.
    pub(crate) async fn hijack(&self, path: &str, body: &impl Serialize) -> CliResult<Upgraded> {
        self.upgrade(path, &[JSON], json(body)?).await
    }

    /// Like [`Client::hijack`], without a body: the process would take it for its input.
    pub(crate) async fn hijack_empty(&self, path: &str) -> CliResult<Upgraded> {
        self.upgrade(path, &[], empty()).await
    }

    async fn upgrade(
        &self,
        path: &str,
        headers: &[(HeaderName, &str)],
        body: Body,
    ) -> CliResult<Upgraded> {
        let upgrade = [(header::CONNECTION, "Upgrade"), (header::UPGRADE, "tcp")];
        let headers = [headers, &upgrade].concat();
        let response = self.call(Method::POST, path, &headers, body).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let status = response.status();
            return Err(CliError::io("unable to upgrade to tcp", format!("received {status}")));
        }
        let upgraded = hyper::upgrade::on(response).await;
        Ok(TokioIo::new(upgraded.map_err(|e| CliError::io("unable to upgrade to tcp", e))?))
    }
}

/// The level of the daemon that has sent these headers. `None` for Docker's daemon or a proxy.
fn level_in(headers: &HeaderMap) -> Option<ProtocolLevel> {
    let header = |name| headers.get(name)?.to_str().ok();
    ProtocolLevel::of_daemon(header(PROTOCOL_HEADER), header("server"))
}

/// The code of the error in a response.
pub(crate) fn error_code(status: StatusCode, headers: &HeaderMap, message: &str) -> ErrorCode {
    let stated_code = headers.get(ERROR_HEADER).and_then(|value| value.to_str().ok());
    ReceivedError { status: status.as_u16(), stated_code, message }.code()
}

/// The header for a token, which may come from a file with a BOM, quotes or a line end.
fn bearer(token: &str, endpoint: &Endpoint) -> CliResult<HeaderValue> {
    if !endpoint.is_private() {
        return Err(CliError::usage(format!(
            "SHOAL_TOKEN is not sent to {}, since others could read it on the way: use --tlsverify",
            endpoint.host
        )));
    }
    let token = token.trim_matches(|c: char| c.is_whitespace() || "\u{feff}\"'".contains(c));
    // Without its prefix, a socket would take it for a proxy's and leave the client all rights.
    let value = HeaderValue::from_str(&format!("Bearer {token}")).ok();
    let mut value = value.filter(|_| token.starts_with(TOKEN_PREFIX)).ok_or_else(|| {
        CliError::usage(format!(
            "SHOAL_TOKEN is damaged: a token is one line that begins with {TOKEN_PREFIX}"
        ))
    })?;
    value.set_sensitive(true);
    Ok(value)
}

const JSON: (HeaderName, &str) = (header::CONTENT_TYPE, "application/json");

/// The header with credentials for a registry.
fn credentials(login: Option<&str>) -> Option<(HeaderName, &str)> {
    login.map(|login| (HeaderName::from_static("x-registry-auth"), login))
}

fn empty() -> Body {
    full(Bytes::new())
}

fn full(bytes: Bytes) -> Body {
    Full::new(bytes).map_err(|never| match never {}).boxed_unsync()
}

fn json(body: &impl Serialize) -> CliResult<Body> {
    let bytes = serde_json::to_vec(body).map_err(|e| CliError::io("cannot encode a request", e))?;
    Ok(full(bytes.into()))
}

async fn read(response: Response<Incoming>) -> CliResult<Bytes> {
    let body = response.into_body().collect().await;
    Ok(body.map_err(CliError::connection_lost)?.to_bytes())
}

pub(crate) async fn read_json<T: DeserializeOwned>(response: Response<Incoming>) -> CliResult<T> {
    parse(&read(response).await?)
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> CliResult<T> {
    let given = gojson::from_slice(bytes);
    Ok(given.map_err(CliError::bad_response)?.value)
}
