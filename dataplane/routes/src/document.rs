//! Files of settings and routes, in the syntaxes that Traefik takes.
use serde_json::Value;

/// Why a text is no document. It has no excerpt, as the document may hold secrets.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    /// With the line, from 1, and the cause.
    #[error("line {0}: {1}")]
    Toml(usize, String),
    /// With the cause and its place.
    #[error("{0}")]
    Yaml(String),
}

/// Reads TOML, or else YAML or JSON.
pub fn read_document(text: &str, is_toml: bool) -> Result<Value, DocumentError> {
    let text = text.trim_start_matches('\u{feff}');
    if is_toml {
        return toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            DocumentError::Toml(before.split('\n').count(), error.message().to_owned())
        });
    }
    // Else a header's value `off` would become `false`.
    let options = serde_saphyr::options! { strict_booleans: true, with_snippet: false };
    serde_saphyr::from_str_with_options(text, options)
        .map_err(|error| DocumentError::Yaml(error.to_string()))
}
