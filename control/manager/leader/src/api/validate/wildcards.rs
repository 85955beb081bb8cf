//! Checks the wildcard aliases of a service.
use super::Verdict;
use crate::error::invalid;
use shoal_model::{State, attachments, docker};

/// Domains whose names never lead to a service.
const RESERVED_DOMAINS: [&str; 3] = ["localhost", "in-addr.arpa", "ip6.arpa"];
/// Longest label of a name, bytes (RFC 1035, section 2.3.4).
const MAX_LABEL: usize = 63;

/// Why an alias with a `*` would match nothing.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
enum WildcardError {
    #[error("a wildcard is \"*.\" followed by a domain, such as *.shop.test")]
    Malformed,
    #[error("a wildcard cannot cover a top-level domain: use two labels, such as *.shop.test")]
    TopLevel,
    #[error("names in {0} are reserved: use another domain, such as *.shop.test")]
    Reserved(&'static str),
}

/// Rejects new aliases that look like wildcards and would match nothing. The service with this `id`
/// may keep those that it has, since earlier releases accepted any alias.
pub(crate) fn wildcards(state: &State, id: Option<&str>, spec: &docker::ServiceSpec) -> Verdict {
    let present = id.and_then(|id| state.services.get(id));
    check_new(spec, present.map(|service| &service.spec))
}

fn check_new(spec: &docker::ServiceSpec, present: Option<&docker::ServiceSpec>) -> Verdict {
    for alias in starred(spec) {
        if let Err(error) = check_alias(alias)
            && !present.is_some_and(|present| starred(present).any(|kept| kept == alias))
        {
            return Err(invalid(format!("invalid alias {alias:?}: {error}")));
        }
    }
    Ok(())
}

fn starred(spec: &docker::ServiceSpec) -> impl Iterator<Item = &String> {
    let aliases = attachments(spec).iter().flat_map(|network| network.aliases.iter().flatten());
    aliases.filter(|alias| alias.contains('*'))
}

fn check_alias(alias: &str) -> Result<(), WildcardError> {
    let alias = alias.to_ascii_lowercase();
    let domain = alias.strip_prefix("*.").ok_or(WildcardError::Malformed)?;
    if !domain.split('.').all(is_label) {
        return Err(WildcardError::Malformed);
    }
    let is_below = |reserved: &&str| alias.ends_with(&format!(".{reserved}"));
    if let Some(reserved) = RESERVED_DOMAINS.into_iter().find(is_below) {
        return Err(WildcardError::Reserved(reserved));
    }
    if domain.contains('.') { Ok(()) } else { Err(WildcardError::TopLevel) }
}

fn is_label(label: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..=MAX_LABEL).contains(&label.len())
        && !label.starts_with('_')
        && label.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn spec(aliases: &[&str]) -> docker::ServiceSpec {
        let template = json!({ "Networks": [{ "Target": "app", "Aliases": aliases }] });
        serde_json::from_value(json!({ "Name": "web", "TaskTemplate": template })).unwrap()
    }

    #[test]
    fn a_wildcard_needs_a_domain_of_two_labels_that_is_not_reserved() {
        for alias in
            ["*", "*.", "a*.shop.test", "a.*.test", "*.*.test", "*.shop.test.", "*._tcp.db"]
        {
            assert_eq!(check_alias(alias), Err(WildcardError::Malformed), "{alias}");
        }
        assert_eq!(check_alias("*.com"), Err(WildcardError::TopLevel));
        assert_eq!(check_alias("*.shop.Localhost"), Err(WildcardError::Reserved("localhost")));
        assert_eq!(check_alias("*.in-addr.arpa"), Err(WildcardError::Reserved("in-addr.arpa")));
        let harmless =
            ["*.Shop.test", "*.a.my_shop.com", "*.home.arpa", "*.my.notlocalhost", "com"];
        assert!(check_new(&spec(&harmless), None).is_ok());
    }

    #[test]
    fn a_service_keeps_an_invalid_wildcard_but_gets_no_new_one() {
        let present = spec(&["*.com"]);
        assert!(check_new(&present, None).is_err());
        assert!(check_new(&present, Some(&present)).is_ok());
        let refusal = check_new(&spec(&["*.com", "*.org"]), Some(&present)).unwrap_err();
        assert!(refusal.message.contains("invalid alias \"*.org\""), "{}", refusal.message);
    }
}
