//! Names in messages.
use super::MAX_NAME;
use std::net::{IpAddr, Ipv6Addr};

/// Longest label, bytes.
const MAX_LABEL: usize = 63;

/// The end of a name without pointers.
pub(super) fn end_of_plain_name(message: &[u8], start: usize) -> Option<usize> {
    let mut end = start;
    loop {
        let length = usize::from(*message.get(end)?);
        end += 1 + length;
        if length > MAX_LABEL || end - start > MAX_NAME {
            return None;
        }
        if length == 0 {
            return Some(end);
        }
    }
}

/// The end of a name that may have a pointer.
pub(super) fn end_of_name(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match usize::from(*message.get(at)?) {
            0 => return Some(at + 1),
            length @ 1..=MAX_LABEL => at += 1 + length,
            0xc0.. => return Some(at + 2),
            _ => return None,
        }
    }
}

/// Encodes a name without a final dot. `None` if it is too long for DNS.
pub(crate) fn encode(name: &str) -> Option<Vec<u8>> {
    let mut encoded = Vec::with_capacity(name.len() + 2);
    for label in name.split('.').filter(|_| !name.is_empty()) {
        let length = u8::try_from(label.len()).ok().filter(|n| (1..=63).contains(n))?;
        encoded.push(length);
        encoded.extend_from_slice(label.as_bytes());
    }
    encoded.push(0);
    (encoded.len() <= MAX_NAME).then_some(encoded)
}

/// The address in a name under `in-addr.arpa` or `ip6.arpa`.
pub(crate) fn reverse(name: &str) -> Option<IpAddr> {
    if let Some(v4) = name.strip_suffix(".in-addr.arpa") {
        let (mut octets, mut labels) = ([0_u8; 4], v4.split('.'));
        for octet in octets.iter_mut().rev() {
            *octet = labels.next()?.parse().ok()?;
        }
        return labels.next().is_none().then(|| octets.into());
    }
    let digits: Vec<&str> = name.strip_suffix(".ip6.arpa")?.split('.').collect();
    if digits.len() != 32 || digits.iter().any(|digit| digit.len() != 1) {
        return None;
    }
    let bits = u128::from_str_radix(&digits.into_iter().rev().collect::<String>(), 16).ok()?;
    Some(Ipv6Addr::from_bits(bits).into())
}
