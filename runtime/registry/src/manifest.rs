//! Manifests: which one a name refers to, and which layers it has.

use reqwest::{Method, Response, header};
use sha2::{Digest as _, Sha256};
use shoal_images::Reference;

use crate::documents::{
    DOCKER_CONFIG, DOCKER_INDEX, DOCKER_MANIFEST, Descriptor, ImageManifest, IndexEntry, Manifest,
    OCI_CONFIG, OCI_INDEX, OCI_MANIFEST,
};
use crate::error::RegistryError;
use crate::platform::{Platform, of_entry};
use crate::session::Session;

/// Maximum size of a manifest or configuration, bytes: Docker's limit.
const MAX_METADATA: usize = 4 << 20;
/// Media types of an image's configuration, as in Docker. Early registries and clients wrote one of
/// the last four, and their images are still in use.
const CONFIG_TYPES: [&str; 6] =
    [OCI_CONFIG, DOCKER_CONFIG, "application/octet-stream", "application/json", "text/html", ""];
/// Maximum nesting of indexes.
const MAX_DEPTH: usize = 3;
/// Maximum number of layers of an image, as in the store.
const MAX_LAYERS: usize = 127;
/// Maximum number of pages in which a registry may list a repository's tags, and of tags.
const MAX_PAGES: usize = 1_000;
const MAX_TAGS: usize = 10_000;

/// What a registry knows about an image, without its layers.
#[derive(Clone, Debug)]
pub struct Distribution {
    /// Media type of the manifest or index that the name refers to.
    pub media_type: String,
    /// Its digest `sha256:…`, by which the image can be pinned.
    pub digest: String,
    /// Its size in bytes.
    pub size: u64,
    /// The platforms that the image is available for.
    pub platforms: Vec<Platform>,
}

/// An image whose layers can be fetched.
#[derive(Debug)]
pub(crate) struct Found {
    /// Digest of the index or manifest that the name refers to.
    pub(crate) digest: String,
    pub(crate) config_json: Vec<u8>,
    /// Texts of the indexes and the manifest that lead from the digest to the configuration, in
    /// this order.
    pub(crate) manifests: Vec<String>,
    /// Bottom first, each with the digest of its uncompressed tar.
    pub(crate) layers: Vec<(Descriptor, String)>,
}

struct Fetched {
    digest: String,
    media_type: String,
    size: u64,
    manifest: Manifest,
    text: String,
}

/// `sha256:…` of some bytes.
pub(crate) fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// Whether this is `sha256:` with 64 hex digits.
fn is_digest(text: &str) -> bool {
    let is_hex = |hex: &str| hex.len() == 64 && hex.bytes().all(|b| b.is_ascii_hexdigit());
    text.strip_prefix("sha256:").is_some_and(is_hex)
}

/// The part of a name that is requested: its digest if it has one.
fn by(image: &Reference) -> &str {
    image.digest.as_deref().or(image.tag.as_deref()).unwrap_or("latest")
}

/// The digest that a tag refers to now, if the registry sends it without the manifest.
pub(crate) async fn digest(
    session: &Session,
    image: &Reference,
) -> Result<Option<String>, RegistryError> {
    let what = format!("manifests/{}", by(image));
    let answer = session.ask(Method::HEAD, &what, &accepted()).await?;
    let digest = answer.headers().get("Docker-Content-Digest").and_then(|v| v.to_str().ok());
    Ok(digest.map(str::to_owned))
}

/// All tags of the repository.
pub(crate) async fn tags(session: &Session) -> Result<Vec<String>, RegistryError> {
    const LIST: &str = "tags/list";
    let (mut tags, mut what) = (Vec::new(), LIST.to_owned());
    for _ in 0..MAX_PAGES {
        let answer = session.ask(Method::GET, &what, &header::HeaderMap::new()).await?;
        let next = next_page(answer.headers());
        let bytes = body(session, answer, LIST).await?;
        let page: serde_json::Value = serde_json::from_slice(&bytes)
            .map_err(|e| wrong(session, LIST, format!("not valid: {e}")))?;
        let page = page["tags"].as_array().into_iter().flatten();
        tags.extend(page.filter_map(|tag| tag.as_str()).map(str::to_owned));
        match next {
            Some(query) if tags.len() <= MAX_TAGS => what = format!("{LIST}?{query}"),
            None if tags.len() <= MAX_TAGS => return Ok(tags),
            _ => break,
        }
    }
    let reason = format!("more than {MAX_TAGS} tags, or {MAX_PAGES} pages: pull them one by one");
    Err(wrong(session, LIST, reason))
}

/// The query for the next page: `Link: </v2/web/tags/list?last=1>; rel="next"`.
fn next_page(headers: &header::HeaderMap) -> Option<String> {
    let link = headers.get(header::LINK)?.to_str().ok()?;
    let (url, rest) = link.trim().strip_prefix('<')?.split_once('>')?;
    let (_, query) = url.split_once('?')?;
    rest.contains("next").then(|| query.to_owned())
}

/// Finds the image that runs on `platform`, or else on this host.
pub(crate) async fn find(
    session: &Session,
    image: &Reference,
    platform: Option<&Platform>,
) -> Result<Found, RegistryError> {
    let host = Platform::host();
    let wanted = platform.unwrap_or(&host);
    let mut fetched = fetch(session, by(image)).await?;
    let digest = fetched.digest.clone();
    let mut manifests = Vec::new();
    for _ in 0..MAX_DEPTH {
        manifests.push(fetched.text);
        let index = match fetched.manifest {
            Manifest::Image(manifest) => {
                let found = complete(session, manifest, digest).await?;
                let found = Found { manifests, ..found };
                return match platform {
                    // Without a requested platform, an image for a single platform is used as it
                    // is, as in Docker.
                    None => Ok(found),
                    Some(wanted) => check(image, wanted, found),
                };
            }
            Manifest::Index { manifests } => manifests,
        };
        let chosen = wanted.choose(&index).ok_or_else(|| no_platform(image, wanted, &index))?;
        // `fetch` would take anything else for a tag, whose content cannot be verified.
        if !is_digest(&chosen.digest) {
            let name = chosen.digest.escape_debug();
            let reason =
                format!("it refers to a manifest by \"{name}\", which is not a sha256 digest");
            return Err(wrong(session, &fetched.digest, reason));
        }
        fetched = fetch(session, &chosen.digest).await?;
    }
    Err(wrong(session, &digest, format!("indexes nested deeper than {MAX_DEPTH}")))
}

/// The manifest or index that a name refers to, and its platforms.
pub(crate) async fn inspect(
    session: &Session,
    image: &Reference,
) -> Result<Distribution, RegistryError> {
    let Fetched { digest, media_type, size, manifest, .. } = fetch(session, by(image)).await?;
    let platforms = match manifest {
        Manifest::Index { manifests } => manifests.iter().filter_map(of_entry).collect(),
        Manifest::Image(manifest) => {
            let config = small_blob(session, &manifest.config).await?;
            vec![Platform::of_image(&serde_json::from_slice(&config).unwrap_or_default())]
        }
    };
    Ok(Distribution { media_type, digest, size, platforms })
}

fn check(image: &Reference, wanted: &Platform, found: Found) -> Result<Found, RegistryError> {
    let is = Platform::of_image(&serde_json::from_slice(&found.config_json).unwrap_or_default());
    if wanted.takes(&is) {
        return Ok(found);
    }
    let (image, wanted) = (image.familiar(), wanted.to_string());
    Err(RegistryError::Platform { image, wanted, found: is.to_string() })
}

fn no_platform(image: &Reference, wanted: &Platform, index: &[IndexEntry]) -> RegistryError {
    let found: Vec<String> =
        index.iter().filter_map(of_entry).map(|platform| platform.to_string()).collect();
    let found = if found.is_empty() { "none".to_owned() } else { found.join(", ") };
    RegistryError::Platform { image: image.familiar(), wanted: wanted.to_string(), found }
}

async fn fetch(session: &Session, by: &str) -> Result<Fetched, RegistryError> {
    let answer = session.ask(Method::GET, &format!("manifests/{by}"), &accepted()).await?;
    let kind = answer.headers().get(header::CONTENT_TYPE).and_then(|v| v.to_str().ok());
    let kind = kind.unwrap_or_default().split(';').next().unwrap_or_default().to_owned();
    let bytes = body(session, answer, by).await?;
    let digest = digest_of(&bytes);
    if is_digest(by) && by != digest {
        let reason =
            format!("its content has digest {digest}, expected {by}: do not trust this copy");
        return Err(wrong(session, by, reason));
    }
    let value: serde_json::Value = serde_json::from_slice(&bytes)
        .map_err(|e| wrong(session, &digest, format!("not valid: {e}")))?;
    if value["schemaVersion"] == 1 {
        let reason = "it has the format of 2014 (schema version 1), which Docker does not support any more \
                      either: push the image again with a newer client";
        return Err(wrong(session, &digest, reason.to_owned()));
    }
    let manifest = serde_json::from_value(value.clone())
        .map_err(|_| wrong(session, &digest, "it is neither an image nor an index".to_owned()))?;
    let media_type = value["mediaType"].as_str().map_or(kind, str::to_owned);
    // The bytes were parsed as JSON, so they are text.
    let (size, text) = (bytes.len() as u64, String::from_utf8_lossy(&bytes).into_owned());
    Ok(Fetched { digest, media_type, size, manifest, text })
}

async fn complete(
    session: &Session,
    manifest: ImageManifest,
    digest: String,
) -> Result<Found, RegistryError> {
    let kind = manifest.config.media_type.as_str();
    if !CONFIG_TYPES.contains(&kind) {
        let reason = format!("it is not a container image, but {kind}");
        return Err(wrong(session, &digest, reason));
    }
    let config_json = small_blob(session, &manifest.config).await?;
    let config: serde_json::Value = serde_json::from_slice(&config_json)
        .map_err(|e| wrong(session, &manifest.config.digest, format!("not valid: {e}")))?;
    let diff_ids: Vec<String> = config["rootfs"]["diff_ids"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|id| id.as_str().unwrap_or_default().to_owned())
        .collect();
    if diff_ids.len() != manifest.layers.len() || diff_ids.len() > MAX_LAYERS {
        let (ids, layers) = (diff_ids.len(), manifest.layers.len());
        let reason = format!(
            "{ids} diff_ids and {layers} layers; expected equal numbers, at most {MAX_LAYERS}"
        );
        return Err(wrong(session, &digest, reason));
    }
    let layers = manifest.layers.into_iter().zip(diff_ids).collect();
    Ok(Found { digest, config_json, manifests: Vec::new(), layers })
}

async fn small_blob(session: &Session, descriptor: &Descriptor) -> Result<Vec<u8>, RegistryError> {
    let digest = &descriptor.digest;
    let what = format!("blobs/{digest}");
    let answer = session.ask(Method::GET, &what, &header::HeaderMap::new()).await?;
    let bytes = body(session, answer, digest).await?;
    match digest_of(&bytes) {
        got if got == *digest => Ok(bytes),
        got => {
            let reason = format!("its content has digest {got}: do not trust this copy");
            Err(wrong(session, digest, reason))
        }
    }
}

/// Reads an answer of at most [`MAX_METADATA`] bytes. `what` names it in errors.
pub(crate) async fn body(
    session: &Session,
    mut answer: Response,
    what: &str,
) -> Result<Vec<u8>, RegistryError> {
    let mut bytes = Vec::new();
    while let Some(chunk) = answer.chunk().await.map_err(|e| session.failed(&e))? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > MAX_METADATA {
            return Err(wrong(session, what, format!("longer than {MAX_METADATA} bytes")));
        }
    }
    Ok(bytes)
}

fn wrong(session: &Session, what: &str, reason: String) -> RegistryError {
    let registry = session.endpoint.registry.clone();
    RegistryError::Content { registry, what: what.to_owned(), reason }
}

fn accepted() -> header::HeaderMap {
    let types = [OCI_INDEX, DOCKER_INDEX, OCI_MANIFEST, DOCKER_MANIFEST];
    let types = types.map(header::HeaderValue::from_static);
    types.into_iter().map(|value| (header::ACCEPT, value)).collect()
}
