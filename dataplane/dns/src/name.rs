//! Names as text, as the name table has them, and as hickory's [`Name`]. Pure.
use hickory_proto::rr::Name;
use std::net::IpAddr;

/// The name for a text without a final dot. `None` if it is too long for DNS, or has an empty
/// label. Labels are taken as they are: hickory's parsers would refuse some names of services, and
/// change the letters of others.
pub(crate) fn from_text(text: &str) -> Option<Name> {
    Name::from_labels(text.split('.').filter(|_| !text.is_empty()).map(str::as_bytes)).ok()
}

/// The name in lower case, without the final dot: empty for the root. `None` if a label contains a
/// dot or is no text. The cluster has no such names.
pub(crate) fn to_text(name: &Name) -> Option<String> {
    let text = |label| str::from_utf8(label).ok().filter(|label| !label.contains('.'));
    let labels: Vec<&str> = name.iter().map(text).collect::<Option<_>>()?;
    Some(labels.join(".").to_ascii_lowercase())
}

/// A network's name as a host's name (RFC 1123, 2.1): `shop-default` for `shop_default`. Some
/// clients take no other as a search domain.
pub fn search_domain(network: &str) -> String {
    const MAX_LABEL: usize = 63;
    let dashed =
        network.to_ascii_lowercase().replace(|c: char| c != '.' && !c.is_ascii_alphanumeric(), "-");
    let labels =
        dashed.split('.').map(|label| label[..label.len().min(MAX_LABEL)].trim_matches('-'));
    let domain = Vec::from_iter(labels.filter(|label| !label.is_empty())).join(".");
    // Digits and dots alone are taken for an address.
    if domain.chars().all(|c| c == '.' || c.is_ascii_digit()) {
        format!("net{domain}")
    } else {
        domain
    }
}

/// The address in a name under `in-addr.arpa` or `ip6.arpa`.
pub(crate) fn address_in(name: &Name) -> Option<IpAddr> {
    let network = name.parse_arpa_name().ok()?;
    (network.prefix_len() == network.max_prefix_len()).then(|| network.addr())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::serialize::binary::BinEncodable as _;

    #[test]
    fn names_are_encoded_and_reverse_names_read() {
        let encode = |text: &str| from_text(text).map(|name| name.to_bytes().unwrap());
        assert_eq!(encode("web.app").unwrap(), b"\x03web\x03app\0");
        assert_eq!(encode("-Stack_web").unwrap(), b"\x0a-Stack_web\0");
        assert_eq!(encode(""), Some(vec![0]));
        let too_long = ["a"; 128].join(".");
        assert_eq!(
            (encode("a..b"), encode(&"a".repeat(64)), encode(&too_long)),
            (None, None, None)
        );
        let reverse = |text: &str| address_in(&from_text(text).unwrap());
        assert_eq!(reverse("4.3.2.1.in-addr.arpa"), Some([1, 2, 3, 4].into()));
        let v6 = format!("1.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(23));
        assert_eq!(reverse(&v6), Some("2001:db8::1".parse().unwrap()));
        for other in ["3.2.1.in-addr.arpa", "5.4.3.2.1.in-addr.arpa", "1.ip6.arpa", "web.app"] {
            assert_eq!(reverse(other), None, "{other}");
        }
    }

    #[test]
    fn a_label_with_a_dot_is_not_two_labels() {
        assert_eq!(to_text(&Name::from_labels([&b"web.app"[..]]).unwrap()), None);
    }
}
