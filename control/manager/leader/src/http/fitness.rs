//! Whether new settings can work on the cluster's nodes, and with its secrets.
use super::{Http, findings::finding, stored};
use shoal_model::{
    ControlError, ErrorKind, Fault, Finding, Node, NodeState, Role, Severity, State, some_of,
};
use shoal_proxy_certificates::{Cluster, check_resolver, default_entry};
use shoal_routes::{Challenge, Resolver, Settings};

impl Http {
    /// What is stored already passes, so that one fault does not prevent the repair of another. In a
    /// preview, secrets may be yet to come.
    pub(super) fn check_fitness(
        &self,
        settings: &Settings,
        is_preview: bool,
    ) -> Result<(), ControlError> {
        let unmet = |text: String| ControlError::new(ErrorKind::FailedPrecondition, text);
        let before = self.store.read(stored::settings).unwrap_or_default();
        self.store.read(|state| check_cluster(state, &before, settings)).map_err(unmet)?;
        for (name, resolver) in &settings.resolvers {
            if before.resolvers.get(name) != Some(resolver) {
                check_resolver(resolver, &|secret| self.secret(secret), is_preview)
                    .map_err(|why| unmet(format!("resolver {name} cannot order: {why}")))?;
            }
        }
        let Some(name) = &settings.default_certificate else { return Ok(()) };
        match self.secret(name).map(|content| default_entry(&content)) {
            Some(Err(why)) => {
                Err(unmet(format!("secret {name} cannot be the default certificate: {why}")))
            }
            None if !is_preview => Err(unmet(format!("secret {name} not found"))),
            _ => Ok(()),
        }
    }

    /// The resolvers whose programs this leader cannot run. They were checked on the leader of that
    /// time, and the next order may be months away.
    pub(super) fn unfit_programs(&self) -> Vec<Finding> {
        let resolvers = self.store.read(stored::settings).unwrap_or_default().resolvers;
        let all =
            resolvers.iter().filter(|(_, one)| matches!(one.challenge, Challenge::Command { .. }));
        Vec::from_iter(all.filter_map(|(name, resolver)| {
            let why = check_resolver(resolver, &|secret| self.secret(secret), false).err()?;
            let (object, what) = (format!("resolver {name}"), format!("it cannot order: {why}"));
            let remedy = "fix the cause before its certificates are due";
            Some(finding(Severity::Warning, Fault::OrderFails, object, what, remedy))
        }))
    }
}

fn check_cluster(state: &State, before: &Settings, settings: &Settings) -> Result<(), String> {
    let is_unknown = |name: &&String| {
        !before.aliases.contains_key(*name)
            && !state.networks.values().any(|network| !network.ingress && network.name() == *name)
    };
    if let Some(name) = settings.aliases.keys().find(is_unknown) {
        return Err(format!("no network of the cluster with names is called {name}"));
    }
    check_profiles(state, before, settings)?;
    let is_earlier = |node: &&Node| {
        node.status.state != NodeState::Down
            && node.description.as_ref().is_some_and(|own| own.engine_version.starts_with("0.3."))
    };
    let earlier = some_of(state.nodes.values().filter(is_earlier).map(|node| node.hostname()));
    match earlier.zip(recent_key(settings)) {
        Some((nodes, key)) => {
            Err(format!("node {nodes} has an earlier version, with no key {key}: upgrade it first"))
        }
        None => Ok(()),
    }
}

/// Rejects a new profile while a manager could become the leader and order without it.
fn check_profiles(state: &State, before: &Settings, settings: &Settings) -> Result<(), String> {
    let has_new = settings.resolvers.iter().any(|(name, resolver)| {
        resolver.profile.is_some()
            && before.resolvers.get(name).is_none_or(|old| old.profile != resolver.profile)
    });
    let older = state.nodes.values().filter(|node| {
        node.role == Role::Manager
            && node.description.as_ref().is_some_and(|own| own.engine_version.starts_with("0.4."))
    });
    match some_of(older.map(|node| node.hostname())) {
        Some(managers) if has_new => {
            Err(format!("manager {managers} has a version without ACME profiles: upgrade it first"))
        }
        _ => Ok(()),
    }
}

/// A setting that a node of 0.3.0 would ignore.
fn recent_key(settings: &Settings) -> Option<&'static str> {
    let any = |has: fn(&Resolver) -> bool| settings.resolvers.values().any(has);
    let has_zones =
        any(|one| matches!(one.challenge, Challenge::Cloudflare { zone_secret: Some(_), .. }));
    let keys = [
        ("aliases", !settings.aliases.is_empty()),
        ("refuse-encoded", settings.entry_points.values().any(|at| at.refuse_encoded.is_some())),
        ("raw-paths", settings.entry_points.values().any(|at| at.raw_paths)),
        ("proxy-protocol", settings.entry_points.values().any(|at| at.proxy_protocol.is_some())),
        ("default-certificate", settings.default_certificate.is_some()),
        ("delay-seconds", any(|one| one.delay_seconds.is_some())),
        ("propagation-seconds", any(|one| one.propagation_seconds.is_some())),
        ("exclusive-hosts", settings.has_exclusive_hosts()),
        ("zone-secret", has_zones),
    ];
    keys.into_iter().find_map(|(key, is_set)| is_set.then_some(key))
}
