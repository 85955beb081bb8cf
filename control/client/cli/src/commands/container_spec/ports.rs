//! `--publish` and `--expose`.
use super::Parsed;
use shoal_model::docker;
use std::{collections::BTreeSet, net::IpAddr};

/// A port of the container (`80/tcp`), and where it is published.
type Binding = (String, docker::PortBinding);

/// All ports of the container that the flags name, and the bindings of those that are published.
pub(super) fn ports(
    published: &[String],
    exposed: &[String],
) -> Parsed<(Vec<String>, docker::PortMap)> {
    let (mut ports, mut bindings) = (BTreeSet::new(), docker::PortMap::new());
    for flag in published {
        for (port, binding) in publish(flag)? {
            let of_port = bindings.entry(port.clone()).or_default();
            of_port.get_or_insert_default().push(binding);
            ports.insert(port);
        }
    }
    for flag in exposed {
        if flag.contains(':') {
            return Err(format!("invalid port format for --expose: {flag}"));
        }
        let (numbers, protocol) = split_protocol(flag)?;
        let (first, last) =
            range(numbers).ok_or_else(|| format!("invalid range format for --expose: {flag}"))?;
        ports.extend((first..=last).map(|port| format!("{port}/{protocol}")));
    }
    Ok((ports.into_iter().collect(), bindings))
}

/// `[[IP:][PUBLISHED]:]TARGET[/PROTOCOL]` with ranges, or `published=…,target=…,protocol=…`.
fn publish(text: &str) -> Parsed<Vec<Binding>> {
    if text.contains('=') {
        return publish(&short_form(text)?);
    }
    let (ports, protocol) = split_protocol(text)?;
    // The address may have colons itself.
    let (rest, inside) = ports.rsplit_once(':').unwrap_or(("", ports));
    let (address, outside) = rest.rsplit_once(':').unwrap_or(("", rest));
    let address = address.trim_start_matches('[').trim_end_matches(']');
    if !address.is_empty() && address.parse::<IpAddr>().is_err() {
        return Err(format!("invalid IP address: {address}"));
    }
    if inside.is_empty() {
        return Err(format!("no port specified: {text}<empty>"));
    }
    let (first, last) = range(inside).ok_or_else(|| format!("invalid containerPort: {inside}"))?;
    let outside = match outside {
        "" => None,
        ports => Some(range(ports).ok_or_else(|| format!("invalid hostPort: {ports}"))?),
    };
    let number = |port: u16| match outside {
        None => Ok(String::new()),
        Some((from, to)) if to - from == last - first => Ok((from + (port - first)).to_string()),
        // The daemon chooses a free one of these.
        Some((from, to)) if first == last => Ok(format!("{from}-{to}")),
        Some((from, to)) => Err(format!(
            "invalid ranges specified for container and host Ports: {inside} and {from}-{to}"
        )),
    };
    let one = |port: u16| {
        let (host_ip, host_port) = (Some(address.to_owned()), Some(number(port)?));
        let binding = docker::PortBinding { host_ip, host_port };
        Ok::<Binding, String>((format!("{port}/{protocol}"), binding))
    };
    (first..=last).map(one).collect()
}

/// `published=8080,target=80,protocol=udp` → `8080:80/udp`.
fn short_form(text: &str) -> Parsed<String> {
    let (mut published, mut target, mut protocol) = ("", "", "tcp");
    for field in text.split(',') {
        match field.split_once('=') {
            Some(("published", value)) => published = value,
            Some(("target", value)) => target = value,
            Some(("protocol", value)) => protocol = value,
            _ => {
                return Err(format!(
                    "invalid publish opts format (published=, target= and protocol= are known, got '{field}')"
                ));
            }
        }
    }
    Ok(format!("{published}:{target}/{protocol}"))
}

/// Numbers and protocol, which is TCP if none is given.
fn split_protocol(text: &str) -> Parsed<(&str, String)> {
    let (numbers, protocol) = text.split_once('/').unwrap_or((text, ""));
    match protocol.to_lowercase().as_str() {
        "" | "tcp" => Ok((numbers, "tcp".to_owned())),
        known @ ("udp" | "sctp") => Ok((numbers, known.to_owned())),
        _ => Err(format!("invalid proto: {protocol}")),
    }
}

/// `80` or `8000-8010`.
fn range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    (first <= last).then_some((first, last))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bindings as `IP:PUBLISHED->TARGET`.
    fn shown(text: &str) -> Parsed<Vec<String>> {
        let one = |(port, binding): Binding| {
            format!("{}:{}->{port}", binding.host_ip.unwrap(), binding.host_port.unwrap())
        };
        publish(text).map(|all| all.into_iter().map(one).collect())
    }

    #[test]
    fn published_ports_have_docker_s_forms() {
        for (text, expected) in [
            ("80", &[":->80/tcp"][..]),
            ("8080:80/UDP", &[":8080->80/udp"]),
            (":80", &[":->80/tcp"]),
            ("127.0.0.1::80", &["127.0.0.1:->80/tcp"]),
            ("[::1]:8080:80", &["::1:8080->80/tcp"]),
            ("::1:8080:80", &["::1:8080->80/tcp"]),
            ("8000-8001:80-81", &[":8000->80/tcp", ":8001->81/tcp"]),
            ("8000-8001:80", &[":8000-8001->80/tcp"]),
            ("published=8080,target=80,protocol=udp", &[":8080->80/udp"]),
            ("target=80", &[":->80/tcp"]),
        ] {
            assert_eq!(shown(text).unwrap(), expected, "{text}");
        }
        for bad in ["", "x", "80:", "1:2:3", "80/icmp", "8000-8002:80-81", "target=80,color=red"] {
            assert!(shown(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn exposed_ports_are_those_of_both_flags() {
        let flags = |flags: &[&str]| flags.iter().map(|f| (*f).to_owned()).collect::<Vec<_>>();
        let published = flags(&["8080:80", "127.0.0.1:8081:80"]);
        let (exposed, bindings) = ports(&published, &flags(&["80", "53-54/udp"])).unwrap();
        assert_eq!(exposed, ["53/udp", "54/udp", "80/tcp"]);
        assert_eq!((bindings.len(), bindings["80/tcp"].as_ref().unwrap().len()), (1, 2));
        assert!(ports(&[], &flags(&["80:80"])).is_err() && ports(&[], &flags(&["x"])).is_err());
    }
}
