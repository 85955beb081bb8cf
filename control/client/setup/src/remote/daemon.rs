//! A connection to a host's API. Join tokens and unlock keys travel only in its bodies, so they
//! appear in no command line.
use super::login::{Account, Login};
use crate::Problem;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Method, Request, client::conn::http1::SendRequest, header};
use serde_json::Value;
use shoal_common::http1;
use std::error::Error;

/// A larger response fails.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

pub(super) struct Daemon {
    login: Login,
    sender: SendRequest<Full<Bytes>>,
}

pub(super) struct Response {
    pub(super) is_success: bool,
    pub(super) body: Value,
}

impl Daemon {
    pub(super) async fn open(account: &Account) -> Result<Daemon, Problem> {
        let script = format!("exec shoal --host {} system dial-stdio", account.host.socket_url());
        let (login, stream) = Login::start(account, &script).await?;
        match http1::open(stream).await {
            Ok(sender) => Ok(Daemon { login, sender }),
            Err(_) => Err(login.wait().await.problem(Problem::DaemonDown)),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Sends a POST request if there is a body, and a GET request otherwise.
    pub(super) async fn send(
        &mut self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, Box<dyn Error + Send + Sync>> {
        let request = Request::builder()
            .method(if body.is_some() { Method::POST } else { Method::GET })
            .uri(path)
            .header(header::HOST, "docker")
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body.map(Value::to_string).unwrap_or_default())))?;
        self.sender.ready().await?;
        let response = self.sender.send_request(request).await?;
        let is_success = response.status().is_success();
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES);
        let bytes = body.collect().await?.to_bytes();
        let body = if bytes.is_empty() { Value::Null } else { serde_json::from_slice(&bytes)? };
        Ok(Response { is_success, body })
    }

    /// Explains why the connection has failed.
    pub(super) async fn close(self) -> Problem {
        drop(self.sender);
        self.login.wait().await.problem(Problem::DaemonDown)
    }
}
