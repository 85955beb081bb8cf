//! Closed routers in the place of those that cannot be read, so that no wider one gets their requests.
use super::Builder;
use crate::{
    Router, Server, TcpRouter, TcpTls,
    compile::{
        definitions::Steps,
        fields::Fields,
        remains::Remains,
        routers::{MAX_PRIORITY, Wish},
        source::Source,
    },
    rule::{Protocol, Rule},
};
use std::collections::BTreeSet;

/// Matchers in the rule of one fence, which keeps it below the bound of a rule.
const MAX_TERMS: usize = 12;

/// Servers with a guard of which nobody knows for which requests it is meant.
pub(super) struct Exposed {
    servers: Vec<Server>,
    cause: String,
}

impl<'a> Builder<'a> {
    /// Closes what a closed router with middlewares seems to be for, and adds that to its cause.
    pub(super) fn fence_router(
        &mut self,
        source: &Source<'a>,
        fields: &Fields,
        wish: &mut Wish,
        rule: Option<&Rule>,
        protocol: Protocol,
    ) {
        let has_middlewares =
            !wish.middlewares.is_empty() || fields.unknown_values().next().is_some();
        let Some(cause) = wish.closed.clone().filter(|_| has_middlewares) else { return };
        // The key of the rule may be the one that is misspelt.
        let misplaced = fields.unknown_values().filter(|text| Rule::parse(text, protocol).is_ok());
        let texts = Vec::from_iter(misplaced.chain(rule.is_none().then_some(&*wish.rule)));
        if texts.is_empty() {
            // Its keys for TLS or entry points may be the wrong ones. A wider rule than one for a
            // path of a host would close sites there that it was never meant for.
            if rule.is_some_and(|rule| rule.required_hosts().is_some() && rule.tests_paths())
                && self.may_guard(source.origin, wish)
            {
                self.fence(source, wish, protocol);
            }
            return;
        }
        let mut remains = Remains::of(&texts.join(" || "), protocol);
        let mut effects = Vec::new();
        if (remains.lacks_host || !remains.names_hosts()) && self.may_guard(source.origin, wish) {
            let all = self.definitions;
            let pools = if protocol == Protocol::Http { &all.pools } else { &all.tcp_pools };
            if let Ok((name, pool)) = pools.get(source.origin, &wish.pool) {
                let cause = format!("{} protects the same servers, but {cause}", wish.name);
                let mut servers = pool.servers.clone();
                // Any node can report a container, which must not close the routes of others.
                if self.directory.groups.get(source.origin).is_some() {
                    let own = source.service.map(|own| own.id);
                    servers.retain(|one| matches!(one, Server::Tasks { service, .. } if Some(&**service) == own));
                }
                self.exposed.push(Exposed { servers, cause });
                effects.push(format!("all routers to the servers of {name}"));
            }
        }
        // One service's unset variable must not close a path of all other sites.
        remains.paths.retain(|_| !remains.lacks_host && self.may_guard(source.origin, wish));
        effects.splice(..0, self.fence_remains(source, wish, remains, protocol));
        if !effects.is_empty() {
            wish.closed = Some(format!("{cause} (it stands for {} now)", effects.join(", ")));
        }
    }

    /// Closes what the rules are for that belong to no router.
    pub(super) fn fence_strays(&mut self, source: &Source<'a>) {
        let mut closed = BTreeSet::new();
        for text in &source.stray_rules {
            let is_tcp = text.to_ascii_lowercase().contains("hostsni");
            let protocol = if is_tcp { Protocol::Tcp } else { Protocol::Http };
            let wish = Wish {
                name: source.qualified(&format!("{}-unreadable", source.origin)),
                priority: text.len() as i64,
                closed: Some(format!("{} has a router that cannot be read", source.origin)),
                ..Wish::default()
            };
            let mut remains = Remains::of(text, protocol);
            remains.paths.retain(|_| !remains.lacks_host || source.service.is_none());
            closed.extend(self.fence_remains(source, &wish, remains, protocol));
        }
        if !closed.is_empty() {
            let all = Vec::from_iter(closed).join(", ");
            self.note(source.origin, format!("its routers that cannot be read keep {all} closed"));
        }
    }

    /// Closes the routers that lead to exposed servers.
    pub(super) fn close_exposed(&mut self) {
        let (exposed, pools) = (&self.exposed, &self.table.pools);
        let cause = |pool: &Option<String>| {
            let servers = &pools.get(pool.as_ref()?)?.servers;
            let found = exposed.iter().find(|one| one.servers.iter().any(|s| servers.contains(s)));
            found.map(|one| one.cause.clone())
        };
        for router in &mut self.table.routers {
            if let Some(cause) = cause(&router.pool) {
                (router.closed, router.pool, router.middlewares) = (Some(cause), None, Vec::new());
            }
        }
        for router in self.table.tcp_routers.iter_mut().filter(|one| cause(&one.pool).is_some()) {
            router.pool = None;
        }
    }

    /// Whether one of its middlewares is a guard, or is not known to be none.
    fn may_guard(&self, origin: &str, wish: &Wish) -> bool {
        let mut all = Steps::default();
        self.definitions.unfold(origin, &wish.middlewares, &mut all).is_err()
            || all.steps.iter().any(|(_, step)| step.is_guard())
    }

    /// Returns the matchers that are closed.
    fn fence_remains(
        &mut self,
        source: &Source<'a>,
        wish: &Wish,
        remains: Remains,
        protocol: Protocol,
    ) -> Vec<String> {
        let needs_paths = remains.lacks_host || !remains.names_hosts();
        let Remains { hosts, patterns, paths, .. } = remains;
        let narrow = hosts.into_iter().chain(paths.into_iter().filter(|_| needs_paths));
        let (narrow, wide) = (Vec::from_iter(narrow), Vec::from_iter(patterns));
        // The length of a wrong rule does not tell which others the right one would outrank.
        let first = if wish.is_ranked { wish.priority } else { MAX_PRIORITY };
        for (terms, priority) in [(&narrow, first), (&wide, wish.priority)] {
            for rule in terms.chunks(MAX_TERMS).map(|some| some.join(" || ")) {
                self.fence(source, &Wish { rule, priority, ..wish.clone() }, protocol);
            }
        }
        [narrow, wide].concat()
    }

    /// Adds closed routers with and without TLS. They yield nothing to older services.
    fn fence(&mut self, source: &Source<'a>, wish: &Wish, protocol: Protocol) {
        let (points, mut wish) = (&self.settings.entry_points, wish.clone());
        if !wish.entry_points.iter().any(|name| points.contains_key(name)) {
            wish.entry_points = points.keys().cloned().collect();
        }
        let Some((wish, _)) = self.confined(source, (&wish, &[]), &[], protocol) else { return };
        for tls in [false, true] {
            let Wish { name, rule, priority, entry_points, closed, .. } = wish.clone();
            let origin = source.service.map_or("file", |service| service.name).to_owned();
            if protocol == Protocol::Http {
                let rest = Router { closed, tls, ..Router::default() };
                self.table.routers.push(Router {
                    name,
                    origin,
                    rule,
                    priority,
                    entry_points,
                    ..rest
                });
            } else {
                let tls = if tls { TcpTls::Passthrough } else { TcpTls::None };
                let rest = TcpRouter { tls, entry_points, ..TcpRouter::default() };
                self.table.tcp_routers.push(TcpRouter { name, origin, rule, priority, ..rest });
            }
        }
    }
}
