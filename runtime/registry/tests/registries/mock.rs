//! A registry in memory, on loopback. Tests can replace its answers.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::common::{config, digest, gzip};

/// A test's own answer to a request, `None` for the usual one. The number counts requests for the
/// same path.
type Behave = Box<dyn Fn(&Received, usize, &Mock) -> Option<Response> + Send + Sync>;

pub(crate) struct Received {
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
}

pub(crate) struct Mock {
    pub(crate) address: String,
    pub(crate) content: Mutex<HashMap<String, (String, Vec<u8>)>>,
    pub(crate) received: Mutex<Vec<String>>,
    behave: Behave,
}

pub(crate) struct Running {
    pub(crate) mock: Arc<Mock>,
    server: JoinHandle<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl Mock {
    pub(crate) async fn start(
        behave: impl Fn(&Received, usize, &Mock) -> Option<Response> + Send + Sync + 'static,
    ) -> Running {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (content, received) = (Mutex::default(), Mutex::default());
        let mock = Arc::new(Mock { address, content, received, behave: Box::new(behave) });
        let served = mock.clone();
        let app =
            Router::new().fallback(move |request: Request| async move { served.answer(&request) });
        let server = tokio::spawn(async move { axum::serve(listener, app).await.unwrap() });
        Running { mock, server }
    }

    fn answer(&self, request: &Request) -> Response {
        let path = request.uri().to_string();
        let received = Received { path: path.clone(), headers: request.headers().clone() };
        let number = {
            let mut all = self.received.lock().unwrap();
            all.push(format!("{} {path}", request.method()));
            all.iter().filter(|other| other.ends_with(&path)).count()
        };
        if let Some(response) = (self.behave)(&received, number, self) {
            return response;
        }
        self.plain(&received, request.method() == Method::HEAD)
    }

    /// The answer of a healthy registry.
    pub(crate) fn plain(&self, received: &Received, head: bool) -> Response {
        let content = self.content.lock().unwrap();
        let Some((kind, bytes)) = content.get(&received.path) else {
            return refusal(StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN", "manifest unknown");
        };
        let headers = [
            (header::CONTENT_TYPE.as_str(), kind.clone()),
            ("docker-content-digest", digest(bytes)),
        ];
        let range = received.headers.get(header::RANGE).and_then(|r| r.to_str().ok());
        if let Some(start) =
            range.and_then(|r| r.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok())
        {
            let start: usize = start;
            let range = format!("bytes {start}-{}/{}", bytes.len() - 1, bytes.len());
            let range = [(header::CONTENT_RANGE, range)];
            return (StatusCode::PARTIAL_CONTENT, headers, range, bytes[start..].to_vec())
                .into_response();
        }
        (headers, if head { Vec::new() } else { bytes.clone() }).into_response()
    }

    /// Stores an image and returns the digest of its manifest.
    pub(crate) fn image(&self, name: &str, architecture: &str, tars: &[Vec<u8>]) -> String {
        let (repository, tag) = name.split_once(':').unwrap();
        let mut content = self.content.lock().unwrap();
        let mut blob = |bytes: Vec<u8>, kind: &str| -> Value {
            let (digest, size) = (digest(&bytes), bytes.len());
            content.insert(format!("/v2/{repository}/blobs/{digest}"), (String::new(), bytes));
            json!({ "mediaType": kind, "digest": digest, "size": size })
        };
        let config =
            blob(config(architecture, tars), "application/vnd.docker.container.image.v1+json");
        let layer = "application/vnd.docker.image.rootfs.diff.tar.gzip";
        let layers: Vec<Value> = tars.iter().map(|tar| blob(gzip(tar), layer)).collect();
        let kind = "application/vnd.docker.distribution.manifest.v2+json";
        let manifest =
            json!({ "schemaVersion": 2, "mediaType": kind, "config": config, "layers": layers });
        drop(content);
        self.manifest(repository, tag, kind, &manifest)
    }

    pub(crate) fn manifest(
        &self,
        repository: &str,
        tag: &str,
        kind: &str,
        manifest: &Value,
    ) -> String {
        let bytes = manifest.to_string().into_bytes();
        let digest = digest(&bytes);
        let mut content = self.content.lock().unwrap();
        for by in [tag, &digest] {
            let path = format!("/v2/{repository}/manifests/{by}");
            content.insert(path, (kind.to_owned(), bytes.clone()));
        }
        digest
    }

    pub(crate) fn count(&self, part: &str) -> usize {
        self.received.lock().unwrap().iter().filter(|line| line.contains(part)).count()
    }
}

pub(crate) fn refusal(status: StatusCode, code: &str, message: &str) -> Response {
    let body = json!({ "errors": [{ "code": code, "message": message }] }).to_string();
    (status, [(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// An answer that breaks off before its stated length.
pub(crate) fn broken(
    status: StatusCode,
    range: Option<String>,
    bytes: &[u8],
    after: usize,
) -> Response {
    let part = Bytes::copy_from_slice(&bytes[..after]);
    let chunks = stream::iter([Ok(part), Err(io::Error::other("connection lost"))]);
    let mut response = (status, Body::from_stream(chunks)).into_response();
    response.headers_mut().insert(header::CONTENT_LENGTH, bytes.len().into());
    if let Some(range) = range {
        response.headers_mut().insert(header::CONTENT_RANGE, range.parse().unwrap());
    }
    response
}
