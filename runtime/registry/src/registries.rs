//! Addresses of registries: mirrors first, TLS before plain HTTP, and plain HTTP only where it is
//! allowed.

use shoal_common::boxed;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use reqwest::{Method, NoProxy, Proxy, Url, header};
use shoal_images::Reference;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::certificates;
use crate::client::{client_builder, is_local};
use crate::config::RegistryConfig;
use crate::credentials::Credentials;
use crate::error::RegistryError;
use crate::lookups::Lookups;
use crate::manifest::{self, Distribution};
use crate::session::{Endpoint, Session};
use crate::tls;
use crate::trust::Trust;

/// Docker Hub in image names, its host, and the one that is searched.
pub(crate) const DOCKER_HUB: &str = "docker.io";
const DOCKER_HUB_HOST: &str = "registry-1.docker.io";
const DOCKER_HUB_SEARCH: &str = "index.docker.io";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a registry may send nothing before a request fails.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The client for all registries; cheap to clone. Clones share the configuration.
#[derive(Clone, Debug)]
pub struct Registries {
    config: Arc<RwLock<Arc<RegistryConfig>>>,
    lookups: Arc<Mutex<Lookups>>,
}

impl Registries {
    /// Creates a client. It connects to no registry before a request.
    pub fn new(config: RegistryConfig) -> Registries {
        Registries { config: Arc::new(RwLock::new(Arc::new(config))), lookups: Arc::default() }
    }

    /// How registries are reached.
    pub fn config(&self) -> Arc<RegistryConfig> {
        self.config.read().clone()
    }

    /// Changes how registries are reached by requests from now on. They also read the host's CA
    /// certificates again.
    pub fn set_config(&self, config: RegistryConfig) {
        tls::forget_system_roots();
        *self.config.write() = Arc::new(config);
    }

    /// What a name refers to at its registry, to pin a service's image.
    ///
    /// # Errors
    /// Why the registry did not return it.
    #[boxed]
    pub async fn inspect(
        &self,
        image: &Reference,
        credentials: &Credentials,
    ) -> Result<Distribution, RegistryError> {
        let result = self.inspect_anywhere(image, credentials).await;
        let mut lookups = self.lookups.lock();
        match &result {
            Ok(found) => lookups.handle_success(image, found),
            Err(error) => lookups.handle_failure(image, error.to_string(), Instant::now()),
        }
        result
    }

    /// The cause, if the last [`inspect`](Self::inspect) of this name failed a moment ago.
    pub fn recent_failure(&self, image: &Reference) -> Option<String> {
        self.lookups.lock().failure(image, Instant::now())
    }

    async fn inspect_anywhere(
        &self,
        image: &Reference,
        credentials: &Credentials,
    ) -> Result<Distribution, RegistryError> {
        let mut last = None;
        for session in self.sessions(image, credentials).await? {
            match self.inspect_at(&session, image).await {
                Err(e) if try_next(&session, &e) => last = Some(e),
                result => return result,
            }
        }
        Err(last.unwrap_or_else(|| invalid_host(image.registry())))
    }

    /// Fetches only an unknown manifest, because Docker Hub counts `GET` as a pull, but not `HEAD`.
    async fn inspect_at(
        &self,
        session: &Session,
        image: &Reference,
    ) -> Result<Distribution, RegistryError> {
        match manifest::digest(session, image).await {
            Ok(current) => {
                let digest = image.digest.clone().or(current);
                let known = digest.and_then(|digest| self.lookups.lock().manifest(image, &digest));
                if let Some(known) = known {
                    return Ok(known);
                }
            }
            Err(
                error @ (RegistryError::Unreachable { .. } | RegistryError::RateLimited { .. }),
            ) => {
                return Err(error);
            }
            // Some registries reject `HEAD`, and only the response to `GET` has an explanation.
            Err(error) => tracing::debug!(%image, %error, "HEAD failed, so trying GET"),
        }
        manifest::inspect(session, image).await
    }

    /// The configuration of an image for this host's platform. No layer is fetched.
    ///
    /// # Errors
    /// Why the registry did not return it.
    #[boxed]
    pub async fn configuration(
        &self,
        image: &Reference,
        credentials: &Credentials,
    ) -> Result<serde_json::Value, RegistryError> {
        let mut last = None;
        for session in self.sessions(image, credentials).await? {
            match manifest::find(&session, image, None).await {
                Err(e) if try_next(&session, &e) => last = Some(e),
                // `find` has parsed it already.
                found => return Ok(serde_json::from_slice(&found?.config_json).unwrap_or_default()),
            }
        }
        Err(last.unwrap_or_else(|| invalid_host(image.registry())))
    }

    /// All tags of an image's repository.
    pub(crate) async fn tags(
        &self,
        image: &Reference,
        credentials: &Credentials,
    ) -> Result<Vec<String>, RegistryError> {
        let mut last = None;
        for session in self.sessions(image, credentials).await? {
            match manifest::tags(&session).await {
                Err(e) if try_next(&session, &e) => last = Some(e),
                result => return result,
            }
        }
        Err(last.unwrap_or_else(|| invalid_host(image.registry())))
    }

    /// Checks a user's name and password at their registry.
    ///
    /// # Errors
    /// Why they are refused.
    #[boxed]
    pub async fn login(&self, credentials: &Credentials) -> Result<(), RegistryError> {
        let registry = registry_of(&credentials.serveraddress);
        let mut last = None;
        let endpoints = self.endpoints(&registry, Some(READ_TIMEOUT)).await?;
        for endpoint in endpoints.into_iter().filter(|e| !e.mirror) {
            let session = Session::new(endpoint, "", "", credentials);
            match session.ask(Method::GET, "", &header::HeaderMap::new()).await {
                Err(e) if try_next(&session, &e) => last = Some(e),
                result => return result.map(drop),
            }
        }
        Err(last.unwrap_or_else(|| invalid_host(&registry)))
    }

    /// Sessions for all addresses that may have an image, in order.
    pub(crate) async fn sessions(
        &self,
        image: &Reference,
        credentials: &Credentials,
    ) -> Result<Vec<Session>, RegistryError> {
        let endpoints = self.endpoints(image.registry(), Some(READ_TIMEOUT)).await?;
        let session = |endpoint: Endpoint| {
            // The credentials are for Docker Hub, and another operator runs the mirror.
            let none = Credentials::default();
            let credentials = if endpoint.mirror { &none } else { credentials };
            Session::new(endpoint, image.path(), &image.familiar(), credentials)
        };
        Ok(endpoints.into_iter().map(session).collect())
    }

    /// Sessions for all addresses to which an image can be pushed, in order. Layers can be mounted
    /// from the repositories `sources` of the same registry.
    pub(crate) async fn push_sessions(
        &self,
        image: &Reference,
        credentials: &Credentials,
        sources: &[String],
    ) -> Result<Vec<Session>, RegistryError> {
        // The time limit for reading counts from the start of a request, and so would end uploads.
        let endpoints = self.endpoints(image.registry(), None).await?;
        let session = |endpoint: Endpoint| {
            let session = Session::new(endpoint, image.path(), &image.familiar(), credentials);
            session.pushing(sources.to_vec())
        };
        Ok(endpoints.into_iter().filter(|e| !e.mirror).map(session).collect())
    }

    /// Addresses at which a registry can be searched, in order.
    pub(crate) async fn search_endpoints(
        &self,
        registry: &str,
    ) -> Result<Vec<Endpoint>, RegistryError> {
        if registry == DOCKER_HUB {
            let url = url("https", DOCKER_HUB_SEARCH).ok_or_else(|| invalid_host(registry))?;
            return Ok(vec![self.endpoint(
                registry,
                url,
                &Trust::Verified,
                false,
                Some(READ_TIMEOUT),
            )?]);
        }
        self.endpoints(registry, Some(READ_TIMEOUT)).await
    }

    async fn endpoints(
        &self,
        registry: &str,
        read_timeout: Option<Duration>,
    ) -> Result<Vec<Endpoint>, RegistryError> {
        let mut found = Vec::new();
        if registry == DOCKER_HUB {
            for mirror in &self.config().mirrors {
                let host = authority(&mirror.0);
                let trust = self.trust(&host).await?;
                found.push(self.endpoint(&host, mirror.0.clone(), &trust, true, read_timeout)?);
            }
            let url = url("https", DOCKER_HUB_HOST).ok_or_else(|| invalid_host(registry))?;
            found.push(self.endpoint(registry, url, &Trust::Verified, false, read_timeout)?);
            return Ok(found);
        }
        let trust = self.trust(registry).await?;
        let insecure = trust != Trust::Verified;
        for scheme in if insecure { &["https", "http"][..] } else { &["https"] } {
            let url = url(scheme, registry).ok_or_else(|| invalid_host(registry))?;
            found.push(self.endpoint(registry, url, &trust, false, read_timeout)?);
        }
        Ok(found)
    }

    async fn trust(&self, registry: &str) -> Result<Trust, RegistryError> {
        let config = self.config();
        let url = url("https", registry).ok_or_else(|| invalid_host(registry))?;
        let host = url.host_str().ok_or_else(|| invalid_host(registry))?;
        let trust = match Trust::by_name(&config.insecure, registry, host) {
            Some(trust) => trust,
            None => Trust::by_addresses(&config.insecure, addresses(host).await),
        };
        tracing::debug!(registry, ?trust, "decided whether a registry needs verified TLS");
        Ok(trust)
    }

    fn endpoint(
        &self,
        registry: &str,
        base: Url,
        trust: &Trust,
        mirror: bool,
        read_timeout: Option<Duration>,
    ) -> Result<Endpoint, RegistryError> {
        let config = self.config();
        let directory = &config.certificates;
        let unusable = |e: &dyn std::fmt::Display| RegistryError::CertificateFile {
            path: directory.join(registry).display().to_string(),
            reason: e.to_string(),
        };
        let tls = tls::config(certificates::read(directory, registry)?, *trust == Trust::Verified);
        let host = base.host_str().unwrap_or_default();
        // The module `redirect` follows redirects.
        let mut builder = client_builder(host, tls.map_err(|e| unusable(&e))?)
            .user_agent(&config.user_agent)
            .connect_timeout(CONNECT_TIMEOUT);
        if let Some(limit) = read_timeout {
            builder = builder.read_timeout(limit);
        }
        if let Trust::InsecureAt(addresses) = trust {
            // Port 0 stands for the URL's port. A proxy would resolve the name again.
            let sockets = Vec::from_iter(addresses.iter().map(|ip| SocketAddr::new(*ip, 0)));
            builder = builder.resolve_to_addrs(host, &sockets).no_proxy();
        } else if !is_local(host) {
            let except = config.no_proxy.as_deref().and_then(NoProxy::from_string);
            let proxies = [(&config.http_proxy, false), (&config.https_proxy, true)];
            for (proxy, tls) in proxies {
                if let Some(proxy) = proxy.as_deref().filter(|p| !p.is_empty()) {
                    let made = if tls { Proxy::https(proxy) } else { Proxy::http(proxy) };
                    let made = made.map_err(|e| unusable(&e))?;
                    builder = builder.proxy(made.no_proxy(except.clone()));
                }
            }
        }
        let http = builder.build().map_err(|e| unusable(&e))?;
        let certificates = directory.display().to_string();
        Ok(Endpoint { registry: registry.to_owned(), base, http, mirror, certificates })
    }
}

/// Whether to try the next address after an error.
pub(crate) fn try_next(session: &Session, error: &RegistryError) -> bool {
    if session.endpoint.mirror {
        let (registry, error) = (&session.endpoint.registry, error.to_string());
        tracing::warn!(registry, error, "a registry mirror failed; trying the next address");
        return true;
    }
    error.is_of_connection()
}

pub(crate) fn invalid_host(registry: &str) -> RegistryError {
    let reason = "its name is not a host with an optional port".to_owned();
    RegistryError::Unreachable { registry: registry.to_owned(), reason }
}

fn url(scheme: &str, registry: &str) -> Option<Url> {
    Url::parse(&format!("{scheme}://{registry}/")).ok()
}

fn authority(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}

/// The registry that a login is for, from the address that clients send.
fn registry_of(server: &str) -> String {
    let host = server.split_once("://").map_or(server, |(_, rest)| rest);
    match host.split('/').next().unwrap_or_default() {
        "" | "docker.io" | "index.docker.io" | DOCKER_HUB_HOST => DOCKER_HUB.to_owned(),
        host => host.to_owned(),
    }
}

/// Addresses of a registry's host. Empty if its name cannot be resolved.
async fn addresses(host: &str) -> Vec<IpAddr> {
    match timeout(LOOKUP_TIMEOUT, lookup_host((host, 0))).await {
        Ok(Ok(found)) => found.map(|address| address.ip()).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_ins_name_registries_in_many_ways() {
        for (server, registry) in [
            ("", "docker.io"),
            ("https://index.docker.io/v1/", "docker.io"),
            ("reg.example:5000", "reg.example:5000"),
            ("https://reg.example/v2/", "reg.example"),
        ] {
            assert_eq!(registry_of(server), registry);
        }
    }

    #[tokio::test]
    async fn an_exempt_address_is_used_without_a_second_lookup_or_a_proxy() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http_proxy = Some(format!("http://{}", proxy.local_addr().unwrap()));
        let registries = Registries::new(RegistryConfig { http_proxy, ..Default::default() });
        let name = format!("registry.invalid:{}", address.port());
        let trust = Trust::InsecureAt(vec![address.ip()]);
        let base = url("http", &name).unwrap();
        let endpoint = registries.endpoint(&name, base.clone(), &trust, false, None).unwrap();
        tokio::select! {
            accepted = listener.accept() => assert!(accepted.is_ok()),
            _ = proxy.accept() => panic!("the request went to the proxy"),
            response = endpoint.http.get(base).send() => panic!("{response:?}"),
        }
    }

    #[test]
    fn only_localhost_and_loopback_addresses_are_local() {
        assert!(is_local("localhost") && is_local("[::1]") && !is_local("10.0.0.1"));
    }

    #[tokio::test]
    async fn mirrors_come_before_docker_hub_and_plain_http_only_where_it_is_allowed() {
        let config = RegistryConfig {
            mirrors: vec!["http://127.0.0.1:5000".parse().unwrap()],
            ..RegistryConfig::default()
        };
        let registries = Registries::new(config);
        let bases = async |registry: &str| -> Vec<String> {
            let endpoints = registries.endpoints(registry, None).await.unwrap();
            endpoints.iter().map(|e| e.base.to_string()).collect()
        };
        let hub = ["http://127.0.0.1:5000/", "https://registry-1.docker.io/"];
        assert_eq!(bases("docker.io").await, hub);
        assert_eq!(bases("127.0.0.1:7").await, ["https://127.0.0.1:7/", "http://127.0.0.1:7/"]);
        assert_eq!(bases("192.0.2.1").await, ["https://192.0.2.1/"]);
    }
}
