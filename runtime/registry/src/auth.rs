//! Authentication at a registry: by name and password, or with a token from a token server.

use std::time::Duration;

use http_auth::parser::ChallengeParser;
use reqwest::{Url, header};
use serde::Deserialize;
use zeroize::Zeroizing;

use crate::credentials::{Credentials, Secret};
use crate::redirect::{self, Content, SendError};
use crate::session::Endpoint;

/// The client id that Docker's clients send to a token server.
const CLIENT_ID: &str = "docker";
/// Maximum size of a token server's answer, bytes.
const MAX_TOKEN: usize = 1 << 20;
/// Time limit for it.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How requests are authenticated.
#[derive(Clone, Debug)]
pub(crate) enum Authorization {
    Basic,
    Bearer(Secret),
}

/// The authentication that a registry demands with a `401`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    Basic,
    Bearer { realm: String, service: String },
}

impl Challenge {
    /// The preferred method of those in the answer.
    pub(crate) fn of(headers: &header::HeaderMap) -> Option<Challenge> {
        let mut best = None;
        for value in headers.get_all(header::WWW_AUTHENTICATE) {
            // The parser accepts only ASCII, but realms may be in any language.
            let ascii = |byte: &u8| if byte.is_ascii() { char::from(*byte) } else { '?' };
            let text: String = value.as_bytes().iter().map(ascii).collect();
            // What follows an error cannot be read. Another header may still be valid.
            for challenge in ChallengeParser::new(&text).flatten() {
                let param = |name: &str| {
                    let found = challenge.params.iter().find(|(n, _)| n.eq_ignore_ascii_case(name));
                    found.map(|(_, value)| value.to_unescaped())
                };
                if challenge.scheme.eq_ignore_ascii_case("bearer")
                    && let Some(realm) = param("realm")
                {
                    let service = param("service").unwrap_or_default();
                    return Some(Challenge::Bearer { realm, service });
                }
                if challenge.scheme.eq_ignore_ascii_case("basic") {
                    best = Some(Challenge::Basic);
                }
            }
        }
        best
    }
}

/// Why there is no token.
#[derive(Debug)]
pub(crate) enum TokenError {
    /// The server answered with an error.
    Answer(reqwest::Response),
    /// There was no answer, or no valid one.
    Failed(String),
}

impl From<reqwest::Error> for TokenError {
    fn from(e: reqwest::Error) -> Self {
        Self::Failed(crate::session::causes(&e))
    }
}

impl From<SendError> for TokenError {
    fn from(e: SendError) -> Self {
        match e {
            SendError::Request(e) => e.into(),
            SendError::Redirect(reason) => Self::Failed(format!("its token server: {reason}")),
        }
    }
}

#[derive(Deserialize)]
struct Answer {
    #[serde(default)]
    token: Option<Secret>,
    #[serde(default)]
    access_token: Option<Secret>,
}

/// Requests a token from a token server. `scopes` are the accesses it is for; a login has none.
pub(crate) async fn token(
    registry: &Endpoint,
    realm: &str,
    service: &str,
    scopes: &[String],
    credentials: &Credentials,
) -> Result<Secret, TokenError> {
    if let Some(token) = credentials.registry_token() {
        return Ok(token.to_owned().into());
    }
    let url = Url::parse(realm)
        .map_err(|e| TokenError::Failed(format!("its token server {realm:?} is not a URL: {e}")))?;
    if registry.base.scheme() == "https" && url.scheme() != "https" && !credentials.is_anonymous() {
        return Err(TokenError::Failed(format!(
            "its token server {realm} would get the credentials without encryption: give the \
             registry an https address as its realm"
        )));
    }
    let http = &registry.http;
    let joined = scopes.join(" ");
    let request = match credentials.identity() {
        Some(identity) => {
            let mut form = vec![
                ("grant_type", "refresh_token"),
                ("service", service),
                ("client_id", CLIENT_ID),
                ("refresh_token", identity),
            ];
            if !scopes.is_empty() {
                form.push(("scope", &joined));
            }
            http.post(url).form(&form)
        }
        None => {
            let mut query = Vec::new();
            if !service.is_empty() {
                query.push(("service", service));
            }
            query.extend(scopes.iter().map(|scope| ("scope", scope.as_str())));
            match credentials.basic() {
                Some((user, password)) => {
                    query.push(("account", user));
                    http.get(url).query(&query).basic_auth(user, Some(password))
                }
                None => http.get(url).query(&query),
            }
        }
    };
    let mut response = redirect::send(request.timeout(TIMEOUT), Content::Secret).await?;
    if !response.status().is_success() {
        return Err(TokenError::Answer(response));
    }
    // The server may not state the length, or state a wrong one.
    let mut bytes = Zeroizing::new(Vec::<u8>::new());
    while let Some(chunk) = response.chunk().await? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > MAX_TOKEN {
            return Err(TokenError::Failed("its token server's response is too long".to_owned()));
        }
    }
    // The parser's own message may quote its input.
    let answer: Answer = serde_json::from_slice(&bytes)
        .map_err(|_| TokenError::Failed("its token server's response is not valid".to_owned()))?;
    let token = answer.token.filter(|t| !t.text().is_empty()).or(answer.access_token);
    token.ok_or_else(|| TokenError::Failed("its token server sent no token".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn challenge(values: &[&str]) -> Option<Challenge> {
        let mut headers = header::HeaderMap::new();
        for value in values {
            let value = header::HeaderValue::from_bytes(value.as_bytes()).unwrap();
            headers.append(header::WWW_AUTHENTICATE, value);
        }
        Challenge::of(&headers)
    }

    #[tokio::test]
    async fn a_registry_with_tls_cannot_name_a_token_server_without() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        server.set_nonblocking(true).unwrap();
        let address = server.local_addr().unwrap();
        let _ = shoal_common::tls::provider().install_default();
        let registry = Endpoint {
            registry: address.to_string(),
            base: format!("https://{address}/").parse().unwrap(),
            http: reqwest::Client::builder().no_proxy().build().unwrap(),
            mirror: false,
            certificates: String::new(),
        };
        for login in [r#"{"username":"me","password":"word"}"#, r#"{"identitytoken":"t"}"#] {
            let credentials = Credentials::parse(login.as_bytes()).unwrap();
            let realm = format!("http://{address}/token");
            let error = token(&registry, &realm, "", &[], &credentials).await.unwrap_err();
            assert!(format!("{error:?}").contains("without encryption"), "{error:?}");
        }
        assert!(server.accept().is_err(), "it was contacted");
    }

    #[test]
    fn a_token_server_goes_before_a_password() {
        let bearer = r#"Bearer realm="https://a.example/token",service="a \"b\"",scope="x""#;
        let wanted = Challenge::Bearer {
            realm: "https://a.example/token".into(),
            service: "a \"b\"".into(),
        };
        assert_eq!(challenge(&[bearer]), Some(wanted.clone()));
        assert_eq!(challenge(&[r#"basic realm="x""#, bearer]), Some(wanted.clone()));
        let both = format!(r#"Negotiate, Basic realm="x", {bearer}"#);
        assert_eq!(challenge(&[&both]), Some(wanted.clone()));
        assert_eq!(challenge(&["NTLM TlRMTVNTUAACAAAA==", bearer]), Some(wanted));
        assert_eq!(challenge(&[r#"Basic realm="Geschützt""#]), Some(Challenge::Basic));
        assert_eq!(challenge(&[r#"Basic realm="x""#]), Some(Challenge::Basic));
        assert_eq!(challenge(&["Negotiate"]), None);
        assert_eq!(challenge(&[]), None);
    }
}
