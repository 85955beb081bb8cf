//! What routers name: the middlewares, pools and options of all services and configs.
use super::{
    fields::{Fields, any},
    middlewares::{self, Definition},
    pools::{self, Weighted},
    services::Directory,
    source::{Kind, OF_CONTAINERS, Source},
};
use crate::{Middleware, Pool, Problem};
use ipnetwork::IpNetwork;
use std::{
    cell::Cell,
    collections::{BTreeMap, btree_map::Entry},
};

/// Middlewares of one router, with chains and their members. A router with more is closed.
const MAX_MIDDLEWARES: usize = 64;

/// All definitions, by their names in the whole cluster.
pub(super) struct Definitions<'a> {
    pub middlewares: Named<'a, Definition>,
    pub tcp_middlewares: Named<'a, Vec<IpNetwork>>,
    pub pools: Named<'a, Pool>,
    pub tcp_pools: Named<'a, Pool>,
    pub weighted: Named<'a, Weighted>,
    /// Whether they ask for TLS 1.3.
    pub tls_options: Named<'a, bool>,
}

/// The definitions of one kind.
pub(super) struct Named<'a, T> {
    /// What users call the kind.
    noun: &'static str,
    /// Which sections of its kind are its own.
    takes: fn(&Fields) -> bool,
    /// Whether they are middlewares. Then a container means that of a service, if one has the name.
    are_shared: bool,
    /// Whether other stacks may join only with consent. Who joins a pool gets requests for its hosts.
    is_exclusive: bool,
    winners: BTreeMap<String, Winner<'a, T>>,
    /// By origin and name: why a younger service's own definition does not count.
    losers: BTreeMap<(&'a str, String), String>,
}

struct Winner<'a, T> {
    origin: &'a str,
    service: Option<&'a super::ServiceLabels<'a>>,
    value: Result<T, String>,
    is_used: Cell<bool>,
    /// Of a middleware of containers: the others that define the same, and one that differs.
    agreeing: Vec<&'a str>,
    differing: Option<&'a str>,
}

/// The middlewares of a router, and the pools that they need.
#[derive(Default)]
pub(super) struct Steps<'a> {
    pub steps: Vec<(String, Middleware)>,
    pub pools: Vec<(&'a str, &'a Pool)>,
    names: usize,
}

impl<'a> Definitions<'a> {
    /// Reads the sources, of which the first is the oldest.
    pub(super) fn new(sources: &[Source<'a>], all: &Directory<'_>, is_exclusive: bool) -> Self {
        let mut transports = Named::new("transport");
        transports.read(sources, Kind::Transport, is_equal, |fields, _| {
            let skips = fields.flag("insecureskipverify");
            fields.pass("maxidleconnsperhost");
            fields.finish().map(|()| skips)
        });
        let mut own = Self {
            middlewares: Named::new("middleware"),
            tcp_middlewares: Named::new("TCP middleware"),
            pools: Named { takes: |fields| !Weighted::is_meant(fields), ..Named::new("service") },
            weighted: Named { takes: Weighted::is_meant, ..Named::new("service") },
            tcp_pools: Named::new("TCP service"),
            tls_options: Named::new("TLS option"),
        };
        (own.pools.is_exclusive, own.tcp_pools.is_exclusive) = (is_exclusive, is_exclusive);
        own.middlewares.read(sources, Kind::Middleware, is_equal, |fields, source| {
            middlewares::http(fields, source, all)
        });
        own.tcp_middlewares
            .read(sources, Kind::TcpMiddleware, is_equal, |f, _| middlewares::tcp(f));
        own.pools.read(sources, Kind::Pool, merge, |fields, source| {
            pools::http(fields, source, all, |name| {
                Ok(*transports.get(source.origin, &source.qualified(name))?.1)
            })
        });
        own.weighted.read(sources, Kind::Pool, is_equal, Weighted::read);
        let mut tcp_transports = Named::new("TCP transport");
        tcp_transports.read(sources, Kind::TcpTransport, is_equal, |fields, _| {
            let version = pools::proxy_protocol(fields, "proxyprotocol");
            fields.pass("terminationdelay");
            fields.finish().map(|()| version)
        });
        own.tcp_pools.read(sources, Kind::TcpPool, merge, |fields, source| {
            pools::tcp(fields, source, all, |name| {
                Ok(*tcp_transports.get(source.origin, &source.qualified(name))?.1)
            })
        });
        own.tls_options.read(sources, Kind::TlsOptions, is_equal, |fields, _| tls_options(fields));
        own
    }

    /// Appends the middlewares of these names, as a router of `origin` sees them.
    pub(super) fn unfold<'s>(
        &'s self,
        origin: &str,
        names: &[String],
        into: &mut Steps<'s>,
    ) -> Result<(), String> {
        for name in names {
            into.names += 1;
            if into.names > MAX_MIDDLEWARES {
                return Err(format!(
                    "with {name} it has more than {MAX_MIDDLEWARES} middlewares, or a chain contains itself"
                ));
            }
            let steps = match self.middlewares.get(origin, name)?.1 {
                Definition::Chain(members) => {
                    self.unfold(origin, members, into)?;
                    continue;
                }
                Definition::Steps(steps) => steps,
                Definition::Asking(step, own) => {
                    if let Middleware::ForwardAuth { pool, .. } = step {
                        into.pools.push((pool, own));
                    }
                    std::slice::from_ref(step)
                }
            };
            for step in steps {
                if let Middleware::Errors { pool, .. } = step {
                    into.pools.push(self.plain_pool(origin, pool)?);
                }
                into.steps.push((name.clone(), step.clone()));
            }
        }
        Ok(())
    }

    /// A pool that is not a weighted one.
    pub(super) fn plain_pool(&self, origin: &str, name: &str) -> Result<(&str, &Pool), String> {
        if self.weighted.has(name) && !self.pools.has(name) {
            return Err(format!("only a router can name the weighted service {name}"));
        }
        self.pools.get(origin, name)
    }

    /// Whether a router's options ask for TLS 1.3. Those called `default` hold if it names none.
    pub(super) fn needs_tls13(&self, origin: &str, options: Option<&str>) -> Result<bool, String> {
        match options.filter(|name| !["default", "default@file"].contains(name)) {
            Some(name) => self.tls_options.get(origin, name).map(|(_, needs)| *needs),
            None if !self.tls_options.has("default@file") => Ok(false),
            None => self.tls_options.get(origin, "default@file").map(|(_, needs)| *needs),
        }
    }

    /// Conflicts, and the faults of definitions that no router has asked for.
    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        (self.middlewares.problems().chain(self.tcp_middlewares.problems()))
            .chain(self.pools.problems().chain(self.tcp_pools.problems()))
            .chain(self.weighted.problems().chain(self.tls_options.problems()))
    }
}

/// Allows the options that the proxy can meet with its safe ciphers and curves. Returns whether
/// they ask for TLS 1.3.
fn tls_options(fields: &Fields) -> Result<bool, String> {
    let versions = ["versiontls10", "versiontls11", "versiontls12", "versiontls13"];
    fields.allow("minversion", |version| versions.contains(&version));
    fields.allow("maxversion", |version| version == "versiontls13");
    fields.allow("clientauth.clientauthtype", |kind| kind == "noclientcert");
    for key in ["ciphersuites", "curvepreferences", "preferserverciphersuites", "snistrict"] {
        fields.pass(key);
    }
    fields.allow_off(&["disablesessiontickets"]);
    let protocols = fields.list("alpnprotocols", any);
    let has = |wanted: &str| protocols.is_empty() || protocols.iter().any(|own| own == wanted);
    if !has("h2") || !has("http/1.1") {
        fields.refuse("alpnprotocols", "the proxy always offers h2 and http/1.1");
    }
    let needs_tls13 = fields.text("minversion").is_some_and(|version| version.ends_with("13"));
    fields.finish().map(|()| needs_tls13)
}

fn is_equal<T: PartialEq>(older: &mut T, younger: T) -> bool {
    *older == younger
}

/// Pools that differ only in their servers become one.
fn merge(older: &mut Pool, younger: Pool) -> bool {
    let Pool {
        servers,
        scheme,
        replaces_host,
        own_host,
        sticky,
        health_check,
        skips_verify,
        proxy_protocol,
    } = younger;
    let is_alike = (scheme, replaces_host) == (older.scheme, older.replaces_host)
        && (skips_verify, proxy_protocol) == (older.skips_verify, older.proxy_protocol)
        && (&sticky, &health_check) == (&older.sticky, &older.health_check);
    if is_alike {
        older.servers.extend(servers);
        older.own_host.take_if(|host| Some(&*host) != own_host.as_ref());
    }
    is_alike
}

impl Named<'_, bool> {
    /// Whether the TLS options called `default` ask for TLS 1.3.
    pub(super) fn is_strict_by_default(&self) -> bool {
        self.winners.get("default@file").is_some_and(|winner| winner.value == Ok(true))
    }
}

impl<'a, T> Named<'a, T> {
    fn new(noun: &'static str) -> Self {
        Self {
            noun,
            takes: |_| true,
            are_shared: false,
            is_exclusive: false,
            winners: BTreeMap::new(),
            losers: BTreeMap::new(),
        }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.winners.contains_key(name)
    }

    fn key<'n>(&self, name: &'n str) -> &'n str {
        let of_service = name.strip_suffix(OF_CONTAINERS);
        of_service.filter(|name| self.are_shared && self.has(name)).unwrap_or(name)
    }

    fn read(
        &mut self,
        sources: &[Source<'a>],
        kind: Kind,
        merge: fn(&mut T, T) -> bool,
        read: impl Fn(&Fields, &Source<'a>) -> Result<T, String>,
    ) {
        let takes = self.takes;
        self.are_shared = matches!(kind, Kind::Middleware | Kind::TcpMiddleware);
        for source in sources {
            for fields in source.all(kind).filter(|fields| takes(fields)) {
                let (origin, value) = (source.origin, read(fields, source));
                let key = self.key(&source.qualified(&fields.name)).to_owned();
                let is_of_containers = key.ends_with(OF_CONTAINERS);
                let mut older = match self.winners.entry(key) {
                    Entry::Occupied(older) => older,
                    Entry::Vacant(place) => {
                        let (is_used, agreeing, differing) = Default::default();
                        place.insert(Winner {
                            origin,
                            service: source.service,
                            value,
                            is_used,
                            agreeing,
                            differing,
                        });
                        continue;
                    }
                };
                let winner = older.get_mut();
                // Unrelated applications on two hosts often have the same names.
                let is_near = origin.split('/').next() == winner.origin.split('/').next();
                let is_foreign = self.is_exclusive
                    && winner
                        .service
                        .zip(source.service)
                        .is_some_and(|(first, own)| !first.shares_with(own.party()));
                let may_merge = !is_foreign && (!is_of_containers || self.are_shared || is_near);
                let merged = |v| may_merge && winner.value.as_mut().is_ok_and(|w| merge(w, v));
                let cause = match value.map(merged) {
                    Ok(true) => {
                        winner.agreeing.push(origin);
                        continue;
                    }
                    Ok(false) if is_foreign => {
                        format!(
                            "{} is defined by {}, in another stack",
                            fields.prefix, winner.origin
                        )
                    }
                    Ok(false) => {
                        format!(
                            "{} differs from the definition in {}, which is older",
                            fields.prefix, winner.origin
                        )
                    }
                    Err(cause) => cause,
                };
                if is_of_containers && self.are_shared {
                    winner.differing = Some(origin);
                }
                self.losers.insert((origin, older.key().clone()), cause);
            }
        }
    }

    /// A definition with its name. A service whose own has lost does not get the other's instead,
    /// which may admit other users, or lead to other tasks.
    pub(super) fn get(&self, origin: &str, name: &str) -> Result<(&str, &T), String> {
        let name = self.key(name);
        if let Some(cause) = self.losers.get(&(origin, name.to_owned())) {
            return Err(cause.clone());
        }
        let Some((key, winner)) = self.winners.get_key_value(name) else {
            let place = match name.split_once('@') {
                None => "no enabled service",
                Some((_, "docker")) => "no enabled container",
                Some((_, "file")) => "no config of the proxy",
                Some(_) => "Shoal has only @swarm, @docker and @file, so nothing",
            };
            return Err(format!("{place} defines the {} {name}", self.noun));
        };
        winner.is_used.set(true);
        // Which of two containers comes first changes when one stops, and a guard must not.
        if let Some(other) = winner.differing
            && winner.origin != origin
            && !winner.agreeing.contains(&origin)
        {
            return Err(format!("{} and {other} define {name} differently", winner.origin));
        }
        match &winner.value {
            Ok(value) => Ok((key, value)),
            Err(cause) if winner.origin == origin => Err(cause.clone()),
            Err(cause) => Err(format!("in {}, {cause}", winner.origin)),
        }
    }

    fn problems(&self) -> impl Iterator<Item = Problem> {
        let unused = self.winners.values().filter(|winner| !winner.is_used.get());
        let faults =
            unused.filter_map(|winner| Some((winner.origin, winner.value.as_ref().err()?)));
        let conflicts = self.losers.iter().map(|((origin, _), cause)| (*origin, cause));
        faults.chain(conflicts).map(|(origin, cause)| Problem {
            origin: origin.to_owned(),
            what: shoal_common::shortened(&format!("{cause}; this {} is left out", self.noun)),
        })
    }
}
