//! Contexts in files, as `context export` and `import` of docker's client have them.
use crate::{contexts::CertificateFiles, tls};
use serde_json::Value;
use std::io::{self, Read};

/// Maximum size of a context's archive, bytes (Docker's).
const MAX_ARCHIVE: u64 = 10 << 20;

/// A context as a tar archive: `meta.json`, and `tls/docker/FILE`.
pub(super) fn pack(context: &Value, files: &CertificateFiles) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut add = |path: &str, mode: u32, content: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_mode(mode);
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, path, content)
    };
    add("meta.json", 0o644, context.to_string().as_bytes())?;
    for (name, content) in files {
        add(&format!("tls/docker/{name}"), 0o600, content)?;
    }
    archive.into_inner()
}

/// Reads what [`pack`] or docker's client has written. Files of other endpoints are left out.
pub(super) fn unpack(archive: impl Read) -> io::Result<(Value, CertificateFiles)> {
    let (mut context, mut files) = (None, CertificateFiles::new());
    let mut archive = tar::Archive::new(archive.take(MAX_ARCHIVE));
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = entry.path()?.to_string_lossy().into_owned();
        let mut content = Vec::new();
        if entry.header().entry_type().is_file() {
            entry.read_to_end(&mut content)?;
        }
        if path == "meta.json" {
            context = Some(serde_json::from_slice(&content)?);
        } else if let Some(name) = path.strip_prefix("tls/docker/")
            && tls::FILES.contains(&name)
        {
            files.insert(name.to_owned(), content);
        }
    }
    match context {
        Some(context @ Value::Object(_)) => Ok((context, files)),
        _ => Err(io::Error::other("invalid context: no metadata found")),
    }
}
