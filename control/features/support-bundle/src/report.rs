//! What one node contributes to a bundle.
use crate::{json, redactor::Redactor};
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use shoal_api::feature::ApiError;
use std::{collections::BTreeMap, fmt::Display};

/// A longer file loses its first lines.
pub(crate) const MAX_FILE_BYTES: usize = 512 << 10;

/// The only files that a node's directory can have. Other names in a report are ignored.
const FILES: [&str; 13] = [
    "host.txt",
    "interfaces.txt",
    "routes.txt",
    "node.json",
    "findings.json",
    "overlay.json",
    "kernel.log",
    "daemon.log",
    "net.log",
    "http.log",
    "mesh.log",
    "supervisor.log",
    "shims.log",
];

/// Texts by file name.
#[derive(Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Report {
    pub(crate) files: BTreeMap<String, String>,
}

/// Why a node has no report.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Missing {
    #[error("{0}; run `shoal support-bundle` on that node")]
    Unreachable(ApiError),
    #[error("it responded with {0} and no report; run `shoal support-bundle` on that node")]
    Invalid(StatusCode),
    #[error("the bundle reached its size or time limit; run `shoal support-bundle` on that node")]
    Limit,
}

impl Report {
    pub(crate) fn from_response(status: StatusCode, body: &[u8]) -> Result<Report, Missing> {
        match status {
            StatusCode::OK => serde_json::from_slice(body).map_err(|_| Missing::Invalid(status)),
            _ => Err(Missing::Invalid(status)),
        }
    }

    /// A source that failed still gets its file, which then gives the reason.
    pub(crate) fn add(&mut self, name: &str, text: Result<String, impl Display>) {
        debug_assert!(FILES.contains(&name), "{name} is not listed");
        let text = text.unwrap_or_else(|error| format!("not available: {error}"));
        self.files.insert(name.to_owned(), text);
    }

    /// Keeps only the listed files, shortened and redacted.
    pub(crate) fn cleaned(mut self, redactor: &Redactor) -> Report {
        self.files.retain(|name, _| FILES.contains(&name.as_str()));
        for (name, text) in &mut self.files {
            *text = match name.rsplit_once('.') {
                Some((_, "json")) => json::redact(redactor, last_lines(text)),
                _ => redactor.redact(last_lines(text)),
            };
        }
        self
    }
}

/// Cuts only between lines, because the redactor would not recognize half of a secret.
fn last_lines(text: &str) -> &str {
    let mut rest = text;
    while rest.len() > MAX_FILE_BYTES {
        rest = rest.split_once('\n').map_or("", |(_, after)| after);
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn cleaned_json(text: Result<String, &str>) -> Value {
        let mut redactor = Redactor::default();
        for value in ["123456", "hunter", "terrier", r#""Open": true,"#] {
            redactor.add(value.as_bytes());
        }
        let mut report = Report::default();
        report.add("overlay.json", text);
        // First the node redacts it, and then the manager.
        let report = report.cleaned(&redactor).cleaned(&redactor);
        serde_json::from_str(&report.files["overlay.json"]).unwrap()
    }

    #[test]
    fn a_json_file_stays_valid_and_loses_its_secrets() {
        let text = r#"{"Open": true, "Bytes": [7, 123456], "Token": ["a"], "hunter": 1,
            "terrier": 2, "Errors": ["token=\"a b\" c", "-----BEGIN PRIVATE KEY-----\nb"]}"#;
        let expected = serde_json::json!({
            "Open": true,
            "Bytes": [7, "[redacted]"],
            "Token": "[redacted]",
            "[redacted]": 1,
            "[redacted]+5": 2,
            "Errors": ["token=[redacted] c", "[redacted]"],
        });
        assert_eq!(cleaned_json(Ok(text.to_owned())), expected);
        assert_eq!(cleaned_json(Err("hunter"))["Lines"][0], "not available: [redacted]");
    }

    #[test]
    fn a_long_file_keeps_its_newest_whole_lines() {
        let long = "é".repeat(MAX_FILE_BYTES);
        assert_eq!(last_lines(&format!("old\n{long}\nnew\n")), "new\n");
        assert_eq!(last_lines(&long), "");
    }
}
