//! One HTTP request to a receiver.
mod redaction;
#[cfg(test)]
mod tests;

use super::url_of;
use redaction::Secrets;
use reqwest::{Response, Url};
use shoal_alert_decisions::{Chat, Message, Request, request};
use shoal_common::chain;
use shoal_manager::clock;
use shoal_model::alerts::{Receiver, ReceiverKind};
use std::time::Duration;

/// Time for a receiver's response. It is shorter than the timeout of a user's call.
const TIMEOUT: Duration = Duration::from_secs(8);
/// The rest of an error response is not read.
const MAX_BODY_BYTES: usize = 4_096;

/// A request and where it goes. Errors are messages for the user, and never contain the URL.
pub(super) struct Delivery {
    url: Url,
    request: Request,
}

impl Delivery {
    pub(super) fn new(
        name: &str,
        receiver: &Receiver,
        cluster: &str,
        message: &Message,
    ) -> Result<Self, String> {
        let mut url = url_of(receiver)?;
        let chat = match receiver.kind {
            ReceiverKind::Webhook => url.domain().and_then(Chat::at),
            _ => None,
        };
        let request = request((name, receiver.kind), chat, cluster, message, clock::now());
        if !url.path().ends_with(request.path) {
            url.set_path(&format!("{}{}", url.path().trim_end_matches('/'), request.path));
        }
        if let Some(chat) = chat {
            select_endpoint(&mut url, chat);
        }
        Ok(Self { url, request })
    }

    pub(super) async fn send(self) -> Result<(), String> {
        let Self { url, request } = self;
        let failed = |error: reqwest::Error| chain(&error.without_url());
        let client =
            shoal_proxy_certificates::web_client(&url.origin().ascii_serialization(), None)?;
        let mut builder = match request.body {
            Some(body) => client.post(url.clone()).body(body),
            None => client.get(url.clone()),
        };
        for (name, value) in request.headers {
            builder = builder.header(name, value.as_bytes());
        }
        let built = builder.timeout(TIMEOUT).build().map_err(failed)?;
        let secrets = Secrets::new(&url, built.headers());
        let response = client.execute(built).await.map_err(failed)?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let excerpt = secrets.excerpt(&start_of_body(response).await);
        let separator = if excerpt.is_empty() { "" } else { ": " };
        Err(format!("it responds with {status}{separator}{excerpt}"))
    }
}

/// Makes the URL fit the body, even if you copied it from another program's settings.
fn select_endpoint(url: &mut Url, chat: Chat) {
    let path = url.path().trim_matches('/').to_owned();
    match chat {
        Chat::Discord => {
            url.set_path(path.trim_end_matches("/slack"));
            // Without `wait`, Discord reports success before it has saved the message.
            remove_parameters(url, &["wait"]);
            url.query_pairs_mut().append_pair("wait", "true");
        }
        Chat::Telegram => {
            let bot = path.split('/').next().unwrap_or_default();
            url.set_path(&format!("{bot}/sendMessage"));
            remove_parameters(url, &["parse_mode", "text"]);
        }
        Chat::Google | Chat::Teams => {}
    }
}

fn remove_parameters(url: &mut Url, names: &[&str]) {
    let pairs = url.query_pairs().into_owned();
    let kept: Vec<_> = pairs.filter(|(name, _)| !names.contains(&name.as_str())).collect();
    url.query_pairs_mut().clear().extend_pairs(kept);
}

async fn start_of_body(mut response: Response) -> Vec<u8> {
    let mut body = Vec::new();
    while body.len() < MAX_BODY_BYTES {
        match response.chunk().await {
            Ok(Some(chunk)) => body.extend_from_slice(&chunk),
            Ok(None) => return body,
            Err(_) => break,
        }
    }
    body.truncate(MAX_BODY_BYTES);
    // The last word may be the start of a secret, and too short to be recognised.
    let end = body.iter().rposition(|byte| !byte.is_ascii_alphanumeric());
    body.truncate(end.unwrap_or(0));
    body
}
