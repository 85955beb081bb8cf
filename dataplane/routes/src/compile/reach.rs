//! The hosts whose requests and certificates a service's labels could get, whatever the settings are.
use super::{
    own::OwnLabels,
    owners::written,
    routers::Wish,
    services::ServiceLabels,
    source::{Kind, Source},
};
use crate::{
    rule::{Protocol, Rule},
    values,
};
use shoal_labels::TRAEFIK_ENABLE;
use std::collections::BTreeSet;

/// How far the routes of a service reach.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Reach {
    /// The hosts of its routes and certificates, and wildcards with their star.
    pub hosts: BTreeSet<String>,
    /// A label that may take or close the requests for further hosts.
    pub unbounded: Option<String>,
}

impl Reach {
    /// Traefik's labels count even if they are not enabled.
    pub fn of(service: &ServiceLabels<'_>) -> Reach {
        let mut service = service.clone();
        service.labels.retain(|(name, _)| !name.eq_ignore_ascii_case(TRAEFIK_ENABLE));
        let source = Source::of_service(&service, Some(true));
        let mut reach = Reach {
            hosts: OwnLabels::read(service.labels.iter().copied()).hosts.into_iter().collect(),
            unbounded: source.broken.as_ref().map(|_| "each of Traefik's labels".to_owned()),
        };
        for (kind, protocol) in [(Kind::Router, Protocol::Http), (Kind::TcpRouter, Protocol::Tcp)] {
            for fields in source.all(kind) {
                let (wish, rule) = Wish::read(fields, &source, protocol, &mut Vec::new());
                if rule.as_ref().and_then(Rule::required_hosts).is_none() {
                    reach.unbounded = Some(format!("the label {}.rule", wish.prefix));
                }
                reach.hosts.extend(rule.iter().flat_map(Rule::hosts).map(written));
                reach.hosts.extend(wish.tls.into_iter().flat_map(|tls| tls.domains).flatten());
            }
        }
        reach
    }
}

/// A host or wildcard as routes have it.
///
/// # Errors
/// With a sentence that says why the text is none.
pub fn host_name(text: &str) -> Result<String, String> {
    values::host(text)
}
