//! The data format of the state, and the migration between 6 and 7.
//!
//! Format 6 has no records, and keeps three kinds as hidden secrets. A migration is one small change,
//! by which each manager converts its own state. So it is atomic, however many objects there are.
//! This release never proposes the return to format 6, but applies it: a stored log may contain one, and
//! a 0.7.0 leader can still propose one.

use super::{ApplyError, Change, Object, ObjectKind, Record, State};
use crate::{Content, Dependency, DependencyKind, Meta};
use std::{collections::BTreeMap, fmt, sync::Arc};

/// Id of the record that exists from format 7 on, and has the format's number.
const FORMAT: &str = "store/format";

/// The kinds that format 6 has, with the names of their secrets. The key follows a final slash.
const AS_SECRETS: [(&str, &str); 3] = [
    ("http-settings", "shoal/http"),
    ("http-certificates", "shoal/http/"),
    ("http-containers", "shoal/containers/"),
];

/// The formats that a state can have. Older stored states are read as format 6.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DataFormat {
    /// It has no records.
    V6 = 6,
    /// It has records.
    V7 = 7,
}

impl DataFormat {
    /// The newest one.
    pub const NEWEST: DataFormat = DataFormat::V7;
}

impl From<DataFormat> for u32 {
    fn from(format: DataFormat) -> u32 {
        format as u32
    }
}

impl fmt::Display for DataFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", u32::from(*self))
    }
}

impl State {
    /// Its format.
    pub fn format(&self) -> DataFormat {
        if self.records.contains_key(FORMAT) { DataFormat::V7 } else { DataFormat::V6 }
    }

    /// The change that gives it a format. It must be alone in its transaction.
    pub fn migration(&self, to: DataFormat) -> Change {
        match to {
            DataFormat::V6 => Change::Delete(ObjectKind::Record, FORMAT.to_owned()),
            DataFormat::V7 => Change::Put(Object::Record(Arc::new(Record {
                id: FORMAT.to_owned(),
                meta: self.records.get(FORMAT).map(|present| present.meta).unwrap_or_default(),
                content: to.to_string().into_bytes().into(),
            }))),
        }
    }

    /// Whether format 6 can keep all its records.
    fn fits_format_6(&self) -> bool {
        self.records.keys().all(|id| id == FORMAT || secret_name(id).is_some())
    }

    /// Refuses a change that was made for the other format, and a return that would lose records.
    pub(super) fn check_format(&self, change: &Change) -> Result<(), ApplyError> {
        let has_records = || self.format() == DataFormat::V7;
        let (kind, id, fits) = match change {
            Change::Put(Object::Secret(one)) => {
                (ObjectKind::Secret, &one.id, kind_and_key(&one.name).is_none() || !has_records())
            }
            Change::Put(Object::Record(one)) => {
                (ObjectKind::Record, &one.id, one.id == FORMAT || has_records())
            }
            Change::Delete(ObjectKind::Record, id) if id == FORMAT => {
                (ObjectKind::Record, id, self.fits_format_6())
            }
            Change::Delete(ObjectKind::Record, id) => (ObjectKind::Record, id, has_records()),
            _ => return Ok(()),
        };
        if fits { Ok(()) } else { Err(ApplyError::OutOfSequence { kind, id: id.clone() }) }
    }

    pub(super) fn put_record(&mut self, record: Arc<Record>, index: u64) {
        if record.id == FORMAT {
            self.secrets_to_records(index);
        }
        self.call_graph.update_record(self.records.get(&record.id).map(Arc::as_ref), Some(&record));
        self.records.insert(record.id.clone(), record);
    }

    pub(super) fn delete_record(&mut self, id: &str, index: u64) {
        self.call_graph.update_record(self.records.remove(id).as_deref(), None);
        if id == FORMAT {
            self.records_to_secrets(index);
        }
    }

    fn secrets_to_records(&mut self, index: u64) {
        for secret in Vec::from_iter(self.secrets.values().cloned()) {
            let Some((kind, key)) = kind_and_key(&secret.name) else { continue };
            let (id, meta) = (format!("{kind}/{key}"), Meta { version: index, ..secret.meta });
            self.journal.touch(index, ObjectKind::Secret, &secret.id);
            self.journal.touch(index, ObjectKind::Record, &id);
            self.delete_dependency(DependencyKind::Secret, &secret.id);
            let content = secret.content.clone();
            self.records.insert(id.clone(), Arc::new(Record { id, meta, content }));
        }
    }

    fn records_to_secrets(&mut self, index: u64) {
        for (id, record) in std::mem::take(&mut self.records) {
            let Some(name) = secret_name(&id) else { continue };
            let mut secret = self.hidden_secret(name, record.content.clone());
            secret.meta = Meta { version: index, ..record.meta };
            self.journal.touch(index, ObjectKind::Record, &id);
            self.journal.touch(index, ObjectKind::Secret, &secret.id);
            self.put_dependency(DependencyKind::Secret, Arc::new(secret));
        }
    }

    /// A new one has its name as its id, since all managers must choose the same in a migration.
    pub(super) fn hidden_secret(&self, name: String, content: Content) -> Dependency {
        let present = self.dependency_named(DependencyKind::Secret, &name);
        Dependency {
            id: present.map_or(&name, |present| &present.id).clone(),
            meta: present.map(|present| present.meta).unwrap_or_default(),
            name,
            labels: BTreeMap::new(),
            content,
            templating: None,
        }
    }
}

/// The record that a secret of this name stands for in format 6.
pub(super) fn kind_and_key(name: &str) -> Option<(&'static str, &str)> {
    AS_SECRETS.into_iter().find_map(|(kind, start)| {
        let key = name.strip_prefix(start)?;
        (key.is_empty() || start.ends_with('/')).then_some((kind, key))
    })
}

/// The name of the secret that stands for a record in format 6.
pub(super) fn secret_name(id: &str) -> Option<String> {
    let (kind, key) = id.split_once('/')?;
    let (_, start) = AS_SECRETS.into_iter().find(|(known, _)| *known == kind)?;
    (key.is_empty() || start.ends_with('/')).then(|| format!("{start}{key}"))
}
