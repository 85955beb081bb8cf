//! Sessions and builds by their users and ids.
//!
//! A client makes its calls at the same time, so one may name an id before another has introduced it.

use crate::Error;
use std::{collections::BTreeMap, time::Duration};
use tokio::{sync::watch, time::timeout};

/// Time for which a call waits for an id to appear.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// Maximum length of an id, bytes. Those of buildx have 25.
const MAX_ID: usize = 256;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    owner: String,
    id: String,
}

/// Clones share the values.
#[derive(Clone)]
pub(crate) struct Registry<T> {
    kind: &'static str,
    limit: usize,
    values: watch::Sender<BTreeMap<Key, T>>,
}

/// Removes its value when it is dropped.
pub(crate) struct Registration<T> {
    key: Key,
    values: watch::Sender<BTreeMap<Key, T>>,
}

impl<T: Clone> Registry<T> {
    pub(crate) fn new(kind: &'static str, limit: usize) -> Self {
        Registry { kind, limit, values: watch::Sender::default() }
    }

    pub(crate) fn insert(&self, owner: &str, id: &str, value: T) -> Result<Registration<T>, Error> {
        let Registry { kind, limit, .. } = *self;
        if id.is_empty() || id.len() > MAX_ID {
            return Err(Error::Invalid(format!("a {kind} needs an id of 1 to {MAX_ID} bytes")));
        }
        let key = Key { owner: owner.to_owned(), id: id.to_owned() };
        let mut inserted = Ok(());
        self.values.send_modify(|values| {
            if values.contains_key(&key) {
                inserted = Err(Error::Invalid(format!("the {kind} {id:?} exists already")));
            } else if values.len() >= limit {
                inserted = Err(Error::TooMany { kind, limit });
            } else {
                values.insert(key.clone(), value);
            }
        });
        inserted.map(|()| Registration { key, values: self.values.clone() })
    }

    pub(crate) async fn get(&self, owner: &str, id: &str) -> Result<T, Error> {
        let key = Key { owner: owner.to_owned(), id: id.to_owned() };
        let mut values = self.values.subscribe();
        match timeout(MAX_WAIT, values.wait_for(|values| values.contains_key(&key))).await {
            Ok(Ok(values)) => Ok(values[&key].clone()),
            _ => Err(Error::Unknown { kind: self.kind, id: id.to_owned() }),
        }
    }
}

impl<T> Drop for Registration<T> {
    fn drop(&mut self) {
        self.values.send_modify(|values| drop(values.remove(&self.key)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_value_is_found_only_by_its_owner_and_while_it_is_registered() {
        let registry = Registry::new("session", 2);
        let early = registry.get("token:a", "x");
        let (found, first) = tokio::join!(early, async { registry.insert("token:a", "x", 1) });
        assert_eq!(found, Ok(1));
        assert!(registry.get("token:b", "x").await.is_err());
        assert!(registry.insert("token:a", "x", 2).is_err());
        let _second = registry.insert("token:b", "x", 3).unwrap();
        assert_eq!(registry.get("token:a", "x").await, Ok(1));
        assert!(matches!(registry.insert("token:a", "y", 4), Err(Error::TooMany { .. })));
        drop(first);
        assert!(registry.get("token:a", "x").await.is_err());
    }
}
