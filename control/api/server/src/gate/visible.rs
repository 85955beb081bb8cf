//! Leaves the objects of other stacks out of a response.
use super::table::Shown;
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
};
use axum::{
    Json,
    body::{Body, Bytes, to_bytes},
    http::{header, response::Parts},
    response::{IntoResponse, Response},
};
use futures_util::{StreamExt, TryStreamExt, future::ready};
use serde_json::{Value, json};
use shoal_model::{State, access::Permit};
use shoal_roles::{STACK_LABEL, Scope};
use std::{io, sync::Arc};
use tokio_util::{
    codec::{FramedRead, LinesCodec},
    io::StreamReader,
};

/// Longest response that is filtered, and longest line of a stream, bytes. A longer one is an error.
const MAX_BODY: usize = 512 << 20;
const MAX_LINE: usize = 4 << 20;
/// These concern every stack, and name none.
const COMMON_FAULTS: [&str; 2] = ["quorum-lost", "node-down"];

pub(super) async fn read_json(response: Response) -> Result<(Parts, Value), ApiError> {
    let (mut parts, body) = response.into_parts();
    let unreadable = |error: &dyn std::error::Error| ApiError::internal(error.to_string());
    let bytes = to_bytes(body, MAX_BODY).await.map_err(|error| unreadable(&error))?;
    parts.headers.remove(header::CONTENT_LENGTH);
    Ok((parts, serde_json::from_slice(&bytes).map_err(|error| unreadable(&error))?))
}

/// Changes each line of a stream of JSON objects, and leaves out those for which `keep` is false.
pub(super) fn map_lines(
    response: Response,
    keep: impl Fn(&mut Value) -> bool + Send + 'static,
) -> Response {
    let (mut parts, body) = response.into_parts();
    parts.headers.remove(header::CONTENT_LENGTH);
    let reader = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
    let lines = FramedRead::new(reader, LinesCodec::new_with_max_length(MAX_LINE));
    let kept = lines.filter_map(move |line| {
        let shown = |line: String| {
            let mut value = serde_json::from_str(&line).ok()?;
            keep(&mut value).then(|| Bytes::from(format!("{value}\n")))
        };
        ready(line.map(shown).transpose())
    });
    Response::from_parts(parts, Body::from_stream(kept))
}

pub(super) async fn filter(
    ctx: &ApiContext,
    permit: Arc<Permit>,
    shown: Shown,
    response: Response,
) -> Answer {
    match shown {
        Shown::All | Shown::AsItIs => Ok(response),
        Shown::Events | Shown::Flows => {
            let ctx = ctx.clone();
            Ok(map_lines(response, move |line| {
                ctx.read(|state| Sight::new(state, &permit).has_line(shown, line)).unwrap_or(false)
            }))
        }
        _ => {
            let (parts, mut value) = read_json(response).await?;
            ctx.read(|state| Sight::new(state, &permit).filter(shown, &mut value))?;
            Ok((parts, Json(value)).into_response())
        }
    }
}

struct Sight<'a> {
    state: &'a State,
    scope: Scope<'a>,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn retain(list: Option<&mut Value>, keep: impl FnMut(&Value) -> bool) {
    if let Some(Value::Array(items)) = list {
        items.retain(keep);
    }
}

fn values(map: Option<&mut Value>) -> impl Iterator<Item = &mut Value> {
    map.and_then(Value::as_object_mut).into_iter().flat_map(|map| map.values_mut())
}

impl<'a> Sight<'a> {
    fn new(state: &'a State, permit: &'a Permit) -> Sight<'a> {
        Sight { state, scope: Scope::new(state, permit) }
    }

    fn has_service(&self, name: &Value) -> bool {
        self.scope.has_service_named(text(name))
    }

    fn has_network(&self, network: &Value) -> bool {
        self.scope.has(text(&network["Name"]), network["Labels"][STACK_LABEL].as_str())
    }

    /// Calls between two stacks are shown to both.
    fn has_call(&self, pair: &Value) -> bool {
        self.has_service(&pair["Caller"]) || self.has_service(&pair["Service"])
    }

    fn has_line(&self, shown: Shown, line: &Value) -> bool {
        if shown == Shown::Flows {
            let mut ends = ["Source", "Destination", "Backend"].into_iter();
            return line.get("Lost").is_some()
                || ends.any(|end| self.has_service(&line[end]["Service"]));
        }
        let attributes = &line["Actor"]["Attributes"];
        match text(&line["Type"]) {
            "node" => true,
            "service" => self.has_service(&attributes["name"]),
            "container" => self.has_service(&attributes["com.docker.swarm.service.name"]),
            "network" | "secret" | "config" => self.scope.has(text(&attributes["name"]), None),
            _ => false,
        }
    }

    fn has_finding(&self, finding: &Value) -> bool {
        match text(&finding["Object"]).split_once(' ') {
            _ if COMMON_FAULTS.contains(&text(&finding["Fault"])) => true,
            Some(("service" | "route", name)) => self.scope.has_service_named(name),
            Some(("volume", names)) => names.split(", ").all(|name| self.scope.has(name, None)),
            _ => false,
        }
    }

    fn filter(&self, shown: Shown, value: &mut Value) {
        let has_volume = |name: &Value| self.scope.has(text(name), None);
        match shown {
            Shown::Networks => retain(Some(value), |network| {
                self.has_network(network) || self.scope.shares_network(text(&network["Name"]))
            }),
            Shown::OneNetwork if self.has_network(value) => {}
            Shown::OneNetwork => {
                (value["Containers"], value["Services"]) = (json!({}), Value::Null)
            }
            Shown::Containers => retain(Some(value), |container| {
                let task =
                    self.state.tasks.get(text(&container["Labels"]["com.docker.swarm.task.id"]));
                task.is_some_and(|task| self.scope.has_task(task))
            }),
            Shown::Status => retain(value.get_mut("Findings"), |finding| self.has_finding(finding)),
            Shown::Balancers => values(value.get_mut("Balancers")).for_each(|balancer| {
                retain(balancer.get_mut("Services"), |service| self.has_service(&service["Name"]));
            }),
            Shown::Requests => retain(value.get_mut("Pairs"), |pair| self.has_call(pair)),
            Shown::Connections => values(value.get_mut("Nodes"))
                .for_each(|pairs| retain(Some(pairs), |pair| self.has_call(pair))),
            Shown::Copies => retain(value.get_mut("Copies"), |copy| {
                has_volume(&copy["Name"]) || items(&copy["Services"]).any(|it| self.has_service(it))
            }),
            Shown::Volumes => retain(Some(value), |one| items(&one["Volumes"]).all(has_volume)),
            Shown::Backups => {
                let has = |series: &&Value| {
                    let service = text(&series["Name"]).rsplit_once('@').unwrap_or_default().1;
                    self.scope.has_service_named(service)
                };
                *value = json!({ "Series": Vec::from_iter(items(&value["Series"]).filter(has)) });
            }
            Shown::Routes => {
                retain(value.get_mut("Routes"), |route| self.has_service(&route["Origin"]));
                let rules =
                    String::from_iter(items(&value["Routes"]).map(|route| text(&route["Rule"])));
                retain(value.get_mut("Certificates"), |certificate| {
                    items(&certificate["Names"])
                        .any(|name| rules.contains(&format!("`{}`", text(name))))
                });
            }
            Shown::Schedules => retain(Some(value), |job| self.has_service(&job["Service"])),
            Shown::All | Shown::AsItIs | Shown::Events | Shown::Flows => {}
        }
    }
}
