//! Ids of configs and secrets in specifications. The API wants both name and id of each, and the ids
//! differ between clusters.

use crate::{
    client::Client,
    error::CliResult,
    text::{at, list},
};
use serde_json::Value;
use std::collections::BTreeMap;

/// Kind, field of a service, and fields of a reference: name and id.
const KINDS: [(&str, &str, &str, &str); 2] = [
    ("config", "Configs", "ConfigName", "ConfigID"),
    ("secret", "Secrets", "SecretName", "SecretID"),
];

/// Ids by kind and name.
pub(crate) type FileIds = BTreeMap<(&'static str, String), String>;

/// Reads the ids of all configs and secrets of a cluster.
pub(crate) async fn read(client: &Client) -> CliResult<FileIds> {
    let mut ids = FileIds::new();
    for (kind, ..) in KINDS {
        let all: Vec<Value> = client.get(&format!("/{kind}s")).await?;
        let named = all
            .iter()
            .map(|one| ((kind, at(one, "/Spec/Name").to_owned()), at(one, "/ID").to_owned()));
        ids.extend(named);
    }
    Ok(ids)
}

/// Gives the references of a specification the ids for their names. Other ids stay.
pub(crate) fn set(mut spec: Value, ids: &FileIds) -> Value {
    for (kind, field, name, id) in KINDS {
        for reference in references(&mut spec, field) {
            let name = reference[name].as_str().unwrap_or_default().to_owned();
            if let Some(found) = ids.get(&(kind, name)) {
                reference[id] = found.as_str().into();
            }
        }
    }
    spec
}

/// The ids to which a specification refers.
pub(crate) fn of(spec: &Value) -> impl Iterator<Item = &str> {
    KINDS.into_iter().flat_map(|(_, field, _, id)| {
        let references = list(spec, &format!("/TaskTemplate/ContainerSpec/{field}"));
        references.iter().filter_map(move |reference| reference[id].as_str())
    })
}

fn references<'a>(spec: &'a mut Value, field: &str) -> &'a mut [Value] {
    let all = spec.pointer_mut(&format!("/TaskTemplate/ContainerSpec/{field}"));
    all.and_then(Value::as_array_mut).map(Vec::as_mut_slice).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn references_get_ids_of_their_own_kind() {
        let container = json!({
            "Configs": [{ "ConfigName": "a", "ConfigID": "old" }],
            "Secrets": [{ "SecretName": "a" }, { "SecretName": "b", "SecretID": "old" }],
        });
        let id = |field, name: &str, id: &str| ((field, name.to_owned()), id.to_owned());
        let ids = [id("config", "a", "1"), id("secret", "a", "2")].into();
        let spec = set(json!({ "TaskTemplate": { "ContainerSpec": container } }), &ids);
        let expected = json!({
            "Configs": [{ "ConfigName": "a", "ConfigID": "1" }],
            "Secrets": [
                { "SecretName": "a", "SecretID": "2" },
                { "SecretName": "b", "SecretID": "old" },
            ],
        });
        assert_eq!(spec["TaskTemplate"]["ContainerSpec"], expected);
    }
}
