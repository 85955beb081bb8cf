//! Changes of what is published. Their cost does not depend on what stays as it is. Pure.
use super::Published;
use shoal_proxy_certificates::Record;
use shoal_routes::Entry;
use std::{collections::BTreeMap, sync::Arc};

/// Key of the entry with settings and routes. The keys of other entries have a number.
const ROUTES: &str = "routes";
/// Key of the default certificate's entry.
const DEFAULT: &str = "0/default";

/// By their keys. `None` removes one.
type Changed = BTreeMap<String, Option<Arc<Record>>>;

/// What was read, and is not published yet.
#[derive(Default)]
pub(super) struct News {
    records: Changed,
    entries: Changed,
}

impl News {
    pub(super) fn record(&mut self, key: &str, content: Option<&[u8]>) {
        self.records.insert(key.to_owned(), content.map(|bytes| Arc::new(bytes.to_vec().into())));
    }

    pub(super) fn routes(&mut self, json: Option<Arc<Record>>) {
        self.entries.insert(ROUTES.to_owned(), json);
    }

    pub(super) fn default_certificate(&mut self, entry: Option<Entry>) {
        self.entries.insert(DEFAULT.to_owned(), entry.as_ref().map(json));
    }

    /// Gives the next version to the entries that differ.
    pub(super) fn apply(self, published: &mut Published) {
        let News { records, mut entries } = self;
        for (key, record) in records {
            let keys = (0_usize..).map(|index| format!("{index}/{key}"));
            let before = keys.clone().take_while(|key| published.entries.contains_key(key));
            entries.extend(before.map(|key| (key, None)));
            let now = record.iter().flat_map(|record| shoal_proxy_certificates::entries(record));
            entries.extend(keys.zip(now.map(|entry| Some(json(&entry)))));
            set(&mut published.records, key, record);
        }
        let version = published.version + 1;
        for (key, entry) in entries {
            if published.entries.get(&key).map(|(_, known)| known) != entry.as_ref() {
                set(&mut published.entries, key, entry.map(|entry| (version, entry)));
                published.version = version;
            }
        }
    }
}

/// The map is copied only if a reader has it at this moment.
fn set<T: Clone>(map: &mut Arc<BTreeMap<String, T>>, key: String, value: Option<T>) {
    match value {
        Some(value) => Arc::make_mut(map).insert(key, value),
        None => Arc::make_mut(map).remove(&key),
    };
}

pub(super) fn json(entry: &Entry) -> Arc<Record> {
    Arc::new(
        serde_json::to_vec(entry).expect("an entry has text keys and plain values only").into(),
    )
}
