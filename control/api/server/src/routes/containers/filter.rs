//! Filters for lists of containers. Pure.
use crate::{
    convert::containers::{ContainerView, TASK_LABEL, state_word},
    error::ApiError,
    filters::Filters,
};
use chrono::{DateTime, Utc};
use serde_json::{Map, Value};
use shoal_containers::ContainerState;
use std::{collections::BTreeSet, ops::RangeInclusive};

const STATES: [&str; 7] =
    ["created", "running", "paused", "restarting", "removing", "exited", "dead"];
const HEALTH: [&str; 4] = ["none", "starting", "healthy", "unhealthy"];

/// Validated filters, with the images and containers that they name looked up.
pub(super) struct ContainerFilter {
    filters: Filters,
    /// Ids of the containers that `id` names.
    ids: BTreeSet<String>,
    /// Ids of the images that `ancestor` names.
    ancestors: BTreeSet<String>,
    is_task: Option<bool>,
    /// Selects containers created before this: the earliest of those that `before` names.
    before: Option<DateTime<Utc>>,
    /// Selects containers created after this: the latest of those that `since` names.
    since: Option<DateTime<Utc>>,
}

impl ContainerFilter {
    /// Supported keys.
    pub(super) const KEYS: [&str; 15] = [
        "id",
        "name",
        "label",
        "status",
        "ancestor",
        "exited",
        "health",
        "is-task",
        "network",
        "volume",
        "before",
        "since",
        "publish",
        "expose",
        "isolation",
    ];

    /// `ancestors` are the ids of the images that the filter `ancestor` names, `all` all
    /// containers.
    pub(super) fn new(
        filters: Filters,
        ancestors: BTreeSet<String>,
        all: &[ContainerView],
    ) -> Result<ContainerFilter, ApiError> {
        filters.one_of("status", &STATES)?;
        filters.one_of("health", &HEALTH)?;
        let invalid =
            |key: &str, value: &str| ApiError::bad(format!("invalid filter '{key}={value}'"));
        for code in filters.values("exited") {
            code.parse::<i32>().map_err(|_| invalid("exited", code))?;
        }
        for key in ["publish", "expose"] {
            for value in filters.values(key) {
                ports(value).ok_or_else(|| invalid(key, value))?;
            }
        }
        let created = |reference: &str| {
            let name = reference.trim_start_matches('/');
            let named = all.iter().find(|c| c.info.name == name);
            let found = named.or_else(|| all.iter().find(|c| c.info.id.starts_with(reference)));
            let found = found.map(|c| c.info.created);
            found.ok_or_else(|| ApiError::not_found(format!("No such container: {reference}")))
        };
        // As in Docker, a prefix that several ids have selects none of them.
        let only = |prefix: &str| {
            let mut found = all.iter().map(|c| &c.info.id).filter(|id| id.starts_with(prefix));
            found.next().filter(|_| found.next().is_none()).cloned()
        };
        let times = |key| filters.values(key).map(created).collect::<Result<Vec<_>, _>>();
        Ok(ContainerFilter {
            is_task: filters.flag("is-task")?,
            before: times("before")?.into_iter().min(),
            since: times("since")?.into_iter().max(),
            ids: filters.values("id").filter(|id| !id.is_empty()).filter_map(only).collect(),
            ancestors,
            filters,
        })
    }

    /// Whether a filter selects exited containers, which are hidden by default.
    pub(super) fn selects_exited(&self) -> bool {
        self.filters.has("exited")
    }

    pub(super) fn includes(&self, view: &ContainerView) -> bool {
        let (filters, c) = (&self.filters, &view.info);
        let code = match &c.state {
            ContainerState::Exited(e) if !c.restarting && !c.has_never_run() => e.code.to_string(),
            _ => String::new(),
        };
        let is_task = c.spec.request.is_none() && c.labels.contains_key(TASK_LABEL);
        let labels = view.labels();
        let slashed = format!("/{}", c.name);
        let networks = if filters.has("network") { view.networks() } else { Map::new() };
        (!filters.has("id") || self.ids.contains(&c.id))
            && (filters.pattern("name", &c.name) || filters.pattern("name", &slashed))
            && filters.word("status", state_word(c))
            && filters.exact("exited", &code)
            && filters.word("health", c.health.as_ref().map_or("none", |h| h.status.as_str()))
            && filters.any("isolation", |value| ["", "default"].contains(&value))
            && self.is_task.is_none_or(|wanted| wanted == is_task)
            && self.before.is_none_or(|before| c.created < before)
            && self.since.is_none_or(|since| c.created > since)
            && filters.any("ancestor", |v| {
                self.ancestors.contains(&c.image_id) || c.image == v || c.image_id == v
            })
            && filters.any("network", |v| {
                let begins =
                    |n: &Value| n["NetworkID"].as_str().is_some_and(|id| id.starts_with(v));
                networks.iter().any(|(name, network)| name == v || begins(network))
            })
            && filters.any("volume", |v| {
                let names = ["Name", "Source", "Destination"];
                view.mounts().iter().any(|mount| names.iter().any(|name| mount[*name] == v))
            })
            && self.has_port(view)
            && filters.labels("label", |name| labels.get(name).copied())
    }

    /// `publish` and `expose` are alternatives of each other, as in Docker.
    fn has_port(&self, view: &ContainerView) -> bool {
        if !self.filters.has("publish") && !self.filters.has("expose") {
            return true;
        }
        let selected = |key: &str, number: u16, protocol: &str| {
            let mut ranges = self.filters.values(key).filter_map(ports);
            ranges.any(|(range, p)| p == protocol && range.contains(&number))
        };
        view.ports().iter().any(|(port, hosts)| {
            let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
            number.parse().is_ok_and(|number| selected("expose", number, protocol))
                || hosts.iter().any(|host| selected("publish", host.published, protocol))
        })
    }
}

/// `80`, `80/udp`, `8000-8010/tcp`.
fn ports(text: &str) -> Option<(RangeInclusive<u16>, &str)> {
    let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    let range = first.parse().ok()?..=last.parse().ok()?;
    (!range.is_empty() && ["tcp", "udp", "sctp"].contains(&protocol)).then_some((range, protocol))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::containers::tests::of_task;
    use serde_json::json;
    use shoal_containers::{AttachedNetwork, ExitStatus, Health, HealthStatus, MountPoint};

    fn view(name: &str, created: i64) -> ContainerView {
        let network =
            AttachedNetwork { id: "net1".into(), addresses: Vec::new(), aliases: Vec::new() };
        let mount = MountPoint {
            kind: "bind",
            source: "/data".into(),
            destination: "/d".into(),
            ..MountPoint::default()
        };
        let mut view = of_task(name, created);
        view.info.mounts = vec![mount];
        view.info.health = Some(Health { status: HealthStatus::Unhealthy, ..Health::default() });
        view.info.spec.networks = [("app".to_owned(), network)].into();
        view
    }

    #[test]
    fn each_of_docker_s_filters_selects() {
        let all = [view("web", 10), view("web-2", 20)];
        let found = |filters: Value| {
            let filters =
                Filters::parse(Some(&filters.to_string()), &ContainerFilter::KEYS).unwrap();
            let filter =
                ContainerFilter::new(filters, ["sha256:1".to_owned()].into(), &all).unwrap();
            all.iter().filter(|c| filter.includes(c)).count()
        };
        for (key, value, count) in [
            ("name", "^/?web$", 1),
            ("name", "web", 2),
            ("name", "^eb", 0),
            ("id", "web0", 1),
            ("id", "web-20123", 1),
            ("id", "web", 0),
            ("id", "^web0", 0),
            ("health", "unhealthy", 2),
            ("health", "healthy", 0),
            ("is-task", "true", 2),
            ("is-task", "false", 0),
            ("network", "app", 2),
            ("network", "net", 2),
            ("network", "other", 0),
            ("volume", "/data", 2),
            ("volume", "/d", 2),
            ("volume", "/", 0),
            ("before", "web-2", 1),
            ("since", "web", 1),
            ("since", "/web-2", 0),
            ("publish", "8080", 2),
            ("publish", "8000-8100/tcp", 2),
            ("publish", "80", 0),
            ("expose", "53/udp", 2),
            ("expose", "80", 2),
            ("label", "from=image", 2),
            ("ancestor", "web", 2),
            ("status", "running", 2),
            ("status", "paused", 0),
        ] {
            assert_eq!(found(json!({ key: [value] })), count, "{key}={value}");
        }
    }

    #[test]
    fn paused_and_restarting_containers_are_no_others() {
        let mut all = [view("paused", 1), view("restarting", 2), view("gone", 3)];
        all[0].info.paused = true;
        let (code, signal, oom, error, finished_at) = (1, None, false, None, Utc::now());
        let exited = ExitStatus { code, signal, oom, oom_kills: 0, error, finished_at };
        all[1].info.state = ContainerState::Exited(exited.clone());
        all[1].info.restarting = true;
        all[2].info.state = ContainerState::Exited(exited);
        let found = |filters: Value| -> Vec<&str> {
            let filters =
                Filters::parse(Some(&filters.to_string()), &ContainerFilter::KEYS).unwrap();
            let filter = ContainerFilter::new(filters, BTreeSet::new(), &all).unwrap();
            all.iter().filter(|c| filter.includes(c)).map(|c| c.info.name.as_str()).collect()
        };
        assert_eq!(found(json!({ "status": ["running"] })), Vec::<&str>::new());
        assert_eq!(found(json!({ "status": ["paused", "exited"] })), ["paused", "gone"]);
        assert_eq!(found(json!({ "status": ["restarting"] })), ["restarting"]);
        assert_eq!(found(json!({ "exited": ["1"] })), ["gone"]);
    }

    #[test]
    fn values_that_make_no_sense_are_refused_by_name() {
        for (key, value, status) in [
            ("status", "asleep", 400),
            ("health", "good", 400),
            ("exited", "x", 400),
            ("publish", "a", 400),
            ("publish", "9-8", 400),
            ("is-task", "maybe", 400),
            ("since", "missing", 404),
        ] {
            let text = json!({ key: [value] }).to_string();
            let filters = Filters::parse(Some(&text), &ContainerFilter::KEYS).unwrap();
            let refusal = ContainerFilter::new(filters, BTreeSet::new(), &[]).err().unwrap();
            assert_eq!(refusal.status.as_u16(), status, "{key}={value}");
            assert!(refusal.message.contains(value), "{}", refusal.message);
        }
    }
}
