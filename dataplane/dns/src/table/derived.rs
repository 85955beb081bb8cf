//! Names that the table lacks, and that no resolver can know either. Pure.
use super::{NameTable, wildcard::REVERSE_DOMAINS};
use hickory_proto::rr::RecordType;
use std::net::IpAddr;

/// What gRPC puts before a target's name. It looks these up automatically, and its first call waits.
const GRPC_PREFIXES: [&str; 2] = ["_grpc_config.", "_grpclb._tcp."];

/// Most labels of a cluster name that is recognised before a search domain. Each costs a lookup, and a
/// query can have 127.
const MAX_SEARCHED_LABELS: usize = 8;

/// Whether gRPC derives this name from that of a target.
pub(crate) fn is_asked_by_grpc(name: &str) -> bool {
    GRPC_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// The name without its leading labels that begin with an underscore: `api` of `_443._https.api`.
/// No host has such a label (RFC 8552).
pub(crate) fn base_of(mut name: &str) -> &str {
    while name.starts_with('_')
        && let Some((_, rest)) = name.split_once('.')
    {
        name = rest;
    }
    name
}

/// Whether the last label of a name of the cluster could be a top-level domain. A list of the real
/// ones would not do, since it changes, and a site's resolver may serve others, such as `lan`.
pub(crate) fn may_be_public(name: &str) -> bool {
    let top = name.rsplit_once('.').map_or(name, |(_, top)| top);
    let is_word = top.len() > 1 && top.bytes().all(|letter| letter.is_ascii_alphabetic());
    (is_word || top.starts_with("xn--"))
        && top != "localhost"
        && !REVERSE_DOMAINS.iter().any(|domain| name.ends_with(domain))
}

impl NameTable {
    /// Whether a client has derived this name from a name of the cluster.
    pub(crate) fn is_derived(&self, networks: &[String], name: &str) -> bool {
        let base = base_of(name);
        if base == name || self.find(networks, base).is_none() {
            return false;
        }
        let local = self.on(networks).find_map(|network| network.local_part(base)).unwrap_or(base);
        // An alias with dots may be a public domain, whose `_dmarc` or `_acme-challenge` is outside.
        let is_domain = local.strip_prefix("tasks.").unwrap_or(local).contains('.');
        is_asked_by_grpc(name) || !is_domain
    }

    /// Whether this is a name of the cluster followed by a domain, which a client may try after a
    /// negative answer although it can already reach the service. The name may just as well be a real
    /// one: `api.example.com` beside a service `api`.
    pub(crate) fn may_be_searched(
        &self,
        networks: &[String],
        name: &str,
        kind: RecordType,
    ) -> bool {
        let is_of_grpc = is_asked_by_grpc(name);
        if !is_of_grpc && kind != RecordType::AAAA {
            return false;
        }
        let host = if is_of_grpc { base_of(name) } else { name };
        let beginnings = host.match_indices('.').map(|(dot, _)| &host[..dot]);
        let mut found =
            beginnings.take(MAX_SEARCHED_LABELS).filter_map(|start| self.find(networks, start));
        found.any(|(addresses, _)| is_of_grpc || !addresses.iter().any(IpAddr::is_ipv6))
    }

    /// Whether the name ends with that of a network such as `shop_default`, which unlike `app` cannot
    /// be a public domain.
    pub(crate) fn is_in_private_domain(&self, networks: &[String], name: &str) -> bool {
        let Some((_, top)) = name.rsplit_once('.') else { return false };
        // Only top-level domains in other scripts have dashes (RFC 5890, section 2.3.2.1).
        let is_private = top.contains(['_', '-']) && !top.starts_with("xn--");
        is_private && self.on(networks).any(|network| network.local_part(name).is_some())
    }
}
