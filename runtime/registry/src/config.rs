//! Settings for registries, named as in dockerd.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use ipnetwork::IpNetwork;
use reqwest::Url;

/// Where Docker keeps certificates for registries.
const CERTIFICATES: &str = "/etc/docker/certs.d";
/// Default number of layers of one image that are fetched at once, as in dockerd.
const DOWNLOADS: usize = 3;
/// The same for layers that are sent.
const UPLOADS: usize = 5;
/// Default number of failures in a row after which a download fails, as in dockerd.
const DOWNLOAD_ATTEMPTS: u32 = 5;

/// How registries are reached.
#[derive(Clone, Debug)]
pub struct RegistryConfig {
    /// Mirrors of Docker Hub, tried in this order before Docker Hub itself (`--registry-mirror`).
    pub mirrors: Vec<Mirror>,
    /// Registries whose certificates are not checked, and that may use plain HTTP
    /// (`--insecure-registry`). `localhost` and loopback addresses always may.
    pub insecure: Vec<InsecureRegistry>,
    /// Directory that contains a directory of certificates for each registry.
    pub certificates: PathBuf,
    /// Layers of one image that are fetched at once (`--max-concurrent-downloads`).
    pub downloads: usize,
    /// Layers of one image that are sent at once (`--max-concurrent-uploads`).
    pub uploads: usize,
    /// Failures in a row, without progress between them, after which the download of a layer fails
    /// (`--max-download-attempts`).
    pub download_attempts: u32,
    /// Proxy for plain HTTP (`--http-proxy`). Without any of the three proxy settings, those of the
    /// environment apply.
    pub http_proxy: Option<String>,
    /// Proxy for HTTPS (`--https-proxy`).
    pub https_proxy: Option<String>,
    /// Hosts that are reached without these proxies (`--no-proxy`).
    pub no_proxy: Option<String>,
    /// The header `User-Agent` of all requests.
    pub user_agent: String,
}

impl Default for RegistryConfig {
    fn default() -> Self {
        Self {
            mirrors: Vec::new(),
            insecure: Vec::new(),
            certificates: CERTIFICATES.into(),
            downloads: DOWNLOADS,
            uploads: UPLOADS,
            download_attempts: DOWNLOAD_ATTEMPTS,
            http_proxy: None,
            https_proxy: None,
            no_proxy: None,
            user_agent: "shoal".to_owned(),
        }
    }
}

/// A mirror of Docker Hub. Its URL ends with a slash: some mirrors have a path.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mirror(pub(crate) Url);

impl FromStr for Mirror {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = |reason: &str| format!("invalid mirror {text:?}: {reason}");
        let url = match text.contains("://") {
            true => text.to_owned(),
            false => format!("https://{text}"),
        };
        let mut url = Url::parse(&url).map_err(|e| bad(&e.to_string()))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(bad("the scheme must be http or https"));
        }
        if url.query().is_some() || url.fragment().is_some() {
            return Err(bad("it must not have a query or fragment"));
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err(bad("it must not contain a user or password: use docker login"));
        }
        if !url.path().ends_with('/') {
            url.set_path(&format!("{}/", url.path()));
        }
        Ok(Self(url))
    }
}

impl fmt::Display for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Registries that need no trusted certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum InsecureRegistry {
    /// `HOST` or `HOST:PORT`, as in image names.
    Host(String),
    /// All registries at these addresses.
    Network(IpNetwork),
}

impl FromStr for InsecureRegistry {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let host = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
        let host = host.unwrap_or(text).trim_end_matches('/');
        if host.contains('/') {
            let network = host.parse().map_err(|_| {
                format!("insecure registry {text} is neither HOST, HOST:PORT nor a network in CIDR notation")
            })?;
            return Ok(Self::Network(network));
        }
        let fine = |b: u8| b.is_ascii_alphanumeric() || b".-:[]_".contains(&b);
        if host.is_empty() || host.starts_with('-') || !host.bytes().all(fine) {
            return Err(format!(
                "insecure registry {text:?} is not valid: expected HOST or HOST:PORT"
            ));
        }
        Ok(Self::Host(host.to_owned()))
    }
}

impl fmt::Display for InsecureRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host) => f.write_str(host),
            Self::Network(network) => network.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_are_hosts_with_an_optional_path() {
        let url = |text: &str| text.parse::<Mirror>().map(|m| m.to_string());
        assert_eq!(url("http://10.0.0.1:5000").unwrap(), "http://10.0.0.1:5000/");
        assert_eq!(url("mirror.example").unwrap(), "https://mirror.example/");
        for path in ["https://x/api/hub", "https://x/api/hub/"] {
            assert_eq!(url(path).unwrap(), "https://x/api/hub/");
        }
        for bad in ["ftp://x", "http://x/path#a", "http://u:p@x", "http://x/?a", ""] {
            assert!(url(bad).unwrap_err().starts_with("invalid mirror"), "{bad}");
        }
    }

    #[test]
    fn an_insecure_registry_is_a_host_or_a_prefix() {
        assert!("10.1.0.0/99".parse::<InsecureRegistry>().is_err());
        assert!("a b".parse::<InsecureRegistry>().is_err());
    }
}
