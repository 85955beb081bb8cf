//! The settings of the proxy, which hold for the whole cluster. They are stored, so a field is never renamed.
use crate::{constraints::Constraints, values};
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The settings. Traefik calls them its static configuration.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Settings {
    /// `KEY` or `KEY=VALUE`: only nodes with this label run the proxy.
    pub node_label: Option<String>,
    /// The ports, by their names.
    pub entry_points: BTreeMap<String, EntryPoint>,
    /// Where certificates come from, by name. `shoal.http.host` uses [`DEFAULT_RESOLVER`].
    pub resolvers: BTreeMap<String, Resolver>,
    /// Name of the secret with the certificate for clients that ask for no name, or an unknown one.
    pub default_certificate: Option<String>,
    /// The names by which containers find the proxy, by the names of their networks.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub aliases: BTreeMap<String, Vec<String>>,
    /// Whether services count that lack the label `traefik.enable`.
    pub exposed_by_default: bool,
    /// Name of the network on which tasks are reached, if their service is on it and names no other.
    pub network: Option<String>,
    /// Traefik's expression over labels that selects the services that count.
    pub constraints: Option<String>,
    /// Names of the configs that define what labels call `NAME@file`.
    pub configs: Vec<String>,
    /// Whether the certificates of tasks that speak TLS go unchecked.
    pub insecure_skip_verify: bool,
    /// Whether a host belongs to the first stack that names it. Unset, earlier managers accept the settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exclusive_hosts: Option<bool>,
    /// Whether each request is logged.
    pub access_log: bool,
    /// Id of a service that may go on publishing the same ports, since the proxy takes them over from it.
    pub replaces: Option<String>,
}

/// Name of the resolver for `shoal.http.host`.
pub const DEFAULT_RESOLVER: &str = "default";

/// In the secret of a DNS program: a value with this beginning becomes the path of a file, whose
/// content is the rest in base64.
pub const FILE_CONTENT: &str = "file:base64,";

/// The ACME directory of Let's Encrypt.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// Entry points of a cluster. More are refused.
const MAX_ENTRY_POINTS: usize = 64;
/// Aliases on all networks together. Each node's table has them once for each proxy.
const MAX_ALIASES: usize = 256;
/// Seconds of a resolver's waits. An order holds one of few places meanwhile.
const MAX_WAIT: u32 = 6 * 3600;

impl Settings {
    /// `web` at port 80, `websecure` at 443, and certificates from Let's Encrypt by HTTP-01.
    pub fn usual() -> Self {
        let at = |name: &str, port| (name.to_owned(), EntryPoint { port, ..EntryPoint::default() });
        let resolver = Resolver { directory: Some(LETS_ENCRYPT.to_owned()), ..Resolver::default() };
        Self {
            entry_points: [at("web", 80), at("websecure", 443)].into(),
            resolvers: [(DEFAULT_RESOLVER.to_owned(), resolver)].into(),
            ..Self::default()
        }
    }

    /// See [`Settings::exclusive_hosts`].
    pub fn has_exclusive_hosts(&self) -> bool {
        self.exclusive_hosts == Some(true)
    }

    /// Checks that the settings can work, as far as they alone tell.
    ///
    /// # Errors
    ///
    /// With a sentence that names the first setting that is wrong.
    pub fn check(&self) -> Result<(), String> {
        if !(1..=MAX_ENTRY_POINTS).contains(&self.entry_points.len()) {
            return Err(format!("the proxy needs 1 to {MAX_ENTRY_POINTS} entry points"));
        }
        for (name, point) in &self.entry_points {
            let checked = check_name(name).and_then(|()| self.check_entry_point(name, point));
            checked.map_err(|cause| format!("entry point {name:?}: {cause}"))?;
        }
        for (name, resolver) in &self.resolvers {
            let checked = check_name(name).and_then(|()| resolver.check());
            checked.map_err(|cause| format!("resolver {name:?}: {cause}"))?;
        }
        self.check_aliases()?;
        if self.node_label.as_ref().is_some_and(|label| label.split('=').next() == Some("")) {
            return Err("the label of the nodes has no key".to_owned());
        }
        let constraints = Constraints::parse(self.constraints.as_deref().unwrap_or_default());
        constraints.map(drop).map_err(|cause| format!("constraints: {cause}"))
    }

    fn check_aliases(&self) -> Result<(), String> {
        let mut all = self.aliases.values().flatten();
        if all.clone().count() > MAX_ALIASES {
            return Err(format!("the proxy can have {MAX_ALIASES} aliases at most"));
        }
        match all.find(|name| !is_alias(name)) {
            Some(name) => Err(format!("the alias {name:?} is not a valid DNS name")),
            None => Ok(()),
        }
    }

    fn check_entry_point(&self, name: &str, point: &EntryPoint) -> Result<(), String> {
        if point.port == 0 {
            return Err("it has no port".to_owned());
        }
        let mut others = self.entry_points.iter().filter(|(other, _)| *other != name);
        if let Some((other, _)) = others.find(|(_, other)| other.port == point.port) {
            return Err(format!("{other:?} has port {} too", point.port));
        }
        if let Some(resolver) = point.resolver.as_ref().filter(|r| !self.resolvers.contains_key(*r))
        {
            return Err(format!("there is no resolver {resolver:?}"));
        }
        if !point
            .refuse_encoded
            .iter()
            .flat_map(|all| all.chars())
            .all(|c| c.is_ascii_punctuation())
        {
            return Err(
                "refuse-encoded takes the characters themselves, such as \"/;%\"".to_owned()
            );
        }
        let mut last = point;
        for _ in 0..self.entry_points.len() {
            let Some(to) = &last.redirect_to else { return Ok(()) };
            last = (self.entry_points.get(to))
                .ok_or_else(|| format!("there is no entry point {to:?} to redirect to"))?;
        }
        Err("its redirects form a loop".to_owned())
    }
}

impl Resolver {
    fn check(&self) -> Result<(), String> {
        let url = |text: &String| match text.parse::<http::Uri>() {
            Ok(url) if matches!(url.scheme_str(), Some("https" | "http")) => Ok(()),
            _ => Err(format!("{text:?} is not a URL with https://")),
        };
        let server = |text: &String| match text.rsplit_once(':') {
            Some((host, port)) if !host.is_empty() && values::port(port).is_ok() => Ok(()),
            _ => Err(format!("the DNS server {text:?} is not ADDRESS:PORT")),
        };
        let given = |text: &str, what: &str| {
            if text.is_empty() { Err(format!("it is missing {what}")) } else { Ok(()) }
        };
        if self.delay_seconds.max(self.propagation_seconds) > Some(MAX_WAIT) {
            return Err(format!("it can wait {MAX_WAIT} seconds at most"));
        }
        if let Some(profile) = &self.profile {
            given(profile, "the name of its profile")?;
            if self.directory.is_none() {
                return Err("the internal CA has no profiles".to_owned());
            }
        }
        self.directory.iter().try_for_each(url)?;
        self.name_servers.iter().try_for_each(server)?;
        if let Some(email) = self.email.as_ref().filter(|email| !email.contains('@')) {
            return Err(format!("{email:?} is not an e-mail address"));
        }
        if self.roots.as_ref().is_some_and(|pem| !pem.contains("-----BEGIN CERTIFICATE-----")) {
            return Err("its roots are not PEM certificates".to_owned());
        }
        if let Some((id, secret)) = &self.external_account {
            given(id, "the key id of its external account")?;
            given(secret, "the secret of its external account")?;
        }
        match &self.challenge {
            Challenge::Http | Challenge::TlsAlpn => Ok(()),
            Challenge::Rfc2136 { server: primary, key, algorithm, secret } => {
                server(primary)?;
                given(key, "the name of its TSIG key")?;
                given(algorithm, "the algorithm of its TSIG key")?;
                given(secret, "the secret with its TSIG key")
            }
            Challenge::Cloudflare { secret, api, .. } => {
                api.iter().try_for_each(url)?;
                given(secret, "the secret with its token")
            }
            Challenge::Command { program, .. } if program.starts_with('/') => Ok(()),
            Challenge::Command { program, .. } => {
                Err(format!("{program:?} is not an absolute path"))
            }
        }
    }
}

/// Whether the proxy can have this name on a network.
pub fn is_alias(name: &str) -> bool {
    name.len() <= 253 && name.split('.').all(|part| part.len() < 64 && check_name(part).is_ok())
}

/// Labels list these names with commas between them, and logs and metrics show them.
fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=64).contains(&name.len()) && name.bytes().all(is_allowed) {
        Ok(())
    } else {
        Err("a name has 1 to 64 letters, digits, dashes, dots and underscores".to_owned())
    }
}

/// A TCP port of the proxy.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct EntryPoint {
    /// Its number on the nodes.
    pub port: u16,
    /// Another entry point, to which all requests are redirected.
    pub redirect_to: Option<String>,
    /// Whether its routers use TLS without saying so.
    pub tls: bool,
    /// The resolver of those routers.
    pub resolver: Option<String>,
    /// Characters that a path must not have in encoded form, such as `/` for `%2F`.
    pub refuse_encoded: Option<String>,
    /// Whether tasks get paths as they were sent, as with Traefik's `sanitizePath: false`.
    pub raw_paths: bool,
    /// Middlewares that come before those of each of its routers.
    pub middlewares: Vec<String>,
    /// Clients whose forwarding headers are believed.
    pub trusted: Vec<IpNetwork>,
    /// Clients that begin each connection with a header of the PROXY protocol.
    pub proxy_protocol: Option<Vec<IpNetwork>>,
}

/// A CA, and how names are proved to it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Resolver {
    /// URL of its ACME directory. `None`: the cluster's own CA signs.
    pub directory: Option<String>,
    /// Root certificates in PEM by which the directory is trusted, besides the host's.
    pub roots: Option<String>,
    /// Contact of the account.
    pub email: Option<String>,
    /// Key id of an external account, and the name of the secret with its key in base64.
    pub external_account: Option<(String, String)>,
    /// The proof.
    pub challenge: Challenge,
    /// `ADDRESS:PORT` of the name servers that are asked whether a record has spread. Empty: the zone's own.
    pub name_servers: Vec<String>,
    /// The pause after proofs are set, before name servers are asked or the CA is told.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_seconds: Option<u32>,
    /// How long records may take to spread after that. With 0 no name server is asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub propagation_seconds: Option<u32>,
    /// The ACME profile of its orders. `None`: the CA's default, or `shortlived` for IP addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
}

/// How a name is proved.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Challenge {
    /// By a request at port 80.
    #[default]
    Http,
    /// By a handshake at port 443.
    TlsAlpn,
    /// By a record, set with a dynamic update.
    Rfc2136 {
        /// `ADDRESS:PORT` of the primary name server.
        server: String,
        /// Name of the TSIG key.
        key: String,
        /// Its algorithm, such as `hmac-sha256`.
        algorithm: String,
        /// Name of the secret with the key in base64.
        secret: String,
    },
    /// By a record, set with Cloudflare's API.
    Cloudflare {
        /// Name of the secret with the token.
        secret: String,
        /// URL of the API, if it is not the usual one.
        api: Option<String>,
        /// Name of the secret with another token, which reads the zones.
        #[serde(default, rename = "zone-secret", skip_serializing_if = "Option::is_none")]
        zone_secret: Option<String>,
    },
    /// By a record that a program on the managers sets: `PROGRAM present|cleanup NAME. VALUE`.
    Command {
        /// Its path.
        program: String,
        /// Name of a secret with lines `NAME=VALUE` for its environment.
        secret: Option<String>,
    },
}
