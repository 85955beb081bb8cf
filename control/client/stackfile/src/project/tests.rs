use super::*;
use crate::{convert, select};
use proptest::prelude::*;

/// Merges the first `given` of these files, which are in `/srv`.
fn merged(given: usize, all: &[(&str, &str)]) -> Result<Value, String> {
    let source = |(name, text): &(&str, &str)| Source {
        path: format!("/srv/{name}"),
        text: (*text).to_owned(),
    };
    let all: Vec<Source> = all.iter().map(source).collect();
    let files = |path: &str| {
        let found = all.iter().find(|one| one.path == path).ok_or(ErrorKind::NotFound)?;
        Ok(found.text.clone().into_bytes())
    };
    load(
        &all[..given],
        "/srv",
        &files,
        &|name| (name == "TAG").then(|| "7".to_owned()),
        &mut Unset::new(),
    )
    .map_err(|e| e.to_string())
}

const BASE: &str = "
services:
  web:
    image: web:1
    command: [serve, --debug]
    environment: [A=1, B=1, dns=1]
    ports: ['80:80', '81:81']
    volumes: ['./src:/app', 'data:/data']
    dns: 192.0.2.1
    networks: { front: { aliases: [www] } }
    deploy: { replicas: 1, labels: [a=1] }
  debugger: { image: debugger }
";

#[test]
fn a_later_file_replaces_values_and_adds_to_lists_and_mappings() {
    let later = "
services:
  web:
    image: web:$TAG
    command: [serve]
    environment: { B: two, dns: two }
    ports: [{ target: 80, published: 80, mode: host }, '82:82']
    volumes: [{ source: code, target: /app }]
    dns: [192.0.2.2]
    networks: [front, back]
    deploy: { labels: { b: two } }
";
    let file = merged(3, &[("a.yml", BASE), ("b.yml", later), ("empty.yml", "")]).unwrap();
    let expected = json!({
        "image": "web:7",
        "command": ["serve"],
        "environment": { "A": "1", "B": "two", "dns": "two" },
        "ports": [{ "target": 80, "published": 80, "mode": "host" }, "81:81", "82:82"],
        "volumes": [{ "source": "code", "target": "/app" }, "data:/data"],
        "dns": ["192.0.2.1", "192.0.2.2"],
        "networks": { "front": { "aliases": ["www"] }, "back": null },
        "deploy": { "replicas": 1, "labels": { "a": "1", "b": "two" } },
    });
    assert_eq!(file["services"]["web"], expected);
}

#[test]
fn tags_drop_what_earlier_files_say() {
    let later = "
services:
  debugger: !reset null
  web:
    ports: !override ['443:443']
    volumes: !reset []
    deploy: !override
      replicas: 3
    environment:
      A: !reset
";
    let file = merged(2, &[("a.yml", BASE), ("b.yml", later)]).unwrap();
    let web = &file["services"]["web"];
    assert_eq!((&web["ports"], &web["deploy"]), (&json!(["443:443"]), &json!({ "replicas": 3 })));
    assert_eq!(web["environment"], json!({ "B": "1", "dns": "1" }));
    assert_eq!((web.get("volumes"), file["services"].get("debugger")), (None, None));
}

#[test]
fn other_files_keep_their_directories_and_included_ones_their_variables() {
    let main = "
include: [db/compose.yml]
services:
  web: { extends: { file: lib/base.yml, service: web }, ports: !override ['1:1'] }
  worker: { extends: web, command: work }
";
    let db = "services: { db: { image: '$NAME:$TAG', env_file: e } }\nsecrets: { k: { file: k } }";
    let others = [("lib/base.yml", BASE), ("db/compose.yml", db), ("db/.env", "NAME=pg\nTAG=1")];
    let file = merged(1, &[&[("a.yml", main)], &others[..]].concat()).unwrap();
    let worker = &file["services"]["worker"];
    assert_eq!(worker["volumes"], json!(["/./srv/lib/src:/app", "data:/data"]));
    assert_eq!((&worker["command"], &worker["ports"]), (&json!("work"), &json!(["1:1"])));
    assert_eq!(file["services"]["db"], json!({ "image": "pg:7", "env_file": "/srv/db/e" }));
    assert_eq!(file["secrets"]["k"]["file"], "/srv/db/k");
    assert_eq!(file["services"].get("debugger"), None);
}

#[test]
fn circles_conflicts_and_missing_parts_are_named() {
    for (text, expected) in [
        (
            "services: { a: { extends: b }, b: { extends: { file: a.yml, service: a } } }",
            "extends has a cycle: a in /srv/a.yml -> b in /srv/a.yml -> a in /srv/a.yml",
        ),
        ("include: [./x/../a.yml]", "include has a cycle: /srv/a.yml -> /srv/a.yml"),
        ("include: [b.yml]\nservices: { web: {} }", "services.web conflicts with an included"),
        ("include: [none.yml]", "/srv/a.yml: /srv/none.yml: "),
        ("include: [b.yml]\nservices: [web]", "services must be a mapping"),
        ("services: { a: { extends: b } }", "services.a: extends: /srv/a.yml has no service b"),
    ] {
        let refusal = merged(1, &[("a.yml", text), ("b.yml", BASE)]).unwrap_err();
        assert!(refusal.contains(expected), "{text}: {refusal}");
    }
}

#[test]
fn profiles_select_services_with_those_that_they_require() {
    let text = "
services:
  web: { depends_on: { debugger: { required: false } } }
  debugger: { profiles: [debug], depends_on: [tracer] }
  tracer: { profiles: [trace] }
";
    let left_out = |profile: &str| {
        select(&mut merged(1, &[("a.yml", text)]).unwrap(), &[profile.to_owned()])
            .unwrap()
            .join(" ")
    };
    assert_eq!(["", "trace", "debug", "*"].map(left_out), ["debugger tracer", "debugger", "", ""]);
}

/// Any nesting of the words that have a meaning in a service.
fn any_value() -> impl Strategy<Value = Value> {
    let word = "extends|service|a|b|deploy|resources|cpus|ports|volumes|labels|depends_on|env_file|\
                links|volumes_from|security_opt|networks|mode|secrets|build|memswap_limit";
    let leaf = prop_oneof![Just(Value::Null), Just(json!(1)), word.prop_map(Value::from)];
    leaf.prop_recursive(3, 20, 4, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            prop::collection::btree_map(word, inner, 0..4).prop_map(|map| json!(map)),
        ]
    })
}

proptest! {
    #[test]
    fn a_printed_file_is_read_as_the_same(text in "[a$#:'\" \n{0-9.~-]{0,8}|no|null|0o7|1e3") {
        let file = json!({ "services": { "a": { "environment": { "A": text } } } });
        let printed = print(file.clone(), "/srv").unwrap();
        prop_assert_eq!(merged(1, &[("a.yml", &printed)]), Ok(file));
    }

    #[test]
    fn any_services_are_converted_or_refused_by_name(a in any_value(), b in any_value()) {
        let text = |a: &Value, b: &Value| json!({ "services": { "a": a, "b": b } }).to_string();
        let image = json!({ "image": "i" });
        let texts = [text(&a, &b), text(&b, &a), text(&image, &image)];
        let file = merged(3, &texts.each_ref().map(|text| ("a.yml", text.as_str())));
        let stack = file.and_then(|file| {
            convert(&file, "/srv", &|_| Ok(Vec::new()), &|_| None, &|_| None).map_err(|e| e.to_string())
        });
        let refusal = stack.err();
        prop_assert!(refusal.is_none_or(|text| text.contains("services.") || text.contains("cycle")));
    }
}
