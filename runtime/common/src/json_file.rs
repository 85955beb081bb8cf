//! Reads state files in JSON.
//!
//! A missing file is `None`. A damaged file is handled as its [`OnDamage`] says. A file that cannot be
//! read is an error under every policy: its content may be intact, and the next save would replace it.

use crate::{Journal, chain, unless_missing};
use serde::de::DeserializeOwned;
use std::{fs, io, path::PathBuf};

/// What happens to a file whose content does not parse.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnDamage {
    /// Return an error. For state without which it is unsafe to continue.
    Fail,
    /// Rename it to `NAME.damaged.json`, log an error, and treat it as missing. For state that exists
    /// only here, but is not worth an outage.
    SetAside {
        /// What the operator has lost, or has to do.
        consequence: &'static str,
    },
    /// Log a warning, and treat it as missing. For state that is rebuilt automatically.
    Ignore,
}

/// Why a state file has given no value.
#[derive(Debug, thiserror::Error)]
pub enum JsonFileError {
    /// The file system has failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The content does not parse, and the policy is [`OnDamage::Fail`].
    #[error("{} is damaged; restore it", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The parser's error.
        source: serde_json::Error,
    },
}

/// Only the cause, for callers whose own errors name the file.
impl From<JsonFileError> for io::Error {
    fn from(error: JsonFileError) -> io::Error {
        match error {
            JsonFileError::Io { source, .. } => source,
            JsonFileError::Damaged { source, .. } => source.into(),
        }
    }
}

/// A state file with its policy for damage. All methods block.
#[derive(Clone, Debug)]
pub struct JsonFile {
    path: PathBuf,
    on_damage: OnDamage,
}

impl JsonFile {
    /// Touches no file.
    pub fn new(path: impl Into<PathBuf>, on_damage: OnDamage) -> JsonFile {
        JsonFile { path: path.into(), on_damage }
    }

    /// The file's value.
    ///
    /// # Errors
    /// If it cannot be read, or as its policy says.
    pub fn read<T: DeserializeOwned>(&self) -> Result<Option<T>, JsonFileError> {
        self.bytes()?.map_or(Ok(None), |bytes| self.parse(&bytes))
    }

    /// The file's value after the changes in its [`Journal`], up to the first damaged one.
    ///
    /// # Errors
    /// As [`Self::read`], and if the journal cannot be read.
    pub fn read_with_journal<T: DeserializeOwned, C: DeserializeOwned>(
        &self,
        apply: impl FnMut(T, C) -> T,
    ) -> Result<Option<T>, JsonFileError> {
        let Some(bytes) = self.bytes()? else { return Ok(None) };
        let Some(whole) = self.parse(&bytes)? else { return Ok(None) };
        let lines = Journal::read(&self.path, &bytes)
            .map_err(|error| self.failure("read the journal of", error))?;
        let changes = lines.iter().map_while(|line| serde_json::from_slice(line).ok());
        Ok(Some(changes.fold(whole, apply)))
    }

    /// The first half of [`Self::read`], for a caller that has to copy or erase the bytes.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn bytes(&self) -> Result<Option<Vec<u8>>, JsonFileError> {
        unless_missing(fs::read(&self.path)).map_err(|error| self.failure("read", error))
    }

    /// The second half of [`Self::read`].
    ///
    /// # Errors
    /// As the policy says.
    pub fn parse<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<Option<T>, JsonFileError> {
        match serde_json::from_slice(bytes) {
            Ok(value) => Ok(Some(value)),
            Err(error) => self.handle_damage(error).map(|()| None),
        }
    }

    fn handle_damage(&self, source: serde_json::Error) -> Result<(), JsonFileError> {
        let path = self.path.display();
        // The parser's message may quote a secret.
        let position = format!("{}:{}", source.line(), source.column());
        match self.on_damage {
            OnDamage::Fail => {
                return Err(JsonFileError::Damaged { path: self.path.clone(), source });
            }
            OnDamage::SetAside { consequence } => {
                let kept = self.path.with_extension("damaged.json");
                fs::rename(&self.path, &kept).map_err(|error| self.failure("set aside", error))?;
                tracing::error!(position, kept = %kept.display(), "{path} is damaged: {consequence}");
            }
            OnDamage::Ignore => tracing::warn!(position, "{path} is damaged; ignoring it"),
        }
        Ok(())
    }

    fn failure(&self, action: &'static str, source: io::Error) -> JsonFileError {
        JsonFileError::Io { action, path: self.path.clone(), source }
    }
}

impl JsonFileError {
    /// Logs the error with its consequence, and returns `None` for "unknown". Only for callers that lose
    /// nothing without the file, as when the leader sends its content again.
    pub fn logged<T>(self, consequence: &str) -> Option<T> {
        tracing::error!("{}; {consequence}", chain(&self));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET_ASIDE: OnDamage = OnDamage::SetAside { consequence: "it is lost" };

    #[test]
    fn a_missing_file_is_none_and_an_unreadable_one_an_error_under_every_policy() {
        let dir = tempfile::tempdir().unwrap();
        for policy in [OnDamage::Fail, SET_ASIDE, OnDamage::Ignore] {
            assert_eq!(JsonFile::new(dir.path().join("a"), policy).read::<u8>().unwrap(), None);
            let unreadable = JsonFile::new(dir.path(), policy).read::<u8>();
            assert!(matches!(unreadable, Err(JsonFileError::Io { .. })));
        }
    }

    #[test]
    fn damage_is_handled_as_the_policy_says() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.json");
        let read = |policy| JsonFile::new(&path, policy).read::<u8>();
        fs::write(&path, "{").unwrap();
        assert!(matches!(read(OnDamage::Fail), Err(JsonFileError::Damaged { .. })));
        assert_eq!(read(OnDamage::Ignore).unwrap(), None);
        assert_eq!(read(SET_ASIDE).unwrap(), None);
        fs::write(&path, "7").unwrap();
        assert_eq!(read(SET_ASIDE).unwrap(), Some(7));
        assert_eq!(fs::read(dir.path().join("a.damaged.json")).unwrap(), b"{");
    }
}
