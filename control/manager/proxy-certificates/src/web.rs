//! HTTP to CAs and DNS providers.
use crate::store::now;
use bytes::Bytes;
use http::{HeaderMap, header::RETRY_AFTER};
use reqwest::{Client, NoProxy, Proxy, RequestBuilder, Url};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use shoal_registry::{RegistryConfig, client_builder, is_local, tls_trusting};
use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};
use time::{OffsetDateTime, format_description::well_known::Rfc2822};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for a request with its answer.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Most bytes of an answer. A longer one is an error.
const MAX_ANSWER: usize = 1 << 20;

/// Like the environment, which they take precedence over, they hold for the whole process.
static PROXIES: Mutex<Option<RegistryConfig>> = Mutex::new(None);

/// Makes requests to CAs and DNS providers use the same proxies as those to registries.
pub fn use_proxies_of(config: &RegistryConfig) {
    *PROXIES.lock().unwrap_or_else(PoisonError::into_inner) = Some(config.clone());
}

/// A client for the server of `url`, which trusts the host's roots and these. It uses the proxies of
/// the daemon or of the environment, except for a server on this host.
pub fn client(url: &str, roots: Option<&str>) -> Result<Client, String> {
    let parsed = Url::parse(url).ok().filter(|_| url.parse::<http::Uri>().is_ok());
    let parsed = parsed.ok_or_else(|| format!("{url} is not a URL"))?;
    let roots = roots.unwrap_or_default().replace('\u{feff}', "");
    let roots = CertificateDer::pem_slice_iter(roots.as_bytes()).collect::<Result<_, _>>();
    let roots = roots.map_err(|error| format!("the resolver's roots are not PEM: {error}"))?;
    let tls = tls_trusting(roots).map_err(|e| e.to_string())?;
    let host = crate::names::clean(parsed.host_str().unwrap_or_default());
    let mut builder = client_builder(&host, tls)
        .user_agent("shoal")
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(TIMEOUT);
    if !is_local(&host)
        && let Some(config) = &*PROXIES.lock().unwrap_or_else(PoisonError::into_inner)
    {
        let given =
            if parsed.scheme() == "http" { &config.http_proxy } else { &config.https_proxy };
        if let Some(url) = given.as_deref().filter(|url| !url.is_empty()) {
            // The URL may have a password.
            let proxy = Proxy::all(url).map_err(|_| "the daemon's proxy is not a URL")?;
            let except =
                config.no_proxy.as_deref().map_or_else(NoProxy::from_env, NoProxy::from_string);
            builder = builder.proxy(proxy.no_proxy(except));
        }
    }
    builder.build().map_err(|error| shoal_common::chain(&error))
}

/// Sends a request and reads the whole answer, whatever its status is.
pub(crate) async fn send(request: RequestBuilder) -> Result<http::Response<Bytes>, String> {
    let failed = |error: reqwest::Error| shoal_common::chain(&error);
    let mut response = request.send().await.map_err(failed)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        if body.len() + chunk.len() > MAX_ANSWER {
            return Err(format!("{} responded with more than {MAX_ANSWER} bytes", response.url()));
        }
        body.extend_from_slice(&chunk);
    }
    let mut whole = http::Response::new(Bytes::from(body));
    *whole.status_mut() = response.status();
    *whole.headers_mut() = std::mem::take(response.headers_mut());
    Ok(whole)
}

/// The seconds that `Retry-After` asks for, as a number or by a date.
pub(crate) fn retry_after(headers: &HeaderMap) -> Option<i64> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let by_date = || Some(OffsetDateTime::parse(text, &Rfc2822).ok()?.unix_timestamp() - now());
    text.parse().ok().or_else(by_date).map(|seconds: i64| seconds.max(0))
}
