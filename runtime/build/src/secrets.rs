//! The secrets of `RUN --mount=type=secret`. They are never shown, and zeroed after the build.

use crate::error::{BuildError, IoContext};
use base64::{Engine, engine::general_purpose::STANDARD};
use shoal_common::boxed;
use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};
use zeroize::Zeroizing;

/// Maximum number of secrets of a build. Their size is bounded by that of a request's head, or by their source.
const MAX_SECRETS: usize = 100;

/// A client that hands out its secrets on request.
#[boxed]
pub trait SecretSource: Send + Sync {
    /// The content of a secret, if the client has one with this id.
    async fn secret(&self, id: &str) -> Result<Option<Zeroizing<Vec<u8>>>, BuildError>;
}

/// What the steps of a build may mount.
#[derive(Default)]
pub struct Secrets {
    /// Contents by id.
    given: BTreeMap<String, Zeroizing<Vec<u8>>>,
    source: Option<Arc<dyn SecretSource>>,
}

/// Secrets as files. Dropping it overwrites and removes them.
pub(crate) struct SecretFiles {
    directory: PathBuf,
    /// Paths by id.
    files: BTreeMap<String, PathBuf>,
    source: Option<Arc<dyn SecretSource>>,
}

impl Secrets {
    /// Secrets that are requested when a stage mounts them.
    pub fn on_demand(source: Arc<dyn SecretSource>) -> Secrets {
        Secrets { given: BTreeMap::new(), source: Some(source) }
    }

    /// Reads the base64 of a JSON object from ids to the base64 of their contents.
    ///
    /// # Errors
    /// The reason. It never has a part of a content.
    pub fn decode(header: &[u8]) -> Result<Secrets, String> {
        let decoded = |text: &[u8]| STANDARD.decode(text).map(Zeroizing::new).ok();
        let json = decoded(header).ok_or("it is not base64")?;
        let texts: BTreeMap<String, String> =
            serde_json::from_slice(&json).map_err(|_| "it is not a JSON object of strings")?;
        let texts = Vec::from_iter(texts.into_iter().map(|(id, text)| (id, Zeroizing::new(text))));
        if texts.len() > MAX_SECRETS {
            return Err(format!("it has more than {MAX_SECRETS} secrets"));
        }
        let mut secrets = Secrets::default();
        for (id, text) in texts {
            check_id(&id)?;
            let content = decoded(text.as_bytes()).ok_or(format!("secret {id} is not base64"))?;
            secrets.given.insert(id, content);
        }
        Ok(secrets)
    }

    /// Writes them to a directory, which must be in memory.
    pub(crate) fn write(self, directory: &Path) -> Result<SecretFiles, BuildError> {
        let directory = directory.to_owned();
        let mut files = SecretFiles { directory, files: BTreeMap::new(), source: self.source };
        self.given.iter().try_for_each(|(id, content)| files.add(id, content))?;
        Ok(files)
    }
}

/// Buildah makes a file of this name, and splits its flag at commas.
fn check_id(id: &str) -> Result<(), String> {
    let is_plain = id.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    if !is_plain || matches!(id, "" | "." | "..") {
        return Err(format!("the id {id:?} may contain only letters, digits, '_', '.' and '-'"));
    }
    Ok(())
}

impl SecretFiles {
    /// Asks the source for a secret that a step mounts. Buildah reports a required one that is missing.
    pub(crate) async fn request(&mut self, id: &str) -> Result<(), BuildError> {
        let Some(source) = self.source.as_ref().filter(|_| !self.files.contains_key(id)) else {
            return Ok(());
        };
        let Some(content) = source.secret(id).await? else { return Ok(()) };
        check_id(id).map_err(|why| BuildError::Invalid(format!("invalid secret: {why}")))?;
        if self.files.len() >= MAX_SECRETS {
            return Err(BuildError::Invalid(format!("a build may have {MAX_SECRETS} secrets")));
        }
        self.add(id, &content)
    }

    fn add(&mut self, id: &str, content: &[u8]) -> Result<(), BuildError> {
        let path = self.directory.join(format!("secret-{id}"));
        self.files.insert(id.to_owned(), path.clone());
        fs::write(&path, content).at("write", &path)
    }

    pub(crate) fn flags(&self) -> impl Iterator<Item = String> {
        self.files
            .iter()
            .map(|(id, path)| format!("--secret=id={id},type=file,src={}", path.display()))
    }
}

impl Drop for SecretFiles {
    fn drop(&mut self) {
        for path in self.files.values() {
            // What cannot be removed here goes with the tmpfs.
            let _ = OpenOptions::new().write(true).open(path).and_then(|mut file| {
                io::copy(&mut io::repeat(0).take(file.metadata()?.len()), &mut file)
            });
            let _ = fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(json: &str) -> Result<Secrets, String> {
        Secrets::decode(STANDARD.encode(json).as_bytes())
    }

    #[test]
    fn a_secret_is_zeroed_and_removed_after_its_build() {
        let directory = tempfile::tempdir().unwrap();
        let files = decode(r#"{"npm.rc":"aAB1"}"#).unwrap().write(directory.path()).unwrap();
        let (path, other) = (files.files["npm.rc"].clone(), directory.path().join("other"));
        assert_eq!(fs::read(&path).unwrap(), b"h\0u");
        fs::hard_link(&path, &other).unwrap();
        drop(files);
        assert!(!path.exists());
        assert_eq!(fs::read(other).unwrap(), [0; 3]);
    }

    #[test]
    fn a_refusal_shows_no_content() {
        for json in [r#"{"a":"hunter2!"}"#, r#""hunter2""#, r#"{"a,src=/x":""}"#, r#"{"../a":""}"#]
        {
            let refusal = decode(json).err().unwrap();
            assert!(!refusal.contains("hunter2"), "{refusal}");
        }
    }
}
