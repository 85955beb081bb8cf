//! What plugins get to know of a request and of its answer.
use crate::{
    error::ApiError,
    params,
    server::{ClientCertificates, common_name, heads::QUERY},
};
use axum::{
    body::{Body, HttpBody, to_bytes},
    extract::Request,
    http::{HeaderMap, StatusCode, header, request::Parts},
    response::Response,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Serialize;
use shoal_model::access::Permit;
use std::{collections::BTreeMap, sync::Arc};

/// Maximum body of an answer that plugins get, bytes. Of longer ones they get status and headers.
const MAX_RESPONSE: u64 = 1 << 20;
/// Headers with credentials, which plugins do not get.
const SECRET: [&str; 4] =
    ["authorization", "shoal-build-secrets", "x-registry-auth", "x-registry-config"];
/// Characters in a line of a certificate in PEM format (RFC 7468).
const PEM_LINE: usize = 64;

/// A request, and its answer if there is one. Bodies are base64-encoded, and only those in JSON are
/// included.
#[derive(Serialize, Default)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Call {
    /// The common name in the client's certificate, or `token:NAME`.
    #[serde(skip_serializing_if = "String::is_empty")]
    user: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    user_auth_n_method: &'static str,
    request_method: String,
    /// With the API's version.
    request_uri: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    request_body: String,
    request_headers: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    request_peer_certificates: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_status_code: Option<u16>,
    #[serde(skip_serializing_if = "String::is_empty")]
    response_body: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    response_headers: BTreeMap<String, String>,
}

impl Call {
    /// Describes a request. Its JSON body is read for that.
    pub(super) async fn of(request: Request) -> Result<(Call, Request), ApiError> {
        let (parts, mut body) = request.into_parts();
        let request_uri = uri(&parts);
        check_query(request_uri.split_once('?').unwrap_or_default().1).map_err(ApiError::bad)?;
        let mut request_body = String::new();
        if shows_body(parts.uri.path(), &parts.headers) {
            let max = params::max_json(parts.uri.path());
            let bytes = params::bytes(params::buffer_up_to(max, body).await).await?;
            request_body = BASE64_STANDARD.encode(&bytes);
            body = Body::from(bytes);
        }
        let certificates = parts.extensions.get::<ClientCertificates>();
        let certificates = certificates.map(|all| all.as_slice()).unwrap_or_default();
        let user = certificates.first().map(|own| common_name(own).unwrap_or_default());
        let token = parts
            .extensions
            .get::<Arc<Permit>>()
            .map(|it| (format!("token:{}", it.name), "Bearer"));
        let (user, user_auth_n_method) =
            token.or(user.map(|user| (user, "TLS"))).unwrap_or_default();
        let call = Call {
            user,
            user_auth_n_method,
            request_method: parts.method.to_string(),
            request_uri,
            request_body,
            request_headers: headers(&parts.headers),
            request_peer_certificates: certificates.iter().map(|der| encoded_pem(der)).collect(),
            ..Call::default()
        };
        Ok((call, Request::from_parts(parts, body)))
    }

    /// Adds an answer, unless it streams or is a hijacked connection.
    pub(super) async fn add_response(&mut self, response: Response) -> (Response, bool) {
        let length = response.body().size_hint().exact();
        let Some(length) = length.filter(|_| response.status() != StatusCode::SWITCHING_PROTOCOLS)
        else {
            return (response, false);
        };
        self.response_status_code = Some(response.status().as_u16());
        self.response_headers = headers(response.headers());
        let path = self.request_uri.split('?').next().unwrap_or_default();
        if !shows_body(path, response.headers()) || length > MAX_RESPONSE {
            return (response, true);
        }
        let (parts, body) = response.into_parts();
        // The whole body is in memory already.
        let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
        self.response_body = BASE64_STANDARD.encode(&bytes);
        (Response::from_parts(parts, Body::from(bytes)), true)
    }
}

/// Whether plugins get a body: only JSON, and no passwords or tokens.
fn shows_body(path: &str, headers: &HeaderMap) -> bool {
    let without_version = match path.strip_prefix("/v").and_then(|rest| rest.split_once('/')) {
        Some((version, rest)) if version.starts_with(|c: char| c.is_ascii_digit()) => rest,
        _ => path.trim_start_matches('/'),
    };
    let is_json = headers.get(header::CONTENT_TYPE).is_some_and(params::is_json);
    is_json && !without_version.starts_with("auth") && without_version != "shoal/tokens"
}

/// Path and query as the handlers read them: a long query is in a header (`server/heads.rs`).
fn uri(parts: &Parts) -> String {
    let path = parts.uri.path();
    match parts.headers.get(QUERY) {
        Some(query) => format!("{path}?{}", String::from_utf8_lossy(query.as_bytes())),
        None => parts.uri.path_and_query().map_or(path, |both| both.as_str()).to_owned(),
    }
}

/// Refuses what Go's parser of queries refuses. A plugin would leave such a parameter out, and the
/// handlers would read it.
fn check_query(query: &str) -> Result<(), &'static str> {
    let is_escape = |rest: &str| {
        rest.get(..2).is_some_and(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()))
    };
    if query.contains(';') {
        return Err("invalid semicolon separator in query");
    }
    match query.split('%').skip(1).all(is_escape) {
        true => Ok(()),
        false => Err("invalid URL escape in query"),
    }
}

/// Headers with names as Go writes them (`Content-Type`). Of several with one name the last counts.
fn headers(all: &HeaderMap) -> BTreeMap<String, String> {
    let hidden = |name: &str| SECRET.contains(&name) || name == QUERY || name == "host";
    let shown = all.iter().filter(|(name, _)| !hidden(name.as_str()));
    let shown = shown.map(|(name, value)| {
        let words = name.as_str().split('-').map(|word| {
            let (first, rest) = word.split_at(word.len().min(1));
            first.to_ascii_uppercase() + rest
        });
        let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
        (words.collect::<Vec<_>>().join("-"), value)
    });
    shown.collect()
}

/// A certificate in PEM format, base64-encoded once more, as Docker sends it.
fn encoded_pem(der: &[u8]) -> String {
    let text = BASE64_STANDARD.encode(der);
    let mut pem = "-----BEGIN CERTIFICATE-----\n".to_owned();
    for line in text.as_bytes().chunks(PEM_LINE) {
        pem.extend(line.iter().map(|byte| char::from(*byte)));
        pem.push('\n');
    }
    pem.push_str("-----END CERTIFICATE-----\n");
    BASE64_STANDARD.encode(pem)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair};

    #[tokio::test]
    async fn a_client_is_known_by_its_certificate() {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "alice");
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let mut request = Request::new(Body::empty());
        let presented: ClientCertificates = Arc::new(vec![certificate.der().clone()]);
        request.extensions_mut().insert(presented);
        let (call, _) = Call::of(request).await.unwrap();
        let call = serde_json::to_value(call).unwrap();
        assert_eq!((&call["User"], &call["UserAuthNMethod"]), (&"alice".into(), &"TLS".into()));
        let pem = BASE64_STANDARD.decode(call["RequestPeerCertificates"][0].as_str().unwrap());
        let pem = String::from_utf8(pem.unwrap()).unwrap();
        let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(lines(&pem), lines(&certificate.pem()));
    }

    #[test]
    fn only_json_without_passwords_is_shown() {
        let shows = |path: &str, kind: &'static str| {
            shows_body(
                path,
                &[(header::CONTENT_TYPE, kind.as_bytes().try_into().unwrap())]
                    .into_iter()
                    .collect(),
            )
        };
        assert!(shows("/v1.50/services/create", "application/json"));
        assert!(shows("/volumes/create", "Application/JSON; charset=utf-8"));
        assert!(shows("/v1.50/volumes/auth", "application/json"));
        assert!(
            shows("/containers/create", "application/json; comment=\u{e4}"),
            "handlers read it"
        );
        assert!(!shows("/v1.50/auth", "application/json"));
        assert!(!shows("/auth", "application/json"));
        assert!(!shows("/images/load", "application/x-tar"));
    }
}
