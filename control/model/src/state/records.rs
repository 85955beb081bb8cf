//! Records: objects of further kinds, which the state keeps without reading them.
//!
//! A feature declares a [`RecordKind`] beside its own code. Managers that do not know the kind keep
//! its records all the same, in the log, in snapshots and in backups.

use super::{Change, DataFormat, Object, ObjectKind, State, format};
use crate::{Content, DependencyKind, MAX_SECRET_SIZE, Meta};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{io, marker::PhantomData, sync::Arc};

/// The content of a record must be smaller, bytes.
pub const MAX_RECORD_SIZE: usize = MAX_SECRET_SIZE;

/// One object of a [`RecordKind`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// `KIND/KEY`.
    pub id: String,
    /// Version and times.
    pub meta: Meta,
    /// Treated as that of a secret, whatever the kind.
    pub content: Content,
}

/// Why a record cannot be read or written. Each has its id, and nothing of its content.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    /// No leader has migrated the state yet.
    #[error("{0} needs data format 7: upgrade the leader")]
    EarlierFormat(String),
    /// See [`MAX_RECORD_SIZE`].
    #[error("{0} must be under {MAX_RECORD_SIZE} bytes")]
    TooLarge(String),
    /// Content and type do not fit.
    #[error("{0} is not the JSON that this version expects")]
    Json(String),
}

/// A kind of records, whose contents are the JSON of `T`, or bytes that its user encodes.
pub struct RecordKind<T: ?Sized = [u8]> {
    name: &'static str,
    value: PhantomData<fn(&T)>,
}

impl<T: ?Sized> RecordKind<T> {
    /// The name is stored, so it never changes. It has no slash.
    pub const fn new(name: &'static str) -> RecordKind<T> {
        RecordKind { name, value: PhantomData }
    }

    fn id(&self, key: &str) -> String {
        format!("{}/{key}", self.name)
    }

    pub(crate) fn key<'a>(&self, id: &'a str) -> Option<&'a str> {
        id.strip_prefix(self.name)?.strip_prefix('/')
    }

    fn key_of_secret<'a>(&self, name: &'a str) -> Option<&'a str> {
        format::kind_and_key(name).filter(|(kind, _)| *kind == self.name).map(|(_, key)| key)
    }

    /// The content of one record.
    pub fn bytes<'a>(&self, state: &'a State, key: &str) -> Option<&'a [u8]> {
        let id = self.id(key);
        Some(match state.format() {
            DataFormat::V7 => state.records.get(&id)?.content.bytes(),
            DataFormat::V6 => {
                let name = format::secret_name(&id)?;
                state.dependency_named(DependencyKind::Secret, &name)?.content.bytes()
            }
        })
    }

    /// Keys and contents of all records, in the order of the keys.
    pub fn all<'a>(&self, state: &'a State) -> Vec<(&'a str, &'a [u8])> {
        if state.format() == DataFormat::V7 {
            let from = state.records.range(self.id("")..);
            return from
                .map_while(|(id, one)| Some((self.key(id)?, one.content.bytes())))
                .collect();
        }
        let secrets = state.secrets.values();
        let mut all: Vec<_> = secrets
            .filter_map(|s| Some((self.key_of_secret(&s.name)?, s.content.bytes())))
            .collect();
        all.sort_unstable_by_key(|(key, _)| *key);
        all
    }

    /// The key of an object that [`State::touched_since`] names, if it is known to be of this kind. In
    /// format 6 a removed secret may have been one, too.
    pub fn touched<'a>(&self, state: &'a State, kind: ObjectKind, id: &'a str) -> Option<&'a str> {
        match kind {
            ObjectKind::Record => self.key(id),
            ObjectKind::Secret => self.key_of_secret(&state.secrets.get(id)?.name),
            _ => None,
        }
    }

    /// The changes that write a record; none if it has this content. They are refused as out of
    /// sequence if the record or the format changes meanwhile.
    pub fn put_bytes(
        &self,
        state: &State,
        key: &str,
        content: &[u8],
    ) -> Result<Vec<Change>, RecordError> {
        let id = self.id(key);
        if content.len() >= MAX_RECORD_SIZE {
            return Err(RecordError::TooLarge(id));
        }
        if self.bytes(state, key) == Some(content) {
            return Ok(Vec::new());
        }
        let content = Content::from(content.to_vec());
        let object = match state.format() {
            DataFormat::V7 => {
                let meta = state.records.get(&id).map(|present| present.meta).unwrap_or_default();
                Object::Record(Arc::new(Record { id, meta, content }))
            }
            DataFormat::V6 => {
                let name = format::secret_name(&id).ok_or(RecordError::EarlierFormat(id))?;
                Object::Secret(Arc::new(state.hidden_secret(name, content)))
            }
        };
        Ok(vec![Change::Put(object)])
    }

    /// The changes that remove a record; none if it does not exist.
    pub fn remove(&self, state: &State, key: &str) -> Vec<Change> {
        let id = self.id(key);
        if state.records.contains_key(&id) {
            return vec![Change::Delete(ObjectKind::Record, id)];
        }
        let name = format::secret_name(&id);
        let secret = name.and_then(|name| state.dependency_named(DependencyKind::Secret, &name));
        let Some(id) = secret.map(|secret| secret.id.clone()) else { return Vec::new() };
        // If the secret becomes a record meanwhile, the removal alone would succeed without effect.
        let unchanged = Change::Put(Object::Secret(Arc::clone(&state.secrets[&id])));
        vec![unchanged, Change::Delete(ObjectKind::Secret, id)]
    }
}

impl<T: Serialize + DeserializeOwned> RecordKind<T> {
    /// The value of one record.
    pub fn get(&self, state: &State, key: &str) -> Result<Option<T>, RecordError> {
        // The parser's own message might quote the content.
        let read = self.bytes(state, key).map(serde_json::from_slice);
        read.transpose().map_err(|_| RecordError::Json(self.id(key)))
    }

    /// Keys and values of all records that this version can read, in the order of the keys.
    pub fn entries<'a>(&self, state: &'a State) -> Vec<(&'a str, T)> {
        let read = |(key, json)| Some((key, serde_json::from_slice(json).ok()?));
        self.all(state).into_iter().filter_map(read).collect()
    }

    /// The same without the keys.
    pub fn values(&self, state: &State) -> Vec<T> {
        self.entries(state).into_iter().map(|(_, value)| value).collect()
    }

    /// As [`RecordKind::put_bytes`], with a value.
    pub fn put(&self, state: &State, key: &str, value: &T) -> Result<Vec<Change>, RecordError> {
        let json = to_json(value).map_err(|_| RecordError::Json(self.id(key)))?;
        self.put_bytes(state, key, json.bytes())
    }
}

/// Measures first, since a buffer that grows leaves copies of its content behind.
fn to_json(value: &impl Serialize) -> serde_json::Result<Content> {
    let mut length = Length(0);
    serde_json::to_writer(&mut length, value)?;
    let mut json = Vec::with_capacity(length.0);
    serde_json::to_writer(&mut json, value)?;
    Ok(json.into())
}

struct Length(usize);

impl io::Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
