//! Whether new settings can work on the cluster's nodes, and with its secrets.
use super::{Http, findings::finding, stored};
use shoal_model::{ControlError, ErrorCode, ErrorKind, Fault, Finding, Severity, State};
use shoal_proxy_certificates::{Cluster, check_resolver, default_entry};
use shoal_routes::{Challenge, Settings};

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
                    .map_err(|why| unmet(format!("resolver {name} cannot order: {why}")))
                    .map_err(|error| error.with_code(ErrorCode::ResolverUnfit))?;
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
    Ok(())
}
