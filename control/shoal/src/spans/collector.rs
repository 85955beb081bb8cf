//! Which collector is named, by the daemon's flag or by OpenTelemetry's environment variables.
use anyhow::{Context as _, Result, anyhow, ensure};
use percent_encoding::percent_decode_str;
use reqwest::{
    Client, Url,
    header::{HeaderMap, HeaderName, HeaderValue},
};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::time::Duration;

/// Where a collector takes traces, below its address.
const TRACES: &str = "/v1/traces";
/// The port of OTLP over gRPC.
const GRPC_PORT: u16 = 4317;
/// Time for a request with its answer: OTLP's default.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A collector, and how it is called.
pub(crate) struct Collector {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    /// The name under which the spans appear.
    pub(super) service_name: String,
    pub(super) timeout: Duration,
    /// A file with further certificates to trust.
    roots: Option<String>,
}

/// Reads the address of a collector, and returns where it takes traces.
pub(crate) fn endpoint(text: &str) -> Result<Url, String> {
    let mut url = url(text)?;
    let base = url.path().trim_end_matches('/');
    let path = format!("{}{TRACES}", base.strip_suffix(TRACES).unwrap_or(base));
    url.set_path(&path);
    Ok(url)
}

fn url(text: &str) -> Result<Url, String> {
    let url = Url::parse(text.trim()).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
    url.ok_or_else(|| "expected a URL with http or https, such as http://127.0.0.1:4318".to_owned())
}

impl Collector {
    /// The flag goes before the variables, and a variable for traces before that for all signals. Errors name
    /// no values, which may be secrets.
    pub(crate) fn named(
        flag: Option<Url>,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Collector>> {
        let variable = |name: &str| {
            let value = environment(name)?.trim().trim_matches(['"', '\'']).to_owned();
            (!value.is_empty()).then(|| (name.to_owned(), value))
        };
        let is =
            |name, wanted| variable(name).is_some_and(|(_, is)| is.eq_ignore_ascii_case(wanted));
        let setting = |what: &str| {
            variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{what}"))
                .or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{what}")))
        };
        let url = match (flag, setting("ENDPOINT")) {
            (Some(url), _) => url,
            (None, None) => return Ok(None),
            _ if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") => {
                return Ok(None);
            }
            (None, Some((name, text))) => {
                if let Some((name, protocol)) = setting("PROTOCOL") {
                    let is_http = protocol.to_ascii_lowercase().starts_with("http/");
                    ensure!(
                        is_http,
                        "{name}: only http/protobuf is supported, usually at port 4318"
                    );
                }
                let read = if name.contains("TRACES") { url(&text) } else { endpoint(&text) };
                read.map_err(|error| anyhow!("{name}: {error}"))?
            }
        };
        if url.port() == Some(GRPC_PORT) {
            tracing::warn!(
                "collectors usually expect gRPC at port {GRPC_PORT}; spans are sent by HTTP (4318)"
            );
        }
        let headers = setting("HEADERS").map(|(name, text)| headers(&text).context(name));
        Ok(Some(Collector {
            url,
            headers: headers.transpose()?.unwrap_or_default(),
            service_name: variable("OTEL_SERVICE_NAME").map_or("shoal".into(), |(_, name)| name),
            timeout: TIMEOUT,
            roots: setting("CERTIFICATE").map(|(_, file)| file),
        }))
    }

    /// Scheme, host and port, for the log.
    pub(super) fn origin(&self) -> String {
        self.url.origin().ascii_serialization()
    }

    /// It uses the proxies of the environment, except for a collector on this host.
    pub(super) fn client(&self) -> Result<Client> {
        let roots = self.roots.as_ref().map(|file| {
            let all = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
            all.with_context(|| format!("read the collector's certificates in {file}"))
        });
        let tls = shoal_registry::tls_trusting(roots.transpose()?.unwrap_or_default())?;
        let builder = shoal_registry::client_builder(self.url.host_str().unwrap_or_default(), tls)
            .user_agent(format!("shoal/{}", crate::version::VERSION))
            .default_headers(self.headers.clone())
            .timeout(self.timeout);
        Ok(builder.build()?)
    }
}

/// `NAME=VALUE,NAME=VALUE`, the values with percent signs as in URLs.
fn headers(text: &str) -> Result<HeaderMap> {
    let entries = text.split(',').filter(|entry| !entry.trim().is_empty());
    let read = entries.enumerate().map(|(index, entry)| {
        let header = entry.split_once('=').and_then(|(name, value)| {
            let value: Vec<u8> = percent_decode_str(value.trim()).collect();
            let mut value = HeaderValue::from_bytes(&value).ok()?;
            value.set_sensitive(true);
            Some((name.trim().parse::<HeaderName>().ok()?, value))
        });
        header.with_context(|| format!("entry {} is not NAME=VALUE of a header", index + 1))
    });
    read.collect()
}
