//! Published ports of a container: from the request to numbers on the host. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_model::docker;
use shoal_network::{EndpointOptions, PortBinding};

use crate::error::{StandaloneError, invalid, unsupported};

const TCP: u8 = 6;
const UDP: u8 = 17;

/// Maximum number of exposed ports: all of TCP, UDP and SCTP. An image may name any ranges.
const MAX_EXPOSED: usize = 3 * 65_535;

/// A port to publish on the first free number of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Published {
    /// With the number that is tried next.
    pub(crate) binding: PortBinding,
    /// Last number of the range.
    last: u16,
}

impl Published {
    /// Whether it has several numbers to choose from.
    pub(crate) fn is_range(&self) -> bool {
        self.binding.published < self.last
    }
}

/// Reads `80/tcp`.
fn port(text: &str) -> Result<(u16, u8), StandaloneError> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = match protocol.to_ascii_lowercase().as_str() {
        "tcp" => TCP,
        "udp" => UDP,
        "sctp" => return unsupported(&format!("SCTP (port {text})")),
        _ => return invalid(format!("invalid port specification: {text:?}")),
    };
    match number.parse() {
        Ok(number @ 1..) => Ok((number, protocol)),
        _ => invalid(format!("invalid port specification: {text:?}")),
    }
}

/// Replaces ranges among exposed ports (`8000-8010/tcp`) by their ports, which is what clients read
/// from `inspect`. Docker Compose 2 sends what `expose` has in its file.
pub(crate) fn expand_ranges(exposed: &mut Option<Vec<String>>) -> Result<(), StandaloneError> {
    let mut single = Vec::new();
    for text in exposed.iter().flatten() {
        let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let Some((first, last)) = numbers.split_once('-') else {
            single.push(text.clone());
            continue;
        };
        match (first.parse::<u16>(), last.parse::<u16>()) {
            (Ok(first @ 1..), Ok(last)) if first <= last => {
                if single.len() + usize::from(last - first) >= MAX_EXPOSED {
                    return invalid(format!("more than {MAX_EXPOSED} ports are exposed"));
                }
                single.extend((first..=last).map(|number| format!("{number}/{protocol}")));
            }
            _ => return invalid(format!("invalid port specification: {text:?}")),
        }
    }
    if let Some(exposed) = exposed {
        *exposed = single;
    }
    Ok(())
}

/// Gives each port without a binding an empty one, as Docker does. It publishes the port at any free
/// number.
pub(crate) fn fill_bindings(host: &mut docker::HostConfig) {
    for (_, bindings) in host.port_bindings.iter_mut().flatten() {
        let bindings = bindings.get_or_insert_default();
        if bindings.is_empty() {
            bindings.push(docker::PortBinding::default());
        }
    }
}

/// The ports that a request publishes, in a fixed order. `config` is the container's configuration
/// with the image's exposed ports.
pub(crate) fn published(
    config: &docker::ContainerCreateBody,
    host: &docker::HostConfig,
) -> Result<Vec<Published>, StandaloneError> {
    let mut all = Vec::new();
    let (mut exposed, mut bound) = (BTreeSet::new(), BTreeSet::new());
    for text in config.exposed_ports.iter().flatten() {
        match port(text) {
            // A port that is only exposed needs no support.
            Err(StandaloneError::Unsupported(_)) if host.publish_all_ports != Some(true) => {}
            port => {
                exposed.insert(port?);
            }
        }
    }
    for (text, bindings) in host.port_bindings.iter().flatten() {
        let (target, protocol) = port(text)?;
        exposed.insert((target, protocol));
        for binding in bindings.iter().flatten() {
            bound.insert((target, protocol));
            all.push(self::binding(binding, target, protocol)?);
        }
    }
    if host.publish_all_ports == Some(true) {
        for (target, protocol) in exposed.difference(&bound).copied() {
            let binding = PortBinding { protocol, target, host_ip: None, published: 0 };
            all.push(Published { binding, last: 0 });
        }
    }
    all.sort_by_key(|p| (p.binding.protocol, p.binding.target, p.binding.published));
    Ok(all)
}

/// Sets the ports that the plugin of one of a container's networks is told of.
pub(crate) fn tell_plugin(
    config: &docker::ContainerCreateBody,
    host: &docker::HostConfig,
    options: &mut EndpointOptions,
) -> Result<(), StandaloneError> {
    let all = published(config, host)?;
    let exposed = config.exposed_ports.iter().flatten().filter_map(|text| port(text).ok());
    let exposed = exposed.map(|(number, protocol)| (protocol, number));
    let bound = all.iter().map(|port| (port.binding.protocol, port.binding.target));
    options.exposed = exposed.chain(bound).collect::<BTreeSet<_>>().into_iter().collect();
    options.published = all.into_iter().map(|port| (port.binding, port.last)).collect();
    Ok(())
}

/// `HostPort` is a number, a range, or empty for any free port.
fn binding(
    binding: &docker::PortBinding,
    target: u16,
    protocol: u8,
) -> Result<Published, StandaloneError> {
    let range = binding.host_port.as_deref().unwrap_or_default();
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let number = |text: &str| if text.is_empty() { Some(0) } else { text.parse::<u16>().ok() };
    let (published, last) = match (number(first), number(last)) {
        (Some(first), Some(last)) if first <= last && (first > 0 || last == 0) => (first, last),
        _ => return invalid(format!("invalid port specification: {range:?}")),
    };
    let host_ip = match binding.host_ip.as_deref().unwrap_or_default() {
        "" => None,
        text => match text.parse::<IpAddr>() {
            Ok(address) => Some(address),
            Err(_) => return invalid(format!("invalid IP address in port binding: {text:?}")),
        },
    };
    Ok(Published { binding: PortBinding { protocol, target, host_ip, published }, last })
}

/// Chooses the first free number of each range. `taken` has the protocols and numbers that are in
/// use.
pub(crate) fn choose(ports: &mut [Published], taken: &BTreeSet<(u8, u16)>) {
    let mut taken = taken.clone();
    for Published { binding, last } in ports {
        while binding.published < *last && taken.contains(&(binding.protocol, binding.published)) {
            binding.published += 1;
        }
        taken.insert((binding.protocol, binding.published));
    }
}

/// Chooses again after an attempt failed, because the host uses a number that was free as far as
/// known. Returns whether another attempt makes sense.
pub(crate) fn choose_again(
    ports: &mut [Published],
    taken: &mut BTreeSet<(u8, u16)>,
    in_use: (u8, u16),
) -> bool {
    let before = ports.to_vec();
    taken.insert(in_use);
    choose(ports, taken);
    ports != before
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn read(exposed: Value, host: Value) -> Result<Vec<Published>, StandaloneError> {
        let config = serde_json::from_value(json!({ "ExposedPorts": exposed })).unwrap();
        published(&config, &serde_json::from_value(host).unwrap())
    }

    /// Protocol, port of the container, address, first and last number on the host.
    fn shown(ports: &[Published]) -> Vec<String> {
        let one = |Published { binding: b, last }: &Published| {
            let address = b.host_ip.map(|ip| format!("{ip} ")).unwrap_or_default();
            format!("{} {} {address}{}-{last}", b.protocol, b.target, b.published)
        };
        ports.iter().map(one).collect()
    }

    #[test]
    fn bindings_have_addresses_and_ranges_and_exposed_ports_only_count_with_publish_all() {
        let host = json!({ "PortBindings": {
            "53/udp": [{ "HostIp": "127.0.0.1", "HostPort": "5353" }],
            "80": [{ "HostPort": "8000-8010" }, { "HostIp": "::1", "HostPort": "" }],
            "443/tcp": null, "90/TCP": [],
        }});
        let exposed = json!({ "443/tcp": {}, "80/tcp": {} });
        let mut expected = vec!["6 80 ::1 0-0", "6 80 8000-8010", "17 53 127.0.0.1 5353-5353"];
        assert_eq!(shown(&read(exposed.clone(), host.clone()).unwrap()), expected);
        let mut all = host;
        all["PublishAllPorts"] = json!(true);
        expected.splice(2..2, ["6 90 0-0", "6 443 0-0"]);
        assert_eq!(shown(&read(exposed, all).unwrap()), expected);
    }

    #[test]
    fn a_port_without_a_binding_is_published_at_any_number() {
        let host = json!({ "PortBindings": {
            "80/tcp": [], "81/tcp": null, "82/tcp": [{ "HostPort": "9000" }],
        }});
        let mut host: docker::HostConfig = serde_json::from_value(host).unwrap();
        fill_bindings(&mut host);
        let ports = published(&docker::ContainerCreateBody::default(), &host).unwrap();
        assert_eq!(shown(&ports), ["6 80 0-0", "6 81 0-0", "6 82 9000-9000"]);
    }

    #[test]
    fn exposed_ports_may_be_ranges_and_of_any_protocol() {
        let mut ports = Some(vec!["80/tcp".to_owned(), "7000-7002/udp".to_owned()]);
        expand_ranges(&mut ports).unwrap();
        assert_eq!(ports.unwrap(), ["80/tcp", "7000/udp", "7001/udp", "7002/udp"]);
        for wrong in ["9-8/tcp", "0-8", "1-x/tcp"] {
            expand_ranges(&mut Some(vec![wrong.to_owned()])).unwrap_err();
        }
        let all = ["tcp", "udp", "sctp"].map(|protocol| format!("1-65535/{protocol}"));
        expand_ranges(&mut Some(all.to_vec())).unwrap();
        let error = expand_ranges(&mut Some([&all[..], &all[..1]].concat())).unwrap_err();
        assert_eq!(error.to_string(), "more than 196605 ports are exposed");
        let exposed = json!({ "132/sctp": {} });
        assert_eq!(shown(&read(exposed.clone(), json!({})).unwrap()), Vec::<String>::new());
        let error = read(exposed, json!({ "PublishAllPorts": true })).unwrap_err().to_string();
        assert!(error.contains("SCTP (port 132/sctp) is not supported"), "{error}");
    }

    #[test]
    fn wrong_ports_are_named() {
        for (port, binding, reason) in [
            ("0/tcp", "1", "\"0/tcp\""),
            ("80-90/tcp", "1", "\"80-90/tcp\""),
            ("80/icmp", "1", "\"80/icmp\""),
            ("80/sctp", "1", "SCTP (port 80/sctp) is not supported"),
            ("80/tcp", "9-8", "\"9-8\""),
            ("80/tcp", "0-8", "\"0-8\""),
            ("80/tcp", "x", "\"x\""),
            ("80/tcp", "65536", "\"65536\""),
        ] {
            let host = json!({ "PortBindings": { port: [{ "HostPort": binding }] } });
            let error = read(json!({}), host).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn a_range_gives_its_first_free_number() {
        let host = json!({ "PortBindings": {
            "80/tcp": [{ "HostPort": "8000-8003" }], "81/tcp": [{ "HostPort": "8000-8003" }],
            "82/tcp": [{ "HostPort": "9000" }],
        }});
        let mut ports = read(json!({}), host).unwrap();
        let mut taken = BTreeSet::from([(TCP, 8000), (TCP, 9000)]);
        choose(&mut ports, &taken);
        let numbers =
            |ports: &[Published]| ports.iter().map(|p| p.binding.published).collect::<Vec<_>>();
        assert_eq!(numbers(&ports), [8001, 8002, 9000]);
        assert!(choose_again(&mut ports, &mut taken, (6, 8001)));
        assert_eq!(numbers(&ports), [8002, 8003, 9000]);
        assert!(!choose_again(&mut ports, &mut taken, (6, 9000)), "it is no range");
        assert!(!choose_again(&mut ports, &mut taken, (6, 8003)), "it is the last one");
    }
}
