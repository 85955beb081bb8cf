//! A client's session, on which the daemon makes the calls.

use crate::{
    Error,
    grpc::{self, PING_INTERVAL, PING_TIMEOUT, in_time},
    messages::{Credentials, Data, Decision, Name, PolicyResponse},
    registry::Registry,
};
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderValue, Request, header};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use prost::Message;
use shoal_common::{boxed, spawn};
use tokio::io::{DuplexStream, duplex};
use tonic::{Code, Status, Streaming, body::Body};
use zeroize::Zeroizing;

pub(crate) const ID_HEADER: &str = "x-docker-expose-session-uuid";
const KEY_HEADER: &str = "x-docker-expose-session-sharedkey";
/// Bytes between a session's connection and its HTTP/2 client, in each direction.
const BUFFER: usize = 128 << 10;
/// Maximum size of a secret, bytes. It is BuildKit's limit.
const MAX_SECRET: usize = 500 << 10;

/// The sessions of one user.
#[derive(Clone)]
pub struct Sessions {
    registry: Registry<Session>,
    owner: String,
}

/// An open session. Its calls fail once the client has disconnected.
#[derive(Clone)]
pub struct Session {
    sender: SendRequest<Body>,
    key: Vec<u8>,
}

/// A client's login at a registry.
pub struct Login {
    /// If it is empty, the secret is an identity token.
    pub username: String,
    /// The password or token.
    pub secret: String,
}

/// An archive that the client sends.
pub struct Upload(Streaming<Data>);

impl Sessions {
    pub(crate) fn new(registry: Registry<Session>, owner: &str) -> Sessions {
        Sessions { registry, owner: owner.to_owned() }
    }

    /// Registers a session, and returns the stream that the caller has to connect to the client. The
    /// session ends with that stream.
    pub(crate) async fn open(&self, headers: &HeaderMap) -> Result<DuplexStream, Error> {
        let value = |name| headers.get(name).map_or(&[][..], HeaderValue::as_bytes);
        let (own, other) = duplex(BUFFER);
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true);
        let connected = builder.handshake(TokioIo::new(own)).await;
        let (sender, connection) = connected.map_err(|error| Error::Client(error.to_string()))?;
        let session = Session { sender, key: value(KEY_HEADER).to_vec() };
        let id = String::from_utf8_lossy(value(ID_HEADER));
        let registration = self.registry.insert(&self.owner, &id, session)?;
        spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "a BuildKit client's session failed");
            }
            drop(registration);
        });
        Ok(other)
    }

    /// Finds a session. It waits a moment for one that the client is still opening.
    ///
    /// # Errors
    /// If this user has no such session.
    #[boxed]
    pub async fn get(&self, id: &str) -> Result<Session, Error> {
        self.registry.get(&self.owner, id).await
    }
}

#[boxed]
impl Session {
    /// The client's name for its main context. It is the same in later builds.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// The secret with this id, if the client has one.
    ///
    /// # Errors
    /// If the client cannot read it, or it is too large.
    pub async fn secret(&self, id: &str) -> Result<Option<Zeroizing<Vec<u8>>>, Error> {
        let secret = self.ask::<Data>("moby.buildkit.secrets.v1.Secrets/GetSecret", id).await?;
        match secret.map(|secret| Zeroizing::new(secret.data)) {
            Some(secret) if secret.len() > MAX_SECRET => {
                Err(Error::Invalid(format!("the secret {id} is longer than {MAX_SECRET} bytes")))
            }
            secret => Ok(secret),
        }
    }

    /// The login at a registry's host, if the client has one.
    ///
    /// # Errors
    /// If the client cannot read it.
    pub async fn login(&self, host: &str) -> Result<Option<Login>, Error> {
        let found = self.ask::<Credentials>("moby.filesync.v1.Auth/Credentials", host).await?;
        let found = found.filter(|found| !found.secret.is_empty());
        Ok(found.map(|Credentials { username, secret }| Login { username, secret }))
    }

    /// Whether the client offers the SSH agent with this id. It answers with an error if it does not.
    pub async fn has_ssh_agent(&self, id: &str) -> bool {
        matches!(self.ask::<Name>("moby.sshforward.v1.SSH/CheckAgent", id).await, Ok(Some(_)))
    }

    /// Starts the upload with this name.
    ///
    /// # Errors
    /// If the client has no such upload.
    pub async fn upload(&self, name: &str) -> Result<Upload, Error> {
        let path = HeaderValue::try_from(format!("/{name}"));
        let path = path.map_err(|_| Error::Invalid(format!("invalid upload {name:?}")))?;
        let mut headers = HeaderMap::new();
        headers.insert("urlpath", path);
        let body = grpc::outgoing(stream::empty::<Data>());
        Ok(Upload(in_time(self.call("moby.upload.v1.Upload/Pull", headers, body)).await??))
    }
}

impl Session {
    /// Whether the client allows every source. buildx offers to check sources even if it has no policy,
    /// and only then allows a request that names none.
    pub(crate) async fn allows_all_sources(&self) -> bool {
        let method = "moby.buildkit.v1.sourcepolicy.policysession.PolicyVerifier/CheckPolicy";
        let answer = self.ask::<PolicyResponse>(method, "").await;
        matches!(answer, Ok(Some(PolicyResponse { decision: Some(Decision::ALLOW) })))
    }

    /// Asks for something by its name. `None` if the client does not have it.
    async fn ask<M: Message + Default + 'static>(
        &self,
        method: &str,
        name: &str,
    ) -> Result<Option<M>, Error> {
        let body = grpc::outgoing(stream::iter([Name { name: name.to_owned() }]));
        let answer =
            async { self.call::<M>(method, HeaderMap::new(), body).await?.message().await };
        match in_time(answer).await? {
            Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => {
                Ok(None)
            }
            answer => Ok(answer?),
        }
    }

    pub(crate) async fn call<M: Message + Default + 'static>(
        &self,
        method: &str,
        mut headers: HeaderMap,
        body: Body,
    ) -> Result<Streaming<M>, Status> {
        headers.insert(header::CONTENT_TYPE, grpc::CONTENT_TYPE);
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        let request = Request::post(format!("http://localhost/{method}")).body(body);
        let mut request = request.expect("the names of methods are valid paths");
        *request.headers_mut() = headers;
        let response = self.sender.clone().send_request(request).await;
        grpc::answers(response.map_err(|error| Status::unavailable(shoal_common::chain(&error)))?)
    }
}

impl Upload {
    /// The next bytes, or `None` at the end.
    ///
    /// # Errors
    /// If the client fails, stalls or disconnects.
    #[boxed]
    pub async fn next_bytes(&mut self) -> Result<Option<Bytes>, Error> {
        Ok(in_time(self.0.message()).await??.map(|piece| piece.data.into()))
    }
}
