//! A minimal HTTP/1.0 client: one request per connection, with the response read to its end.

use crate::patiently;
use anyhow::{Context as _, bail};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    pki_types::{CertificateDer, pem::PemObject as _},
};
use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    os::unix::net::UnixStream,
    path::Path,
    sync::Arc,
    time::Duration,
};

/// Timeout of a connection and of each read, for requests that are retried, expected to fail, or
/// counted as lost.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum length of a response. All pages and metrics here are shorter.
const MAX_RESPONSE: u64 = 16 << 20;

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The body.
    pub body: String,
}

/// Sends a `GET` for `http://ADDRESS[:PORT]/PATH` from this thread's network namespace. Host names
/// are not supported.
pub fn get(url: &str) -> anyhow::Result<Response> {
    get_within(url, TIMEOUT)
}

/// Like [`get`], with this timeout for the connection and for each read.
pub(crate) fn get_within(url: &str, timeout: Duration) -> anyhow::Result<Response> {
    let (stream, authority, path) = connect(url, "http", 80, timeout)?;
    exchange(stream, "GET", authority, path, "").with_context(|| format!("no answer from {url}"))
}

/// A site that is asked over TLS, at any address.
#[derive(Debug)]
pub struct Site {
    name: String,
    tls: Arc<ClientConfig>,
}

impl Site {
    /// Its certificate must be for `name`, and descend from the one in the file `root`.
    pub fn new(name: &str, root: &Path) -> anyhow::Result<Site> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(root)?)?;
        let tls = ClientConfig::builder_with_provider(Arc::new(shoal_common::tls::provider()));
        let tls = tls.with_safe_default_protocol_versions()?.with_root_certificates(roots);
        Ok(Site { name: name.to_owned(), tls: Arc::new(tls.with_no_client_auth()) })
    }

    /// Like [`get`], for `https://ADDRESS[:PORT]/PATH`.
    pub fn get(&self, url: &str) -> anyhow::Result<Response> {
        let (stream, _, path) = connect(url, "https", 443, TIMEOUT)?;
        let tls = ClientConnection::new(Arc::clone(&self.tls), self.name.clone().try_into()?)?;
        exchange(StreamOwned::new(tls, stream), "GET", &self.name, path, "")
            .with_context(|| format!("no answer from {url}"))
    }
}

/// Returns a connection to the address of a URL, and its authority and path.
fn connect<'a>(
    url: &'a str,
    scheme: &str,
    port: u16,
    timeout: Duration,
) -> anyhow::Result<(TcpStream, &'a str, &'a str)> {
    let rest = url.strip_prefix(&format!("{scheme}://"));
    let rest = rest.with_context(|| format!("{url} is no {scheme} URL"))?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let address: SocketAddr = authority
        .parse()
        .or_else(|_| format!("{authority}:{port}").parse())
        .with_context(|| format!("{url} needs an address, not a name"))?;
    let stream = TcpStream::connect_timeout(&address, timeout)
        .with_context(|| format!("cannot connect to {address}"))?;
    stream.set_read_timeout(Some(timeout))?;
    Ok((stream, authority, if path.is_empty() { "/" } else { path }))
}

/// Sends a request to a daemon's API at a unix socket.
pub fn api(socket: &Path, method: &str, path: &str, body: &str) -> anyhow::Result<Response> {
    let stream = UnixStream::connect(socket)
        .with_context(|| format!("cannot connect to {}", socket.display()))?;
    stream.set_read_timeout(Some(patiently()))?;
    exchange(stream, method, "shoal", path, body)
}

/// Sends a request over a new stream and reads the response.
pub(crate) fn exchange(
    mut stream: impl Read + Write,
    method: &str,
    host: &str,
    path: &str,
    body: &str,
) -> anyhow::Result<Response> {
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.0\r\nHost: {host}\r\nContent-Type: application/json\r\n\
         Content-Length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes())?;
    stream.write_all(body.as_bytes())?;
    let mut answer = Vec::new();
    stream.take(MAX_RESPONSE).read_to_end(&mut answer)?;
    parse(&String::from_utf8_lossy(&answer))
}

fn parse(answer: &str) -> anyhow::Result<Response> {
    let Some((head, body)) = answer.split_once("\r\n\r\n") else {
        bail!("the answer ended after {} bytes, before its body", answer.len());
    };
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let status = status.with_context(|| format!("{head:?} does not start like HTTP"))?;
    Ok(Response { status, body: body.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_and_body_are_told_apart() {
        let response = parse("HTTP/1.1 404 Not Found\r\nServer: x\r\n\r\nno such thing\n").unwrap();
        assert_eq!(response, Response { status: 404, body: "no such thing\n".to_owned() });
    }

    #[test]
    fn an_answer_cut_short_is_an_error() {
        assert!(parse("HTTP/1.1 200 OK\r\nServer:").is_err());
        assert!(parse("").is_err());
    }
}
