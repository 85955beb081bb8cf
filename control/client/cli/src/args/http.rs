//! `http`.

use super::{FormatFlag, Output};
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use std::{net::IpAddr, path::PathBuf};

/// Commands below `http`.
#[derive(Subcommand, Clone, Debug)]
pub enum HttpCommand {
    /// Turn the proxy on, or change the settings that the flags name
    Enable(Box<HttpEnable>),
    /// Turn the proxy off on all nodes
    Disable {
        /// Also forget the certificates, the accounts and the cluster's own CA
        #[arg(long)]
        certificates: bool,
    },
    /// Display the settings, as `enable --settings` reads them
    Inspect(FormatFlag),
    /// Manage the CAs that certificates come from
    #[command(subcommand)]
    Resolver(ResolverCommand),
    /// List the routers, and what is wrong with labels
    Routes {
        /// Format output using a custom template ('table', 'table TEMPLATE', 'json', or a Go template)
        #[arg(long)]
        format: Option<String>,
    },
    /// List the certificates, and the orders that fail
    Certificates {
        /// Print the root of the cluster's own CA in PEM, for clients to trust
        #[arg(long, conflicts_with = "format")]
        root: bool,
        /// Format output using a custom template ('table', 'table TEMPLATE', 'json', or a Go template)
        #[arg(long)]
        format: Option<String>,
    },
    /// Show which router, middlewares and tasks would get a request, and why. Nothing is sent
    Trace(HttpTrace),
    /// Take over the settings, certificates and ports of a service that runs Traefik
    Import(HttpImport),
}

/// `http enable`.
#[derive(Args, Clone, Debug)]
pub struct HttpEnable {
    /// Replace all settings by those of a file in JSON or YAML, or with - of standard input
    #[arg(long, value_name = "FILE")]
    pub settings: Option<PathBuf>,
    /// The resolver `default`.
    #[command(flatten)]
    pub authority: AuthorityFlags,
    /// Run the proxy only on nodes with this label; "" for all nodes
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub node_label: Option<String>,
    /// Add a port, or change its number [at first: web=80, websecure=443]
    #[arg(long, value_name = "NAME=PORT", value_parser = entry_point)]
    pub entry_point: Vec<(String, u16)>,
    /// Remove a port
    #[arg(long, value_name = "NAME")]
    pub entry_point_rm: Vec<String>,
    /// All clients whose forwarding headers are believed, such as a CDN; "" for none
    #[arg(long, value_name = "ADDRESS|PREFIX", value_delimiter = ',')]
    pub trusted: Option<Vec<String>>,
    /// All load balancers that name their clients by the PROXY protocol; "" for none
    #[arg(long, value_name = "ADDRESS|PREFIX", value_delimiter = ',')]
    pub proxy_protocol: Option<Vec<String>>,
    /// All configs that define what labels call NAME@file; "" for none
    #[arg(long = "config", value_name = "NAME", value_delimiter = ',')]
    pub configs: Option<Vec<String>>,
    /// Secret with the certificate for clients that ask for no name, or an unknown one; "" for none
    #[arg(long, value_name = "SECRET")]
    pub default_certificate: Option<String>,
    /// Add a name by which containers on a network find the proxy
    #[arg(long, value_name = "NETWORK=NAME", value_parser = alias)]
    pub alias: Vec<(String, String)>,
    /// Remove such a name from all networks
    #[arg(long, value_name = "NAME")]
    pub alias_rm: Vec<String>,
    /// Log each request as a line of JSON on its node
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub access_log: Option<bool>,
    /// Read Traefik's labels also of services without traefik.enable=true
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub exposed_by_default: Option<bool>,
    /// Keep each host for the first stack that names it, unless that shares it
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub exclusive_hosts: Option<bool>,
    /// Do not check the certificates of tasks that speak TLS
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub insecure_skip_verify: Option<bool>,
    /// The wait.
    #[command(flatten)]
    pub wait: NodesWait,
}

/// A CA, and the proof that needs no name server.
#[derive(Args, Clone, Debug)]
pub struct AuthorityFlags {
    /// Contact of the account at the CA
    #[arg(long, value_name = "ADDRESS")]
    pub email: Option<String>,
    /// ACME directory of the CA, or "own" for the cluster's own CA [at first: Let's Encrypt]
    #[arg(long, value_name = "URL")]
    pub ca: Option<String>,
    /// Root certificates in PEM by which that directory is trusted
    #[arg(long, value_name = "FILE")]
    pub ca_root: Option<PathBuf>,
    /// How names are proved to the CA [at first: http]
    #[arg(long, value_enum)]
    pub challenge: Option<PortChallenge>,
}

/// A proof at a port of the proxy.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum PortChallenge {
    /// By a request at port 80
    Http,
    /// By a handshake at port 443
    TlsAlpn,
}

/// How long a change of the settings waits for the nodes.
#[derive(Args, Clone, Debug)]
pub struct NodesWait {
    /// Time for all nodes to apply the change; 0 does not wait (ns|us|ms|s|m|h)
    #[arg(long, default_value = "30s", value_parser = crate::durations::parse)]
    pub timeout: i64,
}

/// Commands below `http resolver`.
#[derive(Subcommand, Clone, Debug)]
pub enum ResolverCommand {
    /// Add a resolver, or change what the flags name. That named "default" serves shoal.http.host
    Add(Box<ResolverAdd>),
    /// Remove resolvers
    #[command(visible_alias = "remove")]
    Rm {
        /// NAME
        #[arg(required = true)]
        names: Vec<String>,
        /// The wait.
        #[command(flatten)]
        wait: NodesWait,
    },
}

/// `http resolver add`.
#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("proof").args(["challenge", "rfc2136", "cloudflare", "dns_command"])))]
pub struct ResolverAdd {
    /// NAME
    pub name: String,
    /// Its CA.
    #[command(flatten)]
    pub authority: AuthorityFlags,
    /// Key id of an external account at the CA, and the secret with its key in base64
    #[arg(long, value_name = "ID=SECRET", value_parser = external_account)]
    pub external_account: Option<(String, String)>,
    /// Prove names by dynamic updates at this name server
    #[arg(long, value_name = "ADDRESS[:PORT]", requires_all = ["tsig_key", "secret"])]
    pub rfc2136: Option<String>,
    /// Name of the key that signs those updates
    #[arg(long, value_name = "NAME", requires = "rfc2136")]
    pub tsig_key: Option<String>,
    /// Algorithm of that key [default: hmac-sha256]
    #[arg(long, value_name = "NAME", requires = "rfc2136")]
    pub tsig_algorithm: Option<String>,
    /// Prove names by records at Cloudflare
    #[arg(long, requires = "secret")]
    pub cloudflare: bool,
    /// Cloudflare's API, if it is not at the usual place
    #[arg(long, value_name = "URL", requires = "cloudflare")]
    pub cloudflare_api: Option<String>,
    /// Prove names by records that a program on the managers sets: PROGRAM present|cleanup NAME. VALUE
    #[arg(long, value_name = "PROGRAM")]
    pub dns_command: Option<String>,
    /// Secret with the TSIG key in base64, Cloudflare's token, or lines NAME=VALUE for the program
    #[arg(long, value_name = "NAME", requires = "proof", conflicts_with = "challenge")]
    pub secret: Option<String>,
    /// Secret with a second token of Cloudflare, which reads the zones
    #[arg(long, value_name = "NAME", requires = "cloudflare")]
    pub zone_secret: Option<String>,
    /// Pause after a proof is set, before it is checked (s|m|h)
    #[arg(long, value_name = "DURATION", value_parser = ResolverAdd::seconds)]
    pub delay: Option<u32>,
    /// Time for a record to reach the name servers; 0 does not ask them (s|m|h) [at first: 5m]
    #[arg(long, value_name = "DURATION", value_parser = ResolverAdd::seconds)]
    pub propagation_timeout: Option<u32>,
    /// All name servers that are asked whether a record has spread; "" for the zone's own
    #[arg(long = "name-server", value_name = "ADDRESS[:PORT]", value_delimiter = ',')]
    pub name_servers: Option<Vec<String>>,
    /// The wait.
    #[command(flatten)]
    pub wait: NodesWait,
}

impl ResolverAdd {
    /// A duration, rounded up. A number alone is seconds, as for Traefik.
    pub(crate) fn seconds(text: &str) -> Result<u32, String> {
        text.parse().or_else(|_| {
            let seconds = crate::durations::parse(text)?.unsigned_abs().div_ceil(1_000_000_000);
            u32::try_from(seconds).map_err(|_| format!("{text} is too long"))
        })
    }
}

/// `http trace`.
#[derive(Args, Clone, Debug)]
pub struct HttpTrace {
    /// URL of the request; https:// if it has no scheme
    pub url: String,
    /// Its method
    #[arg(short = 'X', long, default_value = "GET")]
    pub method: String,
    /// A header of it
    #[arg(long, value_name = "NAME: VALUE")]
    pub header: Vec<String>,
    /// Address of its client
    #[arg(long, value_name = "ADDRESS", default_value = "203.0.113.1")]
    pub client: IpAddr,
    /// Print as text or as JSON
    #[arg(short, long, value_enum, default_value_t = Output::Text, visible_alias = "format")]
    pub output: Output,
}

/// `http import`.
#[derive(Args, Clone, Debug)]
pub struct HttpImport {
    /// SERVICE
    pub service: String,
    /// Read the certificates from this acme.json, and not from a task of the service
    #[arg(long, value_name = "FILE")]
    pub acme_file: Option<PathBuf>,
    /// Run the proxy only on nodes with this label
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub node_label: Option<String>,
    /// Print what would be done, and change nothing
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
    /// Do not ask for a confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Go on although a protection or a route would be lost
    #[arg(long)]
    pub force: bool,
    /// The wait.
    #[command(flatten)]
    pub wait: NodesWait,
}

fn entry_point(text: &str) -> Result<(String, u16), String> {
    let (name, port) = text.split_once('=').unwrap_or_default();
    match port.trim_start_matches(':').parse() {
        Ok(port @ 1..) if !name.is_empty() => Ok((name.to_owned(), port)),
        _ => Err("give a name and a port from 1 to 65535, such as web=80".to_owned()),
    }
}

fn alias(text: &str) -> Result<(String, String), String> {
    let (network, name) =
        text.rsplit_once('=').ok_or("give a network and a name, such as public=login.example")?;
    Ok((network.to_owned(), name.trim_end_matches('.').to_ascii_lowercase()))
}

fn external_account(text: &str) -> Result<(String, String), String> {
    // An id in base64 may end with `=`, which a secret's name never has.
    match text.rsplit_once('=') {
        Some((id, secret)) if !id.is_empty() && !secret.is_empty() => {
            Ok((id.to_owned(), secret.to_owned()))
        }
        _ => Err("give the key's id and the name of a secret: ID=SECRET".to_owned()),
    }
}
