//! An external certificate authority with cfssl's protocol: a signing request is posted as JSON to
//! its URL, and the certificate is in the answer. The answer is checked before it is used.

use crate::{
    Identity, IdentityError, NodeCertificate, RootCa, RootCertificate,
    certificate::{check_issued, ders_of},
    cross,
    peer::unit,
    tls::{check_usable, external_config},
    transport::chain,
};
use bytes::Bytes;
use hyper::{Method, Request, StatusCode, header};
use rustls::{
    ClientConfig,
    pki_types::{ServerName, UnixTime},
};
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_common::{
    boxed,
    http1::{self, ExchangeError},
};
use shoal_model::{Role, Timestamp};
use std::{fmt, sync::Arc, time::Duration};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// Timeout for one request, connection included (swarmkit's).
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the connection when only reachability is tested.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Largest answer, bytes; a certificate is below 2 KiB.
const MAX_ANSWER: usize = 64 * 1024;

/// Characters of an invalid answer that an error repeats.
const MAX_SHOWN: usize = 300;

/// Shortest remaining validity of a certificate. Nodes renew theirs in the second half of its life.
const MIN_VALIDITY: Duration = Duration::from_secs(3600);

/// The profile for certifying a root (swarmkit's).
const CA_PROFILE: &str = "CA";

/// Why an external CA did not sign.
#[derive(Debug, thiserror::Error)]
pub enum ExternalError {
    /// The URL is invalid.
    #[error("invalid URL {url:?} of an external CA: {reason}")]
    Url {
        /// As given.
        url: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The CA was not reached, or its certificate was refused.
    #[error("the external CA {url} cannot be reached: {reason}")]
    Unreachable {
        /// Its URL.
        url: String,
        /// Why.
        reason: String,
    },
    /// The CA refused, or its answer was invalid.
    #[error("the external CA {url} did not sign: {reason}")]
    Refused {
        /// Its URL.
        url: String,
        /// Its reason.
        reason: String,
    },
    /// The certificate is not the requested one.
    #[error("the external CA {url} gave a certificate that cannot be used")]
    Certificate {
        /// Its URL.
        url: String,
        /// What is wrong with it.
        source: IdentityError,
    },
    /// An own key or certificate is invalid.
    #[error(transparent)]
    Own(#[from] IdentityError),
}

/// URL of an external CA: `https://HOST[:PORT]/PATH`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExternalUrl {
    text: String,
    host: String,
    port: u16,
    path: String,
}

impl ExternalUrl {
    /// Parses the URL.
    pub fn parse(text: &str) -> Result<ExternalUrl, ExternalError> {
        let wrong = |reason| ExternalError::Url { url: text.to_owned(), reason };
        let uri: hyper::Uri =
            text.parse().map_err(|_| wrong("write it like https://HOST:PORT/PATH"))?;
        // Docker's words.
        if uri.scheme_str() != Some("https") {
            return Err(wrong("invalid HTTP scheme, it must be https"));
        }
        let host =
            uri.host().filter(|host| !host.is_empty()).ok_or(wrong("it specifies no host"))?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        if ServerName::try_from(host.as_str()).is_err() {
            return Err(wrong("its host is neither a name nor an address"));
        }
        let path = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        let port = uri.port_u16().unwrap_or(443);
        Ok(ExternalUrl { text: text.to_owned(), host, port, path })
    }
}

impl fmt::Display for ExternalUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A manager's client of an external CA.
#[derive(Clone, Debug)]
pub struct ExternalCa {
    url: ExternalUrl,
    tls: Arc<ClientConfig>,
}

impl ExternalCa {
    /// The CA at `url`. Its server certificate must be signed by one of `roots`. The client
    /// presents `node`.
    pub fn new(
        url: ExternalUrl,
        roots: &[RootCertificate],
        node: Option<&NodeCertificate>,
    ) -> Result<ExternalCa, IdentityError> {
        Ok(ExternalCa { url, tls: external_config(roots, node)? })
    }

    /// Tests whether the CA can be reached and presents a trusted certificate.
    #[boxed]
    pub async fn reach(&self) -> Result<(), ExternalError> {
        let reached = timeout(CONNECT_TIMEOUT, self.connect()).await;
        reached
            .map_err(|_| self.unreachable(format!("no response within {CONNECT_TIMEOUT:?}")))??;
        Ok(())
    }

    /// Requests a certificate for a node's signing request, and returns it in PEM form. It is
    /// signed by `root`, names this node, and is valid now and for at least an hour.
    #[boxed]
    pub async fn sign_node(
        &self,
        csr: &str,
        node: &Identity,
        root: &RootCertificate,
        now: Timestamp,
    ) -> Result<String, ExternalError> {
        let role = unit(node.role);
        // swarmkit requests these names; Shoal does not check host names.
        let mut hosts = vec![role, &node.node_id];
        if node.role == Role::Manager {
            hosts.push("swarm-ca");
        }
        let request = json!({
            "certificate_request": csr,
            "hosts": hosts,
            "subject": {
                "CN": node.node_id,
                "names": [{ "OU": role, "O": node.cluster_id }],
            },
            "profile": "",
        });
        let pem = self.sign(&request).await?;
        let unusable = |source| ExternalError::Certificate { url: self.url.to_string(), source };
        check(&pem, csr, node, root, now).map_err(unusable)?;
        Ok(pem)
    }

    /// Requests a cross-signed certificate for `new` from the CA that has the present root's key,
    /// and returns it in PEM form.
    #[boxed]
    pub async fn cross_sign(
        &self,
        new: &RootCa,
        present: &RootCertificate,
    ) -> Result<String, ExternalError> {
        let request = json!({
            "certificate_request": new.csr_pem()?,
            "hosts": [],
            "profile": CA_PROFILE,
        });
        let pem = self.sign(&request).await?;
        let checked = ders_of("cross-signed root certificate", &pem, 1)
            .and_then(|made| cross::check(&made[0], present, new.certificate()));
        let unusable = |source| ExternalError::Certificate { url: self.url.to_string(), source };
        checked.map_err(unusable)?;
        Ok(pem)
    }

    async fn sign(&self, request: &Value) -> Result<String, ExternalError> {
        let answered = timeout(REQUEST_TIMEOUT, self.post(request)).await;
        let (status, body) = answered
            .map_err(|_| self.unreachable(format!("no response within {REQUEST_TIMEOUT:?}")))??;
        certificate_in(status, &body)
            .map_err(|reason| ExternalError::Refused { url: self.url.to_string(), reason })
    }

    async fn post(&self, request: &Value) -> Result<(StatusCode, Bytes), ExternalError> {
        let stream = self.connect().await?;
        let request = Request::builder()
            .method(Method::POST)
            .uri(&self.url.path)
            .header(header::HOST, format!("{}:{}", self.url.host, self.url.port))
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::CONNECTION, "close")
            .body(Bytes::from(request.to_string()))
            .map_err(|e| self.unreachable(e.to_string()))?;
        match http1::exchange(stream, request, MAX_ANSWER).await {
            Ok(response) => Ok((response.status(), response.into_body())),
            Err(ExchangeError::Connection(error)) => Err(self.unreachable(chain(&error))),
            Err(ExchangeError::Body(error)) => Err(self.unreachable(error.to_string())),
        }
    }

    async fn connect(&self) -> Result<TlsStream<TcpStream>, ExternalError> {
        let failed = |error: std::io::Error| self.unreachable(chain(&error));
        let name = ServerName::try_from(self.url.host.clone());
        let name = name.map_err(|e| self.unreachable(e.to_string()))?;
        let tcp = TcpStream::connect((self.url.host.as_str(), self.url.port)).await;
        let connector = TlsConnector::from(Arc::clone(&self.tls));
        connector.connect(name, tcp.map_err(failed)?).await.map_err(failed)
    }

    fn unreachable(&self, reason: String) -> ExternalError {
        ExternalError::Unreachable { url: self.url.to_string(), reason }
    }
}

/// Returns the certificate in an answer, or the reason why there is none.
fn certificate_in(status: StatusCode, body: &[u8]) -> Result<String, String> {
    #[derive(Deserialize)]
    struct Answer {
        success: bool,
        result: Option<Signed>,
        #[serde(default)]
        errors: Vec<Reason>,
    }
    #[derive(Deserialize)]
    struct Signed {
        certificate: String,
    }
    #[derive(Deserialize)]
    struct Reason {
        #[serde(default)]
        message: String,
    }
    let shown = || {
        let text = String::from_utf8_lossy(body);
        text.chars().filter(|c| !c.is_control()).take(MAX_SHOWN).collect::<String>()
    };
    match serde_json::from_slice::<Answer>(body) {
        Ok(Answer { success: true, result: Some(signed), .. }) if status == StatusCode::OK => {
            Ok(signed.certificate)
        }
        Ok(answer) if !answer.errors.is_empty() => {
            let reasons: Vec<_> = answer.errors.into_iter().map(|e| e.message).collect();
            Err(reasons.join("; ").chars().take(MAX_SHOWN).collect())
        }
        _ if status != StatusCode::OK => {
            Err(format!("unexpected status code {status}: {}", shown()))
        }
        Ok(_) => Err("certificate signing request failed".to_owned()),
        Err(error) => Err(format!("its response cannot be decoded ({error}): {}", shown())),
    }
}

fn check(
    pem: &str,
    csr: &str,
    node: &Identity,
    root: &RootCertificate,
    now: Timestamp,
) -> Result<(), IdentityError> {
    const WHAT: &str = "node certificate";
    let made = ders_of(WHAT, pem, 1)?;
    let [_, end] = check_issued(&made[0], csr, node, root)?;
    if end < now.after(MIN_VALIDITY) {
        return Err(IdentityError::invalid(WHAT, "it expires within an hour"));
    }
    let seconds = u64::try_from(now.0 / 1_000_000_000).unwrap_or_default();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
    check_usable(&made[0], root, now).map_err(|e| IdentityError::invalid(WHAT, e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_urls_of_https_are_taken() {
        let parts = |url: ExternalUrl| (url.host, url.port, url.path);
        let good = [
            ("https://ca.example", ("ca.example", 443, "/")),
            ("https://ca:8888/api/v1/cfssl/sign", ("ca", 8888, "/api/v1/cfssl/sign")),
            ("https://[::1]:8/x?y", ("::1", 8, "/x?y")),
        ];
        for (text, (host, port, path)) in good {
            let found = parts(ExternalUrl::parse(text).unwrap());
            assert_eq!(found, (host.to_owned(), port, path.to_owned()), "{text}");
        }
        for text in
            ["", "http://ca.example/", "ca.example:443", "https://", "https:///x", "https://a b/"]
        {
            let error = ExternalUrl::parse(text).unwrap_err().to_string();
            assert!(error.contains("of an external CA"), "{error}");
        }
    }

    #[test]
    fn an_answer_gives_the_certificate_or_the_reason() {
        let good = br#"{"success":true,"result":{"certificate":"PEM"},"errors":[],"messages":[]}"#;
        assert_eq!(certificate_in(StatusCode::OK, good).unwrap(), "PEM");
        let table: [(u16, &[u8], &str); 6] = [
            (200, br#"{"success":false,"result":null,"errors":[{"code":1,"message":"no"}]}"#, "no"),
            (400, br#"{"success":false,"errors":[{"message":"a"},{"message":"b"}]}"#, "a; b"),
            (200, br#"{"success":false,"errors":[]}"#, "certificate signing request failed"),
            (
                502,
                b"<html>Bad\nGateway",
                "unexpected status code 502 Bad Gateway: <html>BadGateway",
            ),
            (500, good, "unexpected status code 500"),
            (200, br#"{"success":true,"result":{}}"#, "its response cannot be decoded"),
        ];
        for (status, body, reason) in table {
            let refusal = certificate_in(StatusCode::from_u16(status).unwrap(), body).unwrap_err();
            assert!(refusal.contains(reason), "{refusal}");
        }
    }
}
