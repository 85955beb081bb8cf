//! How this node reaches registries.
use serde_json::{Map, Value, json};
use shoal_registry::{InsecureRegistry, RegistryConfig};

/// Docker Hub, the only registry with mirrors.
const DOCKER_HUB: &str = "docker.io";

/// Registries at these addresses are always insecure.
const LOOPBACK: [&str; 2] = ["::1/128", "127.0.0.0/8"];

/// `RegistryConfig` of `docker info`.
pub(crate) fn config(config: &RegistryConfig) -> Value {
    let mirrors: Vec<String> = config.mirrors.iter().map(ToString::to_string).collect();
    let mut indexes = Map::new();
    let mut networks = Vec::new();
    for registry in &config.insecure {
        let name = registry.to_string();
        match registry {
            InsecureRegistry::Network(_) => networks.push(name),
            InsecureRegistry::Host(_) => {
                let index =
                    json!({ "Name": name, "Mirrors": [], "Secure": false, "Official": false });
                indexes.insert(name, index);
            }
        }
    }
    networks.extend(LOOPBACK.map(str::to_owned));
    let hub = json!({ "Name": DOCKER_HUB, "Mirrors": mirrors, "Secure": true, "Official": true });
    indexes.insert(DOCKER_HUB.to_owned(), hub);
    json!({ "InsecureRegistryCIDRs": networks, "IndexConfigs": indexes, "Mirrors": mirrors })
}

/// The fields of `docker info` with the proxies. As in Docker, their credentials are hidden.
pub(crate) fn proxies(config: &RegistryConfig) -> Value {
    let shown = |url: &Option<String>| {
        let url = url.as_deref().unwrap_or_default();
        let Some((before, host)) = url.rsplit_once('@') else { return url.to_owned() };
        let scheme = before.find("://").map_or("", |at| &before[..at + "://".len()]);
        format!("{scheme}xxxxx:xxxxx@{host}")
    };
    json!({
        "HttpProxy": shown(&config.http_proxy),
        "HttpsProxy": shown(&config.https_proxy),
        "NoProxy": config.no_proxy.as_deref().unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxies_are_shown_without_their_credentials() {
        let registries = RegistryConfig {
            http_proxy: Some("http://user:p@ss@proxy.example:3128".to_owned()),
            https_proxy: Some("proxy.example".to_owned()),
            ..RegistryConfig::default()
        };
        let expected = json!({
            "HttpProxy": "http://xxxxx:xxxxx@proxy.example:3128",
            "HttpsProxy": "proxy.example", "NoProxy": "",
        });
        assert_eq!(proxies(&registries), expected);
    }

    #[test]
    fn mirrors_and_insecure_registries_are_listed_as_in_docker() {
        let registries = RegistryConfig {
            mirrors: vec!["mirror.example".parse().unwrap()],
            insecure: ["reg.example:5000", "10.1.0.0/16"].map(|t| t.parse().unwrap()).to_vec(),
            ..RegistryConfig::default()
        };
        let shown = json!({
            "InsecureRegistryCIDRs": ["10.1.0.0/16", "::1/128", "127.0.0.0/8"],
            "IndexConfigs": {
                "docker.io": {
                    "Name": "docker.io",
                    "Mirrors": ["https://mirror.example/"],
                    "Secure": true,
                    "Official": true,
                },
                "reg.example:5000": {
                    "Name": "reg.example:5000",
                    "Mirrors": [],
                    "Secure": false,
                    "Official": false,
                },
            },
            "Mirrors": ["https://mirror.example/"],
        });
        assert_eq!(config(&registries), shown);
    }
}
