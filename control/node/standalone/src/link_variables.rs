//! Environment variables that describe a linked container (`--link`) on the default bridge: its
//! ports and its own variables. Pure.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use shoal_model::docker;

/// Variables of the linked container that describe its file system instead of its service.
const OMITTED: [&str; 2] = ["HOME", "PATH"];

/// The variables of one link, which all begin with its alias. `container` is the name of the
/// container that gets them. `config` is the linked container's, with the values of its image.
pub(crate) fn link_variables(
    container: &str,
    alias: &str,
    address: Ipv4Addr,
    config: &docker::ContainerCreateBody,
) -> Vec<String> {
    let prefix = alias.to_uppercase().replace('-', "_");
    let mut variables = vec![format!("{prefix}_NAME=/{container}/{alias}")];
    let exposed = config.exposed_ports.iter().flatten().filter_map(|text| {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        Some((number.parse::<u16>().ok()?, protocol.to_lowercase()))
    });
    let exposed: BTreeSet<(u16, String)> = exposed.collect();
    if let Some((number, protocol)) = exposed.first() {
        variables.push(format!("{prefix}_PORT={protocol}://{address}:{number}"));
    }
    for (number, protocol) in exposed {
        let port = format!("{prefix}_PORT_{number}_{}", protocol.to_uppercase());
        variables.extend([
            format!("{port}={protocol}://{address}:{number}"),
            format!("{port}_ADDR={address}"),
            format!("{port}_PORT={number}"),
            format!("{port}_PROTO={protocol}"),
        ]);
    }
    let own = config.env.iter().flatten().filter_map(|entry| entry.split_once('='));
    let own = own.filter(|(name, _)| !OMITTED.contains(name));
    variables.extend(own.map(|(name, value)| format!("{prefix}_ENV_{name}={value}")));
    variables
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_link_describes_ports_and_variables_of_the_other_container() {
        let config = json!({
            "Env": ["PATH=/bin", "HOME=/", "VERSION=9=a", "BARE"],
            "ExposedPorts": { "5433/udp": {}, "5433/tcp": {}, "15000/tcp": {} },
        });
        let config = serde_json::from_value(config).unwrap();
        let expected = [
            "MY_DB_NAME=/app/my-db",
            "MY_DB_PORT=tcp://172.17.0.2:5433",
            "MY_DB_PORT_5433_TCP=tcp://172.17.0.2:5433",
            "MY_DB_PORT_5433_TCP_ADDR=172.17.0.2",
            "MY_DB_PORT_5433_TCP_PORT=5433",
            "MY_DB_PORT_5433_TCP_PROTO=tcp",
            "MY_DB_PORT_5433_UDP=udp://172.17.0.2:5433",
            "MY_DB_PORT_5433_UDP_ADDR=172.17.0.2",
            "MY_DB_PORT_5433_UDP_PORT=5433",
            "MY_DB_PORT_5433_UDP_PROTO=udp",
            "MY_DB_PORT_15000_TCP=tcp://172.17.0.2:15000",
            "MY_DB_PORT_15000_TCP_ADDR=172.17.0.2",
            "MY_DB_PORT_15000_TCP_PORT=15000",
            "MY_DB_PORT_15000_TCP_PROTO=tcp",
            "MY_DB_ENV_VERSION=9=a",
        ];
        let address = Ipv4Addr::new(172, 17, 0, 2);
        assert_eq!(link_variables("app", "my-db", address, &config), expected);
    }
}
