//! The node's data key on disk, and the key-encryption key of autolock.
//!
//! The key file has the data keys by number: one, or two during a key change. They are encrypted
//! with the key-encryption key if the cluster is locked. The file is replaced as a whole and synced
//! before a new key is used, so it always has every key that a record on the disk needs.

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    rand::{SecureRandom, SystemRandom},
};
use serde::{Deserialize, Serialize};
use shoal_common::{Durability, replace_file};
use std::{
    collections::BTreeMap,
    fmt, fs, io,
    path::{Path, PathBuf},
};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

const KEY_BYTES: usize = 32;

/// Docker's prefix of key-encryption keys.
const UNLOCK_PREFIX: &str = "SWMKEY-1-";

/// The present format of the key file.
const FILE_VERSION: u32 = 1;

/// The file of the data key, and the key that unlocks it.
#[derive(Clone, Debug)]
pub struct Keys {
    file: PathBuf,
    unlock: Option<UnlockKey>,
}

impl Keys {
    /// Keys in `file`, without an unlock key.
    pub fn new(file: impl Into<PathBuf>) -> Keys {
        Keys { file: file.into(), unlock: None }
    }

    /// Adds the unlock key. An unlocked file is locked with it when the store is opened.
    #[must_use]
    pub fn with_unlock_key(self, unlock: UnlockKey) -> Keys {
        Keys { unlock: Some(unlock), ..self }
    }

    /// Whether an unlock key is needed.
    pub fn locked(&self) -> Result<bool, KeyError> {
        Ok(read(&self.file)?.is_some_and(|stored| stored.locked))
    }

    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    pub(crate) fn set_unlock_key(&mut self, unlock: Option<UnlockKey>) {
        self.unlock = unlock;
    }

    /// The data keys in the file; none if there is no file.
    pub(crate) fn load(&self) -> Result<Option<DataKeys>, KeyError> {
        let Some(stored) = read(&self.file)? else { return Ok(None) };
        let keys = stored.open(self.unlock.as_ref(), &self.file)?;
        if !stored.locked && self.unlock.is_some() {
            self.save(&keys)?;
        }
        Ok(Some(keys))
    }

    /// Replaces the file. The old content stays until the new one is on the disk.
    pub(crate) fn save(&self, keys: &DataKeys) -> Result<(), KeyError> {
        let json = StoredKeys::new(keys, self.unlock.as_ref()).to_json();
        replace_file(&self.file, &json, Durability::PowerCut).map_err(|source| KeyError::File {
            action: "write",
            file: self.file.clone(),
            source,
        })
    }
}

/// The data keys by number. The one with the greatest number encrypts, all decrypt.
#[derive(Clone)]
pub(crate) struct DataKeys(BTreeMap<u32, DataKey>);

impl DataKeys {
    pub(crate) fn random() -> DataKeys {
        DataKeys(BTreeMap::from([(1, DataKey::random())]))
    }

    pub(crate) fn get(&self, number: u32) -> Option<&DataKey> {
        self.0.get(&number)
    }

    /// The key that encrypts.
    pub(crate) fn newest(&self) -> (u32, &DataKey) {
        let (number, key) = self.0.iter().next_back().expect("there is always one");
        (*number, key)
    }

    /// Whether old keys are left by an incomplete key change.
    pub(crate) fn changing(&self) -> bool {
        self.0.len() > 1
    }

    pub(crate) fn with_new(&self) -> DataKeys {
        let mut keys = self.clone();
        keys.0.insert(self.newest().0 + 1, DataKey::random());
        keys
    }

    pub(crate) fn only_newest(&self) -> DataKeys {
        let (number, key) = self.newest();
        DataKeys(BTreeMap::from([(number, key.clone())]))
    }
}

/// Encrypts what one node writes.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub(crate) struct DataKey([u8; KEY_BYTES]);

impl DataKey {
    pub(crate) fn random() -> DataKey {
        DataKey(random())
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl TryFrom<&[u8]> for DataKey {
    type Error = ();

    fn try_from(bytes: &[u8]) -> Result<DataKey, ()> {
        bytes.try_into().map(DataKey).map_err(|_| ())
    }
}

/// The key-encryption key of a locked cluster, as `docker swarm unlock` takes it.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct UnlockKey([u8; KEY_BYTES]);

impl UnlockKey {
    /// Creates a random key.
    pub fn random() -> UnlockKey {
        UnlockKey(random())
    }

    /// Reads `SWMKEY-1-` and 43 characters of base64.
    pub fn parse(text: &str) -> Result<UnlockKey, KeyError> {
        let base64 = text.trim().strip_prefix(UNLOCK_PREFIX).ok_or(KeyError::NoUnlockKey)?;
        let bytes = STANDARD_NO_PAD.decode(base64).map_err(|_| KeyError::NoUnlockKey)?;
        let bytes = Zeroizing::new(bytes);
        bytes.as_slice().try_into().map(UnlockKey).map_err(|_| KeyError::NoUnlockKey)
    }

    /// The text that [`UnlockKey::parse`] reads. For the user, never for logs.
    pub fn reveal(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{UNLOCK_PREFIX}{}", STANDARD_NO_PAD.encode(self.0)))
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &self.0).expect("32 bytes"))
    }

    /// Returns random nonce, encrypted data key and tag. A key-encryption key encrypts only a few
    /// keys in its life, so random nonces do not repeat.
    fn wrap(&self, number: u32, key: &DataKey) -> Zeroizing<Vec<u8>> {
        let nonce: [u8; NONCE_LEN] = random();
        let mut wrapped = Zeroizing::new([nonce.as_slice(), &key.0].concat());
        let sealed = self.cipher().seal_in_place_separate_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(label(number)),
            &mut wrapped[NONCE_LEN..],
        );
        wrapped.extend_from_slice(sealed.expect("32 bytes are few").as_ref());
        wrapped
    }

    fn unwrap(&self, number: u32, wrapped: &[u8]) -> Option<DataKey> {
        let (nonce, sealed) = wrapped.split_first_chunk::<NONCE_LEN>()?;
        let mut sealed = Zeroizing::new(sealed.to_vec());
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let key = self.cipher().open_in_place(nonce, Aad::from(label(number)), &mut sealed).ok()?;
        DataKey::try_from(&*key).ok()
    }
}

impl fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UnlockKey(…)")
    }
}

/// Why the data key is not available.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// Docker's text.
    #[error(
        "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker \
         swarm unlock\" to unlock it."
    )]
    Locked,
    /// Docker's text.
    #[error("swarm could not be unlocked: invalid key provided")]
    WrongKey,
    /// The text has not the form of an unlock key.
    #[error("this is not an unlock key: {UNLOCK_PREFIX} and 43 characters of base64 are expected")]
    NoUnlockKey,
    /// The file cannot be read or written.
    #[error("cannot {action} the data key in {}", .file.display())]
    File {
        /// What was tried.
        action: &'static str,
        /// The file.
        file: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The file is damaged.
    #[error(
        "the data key in {} cannot be read ({reason}); restore it from a backup together with the \
         store, or remove both and join the swarm again",
        .file.display()
    )]
    Damaged {
        /// The file.
        file: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The store exists, but its key file does not.
    #[error(
        "the data key of the store is missing: {} does not exist; restore it from a backup, or remove \
         the store's directory and join the swarm again",
        .file.display()
    )]
    Missing {
        /// The file.
        file: PathBuf,
    },
}

/// The content of a key file.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredKeys {
    version: u32,
    /// Whether an unlock key encrypts the data keys.
    pub(crate) locked: bool,
    keys: Vec<StoredKey>,
}

impl StoredKeys {
    pub(crate) fn new(keys: &DataKeys, unlock: Option<&UnlockKey>) -> StoredKeys {
        let keys = keys.0.iter().map(|(number, key)| {
            let bytes = match unlock {
                Some(unlock) => unlock.wrap(*number, key),
                None => Zeroizing::new(key.0.to_vec()),
            };
            StoredKey { number: *number, key: STANDARD_NO_PAD.encode(&bytes) }
        });
        StoredKeys { version: FILE_VERSION, locked: unlock.is_some(), keys: keys.collect() }
    }

    pub(crate) fn to_json(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(serde_json::to_vec(self).expect("numbers and text can be written as JSON"))
    }

    /// Reads the content of `file`, which errors name.
    pub(crate) fn from_json(json: &[u8], file: &Path) -> Result<StoredKeys, KeyError> {
        let stored: StoredKeys =
            serde_json::from_slice(json).map_err(|e| damaged(file, e.to_string()))?;
        match stored.version {
            FILE_VERSION => Ok(stored),
            other => {
                let reason = format!("it has version {other}, this binary knows {FILE_VERSION}");
                Err(damaged(file, reason))
            }
        }
    }

    /// The data keys. An unlock key is needed if they are locked.
    pub(crate) fn open(
        &self,
        unlock: Option<&UnlockKey>,
        file: &Path,
    ) -> Result<DataKeys, KeyError> {
        let mut keys = BTreeMap::new();
        for StoredKey { number, key } in &self.keys {
            let bytes =
                STANDARD_NO_PAD.decode(key).map_err(|_| damaged(file, "a key is not base64"))?;
            let bytes = Zeroizing::new(bytes);
            let key = match (self.locked, unlock) {
                (false, _) => DataKey::try_from(bytes.as_slice())
                    .map_err(|()| damaged(file, "a key does not have 32 bytes"))?,
                (true, None) => return Err(KeyError::Locked),
                (true, Some(unlock)) => unlock.unwrap(*number, &bytes).ok_or(KeyError::WrongKey)?,
            };
            keys.insert(*number, key);
        }
        if keys.is_empty() { Err(damaged(file, "it contains no key")) } else { Ok(DataKeys(keys)) }
    }
}

fn damaged(file: &Path, reason: impl Into<String>) -> KeyError {
    KeyError::Damaged { file: file.to_owned(), reason: reason.into() }
}

#[derive(Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
struct StoredKey {
    number: u32,
    /// Base64 of the key, or of the sealed key.
    key: String,
}

fn read(file: &Path) -> Result<Option<StoredKeys>, KeyError> {
    match fs::read(file) {
        Ok(json) => StoredKeys::from_json(&Zeroizing::new(json), file).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(KeyError::File { action: "read", file: file.to_owned(), source }),
    }
}

fn label(number: u32) -> [u8; 14] {
    let mut label = *b"data key ....\0";
    label[9..13].copy_from_slice(&number.to_be_bytes());
    label
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the kernel gives random bytes");
    bytes
}

#[cfg(test)]
mod tests;
