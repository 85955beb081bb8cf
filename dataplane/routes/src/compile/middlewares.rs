//! Traefik's middlewares.
use super::{
    fields::{Fields, any},
    headers,
    pools::Url,
    services::Directory,
    source::Source,
};
use crate::{ClientAddress, Middleware, Pool, RateKey, patterns, values};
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

/// A middleware for HTTP.
pub(super) fn http(
    fields: &Fields,
    source: &Source<'_>,
    all: &Directory<'_>,
) -> Result<Definition, String> {
    let definition = match kind(fields)? {
        "chain" => {
            Definition::Chain(fields.some("chain.middlewares", |name| Ok(source.qualified(name))))
        }
        "headers" => Definition::Steps(headers::read(fields)),
        "forwardauth" => forward_auth(fields, source, all),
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

pub(super) fn regex(text: &str) -> Result<String, String> {
    patterns::compile(text).map(|regex| regex.as_str().to_owned())
}

pub(super) fn header_name(text: &str) -> Result<String, String> {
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

fn final_status(text: &str) -> Result<u16, String> {
    match values::status(text)? {
        status @ 200.. => Ok(status),
        _ => Err(format!("{text:?} is not a final status")),
    }
}

/// The narrowest range comes first.
fn status_rewrites(fields: &Fields) -> Vec<((u16, u16), u16)> {
    let read = |(range, key): (&str, String)| {
        fields.need(&key, |status| Ok((statuses(range)?, final_status(status)?)))
    };
    let mut all = Vec::from_iter(fields.map("errors.statusrewrites").into_iter().map(read));
    all.sort_by_key(|((first, last), _)| last.saturating_sub(*first));
    all
}

/// Reads the keys below an `ipstrategy`.
fn client_address(fields: &Fields, key: &str) -> ClientAddress {
    if !fields.is_on(key) {
        return ClientAddress::Peer;
    }
    let depth = fields.get(&format!("{key}.depth"), values::number::<usize>);
    let excluded = fields.list(&format!("{key}.excludedips"), values::subnet);
    match depth.and_then(|depth| depth.checked_sub(1)) {
        Some(others) => ClientAddress::Forwarded(others),
        None if excluded.is_empty() => ClientAddress::Peer,
        None => ClientAddress::ForwardedExcept(excluded),
    }
}

fn rate_key(fields: &Fields) -> RateKey {
    let key = |name: &str| format!("ratelimit.sourcecriterion.{name}");
    let client = client_address(fields, &key("ipstrategy"));
    let host = fields.flag(&key("requesthost")).then(|| "Host".to_owned());
    match (fields.get(&key("requestheadername"), header_name), host, client) {
        (None, None, client) => RateKey::Client(client),
        (Some(name), None, ClientAddress::Peer) | (None, Some(name), ClientAddress::Peer) => {
            RateKey::Header(name)
        }
        _ => {
            fields.refuse("ratelimit.sourcecriterion", "it takes only one criterion");
            RateKey::Client(ClientAddress::Peer)
        }
    }
}

fn compress(fields: &Fields) -> Middleware {
    let key = |name: &str| format!("compress.{name}");
    if !fields.is_on("compress") {
        fields.refuse("compress", "any value but true leaves the middleware empty");
    }
    let min_bytes = fields.get(&key("minresponsebodybytes"), values::number).filter(|n| *n > 0);
    let media_type =
        |text: &str| any(&text.split(';').next().unwrap_or(text).trim().to_lowercase());
    let mut codings = fields.list(&key("encodings"), |text| match text {
        "gzip" | "zstd" | "br" => any(text),
        _ => Err(format!("{text:?} is not gzip, zstd or br")),
    });
    if codings.is_empty() {
        codings = vec!["gzip".to_owned(), "zstd".to_owned()];
    }
    codings.retain(|coding| coding != "br");
    // A client that names no coding gets none, which it can always read.
    fields.pass(&key("defaultencoding"));
    Middleware::Compress {
        min_bytes: min_bytes.unwrap_or(MIN_COMPRESSED_BYTES),
        excluded: fields.list(&key("excludedcontenttypes"), media_type),
        included: fields.list(&key("includedcontenttypes"), media_type),
        codings,
    }
}

/// `None` for a kind that is not known, whose keys are then not understood.
fn step(kind: &str, fields: &Fields, source: &Source<'_>) -> Option<Middleware> {
    let key = |name: &str| format!("{kind}.{name}");
    let count = |name: &str| fields.get(&key(name), values::number::<u64>);
    let replacement = || fields.get(&key("replacement"), values::header_value).unwrap_or_default();
    Some(match kind {
        "basicauth" => {
            fields.get(&key("usersfile"), |_| -> Result<(), _> {
                Err("the proxy reads no files; specify the entries as users".to_owned())
            });
            let realm = fields.get(&key("realm"), values::header_value);
            Middleware::BasicAuth {
                users: fields.some(&key("users"), values::user),
                realm: realm.unwrap_or_else(|| "traefik".to_owned()),
                removes_header: fields.flag(&key("removeheader")),
                user_header: fields.get(&key("headerfield"), header_name),
            }
        }
        "ipallowlist" | "ipwhitelist" => Middleware::IpAllowList {
            ranges: fields.some(&key("sourcerange"), values::subnet),
            client: client_address(fields, &key("ipstrategy")),
            status: fields.get(&key("rejectstatuscode"), final_status).unwrap_or(403),
            by_visitor_alone: false,
        },
        "redirectscheme" => Middleware::RedirectScheme {
            scheme: fields.need(&key("scheme"), |text| {
                let is_word = text.bytes().all(|byte| byte.is_ascii_alphanumeric());
                is_word
                    .then(|| text.to_ascii_lowercase())
                    .ok_or(format!("{text:?} is not a scheme"))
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
        "compress" => compress(fields),
        "buffering" => {
            // The proxy has its own bound for memory, and always tries again what it could not send.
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
            rewrites: status_rewrites(fields),
        },
        "ratelimit" => {
            let period = fields.get(&key("period"), values::duration).filter(|time| *time > 0);
            Middleware::RateLimit {
                average: count("average").unwrap_or(0),
                period_ms: period.unwrap_or(1000),
                burst: count("burst").unwrap_or(1).max(1),
                by: rate_key(fields),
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

fn forward_auth(fields: &Fields, source: &Source<'_>, all: &Directory<'_>) -> Definition {
    let key = |name: &str| format!("forwardauth.{name}");
    let url = fields.need(&key("address"), |text| Url::read(text, source, all).map(Some));
    let (scheme, servers, host, path) = url
        .map(|url| (url.scheme, vec![url.server], url.authority, url.target))
        .unwrap_or_default();
    let skips_verify = fields.get(&key("tls.insecureskipverify"), values::boolean);
    fields.allow_off(&[&key("forwardbody")]);
    // It only names the user in Traefik's access log.
    fields.get(&key("headerfield"), header_name);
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
        cookies: fields.list(&key("addauthcookiestoresponse"), any),
        keeps_method: fields.flag(&key("preserverequestmethod")),
        keeps_location: fields.flag(&key("preservelocationheader")),
        signin_url: fields.get(&key("authsigninurl"), values::header_value),
    };
    Definition::Asking(step, Box::new(Pool { servers, scheme, skips_verify, ..Pool::default() }))
}
