//! The requests of `network create` and `network connect`, from their flags. Pure.
use super::{Parsed, pairs};
use crate::args::{NetworkConnect, NetworkCreate};
use ipnetwork::IpNetwork;
use shoal_model::docker;
use std::{collections::HashMap, net::IpAddr};

pub(super) fn creation(flags: &NetworkCreate) -> Parsed<docker::NetworkCreateRequest> {
    let reference = |name: &String| docker::ConfigReference { network: Some(name.clone()) };
    let ipam = docker::Ipam {
        driver: Some(flags.ipam_driver.clone()),
        config: Some(subnets(flags)?),
        options: Some(pairs(&flags.ipam_opt)),
    };
    Ok(docker::NetworkCreateRequest {
        name: flags.name.clone(),
        driver: Some(flags.driver.clone()),
        scope: flags.scope.clone(),
        internal: Some(flags.internal),
        attachable: Some(flags.attachable),
        ingress: Some(flags.ingress),
        config_only: Some(flags.config_only),
        config_from: flags.config_from.as_ref().map(reference),
        ipam: Some(ipam),
        enable_ipv4: flags.ipv4,
        enable_ipv6: flags.ipv6,
        options: Some(pairs(&flags.opt)),
        labels: Some(pairs(&flags.label)),
    })
}

/// The subnets, each with the range, the gateway and the addresses that are in it.
fn subnets(flags: &NetworkCreate) -> Parsed<Vec<docker::IpamConfig>> {
    if flags.subnet.len() < flags.ip_range.len().max(flags.gateway.len()) {
        return Err("every ip-range or gateway must have a corresponding subnet".to_owned());
    }
    let mut subnets: Vec<(IpNetwork, docker::IpamConfig)> = Vec::new();
    for text in &flags.subnet {
        let subnet: IpNetwork = text.parse().map_err(|e| format!("invalid subnet {text}: {e}"))?;
        let overlaps =
            |other: &IpNetwork| other.contains(subnet.ip()) || subnet.contains(other.ip());
        if subnets.iter().any(|(other, _)| overlaps(other)) {
            let reason = "multiple overlapping subnet configuration is not supported";
            return Err(reason.to_owned());
        }
        let config = docker::IpamConfig { subnet: Some(text.clone()), ..Default::default() };
        subnets.push((subnet, config));
    }
    for range in &flags.ip_range {
        let parsed: IpNetwork = range.parse().map_err(|e| format!("invalid range {range}: {e}"))?;
        let config = around(&mut subnets, parsed.ip())
            .ok_or_else(|| format!("no matching subnet for range {range}"))?;
        set(&mut config.ip_range, range, "ranges")?;
    }
    for gateway in &flags.gateway {
        let config = around(&mut subnets, address(gateway)?)
            .ok_or_else(|| format!("no matching subnet for gateway {gateway}"))?;
        set(&mut config.gateway, gateway, "gateways")?;
    }
    for (name, text) in pairs(&flags.aux_address) {
        let config = around(&mut subnets, address(&text)?)
            .ok_or_else(|| format!("no matching subnet for aux-address {text}"))?;
        config.auxiliary_addresses.get_or_insert_default().insert(name, text);
    }
    Ok(subnets.into_iter().map(|(_, config)| config).collect())
}

fn address(text: &str) -> Parsed<IpAddr> {
    text.parse().map_err(|e| format!("invalid address {text:?}: {e}"))
}

/// The subnet that an address is in. They do not overlap.
fn around(
    subnets: &mut [(IpNetwork, docker::IpamConfig)],
    address: IpAddr,
) -> Option<&mut docker::IpamConfig> {
    let found = subnets.iter_mut().find(|(subnet, _)| subnet.contains(address));
    found.map(|(_, config)| config)
}

fn set(field: &mut Option<String>, value: &str, what: &str) -> Parsed<()> {
    match field.replace(value.to_owned()) {
        None => Ok(()),
        Some(other) => {
            Err(format!("cannot configure multiple {what} ({value}, {other}) on the same subnet"))
        }
    }
}

pub(super) fn connection(flags: &NetworkConnect) -> Parsed<docker::NetworkConnectRequest> {
    let mut driver_opts = HashMap::new();
    for option in &flags.driver_opt {
        let pair = option.split_once('=').filter(|(key, _)| !key.trim().is_empty());
        let (key, value) = pair.ok_or("invalid key/value pair format in driver options")?;
        driver_opts.insert(key.trim().to_owned(), value.trim().to_owned());
    }
    let ipam = docker::EndpointIpamConfig {
        ipv4_address: flags.ip.clone(),
        ipv6_address: flags.ip6.clone(),
        link_local_ips: Some(flags.link_local_ip.clone()),
    };
    let endpoint = docker::EndpointSettings {
        ipam_config: Some(ipam),
        links: Some(flags.link.clone()),
        aliases: Some(flags.alias.clone()),
        driver_opts: Some(driver_opts),
        gw_priority: Some(flags.gw_priority),
        ..Default::default()
    };
    Ok(docker::NetworkConnectRequest {
        container: flags.container.clone(),
        endpoint_config: Some(endpoint),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Create {
        #[command(flatten)]
        flags: NetworkCreate,
    }

    fn parsed(flags: &str) -> Parsed<Vec<docker::IpamConfig>> {
        let words = ["create", "n"].into_iter().chain(flags.split_whitespace());
        creation(&Create::parse_from(words).flags).map(|body| body.ipam.unwrap().config.unwrap())
    }

    #[test]
    fn each_address_belongs_to_the_subnet_that_it_is_in() {
        let flags = "--subnet 10.1.0.0/16,fd00::/64 --gateway fd00::1 --gateway 10.1.0.1 \
                     --ip-range 10.1.2.0/24 --aux-address host=10.1.0.5";
        let subnets = parsed(flags).unwrap();
        let [four, six] = subnets.as_slice() else { panic!("there are two subnets") };
        assert_eq!(four.ip_range.as_deref(), Some("10.1.2.0/24"));
        assert_eq!(four.gateway.as_deref(), Some("10.1.0.1"));
        assert_eq!(four.auxiliary_addresses.as_ref().unwrap()["host"], "10.1.0.5");
        assert_eq!((six.gateway.as_deref(), &six.ip_range), (Some("fd00::1"), &None));
    }

    #[test]
    fn addresses_outside_of_the_subnets_are_refused() {
        for (flags, words) in [
            ("--gateway 10.1.0.1", "must have a corresponding subnet"),
            ("--subnet 10.1.0.0/16 --gateway 10.2.0.1", "no matching subnet for gateway"),
            ("--subnet 10.1.0.0/16 --ip-range 10.2.0.0/24", "no matching subnet for range"),
            ("--subnet 10.1.0.0/16 --aux-address a=10.2.0.1", "no matching subnet for aux-address"),
            ("--subnet 10.1.0.0/16 --subnet 10.1.2.0/24", "overlapping"),
            ("--subnet 10.1.0.0/99", "invalid subnet"),
            (
                "--subnet 10.1.0.0/16,10.2.0.0/16 --gateway 10.1.0.1,10.1.0.2",
                "cannot configure multiple gateways",
            ),
        ] {
            let refusal = parsed(flags).unwrap_err();
            assert!(refusal.contains(words), "{flags}: {refusal}");
        }
    }
}
