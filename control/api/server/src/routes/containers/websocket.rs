//! Attaches clients over a web socket, for pages in browsers. Messages contain plain bytes: output
//! and error output are not distinguished.
use super::attach::{Attached, Streams};
use crate::{
    api_version::ApiVersion,
    browser,
    context::ApiContext,
    error::{Answer, ApiError},
    params::Params,
    server::ClientConnection,
};
use axum::{
    Extension,
    body::Bytes,
    extract::{
        Path, State,
        ws::{Message, WebSocket, WebSocketUpgrade, rejection::WebSocketUpgradeRejection},
    },
    http::{HeaderMap, StatusCode},
};
use futures_util::{SinkExt, StreamExt};
use std::{future::ready, io, pin::pin};
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

/// First API version in which the client says which streams it wants.
const HAS_STREAMS: ApiVersion = ApiVersion(1, 42);
/// Maximum message of a client, bytes. People type, and paste.
const MAX_MESSAGE: usize = 1 << 20;

pub(super) async fn attach(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    client: Option<Extension<ClientConnection>>,
    Path(id): Path<String>,
    params: Params,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    headers: HeaderMap,
) -> Answer {
    // Browsers let every page open web sockets to every host, this one included.
    if browser::is_foreign(&headers, browser::host(&headers)) {
        let text = "pages of other sites may not attach to containers";
        return Err(ApiError::new(StatusCode::FORBIDDEN, text));
    }
    ctx.runtime.inspect(&id)?;
    let upgrade = upgrade.map_err(|refusal| ApiError::bad(refusal.body_text()))?;
    let wanted = |key: &str| version < HAS_STREAMS || params.flag(key);
    let [stdin, stdout, stderr] = ["stdin", "stdout", "stderr"].map(wanted);
    let streams = Streams { stdin, stdout, stderr };
    let client = client.map(|Extension(client)| client);
    let attached = Attached::new(ctx, &id, &params, streams, true, client).await?;
    Ok(upgrade.max_message_size(MAX_MESSAGE).on_upgrade(|socket| run(attached, socket)))
}

async fn run(attached: Attached, socket: WebSocket) {
    let (sink, messages) = socket.split();
    let received = messages.filter_map(|message| {
        ready(match message {
            Ok(Message::Binary(bytes)) => Some(Ok(bytes)),
            Ok(Message::Text(text)) => Some(Ok(Bytes::from(text))),
            // The library answers pings. After a `Close` there are no more messages.
            Ok(_) => None,
            Err(e) => Some(Err(io::Error::other(e))),
        })
    });
    let sent = sink.sink_map_err(io::Error::other);
    let sent = sent.with(|bytes: Bytes| ready(Ok::<_, io::Error>(Message::Binary(bytes))));
    let mut from = pin!(StreamReader::new(received));
    let mut to = pin!(SinkWriter::new(CopyToBytes::new(sent)));
    attached.run(&mut from, &mut to).await;
}
