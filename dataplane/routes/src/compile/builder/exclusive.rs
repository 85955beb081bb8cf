//! Keeps a router from the hosts of other stacks, or notes that it takes them.
use super::{Builder, NO_POOL, containers::Reserved, printable};
use crate::{
    LostHost, TakenHost,
    compile::{
        owners::{Owner, written},
        routers::Wish,
        source::Source,
    },
    rule::{Host, Protocol, Rule, parent},
};

/// Entries of [`crate::RouteTable::taken_hosts`], and of `lost_hosts`. Further ones are not noted.
const MAX_TAKEN: usize = 50;

impl<'a> Builder<'a> {
    /// Narrows a router and the hosts of its certificate. `None`: nothing is left of it.
    pub(super) fn respect_owners(
        &mut self,
        source: &Source<'_>,
        (wish, hosts): (&mut Wish, &mut Vec<String>),
        protocol: Protocol,
    ) -> Option<()> {
        let (Some(service), Ok(rule)) = (source.service, Rule::parse(&wish.rule, protocol)) else {
            return Some(());
        };
        let (origin, party) = (source.origin, service.party());
        let foreign = |host: String| self.owners.against(party, &host).map(|owner| (host, owner));
        let named = Vec::from_iter(rule.hosts().map(written).filter_map(foreign));
        let covered = Vec::from_iter(self.covered(&rule).into_iter().filter_map(foreign));
        if !self.settings.has_exclusive_hosts() {
            let outranked = covered.iter().filter(|(host, owner)| {
                let mut patterns = rule.host_patterns().peekable();
                protocol == Protocol::Http
                    && wish.pool != NO_POOL
                    && wish.priority > owner.priority
                    && (patterns.peek().is_none() || patterns.any(|like| like.is_match(host)))
            });
            for (host, owner) in named.iter().chain(outranked.take(1)) {
                if wish.closed.is_none() {
                    self.note_taken(origin, party, host, *owner);
                }
            }
            return Some(());
        }
        for (host, owner) in &named {
            let (name, label) = (owner.service.name, owner.label_for(party));
            let cause = format!("{name} has {host}, and lacks the label {label}");
            self.note(origin, format!("{}: {cause}; this is left out", wish.prefix));
            self.note_lost(origin, host, name);
        }
        let is_foreign = |host: &str| self.owners.against(party, host).is_some();
        hosts.retain(|host| !is_foreign(host));
        let narrowed = match rule.required_hosts() {
            Some(all) if all.iter().all(|host| is_foreign(&written(*host))) => return None,
            // Such a router sees no names, and comes before all those for HTTP.
            None if protocol == Protocol::Tcp && (wish.tls.is_none() || rule.is_catch_all()) => {
                let points = &self.settings.entry_points;
                let mut used = wish.entry_points.iter().filter_map(|name| points.get(name));
                (covered.is_empty() || !used.any(|point| [80, 443].contains(&point.port)))
                    .then(|| wish.rule.clone())
            }
            _ => {
                let all = named.into_iter().chain(covered);
                Reserved::of(all.map(|(host, owner)| (host, owner.service.name.to_owned())))
                    .narrowed(&wish.rule, &rule, protocol)
            }
        };
        if narrowed.is_none() {
            let cause = "its rule might match hosts of other stacks; name its own";
            self.note(origin, format!("{}: {cause}; this is left out", wish.prefix));
        }
        wish.rule = narrowed?;
        Some(())
    }

    /// The hosts with an owner that a rule may match without naming them.
    fn covered(&self, rule: &Rule) -> Vec<String> {
        let Some(required) = rule.required_hosts() else {
            return self.owners.hosts().cloned().collect();
        };
        let mut all = Vec::new();
        for host in required {
            if let Host::Below(zone) = host {
                all.extend(self.owners.hosts().filter(|one| parent(one) == Some(zone)).cloned());
            }
        }
        all
    }

    pub(super) fn note_lost(&mut self, origin: &str, host: &str, holder: &str) {
        let lost = LostHost {
            origin: origin.to_owned(),
            host: printable(host),
            holder: holder.to_owned(),
        };
        let all = &mut self.table.lost_hosts;
        if all.len() < MAX_TAKEN && !all.contains(&lost) {
            all.push(lost);
        }
    }

    fn note_taken(&mut self, origin: &str, party: &str, host: &str, owner: Owner<'a>) {
        let (all, name) = (&mut self.table.taken_hosts, owner.service.name);
        if all.len() < MAX_TAKEN
            && self.directory.groups.get(origin).is_none_or(|group| group.runs)
            && !all.iter().any(|one| one.origin == origin && one.owner == name)
        {
            all.push(TakenHost {
                origin: origin.to_owned(),
                host: printable(host),
                owner: name.to_owned(),
                label: printable(&owner.label_for(party)),
            });
        }
    }
}
