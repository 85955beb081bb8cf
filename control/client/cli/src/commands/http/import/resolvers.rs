//! Traefik's resolvers, with their certificates. Pure.
use super::plan::{Plan, Reading};
use crate::{
    args::ResolverAdd,
    commands::{
        Parsed,
        http::changes::{name_server, usual_resolver},
    },
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Deserialize;
use shoal_model::api::ImportedCertificate;
use shoal_routes::{Challenge, DEFAULT_RESOLVER, Resolver};
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// Seconds that Traefik waits for a record even if it asks no name server.
const UNCHECKED_DELAY: u32 = 2;

/// What `acme.json` has for one resolver.
#[derive(Deserialize)]
struct Store {
    #[serde(rename = "Certificates", alias = "certificates", default)]
    certificates: Option<Vec<Kept>>,
}

/// A certificate there: PEM in base64.
#[derive(Deserialize)]
struct Kept {
    #[serde(alias = "Certificate")]
    certificate: String,
    #[serde(alias = "Key")]
    key: Zeroizing<String>,
}

impl Plan {
    pub(super) fn lose_provider(&mut self, name: &str, why: &str) {
        self.stops.push(format!(
            "resolver {name} would use HTTP-01, which renews no wildcard or private name: {why}; \
             change it afterwards with `shoal http resolver add {name}`"
        ));
    }
}

impl Reading<'_> {
    pub(super) fn resolvers(&mut self, acme: Option<&[u8]>) {
        for name in self.options.names("certificatesresolvers") {
            let section = format!("certificatesresolvers.{name}");
            if !self.options.section(&format!("{section}.acme")) {
                self.options.discard(&section);
                self.stop(format!("resolver {name} does not use ACME"));
                continue;
            }
            let storage = self.options.text(&format!("{section}.acme.storage"));
            let storage = storage.as_deref().unwrap_or("acme.json");
            if let Err(why) = self.certificates(&name, storage, acme) {
                self.stop(format!(
                    "resolver {name} would order all certificates again: {why}; or use --acme-file"
                ));
            }
            let resolver = self.resolver(&name);
            self.plan.settings.resolvers.insert(name, resolver);
        }
        let settings = &mut self.plan.settings;
        for point in settings.entry_points.values_mut() {
            // Traefik goes on without a resolver that is not defined.
            point.resolver.take_if(|name| !settings.resolvers.contains_key(name));
        }
        // `shoal.http.host` gets its certificates where the other labels get theirs.
        if let Some(first) = settings.resolvers.values().next().cloned() {
            settings.resolvers.entry(DEFAULT_RESOLVER.to_owned()).or_insert(first);
        }
    }

    fn resolver(&mut self, name: &str) -> Resolver {
        let key = |rest: &str| format!("certificatesresolvers.{name}.acme.{rest}");
        let mut resolver = usual_resolver();
        resolver.directory = self.options.text(&key("caserver")).or(resolver.directory);
        resolver.email = self.options.text(&key("email"));
        resolver.profile = self.options.text(&key("profile"));
        match self.roots(&key("cacertificates")) {
            Ok(roots) => resolver.roots = roots,
            Err(why) => self.stop(format!("resolver {name} would not trust its CA: {why}")),
        }
        let account = self.options.text(&key("eab.kid"));
        if let Some((id, secret)) = account.zip(self.options.text(&key("eab.hmacencoded"))) {
            let secret = self.secret(&format!("{name}-eab"), "eab.hmacEncoded", secret.as_bytes());
            resolver.external_account = Some((id, secret));
            self.note(format!(
                "resolver {name} makes a new account: if its key was good for one \
                use, specify another with `shoal http resolver add {name} --external-account`"
            ));
        }
        if self
            .options
            .text(&key("keytype"))
            .is_some_and(|kind| !kind.eq_ignore_ascii_case("EC256"))
        {
            self.note(format!("keyType of resolver {name}: renewed certificates have EC256"));
        }
        if let Some(server) = self.options.text(&key("caservername")) {
            self.stop(format!(
                "caServerName: the CA of resolver {name} needs a certificate for the host of its \
                 URL, not only for {server}"
            ));
        }
        let [by_dns, by_tls, by_http] =
            ["dns", "tls", "http"].map(|kind| key(&format!("{kind}challenge")));
        if let Some(provider) = self.options.text(&format!("{by_dns}.provider")) {
            self.dns_challenge(name, &by_dns, &provider, &mut resolver);
        } else if self.options.section(&by_tls) {
            resolver.challenge = Challenge::TlsAlpn;
            resolver.delay_seconds = self.delay(&format!("{by_tls}.delay"));
        } else {
            resolver.delay_seconds = self.delay(&format!("{by_http}.delay"));
            let named = self.options.text(&format!("{by_http}.entrypoint")).unwrap_or_default();
            // A router in front may lead port 80 to the one that is named.
            let mut points = self.plan.settings.entry_points.iter();
            if !points.any(|(name, point)| point.port == 80 || name.eq_ignore_ascii_case(&named)) {
                self.stop(format!("resolver {name} cannot order by HTTP-01: publish port 80"));
            }
        }
        // The time of a renewal follows from each certificate's own life.
        for settled in [by_tls, by_http, key("certificatesduration")] {
            self.options.discard(&settled);
        }
        resolver
    }

    fn dns_challenge(
        &mut self,
        name: &str,
        section: &str,
        provider: &str,
        resolver: &mut Resolver,
    ) {
        let key = |rest: &str| format!("{section}.{rest}");
        self.options.section(section);
        self.options.section(&key("propagation"));
        let servers = self.options.list(&key("resolvers"));
        resolver.name_servers = servers.iter().map(|server| name_server(server)).collect();
        let delays =
            ["propagation.delayBeforeChecks", "delayBeforeCheck"].map(|k| self.delay(&key(k)));
        resolver.delay_seconds = delays[0].or(delays[1]);
        resolver.propagation_seconds = self.propagation_timeout(provider);
        let unchecked = ["propagation.disablechecks", "disablepropagationcheck"];
        if unchecked.map(|rest| self.options.switch(&key(rest))).contains(&Some(true)) {
            resolver.propagation_seconds = Some(0);
            resolver.delay_seconds.get_or_insert(UNCHECKED_DELAY);
        }
        match self.provider(name, provider) {
            Ok(challenge) => {
                resolver.challenge = challenge;
                self.note_other_variables(name, provider);
            }
            Err(why) => self.plan.lose_provider(name, &why),
        }
    }

    fn delay(&mut self, key: &str) -> Option<u32> {
        let given = self.options.text(key)?;
        self.seconds(key, Ok(given)).filter(|seconds| *seconds > 0)
    }

    pub(super) fn seconds(&mut self, what: &str, given: Parsed<String>) -> Option<u32> {
        let seconds = given.and_then(|text| ResolverAdd::seconds(text.trim()));
        seconds.map_err(|why| self.stop(format!("{what}: {why}"))).ok()
    }

    fn roots(&mut self, key: &str) -> Parsed<Option<String>> {
        let mut paths = self.options.list(key);
        let of_lego = self.variables.get("LEGO_CA_CERTIFICATES").into_iter();
        paths.extend(of_lego.flat_map(|paths| paths.split_terminator(':')).map(str::to_owned));
        let mut roots = Vec::new();
        for path in paths {
            roots.push(self.text(&path)?.trim().to_owned());
        }
        Ok((!roots.is_empty()).then(|| roots.join("\n") + "\n"))
    }

    pub(super) fn text(&mut self, path: &str) -> Parsed<Zeroizing<String>> {
        let found = self.files.get(&self.absolute(path));
        let found = found.map_err(|why| format!("cannot read {path}: {why}"))?;
        let file = found.first().ok_or_else(|| format!("{path} does not exist"))?;
        Ok(String::from_utf8_lossy(&file.content).into_owned().into())
    }

    fn certificates(&mut self, resolver: &str, storage: &str, acme: Option<&[u8]>) -> Parsed<()> {
        let text = match acme {
            Some(given) => String::from_utf8_lossy(given).into_owned().into(),
            None => self.text(storage)?,
        };
        // Traefik creates an empty file at its start.
        let text = Some(text.trim_start_matches('\u{feff}').trim()).filter(|text| !text.is_empty());
        if text.is_none() && acme.is_some() {
            return Err("the given file is empty".to_owned());
        }
        let mut stores: BTreeMap<String, Option<Store>> =
            serde_json::from_str(text.unwrap_or("{}")).map_err(|e| {
                format!("{storage} is not in the format of Traefik 2 or 3 (line {})", e.line())
            })?;
        let kept = stores.remove(resolver).flatten().and_then(|store| store.certificates);
        let pem = |encoded: &str| {
            let text = BASE64_STANDARD.decode(encoded).ok().and_then(|b| String::from_utf8(b).ok());
            text.ok_or_else(|| {
                format!("{storage} has a certificate that is not base64-encoded PEM")
            })
        };
        for Kept { certificate, key } in kept.unwrap_or_default() {
            let (chain, key) = (pem(&certificate)?, pem(&key)?.into());
            self.plan.certificates.push(ImportedCertificate {
                resolver: resolver.to_owned(),
                chain,
                key,
            });
        }
        Ok(())
    }
}
