//! A connection to a host's API. Join tokens and unlock keys travel only in its bodies, so they
//! appear in no command line.
use super::login::{Account, Login};
use crate::{Problem, plan::text};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Method, Request, client::conn::http1::SendRequest, header};
use serde_json::Value;
use shoal_common::http1;
use shoal_model::{ERROR_HEADER, ErrorCode, ReceivedError};
use std::error::Error;

/// A larger response fails.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

pub(super) struct Daemon {
    login: Login,
    sender: SendRequest<Full<Bytes>>,
}

pub(super) struct Response {
    /// `None` if the request has succeeded.
    pub(super) error: Option<ErrorCode>,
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
        let (head, body) = response.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES);
        let bytes = body.collect().await?.to_bytes();
        let body = if bytes.is_empty() { Value::Null } else { serde_json::from_slice(&bytes)? };
        let received = ReceivedError {
            status: head.status.as_u16(),
            stated_code: head.headers.get(ERROR_HEADER).and_then(|code| code.to_str().ok()),
            message: text(&body, "/message"),
        };
        let error = if head.status.is_success() { None } else { Some(received.code()) };
        Ok(Response { error, body })
    }

    /// Explains why the connection has failed.
    pub(super) async fn close(self) -> Problem {
        drop(self.sender);
        self.login.wait().await.problem(Problem::DaemonDown)
    }
}
