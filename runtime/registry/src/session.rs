//! Requests to one address of a registry, for one repository and one user.

use parking_lot::Mutex;
use shoal_common::Backoff;
use std::error::Error;
use std::io;
use std::iter::once;
use std::pin::pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use reqwest::{Body, Client, Method, RequestBuilder, Response, StatusCode, Url, header};
use tokio::time::{sleep, timeout};

use crate::auth::{Authorization, Challenge, TokenError, token};
use crate::credentials::Credentials;
use crate::error::RegistryError;
use crate::redirect::{self, Content, SendError};

/// Maximum number of attempts before the registry's own error is returned.
const ATTEMPTS: u32 = 3;
/// Wait before the second attempt. It doubles before each further one.
const FIRST_WAIT: Duration = Duration::from_millis(300);
/// Maximum wait that a registry can demand. If it demands more, the pull fails.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// How long a registry may take to store what it has received, and how long an upload may stand
/// still. Registries copy large layers to their storage before they answer.
const PUSH_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval at which the progress of an upload is read.
const PROGRESS_EVERY: Duration = Duration::from_millis(100);
/// Maximum number of bytes read of an error's text.
const MAX_REASON: usize = 16 << 10;
/// Characters of it that are shown.
const SHOWN_REASON: usize = 300;

/// A registry at one address.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    /// Host and port as the user writes them.
    pub(crate) registry: String,
    /// URL of the address. Its path ends with a slash.
    pub(crate) base: Url,
    /// HTTP client with the registry's TLS configuration.
    pub(crate) http: Client,
    /// Whether it is a mirror of Docker Hub. Then the next address is tried after any error.
    pub(crate) mirror: bool,
    /// Directory for certificates, named in the remedy.
    pub(crate) certificates: String,
}

/// What requests may do with a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Access {
    Pull,
    /// They may also write, and mount layers of the repositories `sources`.
    Push {
        sources: Vec<String>,
    },
}

/// An address with a repository and credentials.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) endpoint: Endpoint,
    /// The repository's name at the registry; empty for a login.
    path: String,
    /// The image as Docker prints it.
    familiar: String,
    credentials: Credentials,
    access: Access,
    authorization: Mutex<Option<Authorization>>,
}

impl Session {
    pub(crate) fn new(
        endpoint: Endpoint,
        path: &str,
        familiar: &str,
        credentials: &Credentials,
    ) -> Session {
        Session {
            endpoint,
            path: path.to_owned(),
            familiar: familiar.to_owned(),
            credentials: credentials.clone(),
            access: Access::Pull,
            authorization: Mutex::default(),
        }
    }

    /// The same session for pushing. Layers can be mounted from the repositories `sources`, by
    /// their names at the registry.
    pub(crate) fn pushing(self, sources: Vec<String>) -> Session {
        Session { access: Access::Push { sources }, ..self }
    }

    /// Requests `what` of the repository (`manifests/latest`, `tags/list?last=1`). Repeats the
    /// request a few times if the registry answers with an error of its own or a rate limit.
    pub(crate) async fn ask(
        &self,
        method: Method,
        what: &str,
        headers: &header::HeaderMap,
    ) -> Result<Response, RegistryError> {
        self.send(method, what, headers, &Bytes::new()).await
    }

    /// Like [`ask`](Self::ask), with a body.
    pub(crate) async fn send(
        &self,
        method: Method,
        what: &str,
        headers: &header::HeaderMap,
        body: &Bytes,
    ) -> Result<Response, RegistryError> {
        self.request(method, &self.url(what), headers, body).await
    }

    fn url(&self, what: &str) -> Url {
        let mut url = self.endpoint.base.clone();
        let base = url.path();
        let path = match self.path.as_str() {
            "" => format!("{base}v2/"),
            repository => format!("{base}v2/{repository}/{what}"),
        };
        match path.split_once('?') {
            Some((path, query)) => {
                url.set_path(path);
                url.set_query(Some(query));
            }
            None => url.set_path(&path),
        }
        url
    }

    /// Like [`send`](Self::send), to an address that the registry has named.
    pub(crate) async fn request(
        &self,
        method: Method,
        url: &Url,
        headers: &header::HeaderMap,
        body: &Bytes,
    ) -> Result<Response, RegistryError> {
        let mut backoff = Backoff::unlimited(FIRST_WAIT);
        for attempt in 1.. {
            let request = self.endpoint.http.request(method.clone(), url.clone());
            let mut request = request.headers(headers.clone());
            if !body.is_empty() {
                request = request.body(body.clone());
            }
            if self.access != Access::Pull {
                request = request.timeout(PUSH_TIMEOUT);
            }
            let answer = match self.is_own(url) {
                true => self.authorized(request).await?,
                false => self.checked(self.follow(request).await?).await,
            };
            let refused = match answer {
                Ok(response) => return Ok(response),
                Err(refused) => refused,
            };
            let pause = match &refused {
                RegistryError::Server { .. } => backoff.advance_with_jitter(),
                RegistryError::RateLimited { retry: Some(retry), .. } => *retry,
                _ => return Err(refused),
            };
            if attempt == ATTEMPTS || pause > MAX_WAIT {
                return Err(refused);
            }
            sleep(pause).await;
        }
        unreachable!("the last attempt returns")
    }

    /// Sends a body that cannot be sent again. `sent` returns how much of it was sent so far.
    pub(crate) async fn upload(
        &self,
        url: &Url,
        body: Body,
        sent: impl Fn() -> u64,
    ) -> Result<Response, RegistryError> {
        let request = self.endpoint.http.patch(url.clone()).body(body);
        let request = request.header(header::CONTENT_TYPE, "application/octet-stream");
        let request = if self.is_own(url) { self.signed(request) } else { request };
        let mut answer = pin!(request.send());
        let (mut seen, mut since) = (0, Instant::now());
        loop {
            if let Ok(answer) = timeout(PROGRESS_EVERY, &mut answer).await {
                return self.checked(answer.map_err(|e| self.failed(&e))?).await;
            }
            let now = sent();
            if now != seen {
                (seen, since) = (now, Instant::now());
            } else if since.elapsed() > PUSH_TIMEOUT {
                let registry = self.endpoint.registry.clone();
                let reason = format!("an upload stalled for {} s", PUSH_TIMEOUT.as_secs());
                return Err(RegistryError::Unreachable { registry, reason });
            }
        }
    }

    /// Whether an address belongs to the registry itself. Others get no credentials.
    fn is_own(&self, url: &Url) -> bool {
        url.origin() == self.endpoint.base.origin()
    }

    /// The accesses that a token is requested for.
    fn scopes(&self) -> Vec<String> {
        let path = &self.path;
        match &self.access {
            _ if path.is_empty() => Vec::new(),
            Access::Pull => vec![format!("repository:{path}:pull")],
            Access::Push { sources } => {
                let sources = sources.iter().map(|source| format!("repository:{source}:pull"));
                once(format!("repository:{path}:pull,push")).chain(sources).collect()
            }
        }
    }

    /// Sends a request, and sends it again with authentication if the registry demands that. The
    /// inner error is the registry's answer.
    async fn authorized(
        &self,
        request: RequestBuilder,
    ) -> Result<Result<Response, RegistryError>, RegistryError> {
        let again = request.try_clone();
        let response = self.follow(self.signed(request)).await?;
        let (response, again) = match (response.status(), again) {
            (StatusCode::UNAUTHORIZED, Some(again)) => (response, again),
            _ => return Ok(self.checked(response).await),
        };
        // The challenge of another host could name any server as the one that gets the password.
        if !self.is_own(response.url()) {
            let registry = self.endpoint.registry.clone();
            let other = response.url().origin().ascii_serialization();
            let reason = format!(
                "it redirects to {other}, which requires credentials; the registry's credentials \
                 are never sent to another host"
            );
            return Err(RegistryError::Server { registry, status: 401, reason });
        }
        // This was the first request, or the token has expired meanwhile.
        let Some(challenge) = Challenge::of(response.headers()) else {
            return Ok(Err(self.refusal(response).await));
        };
        let authorization = match challenge {
            Challenge::Basic if self.credentials.basic().is_none() => {
                return Ok(Err(self.refusal(response).await));
            }
            Challenge::Basic => Authorization::Basic,
            Challenge::Bearer { realm, service } => {
                let scopes = self.scopes();
                match token(&self.endpoint, &realm, &service, &scopes, &self.credentials).await {
                    Ok(token) => Authorization::Bearer(token),
                    Err(TokenError::Answer(answer)) => return Ok(Err(self.refusal(answer).await)),
                    Err(TokenError::Failed(reason)) => {
                        let registry = self.endpoint.registry.clone();
                        return Err(RegistryError::Unreachable { registry, reason });
                    }
                }
            }
        };
        *self.authorization() = Some(authorization);
        let response = self.follow(self.signed(again)).await?;
        Ok(self.checked(response).await)
    }

    /// Sends a request, and follows its redirects.
    pub(crate) async fn follow(&self, request: RequestBuilder) -> Result<Response, RegistryError> {
        redirect::send(request, Content::Public).await.map_err(|error| match error {
            SendError::Request(e) => self.failed(&e),
            SendError::Redirect(reason) => {
                RegistryError::Unreachable { registry: self.endpoint.registry.clone(), reason }
            }
        })
    }

    fn signed(&self, request: RequestBuilder) -> RequestBuilder {
        match (&*self.authorization(), self.credentials.basic()) {
            (Some(Authorization::Bearer(token)), _) => request.bearer_auth(token.text()),
            (Some(Authorization::Basic), Some((user, password))) => {
                request.basic_auth(user, Some(password))
            }
            _ => request,
        }
    }

    /// Converts an error answer.
    pub(crate) async fn checked(&self, response: Response) -> Result<Response, RegistryError> {
        match response.status().is_success() {
            true => Ok(response),
            false => Err(self.refusal(response).await),
        }
    }

    /// Converts a registry's error answer.
    async fn refusal(&self, response: Response) -> RegistryError {
        let registry = self.endpoint.registry.clone();
        let status = response.status();
        let retry = response.headers().get(header::RETRY_AFTER).and_then(|v| v.to_str().ok());
        let retry = retry.and_then(|text| text.trim().parse().ok()).map(Duration::from_secs);
        let (code, reason) = reason(response).await;
        let unknown_name = matches!(code.as_deref(), Some("NAME_UNKNOWN" | "NAME_INVALID"));
        match status {
            StatusCode::TOO_MANY_REQUESTS => {
                // The error's text begins with the code.
                let reason = reason.trim_start_matches("toomanyrequests: ").to_owned();
                RegistryError::RateLimited { registry, reason, retry }
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if self.path.is_empty() => {
                RegistryError::Unauthorized { registry, reason }
            }
            StatusCode::NOT_FOUND if !unknown_name => {
                RegistryError::NotFound { image: self.familiar.clone() }
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND => {
                let familiar = self.familiar.split('@').next().unwrap_or_default();
                let slash = familiar.rfind('/').map_or(0, |at| at + 1);
                let end = familiar[slash..].find(':').map_or(familiar.len(), |at| slash + at);
                let repository = familiar[..end].to_owned();
                match self.access {
                    Access::Pull => RegistryError::Denied { repository, reason },
                    Access::Push { .. } => RegistryError::PushDenied { repository, reason },
                }
            }
            status => RegistryError::Server { registry, status: status.as_u16(), reason },
        }
    }

    /// Converts the error of a request without an answer.
    pub(crate) fn failed(&self, e: &reqwest::Error) -> RegistryError {
        let registry = self.endpoint.registry.clone();
        match certificate_problem(e) {
            Some(reason) => {
                let directory = self.endpoint.certificates.clone();
                RegistryError::Certificate { registry, reason, directory }
            }
            None => RegistryError::Unreachable { registry, reason: causes(e) },
        }
    }

    fn authorization(&self) -> parking_lot::MutexGuard<'_, Option<Authorization>> {
        self.authorization.lock()
    }
}

/// The registry's error code and message, in the specification's format or any other.
async fn reason(mut response: Response) -> (Option<String>, String) {
    let status = response.status();
    let mut body = Vec::new();
    while let Ok(Some(chunk)) = response.chunk().await {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_REASON {
            break;
        }
    }
    let json = serde_json::from_slice::<serde_json::Value>(&body);
    if let Ok(json) = &json
        && let Some(code) = json["errors"][0]["code"].as_str()
    {
        let message = json["errors"][0]["message"].as_str().unwrap_or_default();
        let text =
            [shown(code).to_lowercase(), shown(message)].into_iter().filter(|t| !t.is_empty());
        return (Some(code.to_owned()), text.collect::<Vec<_>>().join(": "));
    }
    let text = match json {
        Ok(value) => value["details"].as_str().or(value["message"].as_str()).map(shown),
        Err(_) => std::str::from_utf8(&body).ok().filter(|t| !t.contains('<')).map(shown),
    };
    let text = text.filter(|text| !text.is_empty());
    (None, text.unwrap_or_else(|| status.canonical_reason().unwrap_or("no reason").to_lowercase()))
}

/// One line of a text from a registry.
fn shown(text: &str) -> String {
    let line = text.trim().chars().map(|c| if c.is_control() { ' ' } else { c });
    line.take(SHOWN_REASON).collect()
}

/// An error and what caused it, without repetitions.
pub(crate) fn causes(e: &dyn Error) -> String {
    let mut texts: Vec<String> = Vec::new();
    let mut next = Some(e);
    while let Some(error) = next {
        let text = error.to_string();
        if !texts.iter().any(|known| known.contains(&text)) {
            texts.push(text);
        }
        next = error.source();
    }
    texts.join(": ")
}

/// What is wrong with the server's certificate, if that is the cause.
fn certificate_problem(e: &reqwest::Error) -> Option<String> {
    let mut next = e.source();
    while let Some(error) = next {
        // The `source` of an I/O error is not the error it wraps, but the source of that one. Such
        // errors may wrap each other.
        let mut wrapped: &(dyn Error + 'static) = error;
        while let Some(inner) = wrapped.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            wrapped = inner;
        }
        if let Some(rustls::Error::InvalidCertificate(problem)) = wrapped.downcast_ref() {
            return Some(match problem {
                rustls::CertificateError::UnknownIssuer => {
                    "certificate signed by unknown authority".to_owned()
                }
                other => other.to_string(),
            });
        }
        next = error.source();
    }
    None
}
