//! What one service or config defines, sorted by kind and name, and how labels get there.
use super::fields::{Fields, Value};
use crate::{ServiceLabels, values};
use shoal_labels::TRAEFIK_ENABLE;
use std::collections::{BTreeMap, BTreeSet};

/// What a group of keys defines.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    Router,
    Middleware,
    Pool,
    Transport,
    TcpRouter,
    TcpMiddleware,
    TcpPool,
    TcpTransport,
    TlsOptions,
}

impl Kind {
    /// The kind by the two words before its name.
    pub(super) fn of(protocol: &str, group: &str) -> Option<Self> {
        Some(match (&*protocol.to_ascii_lowercase(), &*group.to_ascii_lowercase()) {
            ("http", "routers") => Self::Router,
            ("http", "middlewares") => Self::Middleware,
            ("http", "services") => Self::Pool,
            ("http", "serverstransports") => Self::Transport,
            ("tcp", "routers") => Self::TcpRouter,
            ("tcp", "middlewares") => Self::TcpMiddleware,
            ("tcp", "services") => Self::TcpPool,
            ("tcp", "serverstransports") => Self::TcpTransport,
            ("tls", "options") => Self::TlsOptions,
            _ => return None,
        })
    }
}

/// The definitions of one service or config.
#[derive(Debug, Default)]
pub(super) struct Source<'a> {
    /// Name of the service or config.
    pub origin: &'a str,
    /// `None` for a config.
    pub service: Option<&'a ServiceLabels<'a>>,
    /// Traefik reads the names in one service's labels without regard to case.
    sections: BTreeMap<(Kind, String), Fields>,
    /// A label that may have been meant for any of its routers, and so closes all.
    pub broken: Option<String>,
    /// Rules, or texts around them, that belong to no router which could be read.
    pub stray_rules: Vec<String>,
    /// Problems that close nothing.
    pub notes: Vec<String>,
}

/// Ends the names of what single containers define. Services and configs cannot name those.
pub(super) const OF_CONTAINERS: &str = "@docker";

/// The second words of the labels of Traefik 1.
const VERSION_1: [&str; 6] = ["frontend", "backend", "port", "protocol", "weight", "domain"];

impl<'a> Source<'a> {
    pub(super) fn of_config(name: &'a str) -> Self {
        Self { origin: name, ..Self::default() }
    }

    /// The definitions of a service, with the router and the pool that Traefik adds by itself.
    /// `by_default` is whether it counts without `traefik.enable`, or `None` if it never does.
    pub(super) fn of_service(service: &'a ServiceLabels<'a>, by_default: Option<bool>) -> Self {
        let mut source = Self { origin: service.name, service: Some(service), ..Self::default() };
        let enable = service.label(TRAEFIK_ENABLE).map(values::boolean);
        match (by_default, &enable) {
            (Some(_), Some(Ok(true))) | (Some(true), None) => {}
            (None, _) | (_, None | Some(Ok(false))) => return source,
            (_, Some(Err(cause))) => {
                source.notes.push(format!("{TRAEFIK_ENABLE}: {cause}; the service has no routes"));
                return source;
            }
        }
        let mut labels = service.labels.clone();
        labels.sort_unstable();
        let old: Vec<&str> = labels.iter().filter_map(|(k, value)| source.add(k, value)).collect();
        if let Some(first) = old.first() {
            source
                .notes
                .push(format!("{first} is a label of Traefik 1; such labels have no effect"));
        }
        // As in Traefik, an exposed port is enough for a container's pool.
        let wants_pool =
            source.count(Kind::Router) > 0 || source.sections.is_empty() && enable.is_some();
        let has_port = service.is_container() && !service.target_ports.is_empty();
        if wants_pool && has_port && source.count(Kind::Pool) == 0 && old.is_empty() {
            source.add_pool(Kind::Pool, "http");
        }
        let is_silent = source.sections.is_empty() && source.notes.is_empty();
        if is_silent && source.broken.is_none() && enable.is_some() {
            source.notes.push(format!(
                "{TRAEFIK_ENABLE} is set, but traefik.http.services.NAME.loadbalancer.server.port \
                 is missing; the service has no routes"
            ));
        }
        source.add_defaults();
        source
    }

    /// Sorts a label in. Returns it if it is one of Traefik 1.
    fn add<'l>(&mut self, label: &'l str, value: &str) -> Option<&'l str> {
        let lower = label.to_ascii_lowercase();
        let words: Vec<&str> = lower.strip_prefix("traefik.")?.split('.').collect();
        let unknown = || format!("{label} is not understood");
        match words[..] {
            ["enable"] | ["docker" | "swarm", "network" | "lbswarm"] => {}
            ["udp", ..] => self.note_once("traefik.udp", "the proxy has no UDP; publish the port"),
            ["tls", ..] => self.note_once("traefik.tls", "these labels have no effect"),
            [protocol @ ("http" | "tcp"), group, name, _, ..] if !name.contains('@') => {
                let kind = Kind::of(protocol, group)
                    .filter(|kind| ![Kind::Transport, Kind::TcpTransport].contains(kind));
                let Some(kind) = kind.filter(|_| !name.is_empty()) else {
                    self.broken.get_or_insert_with(unknown);
                    self.stray_rules.extend(lower.ends_with(".rule").then(|| value.to_owned()));
                    return None;
                };
                let end = "traefik...".len() + protocol.len() + group.len() + name.len();
                let fields = self.section(kind, &label[end - name.len()..end], &label[..end]);
                fields.insert(&label[end + 1..], Value::Text(value.to_owned()));
            }
            // A word between the two names a segment.
            [first, ..] | [_, first, ..] if VERSION_1.contains(&first) => return Some(label),
            [first, ..] if first.starts_with("http") || first.starts_with("tcp") => {
                self.broken.get_or_insert_with(unknown);
            }
            [.., "middlewares"] => drop(self.broken.get_or_insert_with(unknown)),
            // Others, such as `traefik.constraint-label`, are the user's own.
            _ if words[0] == "docker"
                || words[0] == "swarm"
                || words
                    .iter()
                    .any(|word| ["routers", "services", "middlewares"].contains(word)) =>
            {
                self.notes.push(format!("{}, and has no effect", unknown()));
            }
            _ => {}
        }
        None
    }

    fn note_once(&mut self, start: &str, what: &str) {
        let note = format!("{start}.*: {what}");
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// Makes the definitions wrong that have one of these labels.
    pub(super) fn refuse(&self, labels: &BTreeSet<&str>, cause: &str) {
        for label in labels.iter().map(|label| label.to_ascii_lowercase()) {
            if let [_, protocol, group, name, key] = Vec::from_iter(label.splitn(5, '.'))[..]
                && let Some(kind) = Kind::of(protocol, group)
                && let Some(fields) = self.sections.get(&(kind, name.to_owned()))
            {
                fields.refuse(key, cause);
            }
        }
    }

    fn usual_name(&self) -> String {
        let name = self.service.map(ServiceLabels::usual_name).unwrap_or_default();
        let words = name.split(|c: char| !c.is_alphanumeric()).filter(|w| !w.is_empty());
        words.collect::<Vec<_>>().join("-")
    }

    fn add_pool(&mut self, kind: Kind, protocol: &str) {
        let name = self.usual_name();
        self.section(kind, &name, &format!("traefik.{protocol}.services.{name}"));
    }

    fn add_defaults(&mut self) {
        let name = self.usual_name();
        if self.count(Kind::Router) == 0 && self.count(Kind::Pool) == 1 {
            self.section(Kind::Router, &name, &format!("traefik.http.routers.{name}"));
        }
        let pairs = [(Kind::Router, Kind::Pool, "http"), (Kind::TcpRouter, Kind::TcpPool, "tcp")];
        for (router, pool, protocol) in pairs {
            let is_needed = self.all(router).any(|fields| fields.text("service").is_none());
            if is_needed && self.count(pool) == 0 {
                self.add_pool(pool, protocol);
            }
        }
        for ((kind, _), fields) in &mut self.sections {
            if *kind == Kind::Router && fields.raw("rule").is_none() {
                fields.insert("rule", Value::Text(format!("Host(`{name}`)")));
            }
        }
    }

    pub(super) fn section(&mut self, kind: Kind, name: &str, prefix: &str) -> &mut Fields {
        let key = if self.service.is_some() { name.to_ascii_lowercase() } else { name.to_owned() };
        self.sections.entry((kind, key)).or_insert_with(|| Fields::new(name, prefix))
    }

    pub(super) fn all(&self, kind: Kind) -> impl Iterator<Item = &Fields> {
        let after = self.sections.range((kind, String::new())..);
        after.take_while(move |((own, _), _)| *own == kind).map(|(_, fields)| fields)
    }

    fn count(&self, kind: Kind) -> usize {
        self.all(kind).count()
    }

    /// The name in the whole cluster of what this source calls `name`.
    pub(super) fn qualified(&self, name: &str) -> String {
        let is_container = self.service.is_some_and(ServiceLabels::is_container);
        match name.split_once('@') {
            None if is_container => format!("{name}{OF_CONTAINERS}"),
            Some(_) if is_container && name.ends_with(OF_CONTAINERS) => name.to_owned(),
            None if self.service.is_none() => format!("{name}@file"),
            _ => without_provider(name).to_owned(),
        }
    }
}

/// What services define has no suffix, whichever of Traefik's two names for them is used.
pub(super) fn without_provider(name: &str) -> &str {
    name.strip_suffix("@swarm").or_else(|| name.strip_suffix("@docker")).unwrap_or(name)
}
