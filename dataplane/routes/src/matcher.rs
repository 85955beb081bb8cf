//! Finds the router of a request or a connection.
mod as_sent;

use crate::{
    Middleware, Request, RouteTable, Router, TcpTls, clean_host,
    request::{other_readings, routing_path},
    rule::{Host, Protocol, Rule, parent},
};
use std::{collections::HashMap, net::IpAddr};

/// The rules of a table, indexed by entry point and host.
///
/// A request costs as much as the routers of its host and those that name no host. Nothing is
/// allocated for it, unless its path has `%` or `;`, or a rule has to decode its query.
#[derive(Debug, Default)]
pub struct Matcher {
    /// In the order of the table. A router whose rule cannot be read has none, and matches nothing.
    http: Vec<Option<HttpRule>>,
    tcp: Vec<Option<Rule>>,
    /// They are few, so that comparing their names is quicker than hashing one.
    entry_points: Vec<(String, Indexes)>,
}

#[derive(Debug)]
struct HttpRule {
    rule: Rule,
    is_guarded: bool,
    excludes_paths: bool,
}

/// The routers of one entry point: those without TLS, and those with it.
#[derive(Debug, Default)]
struct Indexes {
    http: [Index; 2],
    tcp: [Index; 2],
}

/// Places in the table, each list in ascending order.
#[derive(Debug, Default)]
struct Index {
    named: HashMap<String, Vec<usize>>,
    below: HashMap<String, Vec<usize>>,
    others: Vec<usize>,
}

impl Matcher {
    /// Compiles the rules of a table.
    pub fn new(table: &RouteTable) -> Self {
        let mut matcher = Self::default();
        for (place, router) in table.routers.iter().enumerate() {
            let rule = Rule::parse(&router.rule, Protocol::Http).ok().map(|rule| {
                for name in &router.entry_points {
                    matcher.indexes_mut(name).http[usize::from(router.tls)].add(place, &rule);
                }
                let (is_guarded, excludes_paths) = (is_guarded(router), rule.excludes_paths());
                HttpRule { rule, is_guarded, excludes_paths }
            });
            matcher.http.push(rule);
        }
        for (place, router) in table.tcp_routers.iter().enumerate() {
            let rule = Rule::parse(&router.rule, Protocol::Tcp).ok().inspect(|rule| {
                for name in &router.entry_points {
                    let tls = router.tls != TcpTls::None;
                    matcher.indexes_mut(name).tcp[usize::from(tls)].add(place, rule);
                }
            });
            matcher.tcp.push(rule);
        }
        matcher
    }

    /// The place in [`RouteTable::routers`] of the router that gets a request.
    ///
    /// Servers differ in what they make of `%2F`, `%5C` and `;` in a path. If one of these readings
    /// belongs to a router that guards it, that router gets the request. If the readings have
    /// different guards, or the router's rule excludes one of them, none gets it.
    pub fn http(&self, entry_point: &str, tls: bool, request: &Request<'_>) -> Option<usize> {
        let index = &self.indexes(entry_point)?.http[usize::from(tls)];
        let rule = |place: usize| self.http[place].as_ref();
        let matches = |place: usize, path: &str| {
            rule(place).is_some_and(|own| own.rule.matches(&Request { path, ..*request }))
        };
        let first = |path: &str| index.first(request.host, |place| matches(place, path));
        let usual = first(&routing_path(request.path))?;
        let mut chosen = usual;
        for reading in other_readings(request.path) {
            match first(&reading) {
                Some(other) if other != chosen && rule(other)?.is_guarded => {
                    if rule(chosen)?.is_guarded {
                        return None;
                    }
                    chosen = other;
                }
                Some(other) if other == chosen => {}
                _ if rule(usual)?.excludes_paths && !matches(usual, &reading) => return None,
                _ => {}
            }
        }
        Some(chosen)
    }

    /// The place in [`RouteTable::tcp_routers`] of the router that gets a connection. `None`: it is
    /// one for the routers for HTTP. `sni` is `None` without TLS, and empty for TLS without a name.
    ///
    /// As in Traefik, a router for HTTPS that names the host comes first, then one for TCP that does,
    /// then one for HTTPS that names no host, and ``HostSNI(`*`)`` last.
    pub fn tcp(&self, entry_point: &str, sni: Option<&str>, client: IpAddr) -> Option<usize> {
        let indexes = self.indexes(entry_point)?;
        let name = clean_host(sni.unwrap_or_default());
        let place = indexes.tcp[usize::from(sni.is_some())].first(&name, |place| {
            self.tcp[place].as_ref().is_some_and(|rule| rule.matches_connection(&name, client))
        })?;
        let https = &indexes.http[1];
        let is_https = https.lists(&name).iter().any(|list| !list.is_empty())
            || (!https.others.is_empty() && self.tcp[place].as_ref()?.is_catch_all());
        (sni.is_none() || !is_https).then_some(place)
    }

    /// Whether an entry point has routers for TCP.
    pub fn has_tcp(&self, entry_point: &str) -> bool {
        self.indexes(entry_point).is_some_and(|own| own.tcp.iter().any(|index| !index.is_empty()))
    }

    /// Whether an entry point has routers for TCP and none with TLS. Then [`Self::tcp`] is asked
    /// without waiting for the client's first bytes, so that the server may speak first.
    pub fn is_tcp_only(&self, entry_point: &str) -> bool {
        self.indexes(entry_point).is_some_and(|own| {
            !own.tcp[0].is_empty() && own.tcp[1].is_empty() && own.http[1].is_empty()
        })
    }

    fn indexes(&self, entry_point: &str) -> Option<&Indexes> {
        self.entry_points.iter().find(|(name, _)| name == entry_point).map(|(_, own)| own)
    }

    fn indexes_mut(&mut self, entry_point: &str) -> &mut Indexes {
        let known = self.entry_points.iter().position(|(name, _)| name == entry_point);
        let place = known.unwrap_or_else(|| {
            self.entry_points.push((entry_point.to_owned(), Indexes::default()));
            self.entry_points.len() - 1
        });
        &mut self.entry_points[place].1
    }
}

/// Whether a router keeps some requests from its tasks.
pub(crate) fn is_guarded(router: &Router) -> bool {
    use Middleware::{BasicAuth, ForwardAuth, IpAllowList, RateLimit};
    router.closed.is_some()
        || router.pool.is_none()
        || router.middlewares.iter().any(|(_, step)| {
            matches!(
                step,
                BasicAuth { .. } | ForwardAuth { .. } | IpAllowList { .. } | RateLimit { .. }
            )
        })
}

impl Index {
    fn add(&mut self, place: usize, rule: &Rule) {
        let Some(hosts) = rule.required_hosts() else { return self.others.push(place) };
        for host in hosts {
            let list = match host {
                Host::Named(name) => self.named.entry(name.to_owned()).or_default(),
                Host::Below(name) => self.below.entry(name.to_owned()).or_default(),
            };
            if list.last() != Some(&place) {
                list.push(place);
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.named.is_empty() && self.below.is_empty() && self.others.is_empty()
    }

    /// The routers that name a host: by itself, and by a wildcard.
    fn lists(&self, host: &str) -> [&[usize]; 2] {
        let below = parent(host).and_then(|parent| self.below.get(parent));
        [self.named.get(host), below].map(|list| list.map_or(&[][..], Vec::as_slice))
    }

    fn first(&self, host: &str, matches: impl Fn(usize) -> bool) -> Option<usize> {
        let [named, below] = self.lists(host);
        [named, below, &self.others].into_iter().fold(None, |best, list| {
            let mut earlier = list.iter().copied().take_while(|at| best.is_none_or(|b| *at < b));
            earlier.find(|place| matches(*place)).or(best)
        })
    }
}
