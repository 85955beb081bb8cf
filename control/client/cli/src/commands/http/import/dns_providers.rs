//! The DNS providers of Traefik's resolvers, which take their settings from variables. Pure.
use super::{files::secret_path, plan::Reading};
use crate::{
    commands::{Parsed, http::changes::name_server},
    text::{at, list},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use shoal_routes::{Challenge, FILE_CONTENT};
use std::path::Path;
use zeroize::Zeroizing;

/// Variables that describe Traefik's container, and would mislead a program on a host.
const OF_THE_CONTAINER: [&str; 6] =
    ["PATH", "HOME", "TMPDIR", "LD_LIBRARY_PATH", "LD_PRELOAD", "EXEC_PATH"];
/// The ends of providers' variables that are taken over.
const TAKEN: [&str; 10] = [
    "DNS_API_TOKEN",
    "ZONE_API_TOKEN",
    "BASE_URL",
    "NAMESERVER",
    "TSIG_ALGORITHM",
    "TSIG_KEY",
    "TSIG_SECRET",
    "PATH",
    "MODE",
    "PROPAGATION_TIMEOUT",
];

/// The beginnings of a provider's variables.
fn prefixes(provider: &str) -> Vec<String> {
    match provider {
        "cloudflare" => vec!["CLOUDFLARE_".into(), "CF_".into()],
        "rfc2136" | "dnsupdate" => vec!["RFC2136_".into(), "DNSUPDATE_".into()],
        other => vec![format!("{}_", other.to_ascii_uppercase())],
    }
}

impl Reading<'_> {
    /// How long a provider's records may take to spread, if a variable says so.
    pub(super) fn propagation_timeout(&mut self, provider: &str) -> Option<u32> {
        let mut names = prefixes(provider).into_iter().map(|start| start + "PROPAGATION_TIMEOUT");
        let name = names.find(|name| self.is_set(&[name]))?;
        let given = self.variable(&[&name]);
        self.seconds(&name, given)
    }

    pub(super) fn note_other_variables(&mut self, resolver: &str, provider: &str) {
        let prefixes = prefixes(provider);
        let others = Vec::from_iter(self.variables.keys().copied().filter(|name| {
            let mut ends = prefixes.iter().filter_map(|start| name.strip_prefix(start));
            ends.any(|end| !TAKEN.contains(&end.trim_end_matches("_FILE")))
        }));
        if !others.is_empty() {
            self.note(format!("resolver {resolver} does not use {}", others.join(", ")));
        }
    }

    pub(super) fn provider(&mut self, resolver: &str, provider: &str) -> Parsed<Challenge> {
        let purpose = format!("{resolver}-dns");
        match provider {
            "cloudflare" => {
                let secret =
                    self.token(&purpose, &["CF_DNS_API_TOKEN", "CLOUDFLARE_DNS_API_TOKEN"])?;
                let zones = ["CF_ZONE_API_TOKEN", "CLOUDFLARE_ZONE_API_TOKEN"];
                let zones =
                    self.is_set(&zones).then(|| self.token(&format!("{resolver}-zones"), &zones));
                let api = ["CLOUDFLARE_BASE_URL", "CF_BASE_URL"];
                let api = self.is_set(&api).then(|| self.variable(&api)).transpose()?;
                Ok(Challenge::Cloudflare { secret, api, zone_secret: zones.transpose()? })
            }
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
                        .token(&purpose, &["RFC2136_TSIG_SECRET", "DNSUPDATE_TSIG_SECRET"])?,
                })
            }
            "exec" if self.variable(&["EXEC_MODE"]).as_deref() != Ok("RAW") => {
                let program = self.variable(&["EXEC_PATH"])?;
                let program = self.absolute(&program);
                self.note(format!(
                    "resolver {resolver} needs {program}, and what that uses, on the host of each \
                     manager"
                ));
                Ok(Challenge::Command { program, secret: self.environment(resolver)? })
            }
            _ => Err(format!("the DNS provider {provider} needs your own script (--dns-command)")),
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
    fn token(&mut self, purpose: &str, names: &[&str]) -> Parsed<String> {
        let file = names.iter().find_map(|name| self.variables.get(&*format!("{name}_FILE")));
        // A variable comes before its file.
        let is_given = |name| self.variables.get(name).is_some_and(|value| !value.is_empty());
        let file = file.filter(|_| !names.iter().any(is_given));
        let secrets = list(self.service, "/Spec/TaskTemplate/ContainerSpec/Secrets");
        let is_it = |secret: &&_| file.is_some_and(|file| secret_path(secret) == Path::new(file));
        if let Some(secret) = secrets.iter().find(is_it) {
            return Ok(at(secret, "/SecretName").to_owned());
        }
        let token = Zeroizing::new(self.variable(names)?);
        Ok(self.secret(purpose, names[0], token.as_bytes()))
    }

    fn is_set(&self, names: &[&str]) -> bool {
        let has = |name: &str| self.variables.get(name).is_some_and(|value| !value.is_empty());
        names.iter().any(|name| has(name) || has(&format!("{name}_FILE")))
    }

    /// The secret with the variables that a program has inherited from Traefik, and with the files
    /// that those called `…_FILE` name.
    fn environment(&mut self, resolver: &str) -> Parsed<Option<String>> {
        let mut inherited = self.variables.clone();
        inherited
            .retain(|name, _| !name.starts_with("TRAEFIK_") && !OF_THE_CONTAINER.contains(name));
        let mut lines = Zeroizing::new(String::new());
        for (name, value) in &inherited {
            if value.contains(['\n', '\r']) || value.contains("{{") {
                return Err(format!("its program cannot get {name}, a template or several lines"));
            }
            let path = self.absolute(value);
            let found = match name.ends_with("_FILE") && !value.is_empty() {
                true => {
                    self.files.get(&path).map_err(|why| format!("cannot read {name}: {why}"))?
                }
                false => Vec::new(),
            };
            lines.extend([name, "='"]);
            match found.iter().find(|file| file.path == path) {
                Some(file) => {
                    lines.push_str(FILE_CONTENT);
                    BASE64_STANDARD.encode_string(&file.content, &mut lines);
                }
                None => lines.push_str(value),
            }
            lines.push_str("'\n");
        }
        let origin = format!("the variables {}", Vec::from_iter(inherited.into_keys()).join(", "));
        Ok((!lines.is_empty())
            .then(|| self.secret(&format!("{resolver}-dns"), &origin, lines.as_bytes())))
    }
}
