//! Whether settings can work, as far as that shows without asking any server. A resolver that cannot
//! order would otherwise be noticed only when its certificates are due.
use crate::{
    Record,
    dns::{cloudflare, command, rfc2136},
    names, pem,
    store::{key_of, text_of},
    web,
};
use rustix::fs::{Access, access};
use shoal_routes::{Challenge, Entry, Resolver};
use std::path::Path;

/// Why a resolver cannot order, or a certificate cannot be served, in the words that the user sees.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unfit(String);

/// What the proxies get of the secret with the default certificate.
///
/// # Errors
///
/// If it has no chain and key that can be served.
pub fn default_entry(secret: &[u8]) -> Result<Entry, Unfit> {
    let read = pem::read_default(secret).map_err(|error| Unfit(error.to_string()))?;
    Ok(Entry::Certificate { names: Vec::new(), rank: 0, pem: read.pem })
}

/// Checks a resolver, its secrets, and its program on this host. In a preview, secrets may be yet
/// to come.
///
/// # Errors
///
/// With the first thing that would fail each of its orders.
pub fn check_resolver(
    resolver: &Resolver,
    secret: &dyn Fn(&str) -> Option<Record>,
    is_preview: bool,
) -> Result<(), Unfit> {
    check(resolver, secret, is_preview).map_err(Unfit)
}

fn check(
    resolver: &Resolver,
    secret: &dyn Fn(&str) -> Option<Record>,
    is_preview: bool,
) -> Result<(), String> {
    let Some(directory) = &resolver.directory else { return Ok(()) };
    let with = |name: &str, check: &dyn Fn(&str) -> Result<(), String>| match secret(name) {
        None if is_preview => Ok(()),
        content => check(&text_of(name, content)?),
    };
    let key = |name: &str| with(name, &|text| key_of(name, text).map(drop));
    if let Some(roots) = &resolver.roots {
        web::client(directory, Some(roots))?;
    }
    match &resolver.external_account {
        Some((_, name)) => key(name)?,
        None if names::needs_external_account(directory) => {
            return Err(
                "its CA needs an external account (--external-account, Traefik's eab)".into()
            );
        }
        None => {}
    }
    match &resolver.challenge {
        Challenge::Http | Challenge::TlsAlpn => Ok(()),
        Challenge::Rfc2136 { key: name, algorithm, secret, .. } => {
            rfc2136::signer(name, algorithm, &[0])?;
            key(secret)
        }
        Challenge::Cloudflare { secret, zone_secret, .. } => {
            let mut both = zone_secret.iter().chain([secret]);
            both.try_for_each(|name| with(name, &|text| cloudflare::authorization(text).map(drop)))
        }
        // The import of 0.3.0 previews every DNS provider as this program.
        Challenge::Command { program, .. } if is_preview && program == "/" => Ok(()),
        Challenge::Command { program, secret } => {
            if !Path::new(program).is_file() || access(program, Access::EXEC_OK).is_err() {
                return Err(format!(
                    "the leader's host has no program {program}: install it on each manager"
                ));
            }
            secret
                .iter()
                .try_for_each(|name| with(name, &|text| command::variables(text).map(drop)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Each secret but `gone` has its name as its content.
    fn verdict(directory: &str, challenge: Value, is_preview: bool) -> Result<(), String> {
        let resolver = json!({ "directory": directory, "challenge": challenge });
        let secret = |name: &str| (name != "gone").then(|| name.as_bytes().to_vec().into());
        check(&serde_json::from_value(resolver).unwrap(), &secret, is_preview)
    }

    #[test]
    fn a_resolver_whose_orders_would_all_fail_is_refused() {
        let ca = "https://ca.test/";
        let update = |algorithm: &str, secret: &str| {
            let keys =
                json!({ "server": "", "key": "k", "algorithm": algorithm, "secret": secret });
            json!({ "rfc2136": keys })
        };
        for (challenge, cause) in [
            (update("hmac-sha1", "a2V5"), "hmac-sha1 is not one of"),
            (update("hmac-sha256", "gone"), "no secret gone"),
            (update("hmac-sha256", "key {}"), "base64"),
            (json!({ "cloudflare": { "secret": "a", "zone-secret": "a\nb" } }), "nothing else"),
            (json!({ "command": { "program": "/etc/passwd" } }), "no program"),
            (json!({ "command": { "program": "/bin/sh", "secret": "token" } }), "NAME=VALUE"),
        ] {
            let error = verdict(ca, challenge, false).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
        assert_eq!(verdict(ca, update("HMAC-SHA512.", "a2V5"), false), Ok(()));
        assert_eq!(verdict(ca, update("hmac-sha256", "gone"), true), Ok(()));
        let unbound = verdict("https://acme.zerossl.com/v2/DV90", json!("http"), false);
        assert!(unbound.unwrap_err().contains("external account"));
    }
}
