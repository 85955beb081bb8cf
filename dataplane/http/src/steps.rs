//! The middlewares. A request passes them in order until one answers; the response passes those
//! before that one in the other direction.
mod basic_auth;
mod buffering;
mod compress;
mod cors;
mod forward_auth;
mod rewrite;
mod weighted;

pub(crate) use rewrite::set_path;

use crate::{
    body::{Body, empty, plain},
    cores::{
        headers::{self, is_alike},
        rate::{RateLimit, Verdict},
        urls,
    },
    meters::Refusal,
    serving::{Client, Visit},
    upstream::{self, Pool, Retry, Sending},
};
use basic_auth::BasicAuth;
use compress::{Coding, Compress};
use cors::Cors;
use forward_auth::ForwardAuth;
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header, request::Parts,
};
use ipnetwork::IpNetwork;
use parking_lot::Mutex;
use regex::Regex;
use rewrite::Rewrite;
use shoal_routes::{ClientAddress, Middleware, RateKey};
use std::{error::Error, rc::Rc, sync::Arc, time::Duration};
use weighted::Weighted;

type Unusable = Box<dyn Error + Send + Sync>;
/// Headers to set. An empty value removes one.
type Edits = Vec<(HeaderName, HeaderValue)>;

/// A middleware, ready for use by all workers.
pub(crate) enum Step {
    Headers {
        request: Edits,
        response: Edits,
        secure_response: Edits,
        secure_signs: Edits,
    },
    Cors(Cors),
    AllowedHosts {
        hosts: Vec<String>,
        headers: Vec<HeaderName>,
    },
    BasicAuth(BasicAuth),
    ForwardAuth(ForwardAuth),
    AllowList {
        ranges: Vec<IpNetwork>,
        client: ClientAddress,
        status: StatusCode,
        admits_fronts: bool,
    },
    Rewrite(Rewrite),
    Compress(Compress),
    Buffering {
        max_request: u64,
        max_response: u64,
    },
    Errors {
        statuses: Vec<(u16, u16)>,
        pool: String,
        query: String,
        rewrites: Vec<((u16, u16), u16)>,
    },
    /// `None` has no limit.
    RateLimit(Option<Mutex<RateLimit>>, RateKey),
    Retry(Retry),
    Weighted(Weighted),
}

impl Step {
    pub(crate) fn new(middleware: &Middleware) -> Result<Step, Unusable> {
        let edits = |pairs: Vec<(String, String)>| -> Result<Edits, Unusable> {
            pairs.iter().map(|(name, value)| Ok((name.parse()?, headers::value(value)?))).collect()
        };
        let names = |names: Vec<String>| names.iter().map(|n| n.parse()).collect::<Result<_, _>>();
        Ok(match middleware.clone() {
            Middleware::Headers { request, response, secure_response, secure_signs } => {
                Step::Headers {
                    request: edits(request)?,
                    response: edits(response)?,
                    secure_response: edits(secure_response)?,
                    secure_signs: edits(secure_signs)?,
                }
            }
            Middleware::Cors { origins, origin_regexes, preflight, response, varies } => {
                let patterns = origin_regexes.iter().map(|regex| Regex::new(regex));
                Step::Cors(Cors {
                    origins,
                    patterns: patterns.collect::<Result<_, _>>()?,
                    preflight: edits(preflight)?,
                    response: edits(response)?,
                    varies,
                })
            }
            Middleware::AllowedHosts { hosts, headers } => {
                Step::AllowedHosts { hosts, headers: names(headers)? }
            }
            Middleware::Weighted { pools, sticky } => Step::Weighted(Weighted::new(pools, sticky)),
            Middleware::BasicAuth { users, realm, removes_header, user_header } => {
                Step::BasicAuth(BasicAuth::new(users, &realm, removes_header, user_header)?)
            }
            Middleware::ForwardAuth {
                pool,
                host,
                path,
                trusts_forwarded,
                request_headers,
                response_headers,
                response_headers_regex,
                cookies,
                keeps_method,
                keeps_location,
                signin_url,
            } => Step::ForwardAuth(ForwardAuth {
                pool,
                host: host.parse()?,
                path: urls::as_url(&path).parse()?,
                trusts_forwarded,
                cookies,
                keeps_method,
                keeps_location,
                signin_url: signin_url.map(|url| urls::as_url(&url).parse()).transpose()?,
                request_headers: names(request_headers)?,
                response_headers: names(response_headers)?,
                // Traefik's expressions are written for names with capitals.
                response_pattern: response_headers_regex
                    .map(|r| Regex::new(&format!("(?i){r}")))
                    .transpose()?,
            }),
            Middleware::IpAllowList { ranges, client, status, by_visitor_alone } => {
                let admits_fronts = client == ClientAddress::Peer && !by_visitor_alone;
                Step::AllowList { ranges, client, status: status.try_into()?, admits_fronts }
            }
            Middleware::RedirectScheme { scheme, port, permanent } => {
                Step::Rewrite(Rewrite::Scheme { scheme, port, permanent })
            }
            Middleware::RedirectRegex { regex, replacement, permanent } => {
                Step::Rewrite(Rewrite::Url { regex: Regex::new(&regex)?, replacement, permanent })
            }
            Middleware::StripPrefix(prefixes) => {
                let decoded = prefixes.iter().map(|prefix| urls::decoded(prefix).into_owned());
                Step::Rewrite(Rewrite::Strip(decoded.collect()))
            }
            Middleware::StripPrefixRegex(all) => {
                let all = all.iter().map(|regex| Regex::new(regex));
                Step::Rewrite(Rewrite::StripMatching(all.collect::<Result<_, _>>()?))
            }
            Middleware::AddPrefix(prefix) => Step::Rewrite(Rewrite::Add(prefix)),
            Middleware::ReplacePathRegex { regex, replacement } => {
                Step::Rewrite(Rewrite::Path { regex: Regex::new(&regex)?, replacement })
            }
            Middleware::Compress { min_bytes, excluded, included, codings } => {
                Step::Compress(Compress { min_bytes, excluded, included, codings })
            }
            Middleware::Buffering { max_request, max_response } => {
                Step::Buffering { max_request, max_response }
            }
            Middleware::Errors { statuses, pool, query, rewrites } => {
                Step::Errors { statuses, pool, query, rewrites }
            }
            Middleware::RateLimit { average, period_ms, burst, by } => {
                let limit = RateLimit::new(average, Duration::from_millis(period_ms), burst);
                Step::RateLimit((average > 0).then(|| Mutex::new(limit)), by)
            }
            Middleware::Retry { attempts, interval_ms } => {
                Step::Retry(Retry { attempts, pause: Duration::from_millis(interval_ms) })
            }
        })
    }
}

/// What a step does to the response.
enum Later<'a> {
    Edit(&'a Edits),
    /// With the origin that may read it.
    Cors(&'a Cors, Option<HeaderValue>),
    /// Values of `Set-Cookie`.
    Cookies(Vec<HeaderValue>),
    Compress(&'a Compress, Coding),
    Limit(u64),
    /// With the request's URL and headers.
    ErrorPage {
        statuses: &'a [(u16, u16)],
        pool: &'a str,
        query: &'a str,
        rewrites: &'a [((u16, u16), u16)],
        request: Box<(String, HeaderMap)>,
    },
}

/// A request on its way through the steps.
struct Passage<'a> {
    client: &'a Client,
    visit: Visit,
    head: Parts,
    body: Body,
    sending: Sending<'a>,
    hides_client: bool,
    pool: Option<Rc<Pool>>,
    later: Vec<Later<'a>>,
}

pub(crate) async fn run<'a>(
    client: &'a Client,
    visit: Visit,
    steps: &'a [Arc<Step>],
    pool: Option<Rc<Pool>>,
    head: Parts,
    body: Body,
    sending: Sending<'a>,
) -> Response<Body> {
    let mut passage = Passage {
        client,
        visit,
        head,
        body,
        sending,
        hides_client: false,
        pool,
        later: Vec::new(),
    };
    let mut answer = None;
    for step in steps {
        answer = passage.pass(step).await;
        if answer.is_some() {
            break;
        }
    }
    let Passage { mut head, body, sending, hides_client, pool, later, .. } = passage;
    let mut response = match (answer, pool) {
        (Some(answer), _) => answer,
        (None, None) => empty(StatusCode::IM_A_TEAPOT),
        (None, Some(pool)) => {
            if !hides_client {
                headers::add_client(&mut head.headers, &client.address_text);
            }
            upstream::forward(client.worker, pool, &mut head, body, &sending).await
        }
    };
    for step in later.into_iter().rev() {
        match step {
            Later::Edit(edits) => edit(response.headers_mut(), edits),
            Later::Cors(cors, origin) => cors.mark(origin, response.headers_mut()),
            Later::Cookies(cookies) => headers::set_cookies(response.headers_mut(), cookies),
            _ if matches!(response.body(), Body::Switched(..)) => {}
            Later::Compress(compress, coding) => {
                compress.apply(client.worker, coding, &mut response).await
            }
            Later::Limit(max) => {
                if buffering::limit(response.body_mut(), max).await.is_err() {
                    response = plain(StatusCode::INTERNAL_SERVER_ERROR);
                }
            }
            Later::ErrorPage { statuses, pool, query, rewrites, request } => {
                let original = response.status();
                let has =
                    |(first, last): &(u16, u16)| (*first..=*last).contains(&original.as_u16());
                if statuses.iter().any(has) {
                    drop(response);
                    let new = rewrites.iter().find(|(range, _)| has(range));
                    let status = new.and_then(|new| new.1.try_into().ok()).unwrap_or(original);
                    let query = &query.replace("{originalStatus}", original.as_str());
                    let page = Box::pin(error_page(client, status, pool, query, *request)).await;
                    response = page.unwrap_or_else(|| plain(status));
                    *response.status_mut() = status;
                }
            }
        }
    }
    response
}

impl<'a> Passage<'a> {
    /// Returns the response, if the step answers by itself.
    async fn pass(&mut self, step: &'a Step) -> Option<Response<Body>> {
        let Passage { client, visit, head, later, .. } = self;
        let refused = |refusal, status| {
            client.worker.refuse(refusal);
            Some(plain(status))
        };
        match step {
            Step::Headers { request, response, secure_response, secure_signs } => {
                let is_edited =
                    |name: &str| request.iter().any(|(n, _)| is_alike(n.as_str(), name));
                headers::remove_where(&mut head.headers, is_edited);
                edit(&mut head.headers, request);
                self.hides_client |= request.iter().any(|(n, v)| n == headers::FOR && v.is_empty());
                let is_secure = visit.is_secure
                    || secure_signs.iter().any(|(name, sign)| head.headers.get(name) == Some(sign));
                later.extend(is_secure.then_some(Later::Edit(secure_response)));
                later.push(Later::Edit(response));
            }
            Step::Cors(cors) if cors::is_preflight(head) => return Some(cors.answer(head)),
            Step::Cors(cors) => later.push(Later::Cors(cors, cors.allowed_origin(head))),
            Step::AllowedHosts { hosts, headers: names } => {
                let names = names.iter().cloned().chain([header::HOST]);
                let host = names.map(|n| headers::text(&head.headers, n)).find(|h| !h.is_empty());
                if !hosts.iter().any(|own| own.eq_ignore_ascii_case(host.unwrap_or_default())) {
                    let refusal = plain(StatusCode::INTERNAL_SERVER_ERROR);
                    return Some(refusal.map(|_| Body::Whole("Bad Host\n".into())));
                }
            }
            Step::Weighted(weighted) => {
                let Some((pool, cookie)) = weighted.choose(client.worker, &head.headers) else {
                    return refused(Refusal::NoTask, StatusCode::SERVICE_UNAVAILABLE);
                };
                self.pool = Some(pool);
                later.extend(cookie.map(|cookie| Later::Cookies(vec![cookie])));
            }
            Step::BasicAuth(auth) => return auth.check(client.worker, &mut head.headers).await,
            Step::ForwardAuth(auth) => {
                match Box::pin(auth.check(client, visit.is_secure, head)).await {
                    Ok(cookies) => later.push(Later::Cookies(cookies)),
                    Err(refusal) => return Some(*refusal),
                }
            }
            Step::AllowList { ranges, client: who, status, admits_fronts } => {
                let address = headers::client(&head.headers, who, visit.address);
                let is_admitted = address.is_some_and(|own| ranges.iter().any(|r| r.contains(own)))
                    || (*admits_fronts && client.is_listed_front(ranges));
                if !is_admitted {
                    return refused(Refusal::Address, *status);
                }
            }
            Step::Rewrite(rewrite) => match rewrite.apply(head, visit.is_secure) {
                Ok(None) => {}
                Ok(Some(redirection)) => {
                    if let Some(mismatch) = visit.if_redirected
                        && headers::text(redirection.headers(), header::LOCATION)
                            == rewrite::url(head, true)
                    {
                        let host = headers::text(&head.headers, header::HOST);
                        client.worker.notice(client.address, mismatch, host);
                    }
                    return Some(redirection);
                }
                Err(status) => return refused(Refusal::Malformed, status),
            },
            Step::Compress(compress) => {
                later.extend(compress.coding(head).map(|coding| Later::Compress(compress, coding)));
            }
            Step::Buffering { max_request, max_response } => {
                let (body, sending) = (&mut self.body, &mut self.sending);
                match buffering::measure(client.worker, head, body, sending, *max_request).await {
                    Ok(()) => later.push(Later::Limit(*max_response)),
                    Err(
                        status @ (StatusCode::PAYLOAD_TOO_LARGE | StatusCode::INSUFFICIENT_STORAGE),
                    ) => {
                        return refused(Refusal::Size, status);
                    }
                    Err(status) => return refused(Refusal::Malformed, status),
                }
            }
            Step::Errors { statuses, pool, query, rewrites } => {
                let request = Box::new((rewrite::url(head, visit.is_secure), head.headers.clone()));
                later.push(Later::ErrorPage { statuses, pool, query, rewrites, request });
            }
            Step::RateLimit(limit, by) => {
                let key = match by {
                    RateKey::Client(who) => {
                        (headers::client(&head.headers, who, visit.address), None)
                    }
                    RateKey::Header(name) => (None, head.headers.get(name)),
                };
                let verdict = limit.as_ref()?.lock().handle_request(key, client.worker.now());
                match verdict {
                    Verdict::PassAfter(Duration::ZERO) => {}
                    Verdict::PassAfter(delay) => tokio::time::sleep(delay).await,
                    Verdict::Refuse(wait) => {
                        let mut response = refused(Refusal::Rate, StatusCode::TOO_MANY_REQUESTS)?;
                        let seconds = wait.as_secs_f64().ceil() as u64;
                        response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
                        if let Ok(exact) = format!("{wait:?}").parse() {
                            response.headers_mut().insert("x-retry-in", exact);
                        }
                        return Some(response);
                    }
                }
            }
            Step::Retry(retry) => self.sending.retry = *retry,
        }
        None
    }
}

fn edit(headers: &mut HeaderMap, edits: &Edits) {
    // A length that is not the body's would let the receiver take the rest for another message.
    let is_framing = |name| name == header::CONTENT_LENGTH || name == header::TRANSFER_ENCODING;
    for (name, value) in edits.iter().filter(|(name, _)| !is_framing(name)) {
        if value.is_empty() {
            headers.remove(name);
        } else {
            headers.insert(name, value.clone());
        }
    }
}

async fn error_page(
    client: &Client,
    status: StatusCode,
    pool: &str,
    query: &str,
    (url, mut headers): (String, HeaderMap),
) -> Option<Response<Body>> {
    let query = query.replace("{status}", status.as_str());
    let query = query.replace("{url}", &urls::as_query_value(&url));
    let target = urls::as_url(&format!("/{}", query.trim_start_matches('/')));
    let (mut head, ()) = Request::get(target).body(()).ok()?.into_parts();
    // These are about another resource, and might leave the page empty.
    let is_foreign = |name: &str| {
        name.starts_with("if-") || ["range", "content-length", "expect"].contains(&name)
    };
    headers::remove_where(&mut headers, is_foreign);
    headers::add_client(&mut headers, &client.address_text);
    head.headers = headers;
    let pool = client.worker.pool_named(pool)?;
    Some(upstream::forward(client.worker, pool, &mut head, Body::EMPTY, &Sending::default()).await)
}
