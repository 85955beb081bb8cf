//! `http`.

use super::{FormatFlag, Output};
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use shoal_common::durations;
use std::{net::IpAddr, path::PathBuf};

/// Commands below `http`.
#[derive(Subcommand, Clone, Debug)]
pub enum HttpCommand {
    /// Enable the ingress proxy, or change its settings
    Enable(Box<HttpEnable>),
    /// Disable the ingress proxy on all nodes
    Disable {
        /// Also delete the certificates, the ACME accounts and the cluster's own CA
        #[arg(long)]
        certificates: bool,
    },
    /// Display the settings, as `enable --settings` reads them
    Inspect(FormatFlag),
    /// Manage certificate resolvers (a CA and a challenge type)
    #[command(subcommand)]
    Resolver(ResolverCommand),
    /// List the routers and any errors in their labels
    Routes {
        /// Format output using a custom template ('table', 'table TEMPLATE', 'json', or a Go template)
        #[arg(long)]
        format: Option<String>,
    },
    /// List the certificates and any failing orders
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
    /// Replace all settings from a JSON or YAML file, or - for STDIN
    #[arg(long, value_name = "FILE")]
    pub settings: Option<PathBuf>,
    /// The resolver `default`.
    #[command(flatten)]
    pub authority: AuthorityFlags,
    /// Run the proxy only on nodes with this label; "" for all nodes
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub node_label: Option<String>,
    /// Add an entry point, or change its port [default: web=80, websecure=443]
    #[arg(long, value_name = "NAME=PORT", value_parser = entry_point)]
    pub entry_point: Vec<(String, u16)>,
    /// Remove an entry point
    #[arg(long, value_name = "NAME")]
    pub entry_point_rm: Vec<String>,
    /// Set the trusted proxies, such as a CDN, whose forwarding headers are accepted; "" for none
    #[arg(long, value_name = "ADDRESS|PREFIX", value_delimiter = ',')]
    pub trusted: Option<Vec<String>>,
    /// Set the load balancers that send the PROXY protocol; "" for none
    #[arg(long, value_name = "ADDRESS|PREFIX", value_delimiter = ',')]
    pub proxy_protocol: Option<Vec<String>>,
    /// Set the configs that define the NAME@file objects used in labels; "" for none
    #[arg(long = "config", value_name = "NAME", value_delimiter = ',')]
    pub configs: Option<Vec<String>>,
    /// Secret with the certificate for clients that send no server name (SNI) or an unknown one; ""
    /// for none
    #[arg(long, value_name = "SECRET")]
    pub default_certificate: Option<String>,
    /// Add a DNS alias for the proxy on a network
    #[arg(long, value_name = "NETWORK=NAME", value_parser = alias)]
    pub alias: Vec<(String, String)>,
    /// Remove a DNS alias from all networks
    #[arg(long, value_name = "NAME")]
    pub alias_rm: Vec<String>,
    /// Log each request as a line of JSON on its node
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub access_log: Option<bool>,
    /// Read Traefik labels even on services without traefik.enable=true
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub exposed_by_default: Option<bool>,
    /// Reserve each hostname for the first stack that uses it, unless that stack shares it
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub exclusive_hosts: Option<bool>,
    /// Do not verify the TLS certificates of tasks
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub insecure_skip_verify: Option<bool>,
    /// The wait.
    #[command(flatten)]
    pub wait: NodesWait,
}

/// A CA, and the proof that needs no name server.
#[derive(Args, Clone, Debug)]
pub struct AuthorityFlags {
    /// Contact email for the ACME account
    #[arg(long, value_name = "ADDRESS")]
    pub email: Option<String>,
    /// ACME directory of the CA, or "own" for the cluster's own CA [default: Let's Encrypt]
    #[arg(long, value_name = "URL")]
    pub ca: Option<String>,
    /// Root certificates (PEM) to trust when connecting to the ACME directory
    #[arg(long, value_name = "FILE")]
    pub ca_root: Option<PathBuf>,
    /// ACME challenge type [default: http]
    #[arg(long, value_enum)]
    pub challenge: Option<PortChallenge>,
    /// ACME certificate profile, such as tlsserver or shortlived; "" to choose automatically
    #[arg(long, value_name = "NAME")]
    pub profile: Option<String>,
}

/// A proof at a port of the proxy.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum PortChallenge {
    /// HTTP-01 challenge on port 80
    Http,
    /// TLS-ALPN-01 challenge on port 443
    TlsAlpn,
}

/// How long a change of the settings waits for the nodes.
#[derive(Args, Clone, Debug)]
pub struct NodesWait {
    /// Time for all nodes to apply the change; 0 does not wait (ns|us|ms|s|m|h)
    #[arg(long, default_value = "30s", value_parser = super::nanoseconds)]
    pub timeout: i64,
}

/// Commands below `http resolver`.
#[derive(Subcommand, Clone, Debug)]
pub enum ResolverCommand {
    /// Add or update a resolver. The resolver named "default" serves shoal.http.host
    Add(Box<ResolverAdd>),
    /// Remove resolvers
    #[command(visible_alias = "remove")]
    Rm {
        /// Resolver name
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
    /// Resolver name
    pub name: String,
    /// Its CA.
    #[command(flatten)]
    pub authority: AuthorityFlags,
    /// Key id of an external account at the CA, and the secret with its key in base64
    #[arg(long, value_name = "ID=SECRET", value_parser = external_account)]
    pub external_account: Option<(String, String)>,
    /// Solve DNS-01 challenges with dynamic updates to this DNS server
    #[arg(long, value_name = "ADDRESS[:PORT]", requires_all = ["tsig_key", "secret"])]
    pub rfc2136: Option<String>,
    /// Name of the TSIG key that signs the updates
    #[arg(long, value_name = "NAME", requires = "rfc2136")]
    pub tsig_key: Option<String>,
    /// Algorithm of the TSIG key [default: hmac-sha256]
    #[arg(long, value_name = "NAME", requires = "rfc2136")]
    pub tsig_algorithm: Option<String>,
    /// Solve DNS-01 challenges with Cloudflare
    #[arg(long, requires = "secret")]
    pub cloudflare: bool,
    /// Alternative URL for the Cloudflare API
    #[arg(long, value_name = "URL", requires = "cloudflare")]
    pub cloudflare_api: Option<String>,
    /// Solve DNS-01 challenges with a script on the managers: PROGRAM present|cleanup NAME. VALUE
    #[arg(long, value_name = "PROGRAM")]
    pub dns_command: Option<String>,
    /// Secret with the TSIG key in base64, the Cloudflare token, or NAME=VALUE lines for the script
    #[arg(long, value_name = "NAME", requires = "proof", conflicts_with = "challenge")]
    pub secret: Option<String>,
    /// Secret with a separate Cloudflare token for reading zones
    #[arg(long, value_name = "NAME", requires = "cloudflare")]
    pub zone_secret: Option<String>,
    /// Delay between setting up a challenge and checking it (s|m|h)
    #[arg(long, value_name = "DURATION", value_parser = ResolverAdd::seconds)]
    pub delay: Option<u32>,
    /// Time to wait for DNS propagation; 0 skips the check (s|m|h) [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = ResolverAdd::seconds)]
    pub propagation_timeout: Option<u32>,
    /// Set the DNS servers used to check propagation; "" for the zone's authoritative servers
    #[arg(long = "name-server", value_name = "ADDRESS[:PORT]", value_delimiter = ',')]
    pub name_servers: Option<Vec<String>>,
    /// The wait.
    #[command(flatten)]
    pub wait: NodesWait,
}

impl ResolverAdd {
    /// A duration, rounded up.
    pub(crate) fn seconds(text: &str) -> Result<u32, String> {
        let time = durations::read(text).map_err(|error| error.to_string())?;
        u32::try_from(durations::seconds_up(time)).map_err(|_| format!("{text} is too long"))
    }
}

/// `http trace`.
#[derive(Args, Clone, Debug)]
pub struct HttpTrace {
    /// URL of the request; https:// if it has no scheme
    pub url: String,
    /// Request method
    #[arg(short = 'X', long, default_value = "GET")]
    pub method: String,
    /// Request header
    #[arg(long, value_name = "NAME: VALUE")]
    pub header: Vec<String>,
    /// Client IP address
    #[arg(long, value_name = "ADDRESS", default_value = "203.0.113.1")]
    pub client: IpAddr,
    /// Print as text or as JSON
    #[arg(short, long, value_enum, default_value_t = Output::Text, visible_alias = "format")]
    pub output: Output,
}

/// `http import`.
#[derive(Args, Clone, Debug)]
pub struct HttpImport {
    /// Service name or ID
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
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Continue even if a security setting or a route would be lost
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
        _ => Err("specify a name and a port from 1 to 65535, such as web=80".to_owned()),
    }
}

fn alias(text: &str) -> Result<(String, String), String> {
    let (network, name) = text
        .rsplit_once('=')
        .ok_or("specify a network and a name, such as public=login.example")?;
    Ok((network.to_owned(), name.trim_end_matches('.').to_ascii_lowercase()))
}

fn external_account(text: &str) -> Result<(String, String), String> {
    // An id in base64 may end with `=`, which a secret's name never has.
    match text.rsplit_once('=') {
        Some((id, secret)) if !id.is_empty() && !secret.is_empty() => {
            Ok((id.to_owned(), secret.to_owned()))
        }
        _ => Err("specify the key's id and the name of a secret: ID=SECRET".to_owned()),
    }
}
