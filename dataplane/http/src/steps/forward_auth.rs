//! Another server decides whether a request may pass.
use super::rewrite::{own_scheme, target};
use crate::{
    body::{Body, plain},
    cores::headers::{self, FORWARDED_HOST, METHOD, PORT, PROTO, URI, is_alike, is_forwarding},
    serving::Client,
    upstream::{self, Sending},
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri,
    header::{CONTENT_LENGTH, HOST, LOCATION, SET_COOKIE},
    request::Parts,
};
use http_body_util::{BodyExt, Limited};
use regex::Regex;
use shoal_routes::Scheme;
use std::time::Duration;
use tokio::time::timeout;

/// For the server's answer, as in Traefik.
const ANSWER: Duration = Duration::from_secs(30);
/// Bytes of an approval that are read, so that its connection can be used again.
const MAX_DISCARDED: usize = 64 << 10;

pub(crate) struct ForwardAuth {
    pub(super) pool: String,
    pub(super) host: HeaderValue,
    pub(super) path: Uri,
    pub(super) trusts_forwarded: bool,
    pub(super) request_headers: Vec<HeaderName>,
    pub(super) response_headers: Vec<HeaderName>,
    pub(super) response_pattern: Option<Regex>,
    pub(super) cookies: Vec<String>,
    pub(super) keeps_method: bool,
    pub(super) keeps_location: bool,
    pub(super) signin_url: Option<HeaderValue>,
}

impl ForwardAuth {
    /// Returns the cookies for the client, or the refusal.
    pub(super) async fn check(
        &self,
        client: &Client,
        is_secure: bool,
        head: &mut Parts,
    ) -> Result<Vec<HeaderValue>, Box<Response<Body>>> {
        let answer = timeout(ANSWER, self.ask(client, is_secure, head)).await.ok().flatten();
        let answer = answer.unwrap_or_else(|| plain(StatusCode::INTERNAL_SERVER_ERROR));
        if let (Some(url), StatusCode::UNAUTHORIZED) = (&self.signin_url, answer.status()) {
            let mut redirection = plain(StatusCode::FOUND);
            redirection.headers_mut().insert(LOCATION, url.clone());
            return Err(Box::new(redirection));
        }
        if !answer.status().is_success() {
            return Err(Box::new(answer));
        }
        let is_taken = |name: &str| {
            let matches = |pattern: &Regex| {
                pattern.is_match(name) || pattern.is_match(&name.replace('_', "-"))
            };
            let is_listed = self.response_headers.iter().any(|own| is_alike(own.as_str(), name));
            let is_own = [CONTENT_LENGTH, HOST].iter().any(|own| own == name);
            !is_own && (is_listed || self.response_pattern.as_ref().is_some_and(matches))
        };
        headers::remove_where(&mut head.headers, is_taken);
        for (name, value) in answer.headers().iter().filter(|(name, _)| is_taken(name.as_str())) {
            head.headers.append(name, value.clone());
        }
        let is_wanted = |cookie: &&HeaderValue| {
            self.cookies.iter().any(|name| name.as_bytes() == headers::cookie_name(cookie))
        };
        Ok(answer.headers().get_all(SET_COOKIE).iter().filter(is_wanted).cloned().collect())
    }

    /// `None`: the server gave no answer.
    async fn ask(&self, client: &Client, is_secure: bool, head: &Parts) -> Option<Response<Body>> {
        let pool = client.worker.pool_named(&self.pool)?;
        let scheme = own_scheme(pool.plan.scheme == Scheme::Https);
        let (mut question, ()) = Request::get(self.path.clone()).body(()).ok()?.into_parts();
        question.headers = self.headers(client, is_secure, head)?;
        if self.keeps_method {
            question.method = head.method.clone();
        }
        let session = Some(&client.session);
        let sending = Sending { keeps_host: true, session, ..Sending::default() };
        let mut answer =
            upstream::forward(client.worker, pool, &mut question, Body::EMPTY, &sending).await;
        if !matches!(answer.body(), Body::Task(..)) {
            return None;
        }
        if answer.status().is_success() {
            let body = std::mem::replace(answer.body_mut(), Body::EMPTY);
            let _ = Limited::new(body, MAX_DISCARDED).collect().await;
        }
        // Like Traefik, this takes a relative address for one at the server that was asked.
        let (location, host) =
            (headers::text(answer.headers(), LOCATION), self.host.to_str().ok()?);
        let directory = self.path.path().rsplit_once('/').map_or("", |(directory, _)| directory);
        let absolute = match location.find([':', '/', '?', '#']).map(|at| (at, &location[at..=at]))
        {
            _ if location.is_empty() || self.keeps_location => return Some(answer),
            Some((_, ":")) => return Some(answer),
            _ if location.starts_with("//") => format!("{scheme}:{location}"),
            Some((0, "/")) => format!("{scheme}://{host}{location}"),
            Some((0, _)) => format!("{scheme}://{host}{}{location}", self.path.path()),
            _ => format!("{scheme}://{host}{directory}/{location}"),
        };
        answer.headers_mut().insert(LOCATION, headers::value(&absolute).ok()?);
        Some(answer)
    }

    fn headers(&self, client: &Client, is_secure: bool, head: &Parts) -> Option<HeaderMap> {
        let mut all = head.headers.clone();
        let is_wanted = |name: &str| {
            let is_listed = self.request_headers.iter().any(|listed| listed == name);
            is_listed
                || self.request_headers.is_empty()
                || (self.trusts_forwarded && is_forwarding(name))
        };
        headers::remove_where(&mut all, |name| {
            !is_wanted(name) || ["content-length", "expect", "te", "trailer"].contains(&name)
        });
        let host = headers::text(&head.headers, HOST);
        let port = headers::split_host(host).map(|(_, port)| port).filter(|port| !port.is_empty());
        if !self.trusts_forwarded {
            // The proxy has set these two, unless its client is trusted.
            let is_kept = |name: &str| ["x-forwarded-server", "x-forwarded-prefix"].contains(&name);
            headers::remove_where(&mut all, |name| is_forwarding(name) && !is_kept(name));
            if is_wanted("x-real-ip") {
                all.insert("x-real-ip", client.address_text.clone());
            }
        }
        headers::add_client(&mut all, &client.address_text);
        for (name, value) in [
            (METHOD, head.method.as_str()),
            (PROTO, own_scheme(is_secure)),
            (PORT, port.unwrap_or(if is_secure { "443" } else { "80" })),
            (FORWARDED_HOST, host),
            (URI, target(head)),
        ] {
            all.entry(name).or_insert(headers::value(value).ok()?);
        }
        all.insert(HOST, self.host.clone());
        Some(all)
    }
}
