//! What the routers of single containers may have. Any node can report one, so it gets no request for
//! a host of a service or a config, whatever its rule and its priority.
use super::Builder;
use crate::{
    Middleware, Router,
    compile::{definitions::Steps, owners::written, routers::Wish, source::Source},
    matcher::is_guarded,
    rule::{Host, Protocol, Rule, parent},
};
use regex::Regex;
use std::collections::{BTreeMap, BTreeSet};

/// A pattern that matches this name is a fallback for all hosts, and reserves none.
const ANY_HOST: &str = "any-host.invalid";

/// What services and configs have, each with its owner.
#[derive(Default)]
pub(super) struct Reserved {
    /// Names, and wildcards with their star.
    hosts: BTreeMap<String, String>,
    patterns: Vec<(Regex, String)>,
    entry_points: BTreeSet<String>,
}

impl Reserved {
    pub(super) fn of(hosts: impl Iterator<Item = (String, String)>) -> Reserved {
        Reserved { hosts: hosts.collect(), ..Reserved::default() }
    }

    fn owner(&self, host: &str) -> Option<&String> {
        let by_pattern = || self.patterns.iter().find(|(pattern, _)| pattern.is_match(host));
        (self.hosts.get(host))
            .or_else(|| self.hosts.get(&format!("*.{}", parent(host)?)))
            .or_else(|| by_pattern().map(|(_, owner)| owner))
    }

    /// Whether a certificate for this name would serve for a reserved one.
    fn overlaps(&self, name: &str) -> bool {
        let covers = |zone| self.hosts.keys().any(|host| parent(host) == Some(zone));
        self.owner(name).is_some() || name.strip_prefix("*.").is_some_and(covers)
    }

    /// The rule without the reserved hosts. `None` if that cannot be written.
    pub(super) fn narrowed(&self, text: &str, rule: &Rule, protocol: Protocol) -> Option<String> {
        let call = if protocol == Protocol::Http { "Host" } else { "HostSNI" };
        let is_named = |hosts: &Vec<Host<'_>>| hosts.iter().all(|h| matches!(h, Host::Named(_)));
        let excluded: Vec<String> = match rule.required_hosts().filter(is_named) {
            Some(hosts) => (hosts.into_iter().map(written))
                .filter(|host| self.owner(host).is_some())
                .map(|host| format!("{call}(`{host}`)"))
                .collect(),
            // Traefik 2 reads patterns in another way.
            None if rule.is_old && !self.patterns.is_empty() => return None,
            None => (self.hosts.keys().map(|host| format!("{call}(`{host}`)")))
                .chain(self.patterns.iter().map(|(like, _)| format!("{call}Regexp(`{like}`)")))
                .collect(),
        };
        if excluded.is_empty() {
            return Some(text.to_owned());
        }
        let text = format!("({text}) && !({})", excluded.join(" || "));
        Rule::parse(&text, protocol).is_ok_and(|new| new.is_old == rule.is_old).then_some(text)
    }
}

impl Builder<'_> {
    /// Keeps what the routers so far have from all that follow.
    pub(in crate::compile) fn reserve(&mut self) {
        let (http, tcp) = (self.table.routers.iter(), self.table.tcp_routers.iter());
        let http = http.map(|r| (&r.rule, Protocol::Http, &r.origin, &r.entry_points));
        let tcp = tcp.map(|r| (&r.rule, Protocol::Tcp, &r.origin, &r.entry_points));
        let Reserved { hosts, patterns, entry_points } = &mut self.reserved;
        for (rule, protocol, origin, points) in http.chain(tcp) {
            entry_points.extend(points.iter().cloned());
            let Ok(rule) = Rule::parse(rule, protocol) else { continue };
            hosts.extend(rule.hosts().map(|host| (written(host), origin.clone())));
            let own = rule.host_patterns().filter(|pattern| !pattern.is_match(ANY_HOST));
            patterns.extend(own.map(|pattern| (pattern.clone(), origin.clone())));
        }
    }

    /// A router and the hosts of its certificate, as far as its source may have them. `own` are its steps
    /// besides those that it names.
    pub(super) fn confined(
        &mut self,
        source: &Source<'_>,
        (wish, hosts): (&Wish, &[String]),
        own: &[(String, Middleware)],
        protocol: Protocol,
    ) -> Option<(Wish, Vec<String>)> {
        let (mut wish, mut hosts, origin) = (wish.clone(), hosts.to_vec(), source.origin);
        self.respect_owners(source, (&mut wish, &mut hosts), protocol)?;
        let Some(group) = self.directory.groups.get(origin) else { return Some((wish, hosts)) };
        if !group.runs {
            if !self.must_stay(origin, &wish, own, protocol) {
                return None;
            }
            wish.closed =
                Some("its container is not running; start or remove the container".to_owned());
        }
        let reserved = &self.reserved;
        let is_free = |name: &String| group.is_on_manager() || !reserved.overlaps(name);
        hosts.retain(|host| reserved.owner(host).is_none() && is_free(host));
        for names in wish.tls.iter_mut().flat_map(|tls| &mut tls.domains) {
            names.retain(is_free);
        }
        // A rule that cannot be read gets no request.
        let Ok(rule) = Rule::parse(&wish.rule, protocol) else { return Some((wish, hosts)) };
        let mut causes = Vec::from_iter(rule.hosts().map(written).filter_map(|host| {
            Some(format!("{} has {host}, and no container can share that", reserved.owner(&host)?))
        }));
        let is_lost = match rule.required_hosts() {
            Some(all) => all.into_iter().all(|host| reserved.owner(&written(host)).is_some()),
            None if protocol == Protocol::Http => false,
            None => {
                let used =
                    wish.entry_points.extract_if(.., |at| reserved.entry_points.contains(at));
                causes.extend(used.map(|at| format!("it would take all connections at {at}")));
                wish.entry_points.is_empty()
            }
        };
        let narrowed = match protocol == Protocol::Tcp && rule.required_hosts().is_none() {
            true => Some(wish.rule.clone()),
            false => reserved.narrowed(&wish.rule, &rule, protocol),
        };
        if narrowed.is_none() {
            causes
                .push("its rule might match hosts of services; name its own by Host()".to_owned());
        }
        for cause in causes {
            self.note(origin, format!("{}: {cause}; this is left out", wish.prefix));
        }
        wish.rule = narrowed.filter(|_| !is_lost)?;
        Some((wish, hosts))
    }

    /// Whether the router of a stopped container has a guard, and no successor. Without it, its requests
    /// would fall to a wider router.
    fn must_stay(
        &self,
        origin: &str,
        wish: &Wish,
        own: &[(String, Middleware)],
        protocol: Protocol,
    ) -> bool {
        let first = self.names[usize::from(protocol == Protocol::Tcp)].get(&wish.name);
        if first.is_some_and(|(first, _)| *first != origin) {
            return false;
        }
        if protocol == Protocol::Tcp {
            return !wish.middlewares.is_empty();
        }
        let mut named = Steps::default();
        let closed = self.definitions.unfold(origin, &wish.middlewares, &mut named).err();
        let (middlewares, pool) = ([&named.steps[..], own].concat(), Some(wish.pool.clone()));
        // A wrong label may have been meant as a guard.
        wish.closed.is_some()
            || is_guarded(&Router { middlewares, pool, closed, ..Router::default() })
    }
}
