//! The stream of events.
use super::methods::get;
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    events::{Event, EventFilter, Notice, now},
    params::Params,
    stream::time_param,
};
use axum::{
    Router,
    body::{Body, Bytes},
    extract::State,
    http::{StatusCode, header},
    response::IntoResponse,
};
use futures_util::{StreamExt, stream};
use shoal_model::Timestamp;
use std::{future::pending, io};
use tokio::{
    sync::broadcast::{Receiver, error::RecvError},
    time::{Instant, sleep_until},
};

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route("/events", get(events))
}

async fn events(State(ctx): State<ApiContext>, params: Params) -> Answer {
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
    let (kept, receiver) = ctx.events.subscribe();
    let now = now();
    let asked_for_past = since.is_some() || until.is_some();
    let past = kept.into_iter().filter(|event| asked_for_past && filter.includes_past(event));
    let past: Vec<_> = past.collect();
    let past = stream::iter(past).map(|event| Ok::<_, io::Error>(line(&event)));
    let left = until.map(|until| until.since(now)).map(|left| Instant::now() + left);
    let body = match until.is_some_and(|until: Timestamp| until < now) {
        true => Body::from_stream(past),
        false => Body::from_stream(past.chain(live(receiver, filter, left))),
    };
    Ok((StatusCode::OK, [(header::CONTENT_TYPE, "application/json")], body).into_response())
}

fn line(event: &Event) -> Bytes {
    Bytes::from(format!("{}\n", event.json()))
}

/// Streams events from now on, up to the time `until` if it is set. If the client reads too slowly,
/// or wants events of a cluster that this node does not manage any more, the stream ends with an
/// error, so that the client knows that it misses events.
fn live(
    receiver: Receiver<Notice>,
    filter: EventFilter,
    until: Option<Instant>,
) -> impl stream::Stream<Item = io::Result<Bytes>> + Send {
    stream::unfold(Some((receiver, filter)), move |open| async move {
        let (mut receiver, filter) = open?;
        loop {
            let deadline = async {
                match until {
                    Some(until) => sleep_until(until).await,
                    None => pending().await,
                }
            };
            let received = tokio::select! {
                received = receiver.recv() => received,
                () = deadline => return None,
            };
            match received {
                Ok(Notice::Event(event)) if filter.includes(&event) => {
                    return Some((Ok(line(&event)), Some((receiver, filter))));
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
