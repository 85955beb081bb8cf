//! Traefik's resolvers, with the tokens of their DNS providers and their certificates. Pure.
use super::{
    files::secret_path,
    plan::{Certificate, Reading},
};
use crate::{
    commands::{
        Parsed,
        http::changes::{name_server, usual_resolver},
    },
    text::{at, list},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Deserialize;
use shoal_routes::{Challenge, DEFAULT_RESOLVER, Resolver};
use std::{collections::BTreeMap, path::Path};
use zeroize::Zeroizing;

/// Keys that only tune how Traefik orders.
const TUNING: [&str; 5] =
    ["keytype", "certificatesduration", "httpchallenge", "tlschallenge", "dnschallenge"];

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
                    "resolver {name} would order all certificates again: {why}; or give --acme-file"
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
        match self.roots(&key("cacertificates")) {
            Ok(roots) => resolver.roots = roots,
            Err(why) => self.stop(format!("resolver {name} would not trust its CA: {why}")),
        }
        let account = self.options.text(&key("eab.kid"));
        if let Some((id, secret)) = account.zip(self.options.text(&key("eab.hmacencoded"))) {
            let secret = self.secret(&format!("{name}-eab"), "eab.hmacEncoded", secret.as_bytes());
            resolver.external_account = Some((id, secret));
        }
        if let Some(provider) = self.options.text(&key("dnschallenge.provider")) {
            let servers = self.options.list(&key("dnschallenge.resolvers"));
            resolver.name_servers = servers.iter().map(|server| name_server(server)).collect();
            match self.provider(name, &provider) {
                Ok(challenge) => resolver.challenge = challenge,
                Err(why) => self.stop(format!(
                    "resolver {name} would use HTTP-01, which renews no wildcard or private name: \
                     {why}; change it afterwards with `shoal http resolver add {name}`"
                )),
            }
        } else if self.options.section(&key("tlschallenge")) {
            resolver.challenge = Challenge::TlsAlpn;
        }
        for rest in TUNING {
            self.options.discard(&key(rest));
        }
        resolver
    }

    fn provider(&mut self, resolver: &str, provider: &str) -> Parsed<Challenge> {
        match provider {
            "cloudflare" => Ok(Challenge::Cloudflare {
                secret: self.token(resolver, &["CF_DNS_API_TOKEN", "CLOUDFLARE_DNS_API_TOKEN"])?,
                api: self.variable(&["CLOUDFLARE_BASE_URL", "CF_BASE_URL"]).ok(),
            }),
            "rfc2136" | "dnsupdate" => {
                let server = self.variable(&["RFC2136_NAMESERVER", "DNSUPDATE_NAMESERVER"])?;
                let algorithm =
                    self.variable(&["RFC2136_TSIG_ALGORITHM", "DNSUPDATE_TSIG_ALGORITHM"]);
                let algorithm = algorithm.as_deref().unwrap_or("hmac-sha1");
                Ok(Challenge::Rfc2136 {
                    server: name_server(&server),
                    algorithm: algorithm.trim_end_matches('.').to_owned(),
                    key: self.variable(&["RFC2136_TSIG_KEY", "DNSUPDATE_TSIG_KEY"])?,
                    secret: self
                        .token(resolver, &["RFC2136_TSIG_SECRET", "DNSUPDATE_TSIG_SECRET"])?,
                })
            }
            "exec" if self.variables.get("EXEC_MODE") != Some(&"RAW") => {
                let program = self.variable(&["EXEC_PATH"])?;
                self.note(format!(
                    "resolver {resolver} needs {program} on the host of each manager"
                ));
                Ok(Challenge::Command { program, secret: None })
            }
            _ => {
                Err(format!("the DNS provider {provider} needs a program of yours (--dns-command)"))
            }
        }
    }

    /// The first of these variables that is set, itself or as `NAME_FILE`.
    fn variable(&mut self, names: &[&str]) -> Parsed<String> {
        for name in names {
            if let Some(value) = self.variables.get(name).filter(|value| !value.is_empty()) {
                return Ok((*value).to_owned());
            }
            if let Some(path) = self.variables.get(&*format!("{name}_FILE")).copied() {
                return Ok(self.text(path)?.trim().to_owned());
            }
        }
        Err(format!("{} is not set", names[0]))
    }

    /// The name of a secret with such a variable. One of the service's own is used as it is.
    fn token(&mut self, resolver: &str, names: &[&str]) -> Parsed<String> {
        let file = names.iter().find_map(|name| self.variables.get(&*format!("{name}_FILE")));
        let secrets = list(self.service, "/Spec/TaskTemplate/ContainerSpec/Secrets");
        let is_it = |secret: &&_| file.is_some_and(|file| secret_path(secret) == Path::new(file));
        if let Some(secret) = secrets.iter().find(is_it) {
            return Ok(at(secret, "/SecretName").to_owned());
        }
        let token = Zeroizing::new(self.variable(names)?);
        Ok(self.secret(&format!("{resolver}-dns"), names[0], token.as_bytes()))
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
                format!("{storage} is not as Traefik 2 and 3 write it (line {})", e.line())
            })?;
        let kept = stores.remove(resolver).flatten().and_then(|store| store.certificates);
        let pem = |encoded: &str| {
            let text = BASE64_STANDARD.decode(encoded).ok().and_then(|b| String::from_utf8(b).ok());
            text.ok_or_else(|| format!("{storage} has a certificate that is no PEM in base64"))
        };
        for Kept { certificate, key } in kept.unwrap_or_default() {
            let (chain, key) = (pem(&certificate)?, pem(&key)?.into());
            self.plan.certificates.push(Certificate { resolver: resolver.to_owned(), chain, key });
        }
        Ok(())
    }
}
