//! Types of the log and its entries.

use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Visitor};
use shoal_model::{ApplyError, BanChange, Change, State, Timestamp};
use std::{fmt, io::Cursor, sync::Arc};

openraft::declare_raft_types!(
    /// openraft's types for this store.
    pub(crate) Types:
        D = Batch,
        R = Vec<Result<u64, ApplyError>>,
        NodeId = ManagerId,
        Node = Peer,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = crate::runtime::Runtime,
);

pub(crate) type Raft = openraft::Raft<Types>;
pub(crate) type Entry = openraft::Entry<Types>;
pub(crate) type LogId = openraft::LogId<ManagerId>;
pub(crate) type Vote = openraft::Vote<ManagerId>;
pub(crate) type Membership = openraft::Membership<ManagerId, Peer>;
pub(crate) type StoredMembership = openraft::StoredMembership<ManagerId, Peer>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<ManagerId, Peer>;
pub(crate) type StorageError = openraft::StorageError<ManagerId>;

/// Node id of a manager. openraft copies ids often, so this is an array, padded with zeros.
/// openraft uses the empty id in the very first log entry, which has no leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct ManagerId([u8; MAX_NODE_ID]);

/// Most characters of a node id.
pub(crate) const MAX_NODE_ID: usize = 25;

impl ManagerId {
    fn as_str(&self) -> &str {
        let text = self.0.split(|b| *b == 0).next().unwrap_or_default();
        str::from_utf8(text).expect("only made from ASCII text")
    }
}

impl TryFrom<String> for ManagerId {
    type Error = NotAnId;

    fn try_from(text: String) -> Result<ManagerId, NotAnId> {
        if text.len() > MAX_NODE_ID || !text.bytes().all(|b| b.is_ascii_graphic()) {
            return Err(NotAnId(text));
        }
        let mut id = ManagerId::default();
        id.0[..text.len()].copy_from_slice(text.as_bytes());
        Ok(id)
    }
}

impl From<ManagerId> for String {
    fn from(id: ManagerId) -> String {
        id.as_str().to_owned()
    }
}

impl fmt::Display for ManagerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for ManagerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Address of a manager.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Peer {
    /// Host and port.
    pub(crate) addr: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.addr)
    }
}

/// The text is not a node id.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a node id: 1 to {MAX_NODE_ID} printable ASCII characters")]
pub(crate) struct NotAnId(pub(crate) String);

/// Content of a log entry: proposals that were made at about the same time. Each is applied or
/// refused separately. The content stays encoded on its way to the disk and to the other managers,
/// and is decoded when it is applied.
#[derive(Clone)]
pub(crate) struct Batch {
    json: Arc<[u8]>,
    /// One for each proposal, if they were made on this manager.
    early: Option<Arc<[Arc<EarlyDecode>]>>,
}

/// A proposal that its caller decodes while the log writes it, so that applying need not.
#[derive(Default)]
pub(crate) struct EarlyDecode(Mutex<DecodeState>);

#[derive(Default)]
enum DecodeState {
    #[default]
    Open,
    Done(Transaction),
    /// The entry has been applied; a later result is ignored.
    Closed,
}

impl EarlyDecode {
    /// Decodes the bytes that the log has, not the changes that were proposed: all managers must
    /// apply the same. A proposal that cannot be decoded is reported when it is applied.
    pub(crate) fn decode(&self, transaction: &[u8]) {
        let read = serde_json::from_slice(transaction);
        let mut state = self.0.lock();
        if let (DecodeState::Open, Ok(transaction)) = (&*state, read) {
            *state = DecodeState::Done(transaction);
        }
    }

    fn take(&self) -> Option<Transaction> {
        let mut state = self.0.lock();
        match std::mem::replace(&mut *state, DecodeState::Closed) {
            DecodeState::Done(transaction) => Some(transaction),
            DecodeState::Open | DecodeState::Closed => None,
        }
    }
}

impl Batch {
    /// Joins proposals as [`Transaction::encode`] returned them.
    pub(crate) fn new(transactions: &[impl AsRef<[u8]>]) -> Batch {
        let transactions = transactions.iter().map(AsRef::as_ref);
        let bytes = transactions.clone().map(|t| t.len() + 1).sum::<usize>();
        let mut json = Vec::with_capacity(2 + bytes);
        json.push(b'[');
        for (i, transaction) in transactions.enumerate() {
            if i > 0 {
                json.push(b',');
            }
            json.extend_from_slice(transaction);
        }
        json.push(b']');
        Batch { json: json.into(), early: None }
    }

    /// The same batch, whose proposals are being decoded early.
    pub(crate) fn with_early_decodes(self, early: Vec<Arc<EarlyDecode>>) -> Batch {
        Batch { early: Some(early.into()), ..self }
    }

    /// The decoded proposals. The first call uses the results of early decoding, if all are there.
    pub(crate) fn transactions(&self) -> serde_json::Result<Vec<Transaction>> {
        let early = self.early.as_deref();
        let read: Option<Vec<Option<Transaction>>> =
            early.map(|all| all.iter().map(|one| one.take()).collect());
        let read = read.and_then(|all| all.into_iter().collect());
        read.map_or_else(|| serde_json::from_slice(&self.json), Ok)
    }

    /// CRC-32 of the content.
    #[cfg(feature = "seeded-bugs")]
    pub(crate) fn digest(&self) -> u32 {
        crc32fast::hash(&self.json)
    }

    /// Length of the content in bytes.
    pub(crate) fn len(&self) -> usize {
        self.json.len()
    }
}

impl PartialEq for Batch {
    fn eq(&self, other: &Batch) -> bool {
        self.json == other.json
    }
}

impl Eq for Batch {}

impl Serialize for Batch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.json)
    }
}

impl<'de> Deserialize<'de> for Batch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Batch, D::Error> {
        struct Bytes;

        impl Visitor<'_> for Bytes {
            type Value = Batch;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the bytes of a log entry")
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Batch, E> {
                Ok(Batch { json: bytes.into(), early: None })
            }
        }

        deserializer.deserialize_bytes(Bytes)
    }
}

/// A proposal.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Transaction {
    /// When it was proposed.
    pub(crate) now: Timestamp,
    /// Applied whole or not at all.
    pub(crate) changes: Vec<Change>,
    /// It is no [`Change`], since earlier versions would stop at one that they do not know. This
    /// field they ignore, and count the transaction all the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bans: Option<BanChange>,
}

impl Transaction {
    /// Applies it, and returns the state's new version.
    pub(crate) fn apply(self, state: &mut State) -> Result<u64, ApplyError> {
        let version = state.version + 1;
        state.apply(version, self.now, self.changes)?;
        if let Some(change) = &self.bans {
            state.bans.apply(change, self.now);
        }
        Ok(version)
    }

    /// JSON, because the objects are Docker's own types, which need a format with field names, and
    /// because managers of different versions must understand each other.
    pub(crate) fn encode(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(self)
    }
}

/// Shows no content: openraft logs entries, and they hold the cluster's key and tokens.
impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Batch({} bytes)", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::ObjectKind;

    fn delete(id: &str) -> Arc<[u8]> {
        let changes = vec![Change::Delete(ObjectKind::Service, id.to_owned())];
        Transaction { now: Timestamp(1), changes, bans: None }.encode().unwrap().into()
    }

    fn ids(batch: &Batch) -> Vec<String> {
        let all = batch.transactions().unwrap().into_iter().flat_map(|t| t.changes);
        let id = |change| match change {
            Change::Delete(_, id) => id,
            Change::Put(object) => object.id().to_owned(),
        };
        all.map(id).collect()
    }

    #[test]
    fn early_results_are_used_once_and_only_if_all_are_there() {
        let (all, early) =
            ([delete("a"), delete("b")], [(); 2].map(|()| Arc::<EarlyDecode>::default()));
        let batch = Batch::new(&all).with_early_decodes(early.to_vec());
        assert_eq!(ids(&batch), ["a", "b"], "nothing was decoded early");
        early[0].decode(&all[0]);
        assert!(early[0].take().is_none(), "a late result is not kept");

        // The early result is used: here it differs from the log's content on purpose.
        let early = [(); 2].map(|()| Arc::<EarlyDecode>::default());
        let batch = Batch::new(&all).with_early_decodes(early.to_vec());
        early[0].decode(&delete("other"));
        early[1].decode(&all[1]);
        assert_eq!(ids(&batch), ["other", "b"]);
        assert_eq!(ids(&batch), ["a", "b"]);

        let early = [(); 2].map(|()| Arc::<EarlyDecode>::default());
        let batch = Batch::new(&all).with_early_decodes(early.to_vec());
        early[0].decode(&delete("other"));
        early[1].decode(b"no transaction");
        assert_eq!(ids(&batch), ["a", "b"], "one is missing");
    }
}
