//! ACME profiles (draft-ietf-acme-profiles): the kinds of certificate that one CA offers. Pure.
use crate::{names, retry::Setback};
use shoal_routes::Resolver;
use std::net::IpAddr;

/// Let's Encrypt signs IP addresses only with this profile. Its certificates last 160 hours.
const SHORT_LIVED: &str = "shortlived";
/// Most names in a certificate, as at Let's Encrypt. Further ones get another certificate.
pub(crate) const MAX_NAMES: usize = 100;
/// The same for its profiles `shortlived` and `tlsserver`.
pub(crate) const MAX_MODERN_NAMES: usize = 25;

/// Most names in an order with the resolver's profile.
pub(crate) fn max_names(resolver: &Resolver) -> usize {
    match resolver.profile.as_deref() {
        Some(SHORT_LIVED | "tlsserver") => MAX_MODERN_NAMES,
        _ => MAX_NAMES,
    }
}

/// The profile for an order, from the ones that the directory offers. `None` is the CA's default.
pub(crate) fn choose<'a>(
    resolver: &'a Resolver,
    ordered: &[String],
    mut offered: Vec<&str>,
) -> Result<Option<&'a str>, Setback> {
    let has_address = ordered.iter().any(|name| name.parse::<IpAddr>().is_ok());
    let is_lets_encrypt = resolver.directory.as_deref().is_some_and(names::is_lets_encrypt);
    let is_automatic = resolver.profile.is_none() || is_lets_encrypt;
    if has_address && is_automatic && offered.contains(&SHORT_LIVED) {
        return Ok(Some(SHORT_LIVED));
    }
    match resolver.profile.as_deref() {
        // A CA without profiles would ignore the field, and issue another kind of certificate.
        Some(profile) if !offered.contains(&profile) => {
            offered.sort_unstable();
            let list = if offered.is_empty() { "none".to_owned() } else { offered.join(", ") };
            Err(Setback::Refused(format!(
                "the CA has no profile {profile} (it offers {list}): change the resolver's --profile"
            )))
        }
        profile => Ok(profile),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lets_encrypt_overrides_your_profile_and_only_for_addresses() {
        for (host, name, expected) in [
            ("acme-v02.api.letsencrypt.org", "192.0.2.1", SHORT_LIVED),
            ("acme-v02.api.letsencrypt.org", "a.test", "tlsserver"),
            ("ca.internal", "192.0.2.1", "tlsserver"),
        ] {
            let resolver = Resolver {
                directory: Some(format!("https://{host}/directory")),
                profile: Some("tlsserver".to_owned()),
                ..Resolver::default()
            };
            let chosen = choose(&resolver, &[name.to_owned()], vec![SHORT_LIVED, "tlsserver"]);
            assert_eq!(chosen, Ok(Some(expected)), "{name} at {host}");
        }
    }
}
