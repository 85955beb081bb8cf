//! The tasks' way to the cluster: records, secrets and the clock.
use crate::{
    Cluster, Record, Writes,
    needs::Need,
    records::{Managed, Stored},
};
pub(crate) use shoal_common::programs::unquoted;
use std::{sync::Arc, time::Duration};
use tokio::sync::{Mutex, MutexGuard};
use zeroize::Zeroizing;

/// The pause before a write is tried again.
const WRITE_PAUSE: Duration = Duration::from_secs(1);

pub(crate) fn now() -> i64 {
    time::OffsetDateTime::now_utc().unix_timestamp()
}

pub(crate) struct Store {
    pub(crate) cluster: Arc<dyn Cluster>,
    /// Held from reading a record to writing it.
    writing: Mutex<()>,
    /// Held while an account is looked for and made, so that orders share one.
    pub(crate) registering: Mutex<()>,
}

impl Store {
    pub(crate) fn new(cluster: Arc<dyn Cluster>) -> Self {
        Self { cluster, writing: Mutex::default(), registering: Mutex::default() }
    }

    pub(crate) fn get(&self, key: &str) -> Option<Stored> {
        Stored::read(&self.cluster.record(key)?)
    }

    pub(crate) fn managed(&self, key: &str) -> Option<Managed> {
        match self.get(key)? {
            Stored::Managed(managed) => Some(*managed),
            _ => None,
        }
    }

    /// Begins writes that reach the cluster together. No other write begins meanwhile.
    pub(crate) async fn batch(&self) -> Batch<'_> {
        Batch { _writing: self.writing.lock().await, store: self, writes: Writes::new() }
    }

    pub(crate) async fn put(&self, key: &str, stored: Option<&Stored>) {
        let mut batch = self.batch().await;
        batch.put(key, stored);
        batch.write().await;
    }

    pub(crate) async fn change(&self, key: &str, change: impl FnOnce(&mut Managed)) {
        let mut batch = self.batch().await;
        batch.change(key, change);
        batch.write().await;
    }

    pub(crate) async fn change_for(&self, need: &Need, change: impl FnOnce(&mut Managed)) {
        let mut batch = self.batch().await;
        batch.change_for(need, change);
        batch.write().await;
    }

    pub(crate) fn secret(&self, name: &str) -> Result<Zeroizing<String>, String> {
        text_of(name, self.cluster.secret(name))
    }

    pub(crate) fn secret_key(&self, name: &str) -> Result<Zeroizing<Vec<u8>>, String> {
        key_of(name, &self.secret(name)?)
    }
}

/// Each write makes all proxies take a new set of certificates, so many records share one.
pub(crate) struct Batch<'a> {
    store: &'a Store,
    writes: Writes,
    _writing: MutexGuard<'a, ()>,
}

impl Batch<'_> {
    pub(crate) fn put(&mut self, key: &str, stored: Option<&Stored>) {
        self.writes.insert(key.to_owned(), stored.map(Stored::write));
    }

    /// Changes a record if it exists, and writes it if it differs then.
    pub(crate) fn change(&mut self, key: &str, change: impl FnOnce(&mut Managed)) {
        self.update(key, None, change);
    }

    /// Changes the record of a need, which it makes if there is none.
    pub(crate) fn change_for(&mut self, need: &Need, change: impl FnOnce(&mut Managed)) {
        let (resolver, names) = (need.resolver.clone(), need.names.clone());
        let new = Managed { resolver, names, ..Managed::default() };
        self.update(&need.key, Some(new), change);
    }

    fn update(&mut self, key: &str, new: Option<Managed>, change: impl FnOnce(&mut Managed)) {
        let before = match self.writes.get(key) {
            Some(own) => own.as_ref().and_then(|own| Stored::read(own)?.managed().cloned()),
            None => self.store.managed(key),
        };
        let Some(mut record) = before.clone().or(new) else { return };
        change(&mut record);
        if before.as_ref() != Some(&record) {
            self.put(key, Some(&Stored::Managed(Box::new(record))));
        }
    }

    /// Tries until it works, since giving up would lose an order. If the leadership is lost, the
    /// caller is dropped.
    pub(crate) async fn write(self) {
        let Some(key) = self.writes.keys().next() else { return };
        let mut has_warned = false;
        while let Err(error) = self.store.cluster.put(&self.writes).await {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%key, %error, "cannot store a record of the certificates");
            }
            tokio::time::sleep(WRITE_PAUSE).await;
        }
    }
}

/// The text of a secret, without what editors and `echo` put around it.
pub(crate) fn text_of(name: &str, content: Option<Record>) -> Result<Zeroizing<String>, String> {
    let bytes = content.ok_or_else(|| format!("there is no secret {name}"))?;
    let text = str::from_utf8(&bytes).map_err(|_| format!("secret {name} is not UTF-8"))?;
    Ok(Zeroizing::new(text.trim_start_matches('\u{feff}').trim().to_owned()))
}

/// The key that a secret has in base64, of either alphabet.
pub(crate) fn key_of(name: &str, text: &str) -> Result<Zeroizing<Vec<u8>>, String> {
    use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
    let mut plain = Zeroizing::new(Vec::with_capacity(text.len()));
    plain.extend(unquoted(text).bytes().filter_map(|byte| match byte {
        b'-' => Some(b'+'),
        b'_' => Some(b'/'),
        b'=' | b' ' | b'\r' | b'\n' => None,
        other => Some(other),
    }));
    let key = BASE64_STANDARD_NO_PAD.decode(&*plain).ok().filter(|key| !key.is_empty());
    key.map(Zeroizing::new).ok_or_else(|| format!("secret {name} is not a key in base64"))
}
