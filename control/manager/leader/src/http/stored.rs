//! The kinds of records that the proxy has in the store.
use shoal_model::{Change, Dependency, HTTP_SETTINGS, RecordError, RecordKind, State};
use shoal_proxy_certificates::{Record, Writes};
use shoal_routes::{Container, Settings};

/// One record with the key [`ONLY`], which exists while the proxy is on.
pub(super) const SETTINGS: RecordKind<Settings> = RecordKind::new(HTTP_SETTINGS);
pub(super) const ONLY: &str = "";
/// Accounts, certificates and the own CA, with the keys and contents of `shoal-proxy-certificates`.
pub(super) const CERTIFICATES: RecordKind = RecordKind::new("http-certificates");
/// What nodes report of their single containers, by the nodes' ids.
pub(super) const CONTAINERS: RecordKind<Vec<Container>> = RecordKind::new("http-containers");

/// `None`: the proxy is off.
pub(super) fn settings(state: &State) -> Option<Settings> {
    SETTINGS
        .get(state, ONLY)
        .inspect_err(|error| tracing::error!(%error, "cannot read the HTTP proxy's settings"))
        .ok()?
}

/// The changes that write or remove records of certificates.
pub(super) fn put_certificates(state: &State, writes: &Writes) -> Result<Vec<Change>, RecordError> {
    let mut changes = Vec::new();
    for (key, record) in writes {
        changes.extend(match record {
            Some(record) => CERTIFICATES.put_bytes(state, key, record)?,
            None => CERTIFICATES.remove(state, key),
        });
    }
    Ok(changes)
}

pub(super) fn content(secret: &Dependency) -> Record {
    secret.content.bytes().to_vec().into()
}
