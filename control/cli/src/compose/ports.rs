//! Published ports.

use super::values::{check_keys, integer, put, scalar};
use serde_json::{Value, json};
use std::net::IpAddr;

/// The address of the host in an entry such as `127.0.0.1:8080:80`. Services publish on all of a
/// node's addresses, so it is ignored.
pub(super) fn address(entry: &Value) -> Option<&str> {
    let (published, _) = entry.as_str()?.rsplit_once(':')?;
    Some(published.rsplit_once(':')?.0)
}

/// Ports for the API from one entry: `8080:80/udp`, `8000-8010:80-90`, `80`, or a mapping.
pub(super) fn ports(entry: &Value) -> Result<Vec<Value>, String> {
    if entry.is_object() {
        check_keys(
            "ports",
            entry,
            &["target", "published", "protocol", "mode", "name", "app_protocol"],
        )?;
        let mut port = json!({
            "TargetPort": integer(&entry["target"])?,
            "Protocol": entry["protocol"].as_str().unwrap_or("tcp"),
            "PublishMode": entry["mode"].as_str().unwrap_or("ingress"),
        });
        put(&mut port, "PublishedPort", &entry["published"], integer)?;
        return Ok(vec![port]);
    }
    let text = scalar(entry)?;
    let invalid = || format!("invalid port {text:?}: write PUBLISHED:TARGET/PROTOCOL");
    let (numbers, protocol) = text.split_once('/').unwrap_or((&text, "tcp"));
    let (published, target) = match numbers.rsplit_once(':') {
        Some((published, target)) => (Some(published), target),
        None => (None, numbers),
    };
    let published = match published.and_then(|published| published.rsplit_once(':')) {
        Some((address, published)) => {
            let address = address.trim_start_matches('[').trim_end_matches(']');
            if !address.is_empty() && address.parse::<IpAddr>().is_err() {
                return Err(format!("port {text:?}: invalid IP address: {address}"));
            }
            Some(published).filter(|published| !published.is_empty())
        }
        None => published,
    };
    let target = range(target).ok_or_else(invalid)?;
    let published: Vec<Option<u16>> = match published {
        Some(published) => range(published).ok_or_else(invalid)?.into_iter().map(Some).collect(),
        None => vec![None; target.len()],
    };
    let pairs: Vec<(u16, Option<u16>)> = match (target.len(), published.len()) {
        // Several published ports may lead to one.
        (1, _) => published.into_iter().map(|published| (target[0], published)).collect(),
        (targets, count) if targets == count => target.into_iter().zip(published).collect(),
        _ => return Err(format!("port {text:?}: both ranges must have the same length")),
    };
    let port = |(target, published): (u16, Option<u16>)| {
        let mut port =
            json!({ "TargetPort": target, "Protocol": protocol, "PublishMode": "ingress" });
        if let Some(published) = published {
            port["PublishedPort"] = published.into();
        }
        port
    };
    Ok(pairs.into_iter().map(port).collect())
}

fn range(text: &str) -> Option<Vec<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
    (first > 0 && first <= last).then(|| (first..=last).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_have_short_and_long_forms() {
        let port = |published: Option<u16>, target: u16, protocol: &str, mode: &str| {
            let mut port =
                json!({ "TargetPort": target, "Protocol": protocol, "PublishMode": mode });
            if let Some(published) = published {
                port["PublishedPort"] = published.into();
            }
            port
        };
        let long = json!({ "target": 53, "published": "53", "protocol": "udp", "mode": "host" });
        for (entry, expected) in [
            (json!("8080:80"), vec![port(Some(8080), 80, "tcp", "ingress")]),
            (json!("53:53/udp"), vec![port(Some(53), 53, "udp", "ingress")]),
            (json!(80), vec![port(None, 80, "tcp", "ingress")]),
            (long, vec![port(Some(53), 53, "udp", "host")]),
            (
                json!("90-91:80-81"),
                vec![port(Some(90), 80, "tcp", "ingress"), port(Some(91), 81, "tcp", "ingress")],
            ),
            (
                json!("90-91:80"),
                vec![port(Some(90), 80, "tcp", "ingress"), port(Some(91), 80, "tcp", "ingress")],
            ),
            (json!("127.0.0.1:90:80"), vec![port(Some(90), 80, "tcp", "ingress")]),
            (json!("[::1]::80"), vec![port(None, 80, "tcp", "ingress")]),
        ] {
            assert_eq!(ports(&entry).unwrap(), expected, "{entry}");
        }
        assert_eq!(ports(&json!("10000-20000:10000-20000/udp")).unwrap().len(), 10_001);
        for wrong in ["x", "80:", "0:80", "90-92:80-81", "9-8:9-8", "local:80:80", "70000"] {
            assert!(ports(&json!(wrong)).is_err(), "{wrong}");
        }
        assert_eq!(address(&json!("127.0.0.1:90:80")), Some("127.0.0.1"));
        assert_eq!((address(&json!("90:80/udp")), address(&json!(80))), (None, None));
    }
}
