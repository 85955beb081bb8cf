//! Files of settings and routes, in the syntaxes that Traefik takes.
use serde_json::Value;
use shoal_common::yaml_limit;
use toml_parser::{Source, lexer::TokenKind};

/// Deepest nesting of one header or assignment of TOML. The YAML parser has the same bound.
const MAX_DEPTH: usize = 64;

/// Why a text is no document. It has no excerpt, as the document may hold secrets.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    /// With the line, from 1, and the cause.
    #[error("line {0}: {1}")]
    Toml(usize, String),
    /// With the cause and its place.
    #[error("{0}")]
    Yaml(String),
    /// With the limit that it exceeds.
    #[error("{0}")]
    Limit(String),
}

/// Reads TOML, or else YAML or JSON.
pub fn read_document(text: &str, is_toml: bool) -> Result<Value, DocumentError> {
    let text = text.trim_start_matches('\u{feff}');
    if is_toml {
        if is_too_deep(text) {
            return Err(DocumentError::Limit(format!("it is nested more than {MAX_DEPTH} deep")));
        }
        return toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            DocumentError::Toml(before.split('\n').count(), error.message().to_owned())
        });
    }
    // Else a header's value `off` would become `false`.
    let options = serde_saphyr::options! { strict_booleans: true, with_snippet: false };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        yaml_limit(&error)
            .map_or_else(|| DocumentError::Yaml(error.to_string()), DocumentError::Limit)
    })
}

/// The TOML parser bounds brackets and the parts of a key each, but not their product.
fn is_too_deep(toml: &str) -> bool {
    let (mut depth, mut open) = (0, Vec::new());
    Source::new(toml).lex().any(|token| {
        match token.kind() {
            TokenKind::Dot => depth += 1,
            TokenKind::LeftCurlyBracket | TokenKind::LeftSquareBracket => {
                depth += 1;
                open.push((depth, token.kind() == TokenKind::LeftCurlyBracket));
            }
            kind @ (TokenKind::RightCurlyBracket | TokenKind::RightSquareBracket) => {
                open.pop_if(|(_, is_curly)| *is_curly == (kind == TokenKind::RightCurlyBracket));
            }
            TokenKind::Comma => depth = open.last().map_or(depth, |(depth, _)| *depth),
            TokenKind::Newline if open.is_empty() => depth = 0,
            _ => {}
        }
        depth > MAX_DEPTH
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_yaml_are_named_in_words() {
        let chain = |count: usize, value: &str| {
            let link = |n| format!("a{n}: &a{n} {}\n", value.replace('*', &format!("*a{}", n - 1)));
            format!("a0: &a0 {{k: v}}\n{}", String::from_iter((1..count).map(link)))
        };
        for (text, words) in [
            ("- ".repeat(20_000), "it is nested more than 64 deep"),
            (chain(500, "[*]"), "it is nested more than 64 deep"),
            (chain(500, "{<<: *}"), "it is nested more than 64 deep"),
            (chain(12, "[*, *, *, *, *, *]"), "it has more than 1000000 keys, values and comments"),
            ("---\n".to_owned() + &"[".repeat(20_000), "it is nested more than 64 deep"),
        ] {
            assert_eq!(read_document(&text, false).unwrap_err().to_string(), words, "{text:.40}");
        }
    }

    #[test]
    fn toml_is_bounded_in_depth_and_not_in_width() {
        let level = format!("{}a = {{", "a.".repeat(60));
        let deep = read_document(&(level.repeat(60) + &"}".repeat(60)), true);
        assert_eq!(deep.unwrap_err().to_string(), "it is nested more than 64 deep");
        let table = format!("[[a.b]]\nc.d = [{}]\n", "{ e.f = 0.5 },\n".repeat(70));
        assert_eq!(
            read_document(&table.repeat(70), true).unwrap()["a"]["b"][69]["c"]["d"][69]["e"]["f"],
            0.5
        );
    }
}
