//! The routes of the cluster, with all names resolved. What is in here has been checked.
use crate::{RequestOptions, RoutedContainer};
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// All routes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteTable {
    /// Routers for HTTP, the highest priority first.
    pub routers: Vec<Router>,
    /// Routers for TCP, the highest priority first.
    pub tcp_routers: Vec<TcpRouter>,
    /// Where requests go, by name. Traefik calls them services.
    pub pools: BTreeMap<String, Pool>,
    /// For each service whose tasks the proxy connects to: the id of the network, by the service's id.
    pub networks: BTreeMap<String, String>,
    /// Retries and time limits of those of these services that have any, by their ids.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, RequestOptions>,
    /// The single containers among those services, by the ids that they have in the nodes' tables.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub containers: BTreeMap<String, RoutedContainer>,
    /// The certificates that resolvers are to get.
    pub certificates: Vec<WantedCertificate>,
    /// Whether a handshake for a name must be of TLS 1.3. Keys may be wildcards; `*` is all others.
    pub needs_tls13: BTreeMap<String, bool>,
    /// Labels that were not understood, and conflicts.
    pub problems: Vec<Problem>,
    /// What exclusive hosts would forbid, once for each origin and owner.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub taken_hosts: Vec<TakenHost>,
    /// The hosts that a service names, and of which an older one gets all requests.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost_hosts: Vec<LostHost>,
}

impl RouteTable {
    /// The IDs of the services whose labels ask for a check of their tasks.
    pub fn checked_services(&self) -> impl Iterator<Item = &String> {
        let pools = self
            .pools
            .iter()
            .filter(|(name, pool)| pool.health_check.is_some() && !name.ends_with("@file"));
        pools.flat_map(|(_, pool)| &pool.servers).filter_map(|server| match server {
            Server::Tasks { service, .. } => Some(service),
            Server::Outside { .. } => None,
        })
    }
}

/// A route for a host of another stack, which does not share it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TakenHost {
    /// The service or container with that route.
    pub origin: String,
    /// The host.
    pub host: String,
    /// The service, or `NODE/CONTAINER`, that has named it first.
    pub owner: String,
    /// The label, with its value, by which the owner would share it.
    pub label: String,
}

/// A route that gets no requests for one of its hosts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LostHost {
    /// The service or container with that route.
    pub origin: String,
    /// The host.
    pub host: String,
    /// The service or container that gets them.
    pub holder: String,
}

/// A router for HTTP. A router of the labels may become several, which differ in entry points and TLS.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Router {
    /// Its name.
    pub name: String,
    /// Name of the service that defines it, or `file`.
    pub origin: String,
    /// Its rule, without what an older service claims.
    pub rule: String,
    /// Its priority.
    pub priority: i64,
    /// Names of its entry points; never empty.
    pub entry_points: Vec<String>,
    /// Whether it takes requests over TLS, or else plain ones.
    pub tls: bool,
    /// Its middlewares by name, in their order, with chains unfolded.
    pub middlewares: Vec<(String, Middleware)>,
    /// Key in [`RouteTable::pools`]. `None`: what the middlewares do not answer gets 418, as at `noop@internal`.
    pub pool: Option<String>,
    /// Why it is closed. Its requests get 404, and go to no other router.
    pub closed: Option<String>,
}

impl Router {
    /// Whether it comes from Shoal's own labels, and not from Traefik's.
    pub fn is_own(&self) -> bool {
        self.name.ends_with("@shoal")
    }

    /// Whether its tasks get paths as they were sent, at any entry point. A server that is asked for
    /// permission may have rules for paths, which need them clean.
    pub fn has_raw_paths(&self) -> bool {
        let asks = |(_, step): &(_, Middleware)| matches!(step, Middleware::ForwardAuth { .. });
        self.is_own() && !self.middlewares.iter().any(asks)
    }

    /// The names of the headers that its middlewares set in a request.
    pub fn set_headers(&self) -> impl Iterator<Item = &String> {
        self.middlewares.iter().flat_map(|(_, step)| match step {
            Middleware::Headers { request, .. } => request.iter().map(|(name, _)| name).collect(),
            Middleware::BasicAuth { user_header, .. } => user_header.iter().collect(),
            Middleware::ForwardAuth { response_headers, .. } => response_headers.iter().collect(),
            _ => Vec::new(),
        })
    }
}

/// A router for TCP.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TcpRouter {
    /// Its name.
    pub name: String,
    /// Name of the service that defines it, or `file`.
    pub origin: String,
    /// Its rule.
    pub rule: String,
    /// Its priority.
    pub priority: i64,
    /// Names of its entry points; never empty.
    pub entry_points: Vec<String>,
    /// What it does with TLS.
    pub tls: TcpTls,
    /// A client must be in each of these lists.
    pub allowed: Vec<Vec<IpNetwork>>,
    /// Key in [`RouteTable::pools`]. `None`: it is closed, and so are its connections.
    pub pool: Option<String>,
}

/// What a router for TCP does with TLS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TcpTls {
    /// It takes connections without TLS.
    #[default]
    None,
    /// The proxy ends it.
    Terminate,
    /// The task ends it.
    Passthrough,
}

/// The servers that share a route's requests.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pool {
    /// Its servers.
    pub servers: Vec<Server>,
    /// What they speak.
    pub scheme: Scheme,
    /// Whether they get their own address as `Host`, and not the client's header.
    pub replaces_host: bool,
    /// What they get then, if all are named by one URL. A task's address is not its service's name.
    pub own_host: Option<String>,
    /// The cookie that keeps a client at its task.
    pub sticky: Option<Cookie>,
    /// The check of each server.
    pub health_check: Option<HealthCheck>,
    /// Whether their certificates go unchecked. `None`: as the settings say.
    pub skips_verify: Option<bool>,
    /// For TCP: the version of the PROXY protocol by which they are told of each client.
    pub proxy_protocol: Option<u8>,
}

/// One server, or the tasks of a service.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Server {
    /// The tasks of a service.
    Tasks {
        /// Id of the service.
        service: String,
        /// Their port.
        port: u16,
    },
    /// A server outside the cluster.
    Outside {
        /// Its name or address.
        host: String,
        /// Its port.
        port: u16,
    },
}

/// A protocol of servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scheme {
    /// HTTP/1.1.
    #[default]
    Http,
    /// HTTP/1.1 or HTTP/2, over TLS.
    Https,
    /// HTTP/2 without TLS.
    H2c,
}

/// A cookie that names a task.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Cookie {
    /// Its name.
    pub name: String,
    /// What follows its value in `Set-Cookie`, such as `; Path=/; Secure`.
    pub attributes: String,
}

/// Requests that check a server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthCheck {
    /// Path and query.
    pub path: String,
    /// The port, if it is another one.
    pub port: Option<u16>,
    /// The header `Host`, if it is not the server's address.
    pub host: Option<String>,
    /// The status that counts as healthy. `None`: 200 to 399.
    pub status: Option<u16>,
    /// Time between two requests.
    pub interval_ms: u64,
    /// That time while the server fails, if it is another one.
    pub failing_interval_ms: Option<u64>,
    /// The method, if it is not GET.
    pub method: Option<String>,
    /// Further headers.
    pub headers: Vec<(String, String)>,
    /// Time for an answer.
    pub timeout_ms: u64,
    /// What takes the place of the request, in a pool for TCP.
    pub tcp: Option<TcpCheck>,
}

/// A connection that checks a server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TcpCheck {
    /// As in its [`Pool`].
    pub proxy_protocol: Option<u8>,
    /// What is sent.
    pub send: String,
    /// How the answer has to begin.
    pub expect: String,
}

impl HealthCheck {
    /// For this long, a new server that has never passed is checked often. With its usual interval,
    /// all tasks of an update might count as failing.
    pub const START: Duration = Duration::from_secs(60);
    /// That interval, and the shortest of all.
    const OFTEN: Duration = Duration::from_millis(250);

    /// The time until the next check.
    pub fn pause(&self, is_starting: bool, is_failing: bool) -> Duration {
        if is_starting {
            return Self::OFTEN;
        }
        let interval = self.failing_interval_ms.filter(|_| is_failing).unwrap_or(self.interval_ms);
        Duration::from_millis(interval).max(Self::OFTEN)
    }

    /// Whether an answer with this status passes.
    pub fn accepts(&self, status: u16) -> bool {
        self.status.map_or((200..400).contains(&status), |wanted| wanted == status)
    }
}

/// A step between a router and its pool. Each does what Traefik's of that name does.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Middleware {
    /// Sets headers. An empty value removes one.
    Headers {
        /// Those of the request.
        request: Vec<(String, String)>,
        /// Those of the response.
        response: Vec<(String, String)>,
        /// Further ones of responses over TLS.
        secure_response: Vec<(String, String)>,
        /// A request with one of these headers counts as one over TLS.
        secure_signs: Vec<(String, String)>,
    },
    /// Answers preflight requests, and tells browsers which origins may read responses.
    Cors {
        /// The allowed origins, or `*`.
        origins: Vec<String>,
        /// Expressions for further ones.
        origin_regexes: Vec<String>,
        /// Headers of the answer to a preflight request.
        preflight: Vec<(String, String)>,
        /// Headers of all other responses.
        response: Vec<(String, String)>,
        /// Whether those name `Origin` in `Vary`.
        varies: bool,
    },
    /// Refuses other hosts.
    AllowedHosts {
        /// The hosts, with their ports if requests name them.
        hosts: Vec<String>,
        /// The first of these headers that a request has takes the place of `Host`.
        headers: Vec<String>,
    },
    /// Asks for a password.
    BasicAuth {
        /// Names, with hashes as `htpasswd` writes them: bcrypt, apr1 or SHA-1.
        users: Vec<(String, String)>,
        /// The realm.
        realm: String,
        /// Whether the task does not get the password.
        removes_header: bool,
        /// A header in which it gets the user's name.
        user_header: Option<String>,
    },
    /// Asks another server whether a request may pass.
    ForwardAuth {
        /// Key of that server in [`RouteTable::pools`].
        pool: String,
        /// The header `Host` for it.
        host: String,
        /// Path and query there.
        path: String,
        /// Whether it gets the request's forwarding headers, and not new ones.
        trusts_forwarded: bool,
        /// Headers of the request that it gets. Empty: all.
        request_headers: Vec<String>,
        /// Headers of its answer that replace the request's.
        response_headers: Vec<String>,
        /// An expression for the names of further ones.
        response_headers_regex: Option<String>,
        /// Cookies of its approval that the client gets.
        cookies: Vec<String>,
        /// Whether it is asked with the request's method, and not with GET.
        keeps_method: bool,
        /// Whether a relative `Location` of its refusal stays so.
        keeps_location: bool,
        /// Where a client is sent whom it refuses with 401.
        #[serde(default)]
        signin_url: Option<String>,
    },
    /// Admits only these clients.
    IpAllowList {
        /// Their subnets.
        ranges: Vec<IpNetwork>,
        /// Who counts as the client.
        client: ClientAddress,
        /// The status for all others.
        status: u16,
        /// Whether a range that names a front does not admit its visitors.
        #[serde(default)]
        by_visitor_alone: bool,
    },
    /// Redirects to another scheme.
    RedirectScheme {
        /// The scheme.
        scheme: String,
        /// The port there, if it is not the usual one.
        port: Option<u16>,
        /// Whether the redirection is permanent.
        permanent: bool,
    },
    /// Redirects URLs that match.
    RedirectRegex {
        /// The expression.
        regex: String,
        /// The new URL, with `${1}` for groups.
        replacement: String,
        /// Whether the redirection is permanent.
        permanent: bool,
    },
    /// Removes the first of these prefixes that the path has.
    StripPrefix(Vec<String>),
    /// The same, by expressions.
    StripPrefixRegex(Vec<String>),
    /// Puts this before the path.
    AddPrefix(String),
    /// Replaces paths that match.
    ReplacePathRegex {
        /// The expression.
        regex: String,
        /// The new path, with `${1}` for groups.
        replacement: String,
    },
    /// Compresses responses.
    Compress {
        /// Shorter ones stay as they are.
        min_bytes: u64,
        /// Content types that stay as they are.
        excluded: Vec<String>,
        /// If there are any, all other content types stay as they are.
        included: Vec<String>,
        /// `gzip` and `zstd`, or one or none of them. Of two that a client likes, the first is taken.
        codings: Vec<String>,
    },
    /// Refuses larger bodies. 0 is no limit.
    Buffering {
        /// Bytes of a request.
        max_request: u64,
        /// Bytes of a response.
        max_response: u64,
    },
    /// Replaces the bodies of errors by pages of another server.
    Errors {
        /// First and last status of each range.
        statuses: Vec<(u16, u16)>,
        /// Key of that server in [`RouteTable::pools`].
        pool: String,
        /// Path and query there, with `{status}`, `{originalStatus}` and `{url}`.
        query: String,
        /// Ranges of statuses, each with the status that the client gets instead.
        #[serde(default)]
        rewrites: Vec<((u16, u16), u16)>,
    },
    /// Limits each client's requests, on each node.
    RateLimit {
        /// Requests in a period. 0 is no limit.
        average: u64,
        /// The period.
        period_ms: u64,
        /// Requests at once.
        burst: u64,
        /// Whose requests are counted together.
        by: RateKey,
    },
    /// Tries other tasks while none has answered.
    Retry {
        /// Attempts in all.
        attempts: u32,
        /// The first pause, which doubles.
        interval_ms: u64,
    },
    /// Shares requests among pools. The router's own has the servers of all, and gets no requests.
    Weighted {
        /// Keys in [`RouteTable::pools`], with weights above 0.
        pools: Vec<(String, u32)>,
        /// The cookie that keeps a client at its pool.
        sticky: Option<Cookie>,
    },
}

/// Which address counts as that of a request's client.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientAddress {
    /// The other end of its connection, or the visitor if that is one of the [`crate::Fronts`].
    #[default]
    Peer,
    /// The entry of `X-Forwarded-For` that has so many others to its right.
    Forwarded(usize),
    /// The last entry of `X-Forwarded-For` that is in none of these subnets.
    ForwardedExcept(Vec<IpNetwork>),
}

/// What the requests have in common that a rate limit counts together.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RateKey {
    /// Their client.
    Client(ClientAddress),
    /// The value of this header.
    Header(String),
}

/// A certificate that a resolver is to get.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct WantedCertificate {
    /// Name of the resolver.
    pub resolver: String,
    /// Its names in lower case, the main one first.
    pub names: Vec<String>,
}

/// Something that keeps a route from working as it was meant.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// Name of the service or config.
    pub origin: String,
    /// What is wrong, with the label, and what follows from it.
    pub what: String,
}
