//! The contexts of docker's client: named daemons with their certificates, in `contexts` of the
//! client's directory. `meta/DIGEST/meta.json` describes one, and `tls/DIGEST/docker` has its
//! certificates; the digest is the SHA-256 of its name.
use crate::{
    error::{CliError, CliResult},
    text::{at, sort_by_name},
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use shoal_common::{Durability, replace_file};
use std::{
    collections::BTreeMap,
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

/// The context that is not stored: it has the daemon of the flags and the environment.
pub(crate) const DEFAULT: &str = "default";
/// The kind of endpoint that a context has for Docker's API.
const ENDPOINT: &str = "docker";

/// Files with certificates, by name: `ca.pem`, `cert.pem`, `key.pem`.
pub(crate) type CertificateFiles = BTreeMap<String, Vec<u8>>;

/// The store.
pub(crate) struct Contexts(PathBuf);

impl Contexts {
    /// The store in the client's directory.
    pub(crate) fn new(client: &Path) -> Contexts {
        Contexts(client.join("contexts"))
    }

    /// The directory with a context's description.
    pub(crate) fn description_dir(&self, name: &str) -> PathBuf {
        self.0.join("meta").join(digest(name))
    }

    /// The directory with a context's certificates.
    pub(crate) fn certificates_dir(&self, name: &str) -> PathBuf {
        self.0.join("tls").join(digest(name))
    }

    /// The descriptions of all contexts, by name.
    pub(crate) fn list(&self) -> CliResult<Vec<Value>> {
        let mut all = Vec::new();
        for dir in entries(&self.0.join("meta"))? {
            match fs::read(dir.join("meta.json")) {
                Ok(bytes) => all.push(parse(&dir, &bytes)?),
                Err(e) if is_missing(&e) => {}
                Err(e) => return Err(CliError::io(format!("read {}", dir.display()), e)),
            }
        }
        sort_by_name(&mut all, "/Name");
        Ok(all)
    }

    /// A context's description.
    pub(crate) fn get(&self, name: &str) -> CliResult<Value> {
        let dir = self.description_dir(name);
        let file = dir.join("meta.json");
        let bytes = fs::read(&file).map_err(|e| match is_missing(&e) {
            true => CliError::usage(format!(
                "context {name:?}: context not found: open {}: no such file or directory",
                file.display()
            )),
            false => CliError::io(format!("read {}", file.display()), e),
        })?;
        parse(&dir, &bytes)
    }

    pub(crate) fn exists(&self, name: &str) -> bool {
        self.description_dir(name).join("meta.json").exists()
    }

    /// Writes a context's description. Its certificates stay.
    pub(crate) fn put(&self, description: &Value) -> CliResult<()> {
        let dir = self.description_dir(at(description, "/Name"));
        write(&dir.join("meta.json"), description.to_string().as_bytes())
    }

    /// A context's certificates.
    pub(crate) fn certificates(&self, name: &str) -> CliResult<CertificateFiles> {
        let mut files = CertificateFiles::new();
        for path in entries(&self.certificates_dir(name).join(ENDPOINT))? {
            let failed = |e| CliError::io(format!("read {}", path.display()), e);
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            files.insert(name, fs::read(&path).map_err(failed)?);
        }
        Ok(files)
    }

    /// Replaces a context's certificates.
    pub(crate) fn put_certificates(&self, name: &str, files: &CertificateFiles) -> CliResult<()> {
        remove(&self.certificates_dir(name))?;
        let dir = self.certificates_dir(name).join(ENDPOINT);
        files.iter().try_for_each(|(name, content)| write(&dir.join(name), content))
    }

    pub(crate) fn remove(&self, name: &str) -> CliResult<()> {
        remove(&self.description_dir(name))?;
        remove(&self.certificates_dir(name))
    }
}

/// The description of a new context.
pub(crate) fn description(name: &str, text: &str, endpoint: Value) -> Value {
    let metadata = if text.is_empty() { json!({}) } else { json!({ "Description": text }) };
    json!({ "Name": name, "Metadata": metadata, "Endpoints": { ENDPOINT: endpoint } })
}

/// The endpoint in a description: `Host`, and `SkipTLSVerify`.
pub(crate) fn endpoint(description: &Value) -> CliResult<&Value> {
    let endpoint = description["Endpoints"].get(ENDPOINT).filter(|e| e.is_object());
    endpoint.ok_or_else(|| CliError::usage("cannot find docker endpoint in context"))
}

/// Docker's rule for names.
pub(crate) fn check_name(name: &str) -> CliResult<()> {
    let first = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    let others = name.chars().all(|c| c.is_ascii_alphanumeric() || "_.+-".contains(c));
    match name {
        "" => Err(CliError::usage("context name cannot be empty")),
        DEFAULT => Err(CliError::usage("\"default\" is a reserved context name")),
        _ if first && others && name.len() > 1 => Ok(()),
        _ => Err(CliError::usage(format!(
            "context name {name:?} is invalid, names are validated against regexp \"^[a-zA-Z0-9][a-zA-Z0-9_.+-]+$\""
        ))),
    }
}

fn digest(name: &str) -> String {
    hex::encode(Sha256::digest(name))
}

fn parse(dir: &Path, bytes: &[u8]) -> CliResult<Value> {
    serde_json::from_slice(bytes).map_err(|e| CliError::io(format!("parsing {}", dir.display()), e))
}

/// The paths in a directory. A missing directory has none.
fn entries(dir: &Path) -> CliResult<Vec<PathBuf>> {
    let failed = |e| CliError::io(format!("read {}", dir.display()), e);
    match fs::read_dir(dir) {
        Ok(entries) => {
            entries.map(|entry| Ok(entry.map_err(failed)?.path())).collect::<CliResult<_>>()
        }
        Err(e) if is_missing(&e) => Ok(Vec::new()),
        Err(e) => Err(failed(e)),
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn write(path: &Path, content: &[u8]) -> CliResult<()> {
    let dir = path.parent().unwrap_or(path);
    let written =
        fs::create_dir_all(dir).and_then(|()| replace_file(path, content, Durability::ProcessEnd));
    written.map_err(|e| CliError::io(format!("write {}", path.display()), e))
}

fn remove(dir: &Path) -> CliResult<()> {
    match fs::remove_dir_all(dir) {
        Err(e) if !is_missing(&e) => Err(CliError::io(format!("remove {}", dir.display()), e)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contexts_are_where_docker_looks_for_them() {
        let dir = tempfile::tempdir().unwrap();
        let contexts = Contexts::new(dir.path());
        assert!(contexts.list().unwrap().is_empty());
        let missing = contexts.get("lab").unwrap_err().to_string();
        assert!(missing.starts_with("context \"lab\": context not found: open "), "{missing}");
        let endpoint = json!({ "Host": "tcp://h:2376", "SkipTLSVerify": false });
        contexts.put(&description("lab", "", endpoint)).unwrap();
        contexts.put(&description("a", "first", json!({ "Host": "unix:///x" }))).unwrap();
        let digest = "a51146d38077ff992eba84cf1d5e9b249073503eb74868699016153b031a38f7";
        assert!(dir.path().join("contexts/meta").join(digest).join("meta.json").is_file());
        let all = contexts.list().unwrap();
        assert_eq!(all.iter().map(|c| at(c, "/Name")).collect::<Vec<_>>(), ["a", "lab"]);
        let files = CertificateFiles::from([("ca.pem".to_owned(), b"x".to_vec())]);
        contexts.put_certificates("lab", &files).unwrap();
        assert_eq!(contexts.certificates("lab").unwrap(), files);
        contexts.remove("lab").unwrap();
        assert!(!contexts.exists("lab") && contexts.certificates("lab").unwrap().is_empty());
    }

    #[test]
    fn names_have_docker_s_form() {
        for name in ["lab", "a1", "x_.+-"] {
            assert!(check_name(name).is_ok(), "{name}");
        }
        for name in ["", "default", "a", "-a", "a/b", "é1"] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
