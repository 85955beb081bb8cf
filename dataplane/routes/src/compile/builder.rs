//! Looks up what routers name, and puts them into the table.
mod containers;
mod exclusive;
mod fences;
mod tcp;
mod weighted;

use super::{
    certificates,
    claims::{Claimant, Claims, whole_host},
    definitions::{Definitions, Steps},
    headers,
    own::OwnLabels,
    owners::Owners,
    routers::{Tls, Wish},
    services::{Directory, ServiceLabels},
    source::{Kind, Source, without_provider},
};
use crate::{
    DEFAULT_RESOLVER, Middleware, Pool, Problem, RouteTable, Router, Server, Settings,
    WantedCertificate,
    rule::{Host, Protocol, Rule},
    values,
};
use shoal_labels::{HTTP_HOST, name};
use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
};

/// The origin of what the settings ask for.
pub(super) const SETTINGS: &str = "settings";
/// The pool of routers whose middlewares give all answers.
const NO_POOL: &str = "noop@internal";

/// A table that grows. Routers are added from the oldest service to the youngest.
pub(super) struct Builder<'a> {
    settings: &'a Settings,
    definitions: &'a Definitions<'a>,
    directory: &'a Directory<'a>,
    table: RouteTable,
    /// The first router of each name, with its origin: for HTTP, and for TCP.
    names: [HashMap<String, (&'a str, Wish)>; 2],
    claims: [Claims<'a>; 2],
    reserved: containers::Reserved,
    exposed: Vec<fences::Exposed>,
    /// Among the services, or among the containers, whichever are being added.
    pub(super) owners: Owners<'a>,
}

/// What the own labels of a service give a router besides its wish.
#[derive(Default)]
struct Extras<'a> {
    steps: Vec<(String, Middleware)>,
    pool: Option<&'a Pool>,
}

impl<'a> Builder<'a> {
    pub(super) fn new(
        settings: &'a Settings,
        definitions: &'a Definitions<'a>,
        directory: &'a Directory<'a>,
    ) -> Self {
        let (table, names, claims, reserved, exposed, owners) = Default::default();
        Self { settings, definitions, directory, table, names, claims, reserved, exposed, owners }
    }

    pub(super) fn note(&mut self, origin: &str, what: String) {
        let what = shoal_common::shortened(&what);
        self.table.problems.push(Problem { origin: origin.to_owned(), what });
    }

    /// Adds a router above all others for each entry point that redirects.
    pub(super) fn add_redirections(&mut self) {
        for (name, point) in &self.settings.entry_points {
            let Some(to) = &point.redirect_to else { continue };
            let Some(target) = self.settings.entry_points.get(to) else { continue };
            self.table.routers.push(Router {
                name: format!("{name}-to-{to}@internal"),
                origin: SETTINGS.to_owned(),
                rule: "PathPrefix(`/`)".to_owned(),
                priority: i64::MAX - 1,
                entry_points: vec![name.clone()],
                tls: point.tls || point.resolver.is_some(),
                middlewares: vec![to_https(target.port)],
                ..Router::default()
            });
        }
    }

    pub(super) fn add_source(&mut self, source: &Source<'a>) {
        let (origin, mut notes) = (source.origin, source.notes.clone());
        let mut has_routers = false;
        for (kind, protocol) in [(Kind::Router, Protocol::Http), (Kind::TcpRouter, Protocol::Tcp)] {
            for fields in source.all(kind) {
                has_routers = true;
                let (mut wish, rule) = Wish::read(fields, source, protocol, &mut notes);
                let names = &mut self.names[usize::from(protocol == Protocol::Tcp)];
                match names.get(&wish.name) {
                    None => drop(names.insert(wish.name.clone(), (origin, wish.clone()))),
                    Some((_, older)) if older.is_like(&wish) && wish.closed.is_none() => continue,
                    Some((older, _)) => {
                        let cause = format!(
                            "{} differs from the definition in {older}, which is older",
                            wish.prefix
                        );
                        wish.closed.get_or_insert(cause);
                    }
                }
                self.find_entry_points(origin, &mut wish);
                self.fence_router(source, fields, &mut wish, rule.as_ref(), protocol);
                let hosts = self.hosts(origin, &wish, rule.as_ref());
                match protocol {
                    Protocol::Http => self.add_http(source, &wish, &hosts, &Extras::default()),
                    Protocol::Tcp => self.add_tcp(source, &wish, &hosts),
                }
            }
        }
        self.fence_strays(source);
        notes.extend(source.broken.clone().filter(|_| !has_routers));
        notes.into_iter().for_each(|what| self.note(origin, what));
        if let Some(service) = source.service {
            self.add_own(source, service);
        }
    }

    /// Each host gets a router of its own. One long rule for all would outrank those with a path.
    fn add_own(&mut self, source: &Source<'a>, service: &ServiceLabels<'_>) {
        let own = OwnLabels::read(service.labels.iter().copied());
        if own.hosts.is_empty() {
            return own.error.into_iter().for_each(|what| self.note(source.origin, what));
        }
        let points = &self.settings.entry_points;
        let at = |port: u16, name: &str| {
            points.iter().find(|(_, point)| point.port == port).or(points.get_key_value(name))
        };
        let Some((secure, secure_point)) = at(443, "websecure") else {
            let what = concat!(name!(HTTP_HOST), ": the proxy has no entry point at port 443");
            return self.note(source.origin, what.to_owned());
        };
        let plain = at(80, "web").filter(|(name, point)| {
            *name != secure && point.redirect_to.is_none() && !point.tls && point.resolver.is_none()
        });
        let only =
            service.target_ports.first().filter(|p| service.target_ports.iter().all(|q| q == *p));
        let tasks = self.directory.tasks(service, own.port.or(only.copied()).unwrap_or(80));
        let closed = own.error.clone().or(tasks.clone().err());
        let pool = Pool { servers: Vec::from_iter(tasks), scheme: own.scheme, ..Pool::default() };
        let extras = Extras { steps: own.middlewares(service.name), pool: Some(&pool) };
        let redirection = Extras { steps: vec![to_https(secure_point.port)], pool: None };
        let resolver = own.resolver.clone().unwrap_or_else(|| DEFAULT_RESOLVER.to_owned());
        let first_certificate = self.table.certificates.len();
        for host in &own.hosts {
            let (rule, priority) = own.rule(host);
            let base = Wish { prefix: HTTP_HOST.to_owned(), rule, priority, ..Wish::default() };
            let wish = Wish {
                name: format!("{}@shoal", service.name),
                entry_points: vec![secure.clone()],
                pool: format!("{}@shoal", service.name),
                tls: Some(Tls { resolver: Some(resolver.clone()), ..Tls::default() }),
                closed: closed.clone(),
                ..base.clone()
            };
            self.add_http(source, &wish, std::slice::from_ref(host), &extras);
            if let Some((plain, _)) = plain {
                let wish = Wish {
                    name: format!("{}-redirect@shoal", service.name),
                    entry_points: vec![plain.clone()],
                    pool: NO_POOL.to_owned(),
                    ..base
                };
                self.add_http(source, &wish, &[], &redirection);
            }
        }
        let wanted = self.table.certificates.split_off(first_certificate);
        self.table.certificates.extend(certificates::merge_addresses(wanted));
    }

    /// A router with none that exist keeps their names, so that it is shown and gets nothing.
    fn find_entry_points(&mut self, origin: &str, wish: &mut Wish) {
        let points = &self.settings.entry_points;
        if wish.entry_points.is_empty() {
            return wish.entry_points.extend(points.keys().cloned());
        }
        wish.entry_points.sort();
        wish.entry_points.dedup();
        let (known, unknown): (Vec<_>, Vec<_>) =
            wish.entry_points.iter().cloned().partition(|name| points.contains_key(name));
        let Some(first) = unknown.first() else { return };
        let all = points.keys().cloned().collect::<Vec<_>>().join(", ");
        let cause = format!("{}.entrypoints: there is no {first:?}, only {all}", wish.prefix);
        if known.is_empty() {
            wish.closed.get_or_insert(cause);
        } else {
            self.note(origin, cause);
            wish.entry_points = known;
        }
    }

    /// The names in a rule that a certificate can have.
    fn hosts(&mut self, origin: &str, wish: &Wish, rule: Option<&Rule>) -> Vec<String> {
        let names = rule.into_iter().flat_map(Rule::hosts).map(|host| match host {
            Host::Named(name) => values::host(name),
            Host::Below(name) => values::host(&format!("*.{name}")),
        });
        let mut note = |cause: &String| self.note(origin, format!("{}.rule: {cause}", wish.prefix));
        names.filter_map(|name| name.inspect_err(&mut note).ok()).collect()
    }

    /// Adds one router for each set of entry points that give it the same TLS and middlewares.
    fn add_http(
        &mut self,
        source: &Source<'a>,
        wish: &Wish,
        hosts: &[String],
        extras: &Extras<'_>,
    ) {
        let confined = self.confined(source, (wish, hosts), &extras.steps, Protocol::Http);
        let Some((wish, hosts)) = &confined else { return };
        let mut groups: Vec<(bool, &[String], Vec<String>)> = Vec::new();
        for name in &wish.entry_points {
            let point = self.settings.entry_points.get(name);
            let of_point = (point.filter(|point| point.tls || point.resolver.is_some()))
                .map(|point| Tls { resolver: point.resolver.clone(), ..Tls::default() });
            let tls = wish.tls.as_ref().or(of_point.as_ref());
            if let Some(tls) = tls.filter(|_| point.is_some()) {
                self.want_certificates(source.origin, wish, tls, hosts);
            }
            let (tls, first) = (tls.is_some(), point.map_or(&[][..], |point| &point.middlewares));
            match groups.iter_mut().find(|group| (group.0, group.1) == (tls, first)) {
                Some((.., names)) => names.push(name.clone()),
                None => groups.push((tls, first, vec![name.clone()])),
            }
        }
        for (tls, first, entry_points) in groups {
            let mut router = Router {
                name: wish.name.clone(),
                origin: source.service.map_or("file", |service| service.name).to_owned(),
                rule: wish.rule.clone(),
                priority: wish.priority,
                entry_points,
                tls,
                ..Router::default()
            };
            router.closed =
                self.open_http(source.origin, wish, hosts, first, extras, &mut router).err();
            if let Some(cause) = &router.closed {
                self.note(source.origin, format!("{cause}; the router {} is closed", wish.name));
            }
            let own = claimant(source, wish, self.table.routers.len());
            let mut lost = self.claims[0].add(&wish.rule, &router.entry_points, tls, own);
            lost.retain(|(_, older)| !does_the_same(&self.table.routers[older.place], &router));
            router.rule = self.yield_to(source.origin, wish, Protocol::Http, &lost);
            self.table.routers.push(router);
        }
    }

    /// Gives a router its middlewares and its pool, or neither.
    fn open_http(
        &mut self,
        origin: &str,
        wish: &Wish,
        hosts: &[String],
        first: &[String],
        extras: &Extras<'_>,
        router: &mut Router,
    ) -> Result<(), String> {
        wish.closed.clone().map_or(Ok(()), Err)?;
        let (all, mut steps) = (self.definitions, Steps::default());
        let at = |key: &'static str| move |cause: String| wish.at(key, &cause);
        if router.tls {
            self.obey_tls_options(origin, wish, hosts)?;
        }
        let first: Vec<String> = first.iter().map(|name| without_provider(name).into()).collect();
        (all.unfold(SETTINGS, &first, &mut steps))
            .map_err(|cause| format!("the middlewares of its entry point: {cause}"))?;
        all.unfold(origin, &wish.middlewares, &mut steps).map_err(at("middlewares"))?;
        let joined;
        let pool = match (extras.pool, wish.pool.as_str()) {
            (Some(pool), name) => Some((name, pool)),
            (None, NO_POOL) => None,
            (None, name) if name.ends_with("@internal") => {
                let cause = format!(
                    "Shoal has no {name} and no dashboard; `shoal http routes` shows the routes"
                );
                return Err(wish.at("service", &cause));
            }
            (None, name) if all.weighted.has(name) && !all.pools.has(name) => {
                joined = weighted::unfold(all, origin, name, &mut steps).map_err(at("service"))?;
                Some((name, &joined))
            }
            (None, name) => Some(all.pools.get(origin, name).map_err(at("service"))?),
        };
        steps.steps.iter().filter_map(headers::warning).for_each(|what| self.note(origin, what));
        router.pool = pool.map(|(name, _)| name.to_owned());
        router.middlewares = [steps.steps, extras.steps.clone()].concat();
        steps.pools.into_iter().chain(pool).for_each(|(name, pool)| self.keep(name, pool));
        Ok(())
    }

    /// Of two routers for one name, that with the higher demand decides.
    fn obey_tls_options(
        &mut self,
        origin: &str,
        wish: &Wish,
        hosts: &[String],
    ) -> Result<(), String> {
        let options = wish.tls.as_ref().and_then(|tls| tls.options.as_deref());
        let needs = self.definitions.needs_tls13(origin, options);
        let needs = needs.map_err(|cause| wish.at("tls.options", &cause))?;
        if needs && hosts.is_empty() && self.definitions.needs_tls13(origin, None) != Ok(true) {
            let what = "its rule specifies no host, so the default options hold, as in Traefik";
            self.note(origin, wish.at("tls.options", what));
        }
        for host in hosts {
            *self.table.needs_tls13.entry(host.clone()).or_default() |= needs;
        }
        Ok(())
    }

    fn keep(&mut self, name: &str, pool: &Pool) {
        if !self.table.pools.contains_key(name) {
            let mut pool = pool.clone();
            pool.servers.sort();
            pool.servers.dedup();
            self.table.pools.insert(name.to_owned(), pool);
        }
    }

    /// The rule of a router without what older ones have. Another priority would do that too, but
    /// could let its other requests fall to a wider router.
    fn yield_to(
        &mut self,
        origin: &str,
        wish: &Wish,
        protocol: Protocol,
        lost: &[(String, Claimant<'_>)],
    ) -> String {
        let mut excluded = Vec::new();
        for (requests, older) in lost {
            if wish.closed.is_none() {
                let cause = format!("{} is older, and also claims {requests}", older.origin);
                self.note(origin, format!("{}: {cause}; it keeps that", wish.prefix));
                if let Some(host) = whole_host(requests) {
                    self.note_lost(origin, host, older.origin);
                }
            }
            // Among equal priorities the older one comes first anyway.
            excluded.extend((wish.priority > older.priority).then_some(requests.as_str()));
        }
        let narrower = || format!("({}) && !({})", wish.rule, excluded.join(" || "));
        let narrower = (!excluded.is_empty()).then(narrower);
        narrower
            .filter(|rule| Rule::parse(rule, protocol).is_ok())
            .unwrap_or_else(|| wish.rule.clone())
    }

    /// Closed routers want theirs too: a mistake in a label should cost no certificate, and the
    /// router of Traefik's dashboard often has the wildcard for all others.
    fn want_certificates(&mut self, origin: &str, wish: &Wish, tls: &Tls, hosts: &[String]) {
        let Some(resolver) = &tls.resolver else { return };
        if !self.settings.resolvers.contains_key(resolver) {
            let what = format!("the proxy has no resolver {resolver:?}; no certificate is ordered");
            return self.note(origin, format!("{}: {what}", wish.prefix));
        }
        let lists = if tls.domains.is_empty() { vec![hosts.to_vec()] } else { tls.domains.clone() };
        let wanted = |names| WantedCertificate { resolver: resolver.clone(), names };
        self.table.certificates.extend(lists.into_iter().map(wanted));
    }

    pub(super) fn finish(mut self, services: &[&ServiceLabels<'_>]) -> RouteTable {
        let servers = self.table.pools.values().flat_map(|pool| &pool.servers);
        let reached: HashSet<String> = (servers.filter_map(|server| match server {
            Server::Tasks { service, .. } => Some(service.clone()),
            Server::Outside { .. } => None,
        }))
        .collect();
        for service in services.iter().filter(|service| reached.contains(service.id)) {
            let options = crate::RequestOptions::read(service.labels.iter().copied()).ok();
            // The ports concern only the mesh.
            let options = options.filter(|own| {
                *own != crate::RequestOptions { ports: own.ports.clone(), ..Default::default() }
            });
            self.table.options.extend(options.map(|own| (service.id.to_owned(), own)));
            let Some(network) = service.network(self.settings) else { continue };
            self.table.networks.insert(service.id.to_owned(), network.id.to_owned());
            if let Some((label, name)) = service.network_label()
                && service.network_called(name).is_none()
            {
                let what = format!("it is not on {name:?}; the proxy uses {}", network.name);
                self.note(service.name, format!("{label}: {what}"));
            }
        }
        self.close_exposed();
        self.confine_closed_tcp();
        let mut table = self.table;
        if self.definitions.tls_options.is_strict_by_default() {
            table.needs_tls13.insert("*".to_owned(), true);
        }
        if !table.needs_tls13.values().any(|needs| *needs) {
            table.needs_tls13.clear();
        }
        table.routers.sort_by_key(|router| Reverse(router.priority));
        table.tcp_routers.sort_by_key(|router| Reverse(router.priority));
        table.certificates = certificates::needed(self.settings, &table.certificates);
        table.problems.extend(self.definitions.problems());
        for problem in &mut table.problems {
            problem.what = printable(&problem.what);
        }
        for cause in table.routers.iter_mut().filter_map(|router| router.closed.as_mut()) {
            *cause = printable(cause);
        }
        table.problems.sort_by(|a, b| (&a.origin, &a.what).cmp(&(&b.origin, &b.what)));
        table.problems.dedup();
        table
    }
}

/// Whether it does not matter which of two routers gets a request.
fn does_the_same(one: &Router, other: &Router) -> bool {
    let [ours, theirs] = [one, other].map(|router| router.middlewares.iter().map(|(_, step)| step));
    (&one.pool, one.closed.is_some()) == (&other.pool, other.closed.is_some()) && ours.eq(theirs)
}

fn claimant<'a>(source: &Source<'a>, wish: &Wish, place: usize) -> Claimant<'a> {
    Claimant { origin: source.origin, place, priority: wish.priority, is_ranked: wish.is_ranked }
}

fn to_https(port: u16) -> (String, Middleware) {
    let (scheme, port) = ("https".to_owned(), Some(port).filter(|port| *port != 443));
    ("to-https@internal".to_owned(), Middleware::RedirectScheme { scheme, port, permanent: true })
}

/// A text that quotes labels, as one line of bounded length that cannot steer a terminal.
fn printable(text: &str) -> String {
    /// Characters at each end of a long text, whose middle is left out.
    const KEPT: usize = 300;
    let mut all: Vec<char> = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    if all.len() > 2 * KEPT {
        all.splice(KEPT..all.len() - KEPT, ['…']);
    }
    all.into_iter().collect()
}
