//! `--network`, and the older flags for the place of a container in its first network.
use super::{Parsed, some};
use crate::{args::NetworkFlags, commands::values::Attachment};
use shoal_model::docker;
use std::collections::HashMap;

/// The network of a container without `--network`.
const DEFAULT: &str = "default";

/// The network mode, and the container's endpoints.
pub(super) fn networks(
    given: &[String],
    flags: &NetworkFlags,
) -> Parsed<(String, HashMap<String, docker::EndpointSettings>)> {
    let mut all = given.iter().map(|flag| Attachment::parse(flag)).collect::<Parsed<Vec<_>>>()?;
    if all.is_empty() {
        all.push(Attachment { network: DEFAULT.to_owned(), ..Attachment::default() });
    }
    let user_defined = all.iter().filter(|one| is_user_defined(&one.network)).count();
    if user_defined != 0 && user_defined != all.len() {
        return Err("conflicting options: cannot attach both user-defined and non-user-defined \
                    network-modes"
            .to_owned());
    }
    let mode = all[0].network.clone();
    apply(&mut all[0], flags)?;
    let (single, mut endpoints) = (all.len() == 1, HashMap::new());
    for (index, attachment) in all.into_iter().enumerate() {
        let name = attachment.network.clone();
        // On other networks a link is not a part of the endpoint.
        let links = if index == 0 && is_user_defined(&name) { some(&flags.link) } else { None };
        let endpoint = endpoint(attachment, links)?;
        // The daemon makes an endpoint without settings itself.
        if single && name != DEFAULT && endpoint == docker::EndpointSettings::default() {
            continue;
        }
        if endpoints.insert(name.clone(), endpoint).is_some() {
            return Err(format!("network {name:?} is specified multiple times"));
        }
    }
    Ok((mode, endpoints))
}

/// Docker's own networks and modes have no names for containers.
fn is_user_defined(network: &str) -> bool {
    !["", DEFAULT, "bridge", "host", "none"].contains(&network)
        && !network.starts_with("container:")
}

/// Adds the flags that are for the first network only.
fn apply(first: &mut Attachment, flags: &NetworkFlags) -> Parsed<()> {
    let twice = |flag: &str, option: &str| {
        Err(format!("conflicting options: cannot specify both --{flag} and per-network {option}"))
    };
    for (field, given, flag, option) in [
        (&mut first.ip, &flags.ip, "ip", "IPv4 address"),
        (&mut first.ip6, &flags.ip6, "ip6", "IPv6 address"),
        (&mut first.mac_address, &flags.mac_address, "mac-address", "MAC address"),
    ] {
        if given.is_some() && field.is_some() {
            return twice(flag, option);
        }
        if given.is_some() {
            field.clone_from(given);
        }
    }
    for (field, given, flag, option) in [
        (&mut first.aliases, &flags.network_alias, "network-alias", "alias"),
        (
            &mut first.link_local_ips,
            &flags.link_local_ip,
            "link-local-ip",
            "link-local IP addresses",
        ),
    ] {
        if !given.is_empty() && !field.is_empty() {
            return twice(flag, option);
        }
        field.extend(given.iter().cloned());
    }
    Ok(())
}

/// A container's settings in a network.
fn endpoint(
    attachment: Attachment,
    links: Option<Vec<String>>,
) -> Parsed<docker::EndpointSettings> {
    let Attachment { network, aliases, driver_opts, ip, ip6, mac_address, .. } = &attachment;
    if !is_user_defined(network) && !aliases.is_empty() {
        let reason = "network-scoped aliases are only supported for user-defined networks";
        return Err(reason.to_owned());
    }
    let is_address = |text: &String| {
        let parts: Vec<&str> = text.split([':', '-']).collect();
        parts.len() == 6 && parts.iter().all(|p| p.len() == 2 && u8::from_str_radix(p, 16).is_ok())
    };
    if let Some(address) = mac_address.as_ref().filter(|address| !is_address(address)) {
        return Err(format!("{address} is not a valid mac address"));
    }
    let ipam = docker::EndpointIpamConfig {
        ipv4_address: ip.clone(),
        ipv6_address: ip6.clone(),
        link_local_ips: some(&attachment.link_local_ips),
    };
    Ok(docker::EndpointSettings {
        aliases: some(aliases),
        driver_opts: Some(driver_opts.clone()).filter(|options| !options.is_empty()),
        gw_priority: Some(attachment.gw_priority).filter(|priority| *priority != 0),
        ipam_config: Some(ipam).filter(|ipam| *ipam != docker::EndpointIpamConfig::default()),
        links,
        mac_address: mac_address.clone(),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(
        given: &[&str],
        flags: NetworkFlags,
    ) -> Parsed<(String, HashMap<String, docker::EndpointSettings>)> {
        let given: Vec<String> = given.iter().map(|flag| (*flag).to_owned()).collect();
        networks(&given, &flags)
    }

    fn alias() -> NetworkFlags {
        NetworkFlags { network_alias: vec!["a".to_owned()], ..NetworkFlags::default() }
    }

    #[test]
    fn a_plain_network_has_no_endpoint_and_the_default_one_has() {
        let none = NetworkFlags::default;
        let (mode, endpoints) = parsed(&[], none()).unwrap();
        assert_eq!((mode.as_str(), endpoints.len()), ("default", 1));
        let (mode, endpoints) = parsed(&["app"], none()).unwrap();
        assert_eq!((mode.as_str(), endpoints.len()), ("app", 0));
        let (mode, endpoints) = parsed(&["app", "db"], none()).unwrap();
        assert_eq!((mode.as_str(), endpoints.len()), ("app", 2));
    }

    #[test]
    fn older_flags_are_for_the_first_network() {
        let (_, endpoints) = parsed(&["app", "name=db,alias=x"], alias()).unwrap();
        let aliases = |network| endpoints[network].aliases.clone().unwrap();
        assert_eq!((aliases("app"), aliases("db")), (vec!["a".to_owned()], vec!["x".to_owned()]));
        let mac_address = Some("92:d0:c6:0a:29:33".to_owned());
        let flags = NetworkFlags { mac_address: mac_address.clone(), ..NetworkFlags::default() };
        let (_, endpoints) = parsed(&["bridge"], flags).unwrap();
        assert_eq!(endpoints["bridge"].mac_address, mac_address);
    }

    #[test]
    fn contradictions_are_refused() {
        let none = NetworkFlags::default;
        let wrong =
            NetworkFlags { mac_address: Some("92:d0".to_owned()), ..NetworkFlags::default() };
        for (given, flags, words) in [
            (&["app", "host"][..], none(), "cannot attach both"),
            (&["app", "app"], none(), "specified multiple times"),
            (&["name=app,alias=x"], alias(), "cannot specify both --network-alias"),
            (&["bridge"], alias(), "only supported for user-defined networks"),
            (&["app"], wrong, "not a valid mac address"),
        ] {
            let refusal = parsed(given, flags).unwrap_err();
            assert!(refusal.contains(words), "{given:?}: {refusal}");
        }
    }
}
