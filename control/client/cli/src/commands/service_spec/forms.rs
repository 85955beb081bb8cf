//! Parsers for the values of flags.

use super::Parsed;
use crate::commands::values::Attachment;
use shoal_model::docker;
use shoal_stackfile::publishing::{self, PortAt};

/// `app` or `name=app,alias=a,alias=b,driver-opt=x=y`.
pub(super) fn network(text: &str) -> Parsed<docker::NetworkAttachmentConfig> {
    let attachment = Attachment::parse(text)?;
    if attachment.has_place() {
        // The manager chooses the addresses of tasks.
        return Err(format!("network {text:?}: a service has name=, alias= and driver-opt= only"));
    }
    let Attachment { network, aliases, driver_opts, .. } = attachment;
    Ok(docker::NetworkAttachmentConfig {
        target: Some(network),
        aliases: Some(aliases).filter(|aliases| !aliases.is_empty()),
        driver_opts: Some(driver_opts).filter(|options| !options.is_empty()),
    })
}

/// `8080:80/tcp`, `80`, `127.0.0.1:8000-8010:80-90/udp`, or
/// `published=8080,target=80,protocol=tcp,mode=ingress,host_ip=127.0.0.1`.
pub(super) fn ports(text: &str) -> Parsed<Vec<PortAt>> {
    let bad = || {
        format!(
            "invalid port {text:?}: specify [[ADDRESS:]PUBLISHED:]TARGET[/tcp|udp] or \
             published=…,target=…,protocol=…,mode=…,host_ip=…"
        )
    };
    // A port, or a range of ports.
    let range = |t: &str| {
        let (first, last) = t.split_once('-').unwrap_or((t, t));
        let [first, last] = [first, last].map(|t| t.parse::<u16>().map(i64::from));
        match (first, last) {
            (Ok(first), Ok(last)) if first <= last => Ok((first..=last).collect::<Vec<_>>()),
            _ => Err(bad()),
        }
    };
    let (mut published, mut targets, mut protocol, mut mode) = (None, Vec::new(), "tcp", "ingress");
    let mut address = "";
    if text.contains('=') {
        for field in text.split(',') {
            match field.split_once('=') {
                Some(("host_ip", at)) => address = at,
                Some(("published", n)) => published = Some(range(n)?),
                Some(("target", n)) => targets = range(n)?,
                Some(("protocol", p)) => protocol = p,
                Some(("mode", m)) => mode = m,
                _ => return Err(bad()),
            }
        }
    } else {
        let (numbers, named) = text.split_once('/').unwrap_or((text, "tcp"));
        protocol = named;
        let [at, number, target] = publishing::parts(numbers);
        published = Some(number).filter(|number| !number.is_empty()).map(range).transpose()?;
        (address, targets) = (at, range(target)?);
    }
    let address = publishing::address(address).map_err(|why| format!("port {text:?}: {why}"))?;
    let protocol = match protocol.to_ascii_lowercase().as_str() {
        "tcp" => docker::EndpointPortConfigProtocolEnum::TCP,
        "udp" => docker::EndpointPortConfigProtocolEnum::UDP,
        "sctp" => docker::EndpointPortConfigProtocolEnum::SCTP,
        _ => return Err(bad()),
    };
    let publish_mode = match mode.to_ascii_lowercase().as_str() {
        "ingress" => docker::EndpointPortConfigPublishModeEnum::INGRESS,
        "host" => docker::EndpointPortConfigPublishModeEnum::HOST,
        _ => return Err(bad()),
    };
    if targets.first().is_none_or(|first| *first == 0) {
        return Err(bad());
    }
    let one = |target: i64, published: Option<i64>| {
        let port = docker::EndpointPortConfig {
            name: None,
            protocol: Some(protocol),
            target_port: Some(target),
            published_port: published,
            publish_mode: Some(publish_mode),
        };
        (port, address)
    };
    match (published, targets.as_slice()) {
        (None, targets) => Ok(targets.iter().map(|target| one(*target, None)).collect()),
        // Several published ports lead to one target port.
        (Some(published), [target]) => {
            Ok(published.into_iter().map(|published| one(*target, Some(published))).collect())
        }
        (Some(published), targets) if published.len() == targets.len() => {
            let pairs = targets.iter().zip(published);
            Ok(pairs.map(|(target, published)| one(*target, Some(published))).collect())
        }
        _ => Err(format!("invalid port {text:?}: both ranges must have the same length")),
    }
}

/// `spread=node.labels.zone`.
pub(super) fn preference(text: &str) -> Parsed<docker::TaskSpecPlacementPreferences> {
    let fields: Vec<&str> = text.split('=').collect();
    let &[strategy, over] = &fields[..] else {
        return Err("placement preference must be of the format \"<strategy>=<arg>\"".to_owned());
    };
    if strategy != "spread" {
        return Err(format!(
            "unsupported placement preference {strategy} (only spread is supported)"
        ));
    }
    let spread = docker::TaskSpecPlacementSpread { spread_descriptor: Some(over.to_owned()) };
    Ok(docker::TaskSpecPlacementPreferences { spread: Some(spread) })
}
