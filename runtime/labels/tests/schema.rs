//! Generates the JSON schema for editors from the table, and checks the manual's copy.
use serde_json::{Map, Value, json};
use shoal_labels::{ALL, Label, Place, Type};
use std::{env, fs, path::Path};

const FILE: &str = "../../docs/reference/labels.schema.json";

/// Removes Markdown's links, whose targets are relative to the manual.
fn without_links(text: &str) -> String {
    let mut parts = text.split("](");
    let first = parts.next().unwrap_or_default();
    let others = parts.map(|part| part.split_once(')').map_or(part, |(_, rest)| rest));
    String::from_iter([first].into_iter().chain(others)).replace('[', "")
}

fn property(row: &Label) -> Value {
    let described =
        format!("{}. Value: {}. Default: {}.", row.effect, row.value.manual(), row.default);
    let variable = json!({"$ref": "#/definitions/variable"});
    let mut schema = match row.value {
        Type::Words(words) => {
            let flags = words.iter().filter_map(|word| word.parse::<bool>().ok()).map(Value::from);
            let values = Vec::from_iter(words.iter().copied().map(Value::from).chain(flags));
            json!({"anyOf": [{"enum": values}, variable]})
        }
        Type::Integer { least, most } => json!({"anyOf": [
            {"type": "integer", "minimum": least, "maximum": most},
            {"type": "string", "pattern": "^[0-9]+$"},
            variable,
        ]}),
        Type::Seconds { .. } | Type::Milliseconds { .. } => {
            json!({"anyOf": [{"$ref": "#/definitions/duration"}, variable]})
        }
        Type::Time(_) | Type::Form(_) => json!({"type": ["string", "number", "boolean"]}),
    };
    schema["description"] = without_links(&described).into();
    schema
}

/// Compose also accepts a list of `NAME=VALUE`, which is not checked.
fn labels(places: &[Place]) -> Value {
    let is_there = |row: &&Label| row.places.iter().any(|place| places.contains(place));
    let rows = ALL.iter().filter(is_there).filter(|row| row.topic != "set");
    let properties = Map::from_iter(rows.map(|row| (row.name.to_owned(), property(row))));
    json!({"properties": properties})
}

fn schema() -> Value {
    let each = |properties: Value| json!({"additionalProperties": {"properties": properties}});
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Shoal's labels in a Compose file",
        "definitions": {
            "variable": {"type": "string", "pattern": "[$]"},
            "duration": {"type": ["string", "integer"], "pattern": "^[0-9.][0-9.a-zA-Z]*$"},
        },
        "properties": {
            "services": each(json!({
                "labels": labels(&[Place::Tasks]),
                "deploy": {"properties": {"labels": labels(&[Place::Service])}},
            })),
            "networks": each(json!({"labels": labels(&[Place::Network])})),
            "volumes": each(json!({"labels": labels(&[Place::Volume])})),
            "secrets": each(json!({"labels": labels(&[Place::Secret])})),
        },
    })
}

#[test]
fn the_schema_for_editors_is_made_from_the_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(FILE);
    if env::var_os("SHOAL_WRITE_DOCS").is_some() {
        fs::write(&path, format!("{:#}\n", schema())).unwrap();
    }
    let stored: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    assert!(stored == schema(), "{FILE} is outdated: run this with SHOAL_WRITE_DOCS=1");
}
