//! Traefik's services, which are called pools here.
use super::{fields::Fields, headers, services::Directory, source::Source};
use crate::{Cookie, HealthCheck, Pool, Scheme, Server, TcpCheck, values};
use http::{Method, Uri, uri::Authority};

/// Traefik's time between two health checks.
const CHECK_INTERVAL_MS: u64 = 30_000;
/// Traefik's time for the answer to one.
const CHECK_TIMEOUT_MS: u64 = 5_000;
/// Health checks are at least this far apart.
const MIN_CHECK_INTERVAL_MS: u64 = 100;

/// A URL whose host has been looked up.
pub(super) struct Url {
    pub scheme: Scheme,
    pub server: Server,
    /// Host and port as they are written.
    pub authority: String,
    /// Path and query.
    pub target: String,
}

impl Url {
    pub(super) fn read(
        text: &str,
        source: &Source<'_>,
        all: &Directory<'_>,
    ) -> Result<Self, String> {
        if text.split('/').nth(2).is_some_and(|authority| authority.contains('@')) {
            return Err("a URL with a user's name is not supported".to_owned());
        }
        let bad = || format!("{text:?} is not a URL such as http://name:8080");
        let url: Uri = text.parse().map_err(|_| bad())?;
        let (scheme, authority) = url.scheme_str().zip(url.authority()).ok_or_else(bad)?;
        let scheme = values::scheme(scheme)?;
        let usual = if scheme == Scheme::Https { 443 } else { 80 };
        Ok(Self {
            scheme,
            server: server(authority, Some(usual), source, all)?,
            authority: authority.to_string(),
            target: values::target(url.path_and_query().map_or("/", |target| target.as_str()))?,
        })
    }
}

fn server(
    authority: &Authority,
    usual_port: Option<u16>,
    source: &Source<'_>,
    all: &Directory<'_>,
) -> Result<Server, String> {
    let port = match authority.as_str().strip_prefix(authority.host()) {
        Some("") => usual_port.ok_or_else(|| format!("{authority} has no port"))?,
        rest => values::port(rest.unwrap_or_default().trim_start_matches(':'))?,
    };
    all.server(&values::host(authority.host().trim_matches(['[', ']']))?, port, source.service)
}

/// The tasks of the service that has the labels.
fn own_tasks(fields: &Fields, source: &Source<'_>, all: &Directory<'_>) -> Option<Server> {
    let (service, key) = (source.service?, "loadbalancer.server.port");
    let port = match service.target_ports.first().filter(|_| service.is_container()) {
        Some(lowest) => fields.get(key, values::port).unwrap_or(*lowest),
        None => fields.need(key, values::port),
    };
    all.tasks(service, port).inspect_err(|cause| fields.refuse("", cause)).ok()
}

/// A pool for HTTP. `skips_verify` tells whether a named transport leaves certificates unchecked.
pub(super) fn http(
    fields: &Fields,
    source: &Source<'_>,
    all: &Directory<'_>,
    skips_verify: impl Fn(&str) -> Result<bool, String>,
) -> Result<Pool, String> {
    let mut pool = Pool::default();
    let mut items = fields.items("loadbalancer.servers");
    if source.service.is_some() {
        items = vec!["loadbalancer.server".to_owned()];
    }
    for item in &items {
        let key = format!("{item}.url");
        if source.service.is_some() && fields.text(&key).is_none() {
            pool.scheme = fields.get(&format!("{item}.scheme"), values::scheme).unwrap_or_default();
            pool.servers.extend(own_tasks(fields, source, all));
        } else if let Some(url) = fields.need(&key, |text| Url::read(text, source, all).map(Some)) {
            if !pool.servers.is_empty() && url.scheme != pool.scheme {
                fields.refuse(&key, "the servers of one service must have the same scheme");
            }
            pool.scheme = url.scheme;
            pool.servers.push(url.server);
            pool.own_host = (items.len() == 1).then_some(url.authority);
        }
        fields.allow(&format!("{item}.weight"), |weight| weight == "1");
        fields.allow_off(&[&format!("{item}.preservepath")]);
    }
    if items.is_empty() {
        fields.lack("loadbalancer.servers");
    }
    pool.replaces_host = fields.get("loadbalancer.passhostheader", values::boolean) == Some(false);
    pool.sticky = cookie(fields, "loadbalancer");
    pool.health_check = health_check(fields, pool.scheme);
    pool.skips_verify = fields.get("loadbalancer.serverstransport", skips_verify);
    // The proxy passes on at once what it has, and always chooses by latency and load.
    fields.pass("loadbalancer.responseforwarding.flushinterval");
    fields.allow("loadbalancer.strategy", |name| ["wrr", "p2c", "leasttime"].contains(&name));
    fields.finish().map(|()| pool)
}

/// A pool for TCP. `of_transport` tells which PROXY protocol a named transport sends.
pub(super) fn tcp(
    fields: &Fields,
    source: &Source<'_>,
    all: &Directory<'_>,
    of_transport: impl Fn(&str) -> Result<Option<u8>, String>,
) -> Result<Pool, String> {
    let mut servers = Vec::from_iter(own_tasks(fields, source, all));
    if source.service.is_none() {
        let address = |text: &str| {
            let authority = text.parse().map_err(|_| format!("{text:?} is not HOST:PORT"))?;
            server(&authority, None, source, all).map(Some)
        };
        let items = fields.items("loadbalancer.servers");
        servers.extend(
            items.iter().filter_map(|item| fields.need(&format!("{item}.address"), address)),
        );
    }
    if servers.is_empty() {
        fields.lack("loadbalancer.servers");
    }
    fields.pass("loadbalancer.terminationdelay");
    fields.allow_off(&["loadbalancer.server.tls"]);
    let of_transport = fields.get("loadbalancer.serverstransport", of_transport).flatten();
    let proxy_protocol = proxy_protocol(fields, "loadbalancer.proxyprotocol").or(of_transport);
    let health_check = tcp_check(fields, proxy_protocol);
    fields.finish().map(|()| Pool { servers, health_check, proxy_protocol, ..Pool::default() })
}

pub(super) fn tcp_check(fields: &Fields, proxy_protocol: Option<u8>) -> Option<HealthCheck> {
    fields.is_on("loadbalancer.healthcheck").then(|| {
        let [send, expect] = ["send", "expect"].map(|name| {
            fields.raw(&format!("loadbalancer.healthcheck.{name}")).unwrap_or_default().to_owned()
        });
        HealthCheck { tcp: Some(TcpCheck { proxy_protocol, send, expect }), ..any_check(fields) }
    })
}

/// FNV-1a, which is the same in every version.
pub(super) fn short_hash(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// The version of the PROXY protocol that the keys below `key` ask for.
pub(super) fn proxy_protocol(fields: &Fields, key: &str) -> Option<u8> {
    let version = |text: &str| match text.parse() {
        Ok(version @ (1 | 2)) => Ok(version),
        _ => Err(format!("{text:?} is not 1 or 2")),
    };
    fields.is_on(key).then(|| fields.get(&format!("{key}.version"), version).unwrap_or(2))
}

/// A service that shares its requests among others.
#[derive(PartialEq)]
pub(super) struct Weighted {
    /// Their names, which have not been looked up, and their weights.
    pub members: Vec<(String, u32)>,
    pub sticky: Option<Cookie>,
}

impl Weighted {
    pub(super) fn is_meant(fields: &Fields) -> bool {
        fields.groups().contains("weighted")
    }

    pub(super) fn read(fields: &Fields, source: &Source<'_>) -> Result<Self, String> {
        let member = |item: &String| {
            let name = fields.need(&format!("{item}.name"), |name| Ok(source.qualified(name)));
            (name, fields.get(&format!("{item}.weight"), values::number).unwrap_or(1))
        };
        let members: Vec<_> = fields.items("weighted.services").iter().map(member).collect();
        let members = Vec::from_iter(members.into_iter().filter(|(_, weight)| *weight > 0));
        if members.is_empty() {
            fields.refuse("weighted.services", "it needs a service with a weight above 0");
        }
        // A service without healthy servers is always passed over.
        fields.is_on("weighted.healthcheck");
        let sticky = cookie(fields, "weighted");
        fields.finish().map(|()| Self { members, sticky })
    }
}

fn cookie(fields: &Fields, kind: &str) -> Option<Cookie> {
    let key = |name: &str| format!("{kind}.sticky.cookie.{name}");
    if !fields.is_on(&format!("{kind}.sticky")) || !fields.is_on(&format!("{kind}.sticky.cookie")) {
        return None;
    }
    let attribute = |text: &str| {
        let is_plain = text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';');
        if is_plain { Ok(text.to_owned()) } else { Err(format!("{text:?} cannot be in a cookie")) }
    };
    let name = fields.get(&key("name"), |text| {
        let token = values::header_name(text).map(|_| text.to_owned());
        token.map_err(|_| format!("{text:?} is not a valid cookie name"))
    });
    let same_site = fields.get(&key("samesite"), |text| match &*text.to_ascii_lowercase() {
        "none" => Ok("None"),
        "lax" => Ok("Lax"),
        "strict" => Ok("Strict"),
        _ => Err(format!("{text:?} is not none, lax or strict")),
    });
    let max_age = fields.get(&key("maxage"), values::number::<i64>).filter(|age| *age != 0);
    let attributes = [
        Some(format!("; Path={}", fields.get(&key("path"), attribute).as_deref().unwrap_or("/"))),
        fields.get(&key("domain"), attribute).map(|domain| format!("; Domain={domain}")),
        max_age.map(|seconds| format!("; Max-Age={}", seconds.max(0))),
        fields.flag(&key("httponly")).then(|| "; HttpOnly".to_owned()),
        fields.flag(&key("secure")).then(|| "; Secure".to_owned()),
        same_site.map(|value| format!("; SameSite={value}")),
    ];
    // Pools of one host need different names, which tell clients nothing.
    let usual = || format!("_{:05x}", short_hash(&fields.name) >> 12);
    let attributes = attributes.into_iter().flatten().collect();
    Some(Cookie { name: name.unwrap_or_else(usual), attributes })
}

pub(super) fn health_check(fields: &Fields, scheme: Scheme) -> Option<HealthCheck> {
    let key = |name: &str| format!("loadbalancer.healthcheck.{name}");
    if !fields.is_on("loadbalancer.healthcheck") {
        return None;
    }
    fields.allow(&key("scheme"), |text| values::scheme(text) == Ok(scheme));
    fields.allow(&key("mode"), |mode| mode == "http");
    fields.flag(&key("followredirects"));
    Some(HealthCheck {
        path: fields.get(&key("path"), values::target).unwrap_or_else(|| "/".to_owned()),
        host: fields.get(&key("hostname"), |text| match text.parse::<Authority>() {
            Ok(_) => Ok(text.to_owned()),
            Err(_) => Err(format!("{text:?} is not a host name")),
        }),
        status: fields.get(&key("status"), values::status),
        method: fields.get(&key("method"), |text| match text.to_ascii_uppercase().parse() {
            Ok(Method::CONNECT) | Err(_) => Err(format!("{text:?} is not a method for a check")),
            Ok(method) => Ok(method.to_string()),
        }),
        headers: headers::custom(fields, &key("headers")),
        ..any_check(fields)
    })
}

/// What checks by HTTP and by TCP have in common.
fn any_check(fields: &Fields) -> HealthCheck {
    let key = |name: &str| format!("loadbalancer.healthcheck.{name}");
    let time = |name| fields.get(&key(name), values::duration).filter(|time| *time > 0);
    HealthCheck {
        port: fields.get(&key("port"), values::port),
        interval_ms: time("interval").unwrap_or(CHECK_INTERVAL_MS).max(MIN_CHECK_INTERVAL_MS),
        failing_interval_ms: time("unhealthyinterval").map(|time| time.max(MIN_CHECK_INTERVAL_MS)),
        timeout_ms: time("timeout").unwrap_or(CHECK_TIMEOUT_MS),
        ..HealthCheck::default()
    }
}
