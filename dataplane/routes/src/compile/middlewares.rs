//! Traefik's middlewares.
use super::{
    fields::{Fields, any},
    headers,
    pools::Url,
    services::Directory,
    source::Source,
};
use crate::{Middleware, Pool, Scheme, patterns, values};
use ipnetwork::IpNetwork;

/// Traefik compresses no shorter responses, unless it is told to.
const MIN_COMPRESSED_BYTES: u64 = 1024;
/// Attempts of `retry`. More are refused.
const MAX_ATTEMPTS: u32 = 100;

/// A middleware as it is defined.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Definition {
    /// The pool of [`Middleware::Errors`] has not been looked up.
    Steps(Vec<Middleware>),
    /// With the pool of its server.
    Asking(Middleware, Box<Pool>),
    /// The names of other middlewares.
    Chain(Vec<String>),
}

/// A middleware for HTTP. `skips_verify` is the setting of that name.
pub(super) fn http(
    fields: &Fields,
    source: &Source<'_>,
    all: &Directory<'_>,
    skips_verify: bool,
) -> Result<Definition, String> {
    let definition = match kind(fields)? {
        "chain" => {
            Definition::Chain(fields.some("chain.middlewares", |name| Ok(source.qualified(name))))
        }
        "headers" => Definition::Steps(headers::read(fields)),
        "forwardauth" => forward_auth(fields, source, all, skips_verify),
        kind => Definition::Steps(Vec::from_iter(step(kind, fields, source))),
    };
    fields.finish().map(|()| definition)
}

/// A middleware for TCP, which is a list of allowed clients.
pub(super) fn tcp(fields: &Fields) -> Result<Vec<IpNetwork>, String> {
    let ranges = match kind(fields)? {
        kind @ ("ipallowlist" | "ipwhitelist") => {
            fields.some(&format!("{kind}.sourcerange"), values::subnet)
        }
        _ => Vec::new(),
    };
    fields.finish().map(|()| ranges)
}

fn kind(fields: &Fields) -> Result<&str, String> {
    match Vec::from_iter(fields.groups())[..] {
        [kind] => Ok(kind),
        [] => Err(format!("{} is empty", fields.prefix)),
        [one, other, ..] => Err(format!("{} is both {one} and {other}", fields.prefix)),
    }
}

fn regex(text: &str) -> Result<String, String> {
    patterns::compile(text).map(|regex| regex.as_str().to_owned())
}

fn header_name(text: &str) -> Result<String, String> {
    values::header_name(text).map(|_| text.to_owned())
}

/// A path that is written decoded, in the encoding of clean paths.
fn path(text: &str) -> Result<String, String> {
    let whole = format!("/{}", text.strip_prefix('/').unwrap_or(text));
    crate::clean_path(&whole).map(String::from).map_err(|cause| cause.to_string())
}

fn statuses(text: &str) -> Result<(u16, u16), String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Ok((values::status(first)?, values::status(last)?))
}

/// `None` for a kind that is not known, whose keys are then not understood.
fn step(kind: &str, fields: &Fields, source: &Source<'_>) -> Option<Middleware> {
    let key = |name: &str| format!("{kind}.{name}");
    let count = |name: &str| fields.get(&key(name), values::number::<u64>);
    let replacement = || fields.get(&key("replacement"), values::header_value).unwrap_or_default();
    Some(match kind {
        "basicauth" => {
            fields.get(&key("usersfile"), |_| -> Result<(), _> {
                Err("the proxy reads no files; give the entries as users".to_owned())
            });
            let realm = fields.get(&key("realm"), values::header_value);
            Middleware::BasicAuth {
                users: fields.some(&key("users"), values::user),
                realm: realm.unwrap_or_else(|| "traefik".to_owned()),
                removes_header: fields.flag(&key("removeheader")),
                user_header: fields.get(&key("headerfield"), header_name),
            }
        }
        "ipallowlist" | "ipwhitelist" => {
            fields.allow(&key("rejectstatuscode"), |status| status == "403");
            let has_strategy = fields.is_on(&key("ipstrategy"));
            let depth = fields.get(&key("ipstrategy.depth"), values::number);
            Middleware::IpAllowList {
                ranges: fields.some(&key("sourcerange"), values::subnet),
                depth: depth.filter(|_| has_strategy).unwrap_or(0),
            }
        }
        "redirectscheme" => Middleware::RedirectScheme {
            scheme: fields.need(&key("scheme"), |text| {
                let is_word = text.bytes().all(|byte| byte.is_ascii_alphanumeric());
                is_word.then(|| text.to_ascii_lowercase()).ok_or(format!("{text:?} is no scheme"))
            }),
            port: fields.get(&key("port"), values::port),
            permanent: fields.flag(&key("permanent")),
        },
        "redirectregex" => Middleware::RedirectRegex {
            regex: fields.need(&key("regex"), regex),
            replacement: fields.need(&key("replacement"), values::header_value),
            permanent: fields.flag(&key("permanent")),
        },
        "stripprefix" => {
            // What is left of a path always starts with a slash.
            fields.flag(&key("forceslash"));
            Middleware::StripPrefix(fields.some(&key("prefixes"), path))
        }
        "stripprefixregex" => Middleware::StripPrefixRegex(fields.some(&key("regex"), regex)),
        "addprefix" => Middleware::AddPrefix(fields.need(&key("prefix"), path)),
        "replacepath" => Middleware::ReplacePathRegex {
            regex: "(?s)^.*$".to_owned(),
            replacement: fields.need(&key("path"), path).replace('$', "$$"),
        },
        "replacepathregex" => Middleware::ReplacePathRegex {
            regex: fields.need(&key("regex"), regex),
            replacement: replacement(),
        },
        "compress" => {
            if !fields.is_on(kind) {
                fields.refuse(kind, "any value but true leaves the middleware empty");
            }
            let min_bytes = count("minresponsebodybytes").filter(|bytes| *bytes > 0);
            let media_type = |text: &str| any(text.split(';').next().unwrap_or(text).trim());
            let excluded = fields.list(&key("excludedcontenttypes"), media_type);
            Middleware::Compress {
                min_bytes: min_bytes.unwrap_or(MIN_COMPRESSED_BYTES),
                excluded: excluded.iter().map(|text| text.to_ascii_lowercase()).collect(),
            }
        }
        "buffering" => {
            // The proxy keeps no body on a disk, and always tries again what it could not send.
            count("memrequestbodybytes");
            count("memresponsebodybytes");
            fields.allow(&key("retryexpression"), |text| !text.contains("responsecode"));
            Middleware::Buffering {
                max_request: count("maxrequestbodybytes").unwrap_or(0),
                max_response: count("maxresponsebodybytes").unwrap_or(0),
            }
        }
        "errors" => Middleware::Errors {
            statuses: fields.some(&key("status"), statuses),
            pool: fields.need(&key("service"), |name| Ok(source.qualified(name))),
            query: fields.get(&key("query"), values::target).unwrap_or_else(|| "/".to_owned()),
        },
        "ratelimit" => {
            fields.allow(&key("sourcecriterion.ipstrategy.depth"), |depth| depth == "0");
            fields.allow_off(&[&key("sourcecriterion.requesthost")]);
            let period = fields.get(&key("period"), values::duration).filter(|time| *time > 0);
            Middleware::RateLimit {
                average: count("average").unwrap_or(0),
                period_ms: period.unwrap_or(1000),
                burst: count("burst").unwrap_or(1).max(1),
            }
        }
        "retry" => Middleware::Retry {
            attempts: fields.need(&key("attempts"), |text| {
                let attempts = text.parse().ok().filter(|n| (1..=MAX_ATTEMPTS).contains(n));
                attempts.ok_or_else(|| format!("{text:?} is not 1 to {MAX_ATTEMPTS}"))
            }),
            interval_ms: fields.get(&key("initialinterval"), values::duration).unwrap_or(0),
        },
        _ => return None,
    })
}

fn forward_auth(
    fields: &Fields,
    source: &Source<'_>,
    all: &Directory<'_>,
    skips_verify: bool,
) -> Definition {
    let key = |name: &str| format!("forwardauth.{name}");
    let url = fields.need(&key("address"), |text| Url::read(text, source, all).map(Some));
    let (scheme, servers, host, path) = url
        .map(|url| (url.scheme, vec![url.server], url.authority, url.target))
        .unwrap_or_default();
    if fields.flag(&key("tls.insecureskipverify")) && scheme == Scheme::Https && !skips_verify {
        let cause = "certificates go unchecked only for all servers, by the proxy's settings";
        fields.refuse(&key("tls.insecureskipverify"), cause);
    }
    for name in ["forwardbody", "preserverequestmethod", "preservelocationheader"] {
        fields.allow_off(&[&key(name)]);
    }
    // No body is forwarded, and the proxy has a bound of its own for the answer's.
    for name in ["maxbodysize", "maxresponsebodysize"] {
        fields.get(&key(name), values::number::<i64>);
    }
    let step = Middleware::ForwardAuth {
        pool: format!("{}@auth", source.qualified(&fields.name)),
        host,
        path,
        trusts_forwarded: fields.flag(&key("trustforwardheader")),
        request_headers: fields.list(&key("authrequestheaders"), header_name),
        response_headers: fields.list(&key("authresponseheaders"), header_name),
        response_headers_regex: fields.get(&key("authresponseheadersregex"), regex),
    };
    Definition::Asking(step, Box::new(Pool { servers, scheme, ..Pool::default() }))
}
