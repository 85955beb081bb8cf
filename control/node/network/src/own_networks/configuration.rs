//! Configuration networks (`docker network create --config-only`): settings that other networks take
//! from them (`--config-from`). No container is on one. Pure.

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use shoal_model::{config_from, docker};

use crate::error::{NetworkError, invalid};
use crate::networks::{NetworkDefinition, PARENT, own_parent};
use crate::own_networks::definition::{AddressSpace, candidates, check_ipv4, check_name};
use crate::own_networks::ipam::addresses;

/// A configuration network of this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Configuration {
    /// 64 hex digits.
    pub id: String,
    /// When it was created.
    pub created: DateTime<Utc>,
    /// As the client has sent it. Addresses, driver options and labels are settings for others.
    pub request: docker::NetworkCreateRequest,
}

impl Configuration {
    /// Checks the request of a new one. Its driver options are checked when a network uses them,
    /// because they depend on that network's driver.
    pub(crate) fn new(
        request: docker::NetworkCreateRequest,
        id: String,
        now: DateTime<Utc>,
    ) -> Result<Configuration, NetworkError> {
        check_name(&request.name)?;
        let flags = [request.ingress, request.internal, request.attachable];
        let has_scope = request.scope.as_ref().is_some_and(|scope| !scope.is_empty());
        if has_scope || flags.contains(&Some(true)) {
            return forbidden(
                "configuration network can only contain network specific fields. Network operator \
                 fields like [ ingress | internal | attachable | scope ] are not supported.",
            );
        }
        if config_from(&request).is_some() {
            return forbidden(
                "a configuration network cannot depend on another configuration network",
            );
        }
        check_ipv4(&request)?;
        addresses(request.ipam.clone().unwrap_or_default())?;
        Ok(Configuration { id, created: now, request })
    }

    /// The definition on this node of a node-local network of the cluster that names this one.
    fn define(&self, network: &NetworkDefinition) -> Result<NetworkDefinition, NetworkError> {
        let (name, driver) = (self.name(), network.driver_name());
        let from = docker::ConfigReference { network: Some(name.to_owned()) };
        let request = self.apply(docker::NetworkCreateRequest {
            name: network.name.clone(),
            driver: Some(driver.to_owned()),
            internal: Some(network.internal),
            attachable: Some(network.attachable),
            config_from: Some(from),
            ..docker::NetworkCreateRequest::default()
        });
        let given = addresses(request.ipam.clone().unwrap_or_default())?;
        if given.subnet.is_none() && given.plugins.ipam.is_none() {
            return invalid(format!(
                "configuration network {name:?} has no IPv4 subnet, which a {driver} network of the \
                 swarm needs"
            ));
        }
        // Its subnet is that of the host's network.
        let space = AddressSpace::default();
        let (defined, _) = candidates(request, network.id.clone(), network.created, &space)?;
        let mut defined = defined.into_iter().next().expect("there is one for the given subnet");
        if defined.driver.has_parent() {
            defined.options.insert(PARENT.to_owned(), self.parent());
        }
        Ok(defined)
    }

    /// Name of the parent of node-local networks with these settings. If they name no interface of
    /// the host, it is one that exists for this configuration network alone.
    pub fn parent(&self) -> String {
        let given = self.request.options.as_ref().and_then(|options| options.get(PARENT));
        let given = given.filter(|parent| !parent.is_empty());
        given.cloned().unwrap_or_else(|| own_parent(&self.id))
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.request.name
    }

    /// The request of a network that names this one, with its settings.
    pub(crate) fn apply(
        &self,
        request: docker::NetworkCreateRequest,
    ) -> docker::NetworkCreateRequest {
        let own = self.request.clone();
        docker::NetworkCreateRequest {
            ipam: own.ipam,
            enable_ipv4: own.enable_ipv4,
            enable_ipv6: own.enable_ipv6,
            options: own.options,
            labels: own.labels,
            ..request
        }
    }
}

/// The definition on this node of a node-local network of the cluster. It has the settings of the
/// node's configuration network that it names.
///
/// # Errors
/// If the node has no such configuration network, in Docker's words, or if that does not suit.
pub fn define_node_local<'a>(
    network: &NetworkDefinition,
    configurations: impl IntoIterator<Item = &'a Configuration>,
) -> Result<NetworkDefinition, NetworkError> {
    let name = network.config_from.as_deref().unwrap_or_default();
    find(name, configurations)?.define(network)
}

/// Finds a configuration network by its name.
pub(crate) fn find<'a>(
    name: &str,
    configurations: impl IntoIterator<Item = &'a Configuration>,
) -> Result<&'a Configuration, NetworkError> {
    configurations.into_iter().find(|one| one.name() == name).ok_or_else(|| {
        NetworkError::NotFound(format!("configuration network {name:?} does not exist"))
    })
}

fn forbidden<T>(reason: &str) -> Result<T, NetworkError> {
    Err(NetworkError::Forbidden(reason.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::networks::{IpamChoices, NetworkDriver};
    use serde_json::{Value, json};
    use std::collections::BTreeMap;

    fn configuration(request: Value) -> Result<Configuration, NetworkError> {
        let request = serde_json::from_value(request).unwrap();
        Configuration::new(request, "ab".repeat(32), DateTime::<Utc>::UNIX_EPOCH)
    }

    #[test]
    fn a_configuration_network_has_settings_and_nothing_else() {
        for (field, value, reason) in [
            ("Internal", json!(true), "can only contain network specific fields"),
            ("Attachable", json!(true), "can only contain network specific fields"),
            ("Scope", json!("swarm"), "can only contain network specific fields"),
            ("ConfigFrom", json!({ "Network": "other" }), "cannot depend on another"),
            ("Name", json!("bridge"), "not permitted on predefined bridge network"),
            ("IPAM", json!({ "Config": [{ "Gateway": "10.1.0.1" }] }), "needs a subnet"),
        ] {
            let mut request = json!({ "Name": "lan", "ConfigOnly": true });
            request[field] = value;
            let error = configuration(request).unwrap_err().to_string();
            assert!(error.contains(reason), "{field}: {error}");
        }
    }

    #[test]
    fn a_network_has_the_settings_of_its_configuration_network() {
        let ipam = json!({ "Config": [{ "Subnet": "10.1.0.0/24" }] });
        let lan = configuration(json!({
            "Name": "lan", "ConfigOnly": true, "Options": { "parent": "eth0" },
            "Labels": { "a": "b" }, "IPAM": ipam,
        }));
        let from = json!({ "Network": "lan" });
        let request = json!({ "Name": "web", "Driver": "macvlan", "ConfigFrom": from });
        let request = serde_json::from_value(request).unwrap();
        let applied = serde_json::to_value(lan.unwrap().apply(request)).unwrap();
        let expected = json!({
            "Name": "web", "Driver": "macvlan", "ConfigFrom": from,
            "Options": { "parent": "eth0" }, "Labels": { "a": "b" }, "IPAM": ipam,
        });
        assert_eq!(applied, expected);
    }

    #[test]
    fn a_network_of_the_cluster_has_the_settings_that_each_node_has_for_it() {
        let of_cluster = |settings: &Configuration| {
            let shell = NetworkDefinition {
                id: "a".repeat(25),
                name: "web".to_owned(),
                driver: NetworkDriver::Macvlan,
                subnet: shoal_model::placeholder_subnet(1),
                subnet6: None,
                range: None,
                ipam: IpamChoices::default(),
                internal: false,
                mtu: None,
                created: DateTime::<Utc>::UNIX_EPOCH,
                labels: BTreeMap::new(),
                options: BTreeMap::new(),
                attachable: true,
                config_from: Some("lan".to_owned()),
                plugins: Default::default(),
            };
            define_node_local(&shell, [settings])
        };
        let config = json!([{ "Subnet": "10.1.0.0/24", "IPRange": "10.1.0.64/26" }]);
        let lan = |name: &str, options: Value, config: &Value| {
            let ipam = json!({ "Config": config });
            configuration(json!({ "Name": name, "Options": options, "IPAM": ipam })).unwrap()
        };
        let network = of_cluster(&lan("lan", json!({ "parent": "eth0" }), &config)).unwrap();
        assert_eq!((network.name.as_str(), network.id.len()), ("web", 25));
        assert_eq!(network.range.unwrap().to_string(), "10.1.0.64/26");
        assert_eq!((network.parent().as_deref(), network.internal), (Some("eth0"), false));
        // Without an interface of the host its containers reach only each other.
        let alone = of_cluster(&lan("lan", json!({}), &config)).unwrap();
        assert_eq!((alone.parent().as_deref(), alone.internal), (Some("dm-abababababab"), true));
        let missing = of_cluster(&lan("other", json!({}), &config)).unwrap_err().to_string();
        assert_eq!(missing, "configuration network \"lan\" does not exist");
        let without = of_cluster(&lan("lan", json!({}), &json!([]))).unwrap_err().to_string();
        assert!(without.contains("has no IPv4 subnet"), "{without}");
    }
}
