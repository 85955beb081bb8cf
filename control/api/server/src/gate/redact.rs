//! Takes variables, contents and commands out of the responses of the read-only socket. Each field keeps
//! its type, so that clients can still read the response.
use super::{
    table::Shown,
    visible::{map_lines, read_json},
};
use crate::error::Answer;
use axum::{
    Json,
    response::{IntoResponse, Response},
};
use serde_json::Value;
use shoal_model::hooks::HookPoint;

/// Fields that are emptied wherever they are. `Test` is a health check's command, and the options of
/// volumes and log drivers have passwords and tokens.
const HIDDEN: [&str; 8] =
    ["Env", "Data", "Args", "Cmd", "Command", "Entrypoint", "Test", "Options"];
/// The same below a certain field: the output of health checks, and the options of a container's log.
const HIDDEN_BELOW: [(&str, &str); 2] = [("Health", "Log"), ("LogConfig", "Config")];
/// Maps whose keys are the user's. Traefik and Prometheus need the labels.
const USER_MAPS: [&str; 3] = ["Labels", "Attributes", "Networks"];

pub(super) async fn response(shown: Shown, response: Response) -> Answer {
    match shown {
        Shown::AsItIs | Shown::Flows => Ok(response),
        Shown::Events => Ok(map_lines(response, |event| {
            without_command(event);
            true
        })),
        _ => {
            let (parts, mut value) = read_json(response).await?;
            redact("", &mut value);
            Ok((parts, Json(value)).into_response())
        }
    }
}

fn without_command(event: &mut Value) {
    for key in ["Action", "status"] {
        if let Some(Value::String(action)) = event.get_mut(key)
            && action.starts_with("exec_")
        {
            action.truncate(action.find(':').unwrap_or(action.len()));
        }
    }
}

fn redact(parent: &str, value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| redact(parent, item)),
        Value::Object(labels) if USER_MAPS.contains(&parent) => {
            // Hooks have commands and variables.
            for point in HookPoint::ALL {
                labels.remove(point.label());
            }
        }
        Value::Object(fields) => {
            for (key, value) in fields {
                let is_hidden = HIDDEN.contains(&&**key) || HIDDEN_BELOW.contains(&(parent, key));
                match value {
                    Value::Array(items) if is_hidden => items.clear(),
                    Value::Object(fields) if is_hidden => fields.clear(),
                    Value::String(text) if is_hidden => text.clear(),
                    value => redact(key, value),
                }
            }
        }
        _ => {}
    }
}
