//! The settings of the proxy, which hold for the whole cluster. They are stored, so a field is never renamed.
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
    /// Whether each request is logged.
    pub access_log: bool,
    /// Id of a service that may go on publishing the same ports, since the proxy takes them over from it.
    pub replaces: Option<String>,
}

/// Name of the resolver for `shoal.http.host`.
pub const DEFAULT_RESOLVER: &str = "default";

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
    /// Middlewares that come before those of each of its routers.
    pub middlewares: Vec<String>,
    /// Clients whose forwarding headers are believed.
    pub trusted: Vec<IpNetwork>,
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
    },
    /// By a record that a program on the managers sets: `PROGRAM present|cleanup NAME. VALUE`.
    Command {
        /// Its path.
        program: String,
        /// Name of a secret with lines `NAME=VALUE` for its environment.
        secret: Option<String>,
    },
}
