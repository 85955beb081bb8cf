//! What users ask about the proxy, and what it forbids their services.
use super::{
    Http, guards,
    services::Sources,
    stored::{self, CERTIFICATES, ONLY, SETTINGS},
};
use crate::{
    edit,
    error::{from_store, invalid, refuse},
};
use serde::Deserialize as _;
use serde_json::Value;
use shoal_labels::HTTP_HOST;
use shoal_model::{
    Change, Content, ControlError, Dependency, DependencyKind, ErrorKind, HttpCall, State,
    api::ImportedCertificate, docker, host_mode_ports, requested_ports,
};
use shoal_routes::{Challenge, KeyedChain, Overview, Resolver, Settings};
use std::{collections::BTreeMap, fmt::Display};

const TCP: u8 = 6;

impl Http {
    /// Carries out a call. Returns the JSON of the overview.
    pub(crate) async fn call(&self, call: HttpCall) -> Result<String, ControlError> {
        let written = |overview: &Overview| {
            serde_json::to_string(overview).map_err(|error| refuse(ErrorKind::Unknown, error))
        };
        match call {
            HttpCall::Inspect => {}
            HttpCall::Set { settings, dry_run } => {
                let settings = read(&settings)?;
                self.store.read(|state| check(state, &settings))?;
                self.check_fitness(&settings, dry_run)?;
                if dry_run {
                    let sources = self.store.read(|state| Sources::of(state, settings));
                    let (table, settings) = (sources.routes(), Some(sources.settings));
                    return written(&Overview { settings, table, ..Overview::default() });
                }
                edit::records(&self.store, |state| SETTINGS.put(state, ONLY, &settings)).await?;
            }
            HttpCall::Disable { certificates } => {
                edit::records(&self.store, |state| Ok(SETTINGS.remove(state, ONLY))).await?;
                if certificates {
                    edit::all(&self.store, forget_records).await.map_err(from_store)?;
                }
            }
            HttpCall::Import(json) => self.import(&json).await?,
        }
        self.catch_up().await;
        written(&self.overview())
    }

    async fn import(&self, json: &Content) -> Result<(), ControlError> {
        // The parser's own message might contain a key.
        let all: Vec<ImportedCertificate> = serde_json::from_slice(json.bytes())
            .map_err(|_| wrong("specify a list of objects with resolver, chain and key"))?;
        let records = all.into_iter().map(|ImportedCertificate { resolver, chain, key }| {
            shoal_proxy_certificates::imported(&resolver, &KeyedChain { chain, key }).map_err(wrong)
        });
        let writes = records.map(|read| read.map(|(key, record)| (key, Some(record))));
        let writes: BTreeMap<_, _> = writes.collect::<Result<_, _>>()?;
        edit::records(&self.store, |state| stored::put_certificates(state, &writes)).await
    }
}

/// Unlike those that Docker's clients get, it has no prefix of gRPC.
fn wrong(text: impl Display) -> ControlError {
    ControlError::new(ErrorKind::InvalidArgument, text.to_string())
}

/// Refuses unknown keys, since a misspelt one may be meant to protect something.
fn read(given: &Value) -> Result<Settings, ControlError> {
    let settings = Settings::deserialize(given)
        .map_err(|error| wrong(format!("cannot read the settings: {error}")))?;
    match unknown_key(given, &serde_json::to_value(&settings).map_err(wrong)?) {
        Some(key) => Err(wrong(format!("the settings have no key {key}"))),
        None => settings.check().map(|()| settings).map_err(wrong),
    }
}

/// A key of `given` that what was read of it lacks.
fn unknown_key(given: &Value, read: &Value) -> Option<String> {
    given.as_object()?.iter().find_map(|(key, value)| match read.get(key) {
        Some(known) => Some(format!("{key}.{}", unknown_key(value, known)?)),
        None => (!value.is_null()).then(|| key.clone()),
    })
}

fn forget_records(state: &State) -> Vec<Change> {
    CERTIFICATES
        .all(state)
        .into_iter()
        .flat_map(|(key, _)| CERTIFICATES.remove(state, key))
        .collect()
}

/// Checks settings against the cluster.
fn check(state: &State, settings: &Settings) -> Result<(), ControlError> {
    let unmet = |text: String| Err(ControlError::new(ErrorKind::FailedPrecondition, text));
    if state.ingress().is_none() {
        return unmet("the proxy needs an ingress network, but there is none".to_owned());
    }
    let is_missing =
        |name: &&String| state.dependency_named(DependencyKind::Config, name).is_none();
    if let Some(name) = settings.configs.iter().find(is_missing) {
        return unmet(format!("config {name} not found"));
    }
    guards::check_configs(state, settings).or_else(unmet)?;
    for service in state.services.values() {
        if let Some(port) = shared_port(settings, Some(&service.id), &service.spec) {
            let name = service.name();
            return unmet(format!(
                "port {port}/tcp is published by service {name}: remove that, or if it is Traefik \
                 take over by `shoal http import {name}`"
            ));
        }
    }
    Ok(())
}

/// Refuses a service that publishes a port of the proxy. `id` is its own, if it exists.
pub(crate) fn check_service(
    state: &State,
    id: Option<&str>,
    spec: &docker::ServiceSpec,
) -> Result<(), ControlError> {
    guards::check_rules(state, id, spec).map_err(invalid)?;
    super::services::check_hosts(state, id, spec).map_err(invalid)?;
    match stored::settings(state).and_then(|settings| shared_port(&settings, id, spec)) {
        Some(port) => Err(invalid(format!(
            "port {port}/tcp is already in use by the cluster's HTTP proxy: give the service a route \
             by the label {HTTP_HOST}, or publish another port"
        ))),
        None => Ok(()),
    }
}

/// Refuses to remove a config or a secret that the settings name. Routes would close, or renewals fail.
pub(crate) fn check_unused(
    state: &State,
    one: &Dependency,
    kind: DependencyKind,
) -> Result<(), ControlError> {
    let Some(settings) = stored::settings(state) else { return Ok(()) };
    let is_used = match kind {
        DependencyKind::Config => settings.configs.contains(&one.name),
        DependencyKind::Secret => {
            let of_resolvers = settings.resolvers.values().flat_map(secrets);
            of_resolvers.chain(&settings.default_certificate).any(|s| *s == one.name)
        }
    };
    match is_used {
        true => {
            Err(invalid(format!("{kind} '{}' is in use by the cluster's HTTP proxy", one.name)))
        }
        false => Ok(()),
    }
}

fn secrets(resolver: &Resolver) -> impl Iterator<Item = &String> {
    let of_challenge = match &resolver.challenge {
        Challenge::Http | Challenge::TlsAlpn => None,
        Challenge::Rfc2136 { secret, .. } | Challenge::Cloudflare { secret, .. } => Some(secret),
        Challenge::Command { secret, .. } => secret.as_ref(),
    };
    let of_zones = match &resolver.challenge {
        Challenge::Cloudflare { zone_secret, .. } => zone_secret.as_ref(),
        _ => None,
    };
    resolver.external_account.iter().map(|(_, secret)| secret).chain(of_challenge).chain(of_zones)
}

fn shared_port(settings: &Settings, id: Option<&str>, spec: &docker::ServiceSpec) -> Option<u16> {
    if id.is_some() && settings.replaces.as_deref() == id {
        return None;
    }
    let of_mesh = requested_ports(spec).into_iter().map(|port| (port.protocol, port.published));
    // With a label for nodes, such ports may be on other nodes. The node refuses them if not.
    let of_hosts = host_mode_ports(spec).into_iter().filter(|_| settings.node_label.is_none());
    let all = of_mesh.chain(of_hosts.map(|port| (port.protocol, port.published)));
    let mut tcp = all.filter(|(protocol, _)| *protocol == TCP).map(|(_, port)| port);
    tcp.find(|port| settings.entry_points.values().any(|point| point.port == *port))
}
