//! Published ports.

use super::values::{check_keys, scalar};
use crate::publishing::{self, PortAt};
use serde_json::{Value, json};
use shoal_model::{PUBLISH_ADDRESSES_LABEL, PortAddresses, docker};

const KEYS: [&str; 7] =
    ["host_ip", "published", "target", "protocol", "mode", "name", "app_protocol"];

/// Gives the specification of a service the ports of these entries, and adds their addresses to the
/// labels that it has.
pub(super) fn publish(
    spec: &mut Value,
    entries: &[Value],
    service: &str,
    ignored: &mut Vec<String>,
) -> Result<(), String> {
    if entries.iter().any(|entry| !entry["app_protocol"].is_null()) {
        ignored.push(format!("services.{service}.ports.app_protocol"));
    }
    let label = spec["Labels"].get(PUBLISH_ADDRESSES_LABEL).map(scalar).transpose()?;
    let labels = label.map(|label| [(PUBLISH_ADDRESSES_LABEL.to_owned(), label)].into());
    let mut part = docker::ServiceSpec { labels, ..Default::default() };
    publishing::add(&mut part, entries.iter().map(ports).collect::<Result<Vec<_>, _>>()?.concat())?;
    // The daemon would refuse it, too, but only after other services of the stack were changed.
    PortAddresses::of(&part).map_err(|error| error.to_string())?;
    if let Some(label) = PortAddresses::label(&part) {
        spec["Labels"][PUBLISH_ADDRESSES_LABEL] = label.into();
    }
    spec["EndpointSpec"] = json!(part.endpoint_spec);
    Ok(())
}

/// What an entry of a later file must have in common with this one to replace it.
pub(super) fn identity(entry: &Value) -> Option<String> {
    let one = |(port, at): PortAt| format!("{at:?} {:?}", publishing::numbers(&port));
    Some(ports(entry).ok()?.into_iter().map(one).collect())
}

/// The ports of one entry: `127.0.0.1:8080:80/udp`, `8000-8010:80-90`, `80`, or a mapping.
fn ports(entry: &Value) -> Result<Vec<PortAt>, String> {
    let read = if entry.is_object() {
        check_keys("ports", entry, &KEYS)?;
        let [address, published, target, protocol, mode, name, _] =
            KEYS.map(|key| scalar(&entry[key]));
        of_parts([&address?, &published?, &target?], &protocol?, &mode?, &name?)
    } else {
        let text = scalar(entry)?;
        let (numbers, protocol) = text.split_once('/').unwrap_or((&text, ""));
        of_parts(publishing::parts(numbers), protocol, "", "")
    };
    read.map_err(|why| format!("invalid port {entry}: {why}"))
}

/// Parts that the entry does not have are empty.
fn of_parts(
    [address, published, target]: [&str; 3],
    protocol: &str,
    mode: &str,
    name: &str,
) -> Result<Vec<PortAt>, String> {
    let word = |text: &str, default: &str| match text.trim() {
        "" => default.to_owned(),
        text => text.to_ascii_lowercase(),
    };
    let common = docker::EndpointPortConfig {
        name: Some(name.to_owned()).filter(|name| !name.is_empty()),
        protocol: Some(word(protocol, "tcp").parse().map_err(|_| "the protocol is tcp or udp")?),
        publish_mode: Some(
            word(mode, "ingress").parse().map_err(|_| "the mode is ingress or host")?,
        ),
        ..Default::default()
    };
    let (address, targets) = (publishing::address(address)?, range(target)?);
    let published: Vec<Option<i64>> = match published.trim() {
        "" | "0" => vec![None; targets.len()],
        published => range(published)?.into_iter().map(Some).collect(),
    };
    // Several published ports may lead to one.
    if targets.len() != 1 && targets.len() != published.len() {
        return Err("both ranges must have the same length".to_owned());
    }
    let port = |(published_port, target_port)| {
        (docker::EndpointPortConfig { published_port, target_port, ..common.clone() }, address)
    };
    Ok(published.into_iter().zip(targets.into_iter().map(Some).cycle()).map(port).collect())
}

fn range(text: &str) -> Result<Vec<i64>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match [first, last].map(|number| number.trim().parse::<u16>()) {
        [Ok(first @ 1..), Ok(last)] if first <= last => Ok((first..=last).map(i64::from).collect()),
        _ => Err("write [[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL], with numbers from 1 to 65535"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn published(entries: &Value) -> Result<Value, String> {
        let mut spec = json!({});
        publish(&mut spec, entries.as_array().unwrap(), "web", &mut Vec::new()).map(|()| spec)
    }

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
            (json!("0:80/UDP"), vec![port(None, 80, "udp", "ingress")]),
            (
                json!({ "target": "80", "published": "90-91", "app_protocol": "http", "x-a": 1 }),
                vec![port(Some(90), 80, "tcp", "ingress"), port(Some(91), 80, "tcp", "ingress")],
            ),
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
            let spec = published(&json!([entry])).unwrap();
            assert_eq!(spec["EndpointSpec"]["Ports"], json!(expected), "{entry}");
        }
        assert_eq!(ports(&json!("10000-20000:10000-20000/udp")).unwrap().len(), 10_001);
        for wrong in ["x", "80:", "80:0", "80/x", "90-92:80-81", "9-8:9-8", "local:80:80", "70000"]
        {
            assert!(ports(&json!(wrong)).is_err(), "{wrong}");
        }
        let named = published(&json!([{ "target": 80, "name": "web" }])).unwrap();
        assert_eq!(named["EndpointSpec"]["Ports"][0]["Name"], "web");
    }

    #[test]
    fn addresses_become_a_label() {
        for (entries, count, label) in [
            (json!(["127.0.0.1:90-92:80-82/udp", "90:80"]), 4, Some("90-92/udp=127.0.0.1")),
            (json!(["127.0.0.1::80", "[::1]::80"]), 1, Some(":80/tcp=127.0.0.1,:80/tcp=::1")),
            (json!(["::1:90:80", "0.0.0.0:90:80"]), 1, Some("90/tcp=0.0.0.0,90/tcp=::1")),
            (json!([{ "host_ip": "::1", "published": 90, "target": 80 }]), 1, Some("90/tcp=::1")),
            (json!(["90:80", "0.0.0.0:90:80", "10.0.0.1:90:80"]), 1, Some("90/tcp=10.0.0.1")),
            (json!(["0.0.0.0:90:80", "[::]:90:80", ":91:80"]), 2, None),
        ] {
            let spec = published(&entries).unwrap();
            assert_eq!(spec["Labels"][PUBLISH_ADDRESSES_LABEL].as_str(), label);
            assert_eq!(spec["EndpointSpec"]["Ports"].as_array().unwrap().len(), count, "{entries}");
        }
        let two_targets = published(&json!(["127.0.0.1:90:80", "10.0.0.1:90:81"]));
        assert!(two_targets.unwrap_err().contains("the same target"));
    }
}
