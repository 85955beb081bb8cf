//! Passwords (RFC 7617). They are hashed on threads of their own, and a right one only once.
use super::Unusable;
use crate::{
    body::{Body, plain},
    cores::{headers, passwords},
    meters::Refusal,
    worker::Worker,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use ring::hmac;
use std::{collections::BTreeMap, sync::OnceLock};
use tokio::{sync::Semaphore, task::spawn_blocking};
use zeroize::Zeroizing;

/// Requests of one middleware that wait for a hash. Further ones get 429.
const MAX_WAITING: usize = 128;
/// Bytes of the header. The time for apr1 grows with the password.
const MAX_CREDENTIALS: usize = 1024;

pub(crate) struct BasicAuth {
    users: BTreeMap<String, User>,
    challenge: HeaderValue,
    removes_header: bool,
    user_header: Option<HeaderName>,
    /// Random. It makes the marks of right passwords.
    key: hmac::Key,
    waiting: Semaphore,
}

struct User {
    hash: String,
    right: OnceLock<hmac::Tag>,
}

impl BasicAuth {
    pub(super) fn new(
        users: Vec<(String, String)>,
        realm: &str,
        removes_header: bool,
        user_header: Option<String>,
    ) -> Result<BasicAuth, Unusable> {
        let users =
            users.into_iter().map(|(name, hash)| (name, User { hash, right: OnceLock::new() }));
        let realm = realm.replace('\\', "\\\\").replace('"', "\\\"");
        Ok(BasicAuth {
            users: users.collect(),
            challenge: headers::value(&format!("Basic realm=\"{realm}\""))?,
            removes_header,
            user_header: user_header.map(|name| name.parse()).transpose()?,
            key: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
            waiting: Semaphore::new(MAX_WAITING),
        })
    }

    /// Returns the refusal, if there is one.
    pub(super) async fn check(
        &self,
        worker: &'static Worker,
        headers: &mut HeaderMap,
    ) -> Option<Response<Body>> {
        let name = match self.user(worker, headers::text(headers, header::AUTHORIZATION)).await {
            Ok(name) => name,
            Err(StatusCode::UNAUTHORIZED) => {
                worker.refuse(Refusal::Password);
                let mut response = plain(StatusCode::UNAUTHORIZED)
                    .map(|_| Body::Whole("401 Unauthorized\n".into()));
                response
                    .headers_mut()
                    .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
                response.headers_mut().insert(header::WWW_AUTHENTICATE, self.challenge.clone());
                return Some(response);
            }
            Err(status) => {
                worker.refuse(Refusal::Busy);
                return Some(plain(status));
            }
        };
        if self.removes_header {
            headers.remove(header::AUTHORIZATION);
        }
        if let Some(header) = &self.user_header {
            headers::remove_where(headers, |other| headers::is_alike(other, header.as_str()));
            headers.extend(headers::value(name).map(|name| (header.clone(), name)));
        }
        None
    }

    async fn user(&self, worker: &'static Worker, header: &str) -> Result<&str, StatusCode> {
        let (wrong, busy) = (StatusCode::UNAUTHORIZED, StatusCode::TOO_MANY_REQUESTS);
        let (scheme, encoded) = header.split_once(' ').ok_or(wrong)?;
        if !scheme.eq_ignore_ascii_case("basic") || header.len() > MAX_CREDENTIALS {
            return Err(wrong);
        }
        let both = Zeroizing::new(STANDARD.decode(encoded.trim()).map_err(|_| wrong)?);
        let colon = both.iter().position(|byte| *byte == b':').ok_or(wrong)?;
        let (name, password) = (&both[..colon], &both[colon + 1..]);
        let known = str::from_utf8(name).ok().and_then(|name| self.users.get_key_value(name));
        let remembered = || {
            let (name, user) = known?;
            hmac::verify(&self.key, password, user.right.get()?.as_ref()).ok().map(|()| &**name)
        };
        if let Some(name) = remembered() {
            return Ok(name);
        }
        let _place = self.waiting.try_acquire().map_err(|_| busy)?;
        let turn = worker.shared.hashing.acquire().await.map_err(|_| busy)?;
        // A browser sends many requests with the same password at once.
        if let Some(name) = remembered() {
            return Ok(name);
        }
        // An unknown name takes as long as a known one.
        let (_, user) = known.or(self.users.first_key_value()).ok_or(wrong)?;
        let (hash, copy) = (user.hash.clone(), Zeroizing::new(password.to_vec()));
        // The permit goes with the work, which continues when the client leaves.
        let (is_right, _turn) = spawn_blocking(move || (passwords::verify(&copy, &hash), turn))
            .await
            .map_err(|_| busy)?;
        let (name, user) = known.filter(|_| is_right).ok_or(wrong)?;
        user.right.get_or_init(|| hmac::sign(&self.key, password));
        Ok(name)
    }
}
