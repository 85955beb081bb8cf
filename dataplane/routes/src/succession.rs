//! Where the requests of today's routes would go under another table.
use crate::{
    Matcher, Middleware, Request, RouteTable, Router, Server, TcpRouter, TcpTls,
    rule::{Host, Protocol, Rule},
};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

/// The client of the sample requests (RFC 5737).
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
/// Sample requests for one router. Its further hosts and paths are not tried.
const MAX_SAMPLES: usize = 256;

/// A host and path that leads to services today.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Succession {
    /// The host and path, or the rule if no sample request matches it.
    pub site: String,
    /// The name of the service that defines the route.
    pub origin: String,
    /// The ids of the services behind it today.
    pub services: Vec<String>,
    /// The ids of the services behind it afterwards. `None`: no open route matches.
    pub successors: Option<Vec<String>>,
    /// Whether it gets another list of clients, a password or an authentication server.
    pub has_new_guard: bool,
}

/// Tries each host and path that `before` names on both tables.
pub fn successions(before: &RouteTable, after: &RouteTable) -> BTreeSet<Succession> {
    let tables = Tables { before, after, old: Matcher::new(before), new: Matcher::new(after) };
    let mut all = BTreeSet::new();
    for (place, router) in before.routers.iter().enumerate() {
        for entry in router.entry_points.iter().filter(|_| router.closed.is_none()) {
            all.extend(tables.http(place, router, entry));
        }
    }
    for (place, router) in before.tcp_routers.iter().enumerate() {
        for entry in &router.entry_points {
            all.extend(tables.tcp(place, router, entry));
        }
    }
    all.retain(|succession| !succession.services.is_empty());
    all
}

struct Tables<'a> {
    before: &'a RouteTable,
    after: &'a RouteTable,
    old: Matcher,
    new: Matcher,
}

impl Tables<'_> {
    fn http(&self, place: usize, router: &Router, entry: &String) -> Vec<Succession> {
        let succession = |site: String, next: Option<&Router>| {
            let next = next.filter(|next| next.closed.is_none());
            let is_new = |guard: &Middleware| guards(router).all(|known| known != guard);
            Succession {
                site,
                origin: router.origin.clone(),
                services: services(self.before, router.pool.as_ref()),
                successors: next.map(|next| services(self.after, next.pool.as_ref())),
                has_new_guard: next.into_iter().flat_map(guards).any(is_new),
            }
        };
        let headers = &http::HeaderMap::new();
        let mut found = Vec::new();
        for Sample { host, path } in &samples(&router.rule, Protocol::Http) {
            let request = Request { method: "GET", host, path, query: "", headers, client: CLIENT };
            if self.old.http(entry, router.tls, &request) == Some(place) {
                let next = self.new.http(entry, router.tls, &request);
                let site = format!("{host}{}", path.trim_end_matches('/'));
                found.push(succession(site, next.map(|next| &self.after.routers[next])));
            }
        }
        if found.is_empty() {
            let next = self.after.routers.iter().find(|next| {
                (next.rule == router.rule || next.name == router.name)
                    && next.tls == router.tls
                    && next.entry_points.contains(entry)
            });
            found.push(succession(router.rule.clone(), next));
        }
        found
    }

    fn tcp(&self, place: usize, router: &TcpRouter, entry: &String) -> Vec<Succession> {
        let succession = |site: String, next: Option<&TcpRouter>| {
            let pool = next.and_then(|next| next.pool.as_ref());
            let mut lists = next.into_iter().flat_map(|next| &next.allowed);
            Succession {
                site,
                origin: router.origin.clone(),
                services: services(self.before, router.pool.as_ref()),
                successors: pool.map(|pool| services(self.after, Some(pool))),
                has_new_guard: lists.any(|list| !router.allowed.contains(list)),
            }
        };
        let mut found = Vec::new();
        for Sample { host, .. } in samples(&router.rule, Protocol::Tcp) {
            let name = (router.tls != TcpTls::None).then_some(host.as_str());
            if self.old.tcp(entry, name, CLIENT) == Some(place) {
                let next = self.new.tcp(entry, name, CLIENT);
                let site = format!("{host} at entry point {entry}");
                found.push(succession(site, next.map(|next| &self.after.tcp_routers[next])));
            }
        }
        if found.is_empty() {
            let next = self.after.tcp_routers.iter().find(|next| {
                (next.rule == router.rule || next.name == router.name)
                    && next.entry_points.contains(entry)
            });
            found.push(succession(router.rule.clone(), next));
        }
        found
    }
}

struct Sample {
    host: String,
    path: String,
}

/// An asterisk serves as a label that no other rule names.
fn samples(rule: &str, protocol: Protocol) -> Vec<Sample> {
    let Ok(rule) = Rule::parse(rule, protocol) else { return Vec::new() };
    let named = rule.hosts().map(|host| match host {
        Host::Named(name) => name.to_owned(),
        Host::Below(parent) => format!("*.{parent}"),
    });
    let paths = Vec::from_iter(rule.literal_paths().chain(["/"]));
    let all = named.chain(["*".to_owned()]).flat_map(|host| {
        paths.iter().map(move |path| Sample { host: host.clone(), path: (*path).to_owned() })
    });
    all.take(MAX_SAMPLES).collect()
}

fn guards(router: &Router) -> impl Iterator<Item = &Middleware> {
    use Middleware::{BasicAuth, ForwardAuth, IpAllowList};
    let steps = router.middlewares.iter().map(|(_, step)| step);
    steps.filter(|step| matches!(step, BasicAuth { .. } | ForwardAuth { .. } | IpAllowList { .. }))
}

fn services(table: &RouteTable, pool: Option<&String>) -> Vec<String> {
    let pool = pool.and_then(|name| table.pools.get(name));
    let ids = pool.into_iter().flat_map(|pool| &pool.servers).filter_map(|server| match server {
        Server::Tasks { service, .. } => Some(service.clone()),
        Server::Outside { .. } => None,
    });
    ids.collect()
}
