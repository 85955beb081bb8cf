//! Which other sites' pages may read responses (the Fetch standard, 3.3).
use super::{Edits, edit};
use crate::{
    body::{Body, empty},
    cores::headers,
};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header::*, request::Parts};
use regex::Regex;

pub(crate) struct Cors {
    pub(super) origins: Vec<String>,
    pub(super) patterns: Vec<Regex>,
    pub(super) preflight: Edits,
    pub(super) response: Edits,
    pub(super) varies: bool,
}

pub(super) fn is_preflight(head: &Parts) -> bool {
    let has = |name| !headers::text(&head.headers, name).is_empty();
    head.method == Method::OPTIONS && has(ORIGIN) && has(ACCESS_CONTROL_REQUEST_METHOD)
}

impl Cors {
    /// With credentials browsers take no `*`, so what a request asks for is repeated in its place.
    fn has_credentials(&self) -> bool {
        self.response.iter().any(|(name, _)| name == ACCESS_CONTROL_ALLOW_CREDENTIALS)
    }

    fn repeats_any_origin(&self) -> bool {
        self.has_credentials() && self.origins.iter().any(|own| own == "*")
    }

    /// The value of `Access-Control-Allow-Origin` for a request.
    pub(super) fn allowed_origin(&self, head: &Parts) -> Option<HeaderValue> {
        let origin = headers::text(&head.headers, ORIGIN);
        match self.origins.iter().find(|own| *own == "*" || *own == origin) {
            Some(_) if self.has_credentials() && !origin.is_empty() => headers::value(origin).ok(),
            Some(own) => headers::value(own).ok(),
            None if !self.patterns.iter().any(|pattern| pattern.is_match(origin)) => None,
            None => head.headers.get(ORIGIN).cloned(),
        }
    }

    /// Answers a preflight request.
    pub(super) fn answer(&self, head: &Parts) -> Response<Body> {
        let mut answer = empty(StatusCode::OK);
        edit(answer.headers_mut(), &self.preflight);
        for (allowed, asked) in [
            (ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_REQUEST_METHOD),
            (ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_REQUEST_HEADERS),
        ] {
            let is_any = headers::list(answer.headers(), allowed.clone()).any(|one| one == "*");
            if let Some(value) =
                head.headers.get(&asked).filter(|_| is_any && self.has_credentials())
            {
                answer.headers_mut().insert(allowed, value.clone());
                answer.headers_mut().append(VARY, asked.into());
            }
        }
        if self.repeats_any_origin() {
            answer.headers_mut().append(VARY, HeaderValue::from_static("Origin"));
        }
        let origin = self.allowed_origin(head);
        answer.headers_mut().extend(origin.map(|origin| (ACCESS_CONTROL_ALLOW_ORIGIN, origin)));
        answer
    }

    /// Adds to the headers of any other response.
    pub(super) fn mark(&self, origin: Option<HeaderValue>, all: &mut HeaderMap) {
        edit(all, &self.response);
        if let Some(origin) = origin {
            all.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        }
        if (self.varies || self.repeats_any_origin())
            && !headers::list(all, VARY).any(|name| name.eq_ignore_ascii_case("origin"))
        {
            let names = all.get_all(VARY).iter().map(HeaderValue::as_bytes).chain([&b"Origin"[..]]);
            if let Ok(joined) = HeaderValue::try_from(names.collect::<Vec<_>>().join(&b',')) {
                all.insert(VARY, joined);
            }
        }
    }
}
