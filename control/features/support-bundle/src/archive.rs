//! The `.tar.gz` file. All text is redacted here, and no name from a node becomes a path unchecked.
use crate::{
    json,
    redactor::Redactor,
    report::{Missing, Report},
};
use flate2::{Compression, write::GzEncoder};
use std::{collections::BTreeSet, io, time::UNIX_EPOCH};

/// The archive is built in memory. At this size, further nodes are only named.
const MAX_ARCHIVE_BYTES: usize = 128 << 20;
/// Longer host names are cut, so that a path fits into a tar header.
const MAX_NAME_CHARS: usize = 50;
/// Longer warnings are cut.
const MAX_WARNING_CHARS: usize = 400;

pub(crate) struct Archive {
    tar: tar::Builder<GzEncoder<Vec<u8>>>,
    redactor: Redactor,
    directories: BTreeSet<String>,
    warnings: Vec<String>,
}

pub(crate) struct Bundle {
    pub(crate) bytes: Vec<u8>,
    /// Each is one line of printable ASCII.
    pub(crate) warnings: Vec<String>,
}

impl Archive {
    pub(crate) fn new(redactor: Redactor) -> Archive {
        let tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        Archive { tar, redactor, directories: BTreeSet::new(), warnings: Vec::new() }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.tar.get_ref().get_ref().len() >= MAX_ARCHIVE_BYTES
    }

    /// Notes what the bundle lacks.
    pub(crate) fn warn(&mut self, text: &'static str) {
        self.warnings.push(text.to_owned());
    }

    pub(crate) fn add_json(&mut self, name: &'static str, text: &str) -> io::Result<()> {
        let text = json::redact(&self.redactor, text);
        self.append(name, &text)
    }

    pub(crate) fn add_node(
        &mut self,
        hostname: &str,
        report: Result<Report, Missing>,
    ) -> io::Result<()> {
        let directory = self.new_directory(hostname);
        match report {
            Ok(report) => {
                for (name, text) in report.cleaned(&self.redactor).files {
                    self.append(&format!("nodes/{directory}/{name}"), &text)?;
                }
            }
            Err(missing) => {
                let reason = self.redactor.redact(&missing.to_string());
                let printable = reason.chars().map(|c| if c.is_ascii_graphic() { c } else { ' ' });
                let reason: String = printable.take(MAX_WARNING_CHARS).collect();
                self.append(&format!("nodes/{directory}/missing.txt"), &reason)?;
                self.warnings.push(format!("{directory} is missing: {reason}"));
            }
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<Bundle> {
        if !self.warnings.is_empty() {
            let text = self.warnings.join("\n");
            self.append("warnings.txt", &text)?;
        }
        Ok(Bundle { bytes: self.tar.into_inner()?.finish()?, warnings: self.warnings })
    }

    /// Names are in lower case, because the archive may be unpacked where case is ignored.
    fn new_directory(&mut self, hostname: &str) -> String {
        let safe = hostname.chars().take(MAX_NAME_CHARS).map(|c| {
            if c.is_ascii_alphanumeric() || "-.".contains(c) { c.to_ascii_lowercase() } else { '_' }
        });
        let mut name: String = safe.collect();
        if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
            name.insert(0, '_');
        }
        if self.directories.contains(&name) {
            name = format!("{name}+{}", self.directories.len());
        }
        self.directories.insert(name.clone());
        name
    }

    fn append(&mut self, path: &str, text: &str) -> io::Result<()> {
        let text = format!("{}\n", text.trim_end());
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        self.tar.append_data(&mut header, format!("shoal-support/{path}"), text.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::StatusCode;
    use flate2::read::GzDecoder;
    use shoal_api::feature::ApiError;
    use std::collections::BTreeMap;

    fn unpack(bundle: &Bundle) -> BTreeMap<String, String> {
        let mut tar = tar::Archive::new(GzDecoder::new(bundle.bytes.as_slice()));
        let mut files = BTreeMap::new();
        for entry in tar.entries().unwrap() {
            let entry = entry.unwrap();
            let path = entry.path().unwrap().display().to_string();
            files.insert(path, io::read_to_string(entry).unwrap());
        }
        files
    }

    #[test]
    fn a_node_cannot_choose_paths_or_skip_redaction() {
        let body = br#"{"Files": {"../x": "", "/x": "", "net.log": "\u001bSWMKEY-1-abc"}}"#;
        let mut archive = Archive::new(Redactor::default());
        for hostname in ["", "..", "../a", "web", "WEB"] {
            archive.add_node(hostname, Report::from_response(StatusCode::OK, body)).unwrap();
        }
        let expected = ["_", "_..", "_.._a", "web", "web+4"]
            .map(|name| (format!("shoal-support/nodes/{name}/net.log"), "[redacted]\n".to_owned()));
        assert_eq!(unpack(&archive.finish().unwrap()), BTreeMap::from(expected));
    }

    #[test]
    fn nodes_without_a_report_are_named_with_the_reason() {
        let mut archive = Archive::new(Redactor::default());
        archive.add_node("bad", Report::from_response(StatusCode::NOT_FOUND, b"{}")).unwrap();
        archive.add_node("odd", Report::from_response(StatusCode::OK, b"[1")).unwrap();
        let error = ApiError::bad("no\nSWMKEY-1-abc");
        archive.add_node("far", Err(Missing::Unreachable(error))).unwrap();
        let bundle = archive.finish().unwrap();
        assert!(bundle.warnings[0].starts_with("bad is missing: it responded with 404"));
        assert!(bundle.warnings[1].starts_with("odd is missing: it responded with 200 OK and no"));
        assert!(bundle.warnings[2].starts_with("far is missing: no [redacted]; run"));
        let files = unpack(&bundle);
        assert_eq!(files["shoal-support/warnings.txt"].trim_end(), bundle.warnings.join("\n"));
        assert!(files["shoal-support/nodes/bad/missing.txt"].contains("on that node"));
    }
}
