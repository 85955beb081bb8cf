//! Events, their JSON, and filters on them.
use crate::{daemon::DaemonSettings, error::ApiError, filters::Filters};
use serde_json::{Value, json};
use shoal_images::Reference;
use shoal_model::Timestamp;
use std::collections::BTreeMap;

/// Where an event is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// On this node.
    Local,
    /// In the cluster.
    Swarm,
}

impl Scope {
    fn as_str(self) -> &'static str {
        match self {
            Scope::Local => "local",
            Scope::Swarm => "swarm",
        }
    }
}

/// What happened to an object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Event {
    /// Docker's name for the kind of object: `container`, `service`.
    pub(super) kind: &'static str,
    /// Docker's word, sometimes with more after a colon: `start`, `health_status: healthy`.
    pub(super) action: String,
    pub(super) id: String,
    /// With the object's name.
    pub(super) attributes: BTreeMap<String, String>,
    /// Labels that are not attributes: for filters, not in the JSON.
    pub(super) labels: BTreeMap<String, String>,
    pub(super) scope: Scope,
    pub(super) time: Timestamp,
}

impl Event {
    /// The end of a prune, which freed so many bytes.
    pub(crate) fn pruned(kind: &'static str, bytes: u64) -> Event {
        Event {
            kind,
            action: "prune".to_owned(),
            id: String::new(),
            attributes: BTreeMap::from([("reclaimed".to_owned(), bytes.to_string())]),
            labels: BTreeMap::new(),
            scope: Scope::Local,
            time: super::now(),
        }
    }

    /// The daemon has read its configuration again.
    pub(crate) fn reloaded(id: &str, hostname: &str, settings: &DaemonSettings) -> Event {
        let labels: Vec<_> = settings.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
        let attributes = [
            ("name", hostname.to_owned()),
            ("debug", settings.debug.to_string()),
            ("labels", json!(labels).to_string()),
        ];
        Event {
            kind: "daemon",
            action: "reload".to_owned(),
            id: id.to_owned(),
            attributes: attributes.map(|(key, value)| (key.to_owned(), value)).into(),
            labels: BTreeMap::new(),
            scope: Scope::Local,
            time: super::now(),
        }
    }

    /// The event in Docker's form. Events of containers and images repeat some fields under the
    /// names that they had before API 1.22.
    pub(crate) fn json(&self) -> Value {
        let mut out = json!({
            "Type": self.kind,
            "Action": self.action,
            "Actor": { "ID": self.id, "Attributes": self.attributes },
            "scope": self.scope.as_str(),
            "time": self.time.0.div_euclid(1_000_000_000),
            "timeNano": self.time.0,
        });
        if ["container", "image"].contains(&self.kind) {
            out["status"] = self.action.as_str().into();
            out["id"] = self.id.as_str().into();
        }
        if self.kind == "container" {
            out["from"] = self.attribute("image").into();
        }
        out
    }

    fn attribute(&self, key: &str) -> &str {
        self.attributes.get(key).map(String::as_str).unwrap_or_default()
    }

    fn label(&self, key: &str) -> Option<&str> {
        self.attributes.get(key).or_else(|| self.labels.get(key)).map(String::as_str)
    }

    /// Whether this is an event of an image, or of a container that was made from it. An image may
    /// be named without its tag.
    fn is_of_image(&self, wanted: &str) -> bool {
        let name = match self.kind {
            "image" => self.attribute("name"),
            "container" => self.attribute("image"),
            _ => return false,
        };
        let repository =
            |name: &str| Some(Reference::parse(name).ok()?.familiar_repository().to_owned());
        [self.id.as_str(), name]
            .into_iter()
            .any(|name| name == wanted || repository(name).is_some_and(|name| name == wanted))
    }
}

/// Filters that name an object of this kind.
const OBJECTS: [&str; 9] =
    ["container", "volume", "network", "daemon", "plugin", "node", "service", "secret", "config"];

/// Kinds of objects in the cluster's state.
const OF_CLUSTER: [&str; 5] = ["network", "node", "service", "secret", "config"];

/// Selects events by kind, action, object, label and time.
#[derive(Clone, Debug)]
pub(crate) struct EventFilter {
    filters: Filters,
    since: Option<Timestamp>,
    until: Option<Timestamp>,
}

impl EventFilter {
    /// Parses the filters.
    pub(crate) fn new(
        filters: Option<&str>,
        since: Option<Timestamp>,
        until: Option<Timestamp>,
    ) -> Result<EventFilter, ApiError> {
        let known = [&["type", "event", "scope", "label", "image"][..], &OBJECTS[..]].concat();
        Ok(EventFilter { filters: Filters::parse(filters, &known)?, since, until })
    }

    /// Whether events of the cluster may match.
    pub(crate) fn includes_cluster(&self) -> bool {
        self.filters.exact("scope", Scope::Swarm.as_str())
            && self.filters.any("type", |kind| OF_CLUSTER.contains(&kind))
    }

    /// Whether events of a node's own objects may match. Both nodes and the cluster have networks.
    pub(crate) fn includes_local(&self) -> bool {
        self.filters.exact("scope", Scope::Local.as_str())
            && self.filters.any("type", |kind| kind == "network" || !OF_CLUSTER.contains(&kind))
    }

    /// Whether a past event matches, by its time, too.
    pub(crate) fn includes_past(&self, event: &Event) -> bool {
        self.since.is_none_or(|since| event.time >= since)
            && self.until.is_none_or(|until| event.time <= until)
            && self.includes(event)
    }

    /// Whether an event matches that has just been published. Its time does not matter: it may be
    /// that of another node, whose clock differs. Names and ids are compared by prefix, as in Docker.
    pub(crate) fn includes(&self, event: &Event) -> bool {
        let f = &self.filters;
        let named = |kind: &str, value: &str| {
            event.kind == kind
                && (event.id.starts_with(value) || event.attribute("name").starts_with(value))
        };
        let word = event.action.split(':').next().unwrap_or_default();
        f.exact("type", event.kind)
            && f.any("event", |action| event.action == action || word == action)
            && f.exact("scope", event.scope.as_str())
            && OBJECTS.iter().all(|kind| f.any(kind, |value| named(kind, value)))
            && f.any("image", |image| event.is_of_image(image))
            && f.labels("label", |key| event.label(key))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A creation in the cluster.
    pub(in crate::events) fn created(kind: &'static str, id: &str, time: i64) -> Event {
        Event {
            kind,
            action: "create".to_owned(),
            id: id.to_owned(),
            attributes: BTreeMap::from([("name".to_owned(), format!("name-of-{id}"))]),
            labels: BTreeMap::new(),
            scope: Scope::Swarm,
            time: Timestamp(time),
        }
    }

    fn parsed(filters: Value) -> Result<EventFilter, ApiError> {
        EventFilter::new(Some(&filters.to_string()), None, None)
    }

    fn service() -> Event {
        let mut event = created("service", "abc", 1_700_000_000_000_000_005);
        event.labels.insert("team".to_owned(), "a".to_owned());
        event.attributes.insert("replicas.new".to_owned(), "3".to_owned());
        event
    }

    fn container() -> Event {
        let attributes = [("name", "web"), ("image", "me/app:1"), ("tier", "front")];
        Event {
            action: "exec_start: sh -c true".to_owned(),
            attributes: attributes.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
            scope: Scope::Local,
            ..created("container", "c0ffee", 5)
        }
    }

    #[test]
    fn an_event_has_docker_s_form() {
        let expected = json!({
            "Type": "service",
            "Action": "create",
            "Actor": { "ID": "abc", "Attributes": { "name": "name-of-abc", "replicas.new": "3" } },
            "scope": "swarm",
            "time": 1_700_000_000,
            "timeNano": 1_700_000_000_000_000_005_i64,
        });
        assert_eq!(service().json(), expected);
        let json = container().json();
        assert_eq!((&json["id"], &json["from"]), (&json!("c0ffee"), &json!("me/app:1")));
        assert_eq!(json["status"], json["Action"]);
    }

    #[test]
    fn a_reload_is_an_event_of_the_daemon() {
        let labels = BTreeMap::from([("rack".to_owned(), "r1".to_owned())]);
        let settings = DaemonSettings { labels, debug: true };
        let event = Event::reloaded("e1", "alpha", &settings);
        let attributes = json!({ "name": "alpha", "debug": "true", "labels": "[\"rack=r1\"]" });
        assert_eq!(event.json()["Actor"], json!({ "ID": "e1", "Attributes": attributes }));
        let filter = parsed(json!({ "type": ["daemon"], "daemon": ["alpha"] })).unwrap();
        assert!(filter.includes_local() && filter.includes(&event));
    }

    #[test]
    fn filters_choose_by_kind_action_name_and_label() {
        let table = [
            (json!({}), true, true),
            (json!({ "type": ["service"] }), true, false),
            (json!({ "type": ["container", "service"] }), true, true),
            (json!({ "type": ["builder"] }), false, false),
            (json!({ "event": ["create"] }), true, false),
            (json!({ "event": ["exec_start"] }), false, true),
            (json!({ "event": ["exec_start: sh -c true", "create"] }), true, true),
            (json!({ "event": ["exec"] }), false, false),
            (json!({ "scope": ["swarm"] }), true, false),
            (json!({ "scope": ["swarm", "local"] }), true, true),
            (json!({ "service": ["name-of"] }), true, false),
            (json!({ "service": ["other", "ab"] }), true, false),
            (json!({ "service": ["bc"] }), false, false),
            (json!({ "container": ["c0ff"] }), false, true),
            (json!({ "container": ["web"], "image": ["me/app"] }), false, true),
            (json!({ "image": ["me/app:1"] }), false, true),
            (json!({ "image": ["me/app:2"] }), false, false),
            (json!({ "daemon": ["alpha"] }), false, false),
            (json!({ "label": ["team"] }), true, false),
            (json!({ "label": ["team=a", "name=name-of-abc", "replicas.new=3"] }), true, false),
            (json!({ "label": ["tier=front"] }), false, true),
            (json!({ "label": ["team=a", "none"] }), false, false),
        ];
        for (filters, of_service, of_container) in table {
            let filter = parsed(filters.clone()).unwrap();
            assert_eq!(filter.includes(&service()), of_service, "{filters}");
            assert_eq!(filter.includes(&container()), of_container, "{filters}");
        }
        assert_eq!(parsed(json!({ "colour": ["red"] })).unwrap_err().status, 400);
    }

    #[test]
    fn a_filter_tells_whether_it_selects_events_of_the_cluster_and_of_nodes() {
        for (filters, cluster, local) in [
            (json!({}), true, true),
            (json!({ "scope": ["local", "swarm"], "type": ["container", "node"] }), true, true),
            (json!({ "scope": ["local"] }), false, true),
            (json!({ "scope": ["swarm"] }), true, false),
            (json!({ "type": ["network"] }), true, true),
            (json!({ "type": ["service"] }), true, false),
            (
                json!({ "type": ["container"], "label": ["com.docker.compose.project=a"] }),
                false,
                true,
            ),
        ] {
            let filter = parsed(filters.clone()).unwrap();
            let found = (filter.includes_cluster(), filter.includes_local());
            assert_eq!(found, (cluster, local), "{filters}");
        }
    }

    #[test]
    fn since_and_until_include_their_own_moment() {
        let at = |offset: i64| Some(Timestamp(service().time.0 + offset));
        let table = [
            (None, None, true),
            (at(0), at(0), true),
            (at(1), None, false),
            (None, at(-1), false),
            (at(-1), at(1), true),
        ];
        for (since, until, expected) in table {
            let filter = EventFilter::new(None, since, until).unwrap();
            assert_eq!(filter.includes_past(&service()), expected, "{since:?} {until:?}");
            assert!(filter.includes(&service()), "one that has just happened");
        }
    }
}
