//! The stream of events.
use super::methods::get;
use crate::{
    api_version::{ApiVersion, DOCKER_29},
    context::ApiContext,
    error::{Answer, ApiError},
    events::{Event, EventFilter, Events, Notice, now},
    params::Params,
    stream::time_param,
};
use axum::{
    Extension, Router,
    body::{Body, Bytes},
    extract::State,
    http::{HeaderMap, StatusCode, header},
    response::IntoResponse,
};
use futures_util::{StreamExt, stream};
use shoal_model::Timestamp;
use std::{future::pending, io};
use tokio::{
    sync::broadcast::{
        Receiver,
        error::{RecvError, TryRecvError},
    },
    time::{Instant, sleep_until},
};

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route("/events", get(events))
}

async fn events(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    headers: HeaderMap,
    params: Params,
) -> Answer {
    let format = Format::negotiate(version, &headers);
    let (since, until) = (time_param(&params, "since")?, time_param(&params, "until")?);
    if let (Some(after), Some(before)) = (since, until)
        && before < after
    {
        let text = |key| params.get(key).unwrap_or_default();
        return Err(ApiError::bad(format!(
            "`since` time ({}) cannot be after `until` time ({})",
            text("since"),
            text("until"),
        )));
    }
    let filter = EventFilter::new(params.get("filters"), since, until)?;
    let now = now();
    let left = until.map(|until| until.since(now)).map(|left| Instant::now() + left);
    let asked_for_past = since.is_some() || until.is_some();
    if asked_for_past {
        ctx.events.catch_up().await;
    }
    let (kept, receiver) = ctx.events.subscribe();
    let past = kept.into_iter().filter(|event| asked_for_past && filter.includes_past(event));
    let past: Vec<_> = past.collect();
    let past = stream::iter(past).map(move |event| Ok::<_, io::Error>(format.line(&event)));
    let body = match until.is_some_and(|until: Timestamp| until < now) {
        true => Body::from_stream(past),
        false => Body::from_stream(past.chain(live(ctx.events, receiver, filter, left, format))),
    };
    Ok((StatusCode::OK, [(header::CONTENT_TYPE, format.content_type)], body).into_response())
}

/// How events are separated.
#[derive(Clone, Copy)]
struct Format {
    content_type: &'static str,
    /// What comes before each event.
    separator: &'static str,
}

impl Format {
    const PLAIN: Format = Format { content_type: "application/json", separator: "" };
    const OFFERED: [Format; 3] = [
        Format { content_type: "application/x-ndjson", separator: "" },
        Format { content_type: "application/jsonl", separator: "" },
        // RFC 7464.
        Format { content_type: "application/json-seq", separator: "\u{1e}" },
    ];

    /// The first of the offered formats that the client lists.
    fn negotiate(version: ApiVersion, headers: &HeaderMap) -> Format {
        if version < DOCKER_29 {
            return Format::PLAIN;
        }
        let lists = headers.get_all(header::ACCEPT).iter().filter_map(|list| list.to_str().ok());
        let mut accepted =
            lists.flat_map(|list| list.split(',')).filter_map(|entry| entry.split(';').next());
        let offered = |name: &str| {
            Format::OFFERED.into_iter().find(|format| format.content_type == name.trim())
        };
        accepted.find_map(offered).unwrap_or(Format::PLAIN)
    }

    fn line(self, event: &Event) -> Bytes {
        Bytes::from(format!("{}{}\n", self.separator, event.json()))
    }
}

/// Streams events from now on, up to the time `until` if it is set. If the client reads too slowly,
/// or wants events of a cluster that this node does not manage any more, the stream ends with an
/// error, so that the client knows that it misses events.
fn live(
    events: Events,
    receiver: Receiver<Notice>,
    filter: EventFilter,
    until: Option<Instant>,
    format: Format,
) -> impl stream::Stream<Item = io::Result<Bytes>> + Send {
    stream::unfold(Some((events, receiver, filter)), move |open| async move {
        let (events, mut receiver, filter) = open?;
        loop {
            let deadline = async {
                match until {
                    Some(until) => sleep_until(until).await,
                    None => pending().await,
                }
            };
            let received = tokio::select! {
                received = receiver.recv() => received,
                () = deadline => {
                    events.catch_up().await;
                    return Some((last_lines(&mut receiver, &filter, format), None));
                }
            };
            match received {
                Ok(Notice::Event(event)) if filter.includes(&event) => {
                    return Some((Ok(format.line(&event)), Some((events, receiver, filter))));
                }
                Ok(Notice::Demoted) if filter.includes_cluster() => {
                    let stopped = io::Error::other("this node has stopped being a manager");
                    return Some((Err(stopped), None));
                }
                Ok(_) => {}
                Err(RecvError::Lagged(missed)) => {
                    tracing::warn!(
                        missed,
                        "a client reads events too slowly: its stream is closed"
                    );
                    return Some((Err(io::Error::other("events were missed")), None));
                }
                Err(RecvError::Closed) => return None,
            }
        }
    })
}

/// The events from before the end of a stream that it has not sent yet.
fn last_lines(
    receiver: &mut Receiver<Notice>,
    filter: &EventFilter,
    format: Format,
) -> io::Result<Bytes> {
    let mut lines = Vec::new();
    for _ in 0..receiver.len() {
        match receiver.try_recv() {
            Ok(Notice::Event(event)) if filter.includes_past(&event) => {
                lines.extend_from_slice(&format.line(&event));
            }
            Ok(_) => {}
            Err(TryRecvError::Lagged(_)) => return Err(io::Error::other("events were missed")),
            Err(TryRecvError::Empty | TryRecvError::Closed) => break,
        }
    }
    Ok(lines.into())
}
