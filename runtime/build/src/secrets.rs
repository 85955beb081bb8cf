//! The secrets of `RUN --mount=type=secret`. They are never shown, and zeroed after the build.

use crate::error::{BuildError, IoContext};
use base64::{Engine, engine::general_purpose::STANDARD};
use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::{self, Read},
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

/// Maximum number of secrets of a build. Their size is bounded by that of a request's head.
const MAX_SECRETS: usize = 100;

/// Contents by id.
#[derive(Default)]
pub struct Secrets(BTreeMap<String, Zeroizing<Vec<u8>>>);

/// Secrets as files. Dropping it overwrites and removes them.
#[derive(Default)]
pub(crate) struct SecretFiles(Vec<(String, PathBuf)>);

impl Secrets {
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
            // Buildah makes a file of this name, and splits its flag at commas.
            let is_plain = id.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
            if !is_plain || matches!(id.as_str(), "" | "." | "..") {
                return Err(format!(
                    "the id {id:?} may contain only letters, digits, '_', '.' and '-'"
                ));
            }
            let content = decoded(text.as_bytes()).ok_or(format!("secret {id} is not base64"))?;
            secrets.0.insert(id, content);
        }
        Ok(secrets)
    }

    /// Writes them to a directory, which must be in memory.
    pub(crate) fn write(self, directory: &Path) -> Result<SecretFiles, BuildError> {
        let mut files = SecretFiles::default();
        for (id, content) in self.0 {
            let path = directory.join(format!("secret-{id}"));
            files.0.push((id, path.clone()));
            fs::write(&path, &*content).at("write", &path)?;
        }
        Ok(files)
    }
}

impl SecretFiles {
    pub(crate) fn flags(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(id, path)| format!("--secret=id={id},type=file,src={}", path.display()))
    }
}

impl Drop for SecretFiles {
    fn drop(&mut self) {
        for (_, path) in &self.0 {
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
        let (path, other) = (files.0[0].1.clone(), directory.path().join("other"));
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
