//! Finds the router of a request or a connection.
mod as_sent;

use crate::{
    Middleware, Request, RouteTable, Router, TcpTls, clean_host,
    guards::Guards,
    request::{other_readings, routing_path},
    rule::{Host, Protocol, Rule, case::folded, parent},
};
use std::{collections::HashMap, net::IpAddr};

/// The rules of a table, indexed by entry point and host.
///
/// A request costs as much as the routers of its host and those that name no host. Nothing is
/// allocated for it, unless its path has `%`, `;` or capitals, or a rule has to decode its query.
#[derive(Debug, Default)]
pub struct Matcher {
    /// In the order of the table. A router whose rule cannot be read has none, and matches nothing.
    http: Vec<Option<HttpRule>>,
    tcp: Vec<Option<Rule>>,
    /// They are few, so that comparing their names is quicker than hashing one.
    entry_points: Vec<(String, Indexes)>,
    /// Whether any rule has a caseless form.
    guards_paths: bool,
}

#[derive(Debug)]
struct HttpRule {
    rule: Rule,
    is_guarded: bool,
    excludes_paths: bool,
    guards: Guards,
    /// The rule for paths in lower case, if it guards or excludes some.
    caseless: Option<Rule>,
    /// The port of its redirection to HTTPS.
    https_port: Option<u16>,
}

impl HttpRule {
    fn new(router: &Router, rule: Rule) -> HttpRule {
        let guards = Guards::of(router);
        let (is_guarded, excludes_paths) = (!guards.is_empty(), rule.excludes_paths());
        let steps = || router.middlewares.iter().map(|(_, step)| step);
        // A router that sends `/Docs` to `/docs` must not get that path, too.
        let only_redirects = steps().any(|step| matches!(step, Middleware::RedirectRegex { .. }))
            && !steps().any(Middleware::is_guard);
        let guards_paths = is_guarded && !only_redirects && rule.tests_paths();
        let caseless = (guards_paths || excludes_paths).then(|| rule.caseless());
        let https_port = steps().find_map(|step| match step {
            Middleware::RedirectScheme { scheme, port, .. } if scheme == "https" => {
                Some(port.unwrap_or(443))
            }
            _ => None,
        });
        HttpRule { rule, is_guarded, excludes_paths, guards, caseless, https_port }
    }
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
                HttpRule::new(router, rule)
            });
            matcher.guards_paths |= rule.as_ref().is_some_and(|own| own.caseless.is_some());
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
    /// Servers differ in what they make of `%2F`, `%5C` and `;` in a path, and some ignore its case.
    /// If one of these readings belongs to a router that guards it, that router gets the request. If
    /// no router has the guards of all readings, or the rule excludes one of them, none gets it.
    pub fn http(&self, entry_point: &str, tls: bool, request: &Request<'_>) -> Option<usize> {
        let index = &self.indexes(entry_point)?.http[usize::from(tls)];
        let rule = |place: usize| self.http[place].as_ref();
        let matches = |place: usize, path: &str| {
            rule(place).is_some_and(|own| own.rule.matches(&Request { path, ..*request }))
        };
        let first = |path: &str| index.first(request.host, |place| matches(place, path));
        let path = routing_path(request.path);
        let usual = first(&path)?;
        let in_any_case = |path: &str, exact: usize| match self.guards_paths {
            true => self.in_any_case(index, &Request { path: &folded(path), ..*request }, exact),
            false => Some(exact),
        };
        let mut chosen = in_any_case(&path, usual)?;
        for reading in other_readings(request.path) {
            let other = in_any_case(&reading, first(&reading).unwrap_or(usual))?;
            chosen = self.stricter(chosen, other)?;
            if chosen == usual && rule(usual)?.excludes_paths && !matches(usual, &reading) {
                return None;
            }
        }
        Some(chosen)
    }

    /// For a plain request whose TLS a front has ended: the port to which its router would redirect it.
    /// It is to be routed as one with TLS at that port, where it meets the guards of the site.
    /// `name_at` gives the entry point of a port.
    ///
    /// `None`: it stays with its router. That one does not redirect, or it has a pool and is the only
    /// one for the host, or the only one with a guard.
    pub fn secure_port<'a>(
        &self,
        entry_point: &str,
        request: &Request<'_>,
        name_at: impl Fn(u16) -> Option<&'a str>,
    ) -> Option<u16> {
        let plain = self.http[self.http(entry_point, false, request)?].as_ref()?;
        let secure = name_at(plain.https_port?)?;
        let stays = || match self.http(secure, true, request).and_then(|at| self.http[at].as_ref())
        {
            Some(other) => plain.is_guarded && !other.is_guarded,
            None => self.indexes(secure).is_none_or(|own| {
                own.http[1].lists(request.host).iter().all(|list| list.is_empty())
            }),
        };
        plain.https_port.filter(|_| plain.guards.stop_all || !stays())
    }

    /// The router for a request whose path is folded. `exact` is that for the path as it was spelt.
    fn in_any_case(&self, index: &Index, request: &Request<'_>, exact: usize) -> Option<usize> {
        let matches = |own: &HttpRule| own.caseless.as_ref().is_some_and(|r| r.matches(request));
        let own = self.http[exact].as_ref()?;
        let is_excluded = own.excludes_paths && !matches(own);
        let guarded = index.first(request.host, |place| {
            (place < exact || is_excluded)
                && self.http[place].as_ref().is_some_and(|own| own.is_guarded && matches(own))
        });
        match guarded {
            Some(guarded) if is_excluded => self.stricter(guarded, exact).filter(|at| *at != exact),
            Some(guarded) => self.stricter(exact, guarded),
            None => (!is_excluded).then_some(exact),
        }
    }

    /// The first of two routers that has the guards of both.
    fn stricter(&self, one: usize, other: usize) -> Option<usize> {
        let (ours, theirs) = (&self.http[one].as_ref()?.guards, &self.http[other].as_ref()?.guards);
        ours.include(theirs).then_some(one).or_else(|| theirs.include(ours).then_some(other))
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
    !Guards::of(router).is_empty()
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
