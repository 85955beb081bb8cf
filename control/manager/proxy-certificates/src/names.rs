//! Names in certificates, and which of them public CAs can check.
use std::net::IpAddr;

/// Domains that are reserved (RFC 2606, 6761, 6762, 7686, 8375, 9476), or that private networks
/// use and the root zone does not have.
const PRIVATE_DOMAINS: [&str; 23] = [
    "alt",
    "arpa",
    "corp",
    "docker",
    "example",
    "example.com",
    "example.net",
    "example.org",
    "home",
    "homelab",
    "internal",
    "intra",
    "intranet",
    "invalid",
    "lab",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "onion",
    "private",
    "svc",
    "test",
];

/// Domains of the directories of CAs that sign only public names.
const PUBLIC_CAS: [&str; 5] =
    ["letsencrypt.org", "zerossl.com", "pki.goog", "buypass.com", "buypass.no"];

/// Those of them that make no account without an external one.
const BINDING_CAS: [&str; 2] = ["zerossl.com", "pki.goog"];

fn is_within(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Whether this is the directory of a well-known public CA.
pub(crate) fn is_public_ca(directory: &str) -> bool {
    is_at(directory, &PUBLIC_CAS)
}

pub(crate) fn is_lets_encrypt(directory: &str) -> bool {
    is_at(directory, &["letsencrypt.org"])
}

pub(crate) fn needs_external_account(directory: &str) -> bool {
    is_at(directory, &BINDING_CAS)
}

fn is_at(directory: &str, domains: &[&str]) -> bool {
    let uri = directory.parse::<http::Uri>().unwrap_or_default();
    let host = clean(uri.host().unwrap_or_default());
    domains.iter().any(|domain| is_within(&host, domain))
}

/// Whether this is a DNS name that a public CA could sign.
pub(crate) fn is_public(name: &str) -> bool {
    let name = base(name);
    name.contains('.')
        && !name.contains('_')
        && name.parse::<IpAddr>().is_err()
        && !PRIVATE_DOMAINS.iter().any(|domain| is_within(name, domain))
}

/// The one spelling of a name or an address.
pub(crate) fn clean(name: &str) -> String {
    let name = name.trim().trim_end_matches('.');
    match name.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address.to_string(),
        Err(_) => name.to_ascii_lowercase(),
    }
}

/// The name without the `*.` of a wildcard.
pub(crate) fn base(name: &str) -> &str {
    name.strip_prefix("*.").unwrap_or(name)
}

/// The wildcard that stands for this name, unless it is one itself.
pub(crate) fn wildcard_over(name: &str) -> Option<String> {
    let (first, parent) = name.split_once('.')?;
    (first != "*").then(|| ["*.", parent].concat())
}

/// Whether a certificate with `names` is valid for `name`.
pub(crate) fn include(names: &[String], name: &str) -> bool {
    names.iter().any(|one| one == name) || wildcard_over(name).is_some_and(|w| names.contains(&w))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_names_are_told_from_public_ones() {
        let private = ["nas", "10.0.0.1", "::1", "a.localhost", "*.home.arpa", "*.lan", "a_b.org"];
        for name in private.into_iter().chain(["shop.example", "www.example.com"]) {
            assert!(!is_public(name), "{name}");
        }
        for name in ["shop.org", "*.shop.org", "test.milan", "local.dev", "myexample.com"] {
            assert!(is_public(name), "{name}");
        }
    }

    #[test]
    fn a_public_ca_is_known_by_its_host_alone() {
        assert!(is_public_ca("https://acme-staging-v02.api.LetsEncrypt.org:443/directory"));
        assert!(is_public_ca("https://dv.acme-v02.api.pki.goog/directory"));
        assert!(!is_public_ca("https://ca.internal/letsencrypt.org"));
        assert!(!is_public_ca("no URL"));
    }

    #[test]
    fn a_wildcard_stands_for_one_label() {
        let names = ["*.shop.org".to_owned()];
        assert!(include(&names, "a.shop.org") && include(&names, "*.shop.org"));
        for other in ["shop.org", "a.b.shop.org", "*.a.shop.org"] {
            assert!(!include(&names, other), "{other}");
        }
    }
}
