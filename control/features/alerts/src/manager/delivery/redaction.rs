//! Removes a receiver's credentials from its error responses, which often repeat the request. Pure.
use percent_encoding::percent_decode;
use reqwest::{
    Url,
    header::{AUTHORIZATION, HeaderMap},
};

/// Most characters of a response that an error shows.
const MAX_EXCERPT: usize = 200;
/// Shorter words occur inside others by chance, so they only count when they match exactly.
const MIN_PARTIAL_MATCH: usize = 8;

/// The words in every part of a request that can hold a credential, in lower case. Comparing words
/// finds a credential however the server has escaped its punctuation.
pub(super) struct Secrets(Vec<String>);

impl Secrets {
    pub(super) fn new(url: &Url, headers: &HeaderMap) -> Self {
        let mut parts = vec![url.username(), url.path()];
        parts.extend(url.password());
        parts.extend(url.domain().and_then(|domain| domain.split('.').next()));
        parts.extend(headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()));
        for pair in url.query().unwrap_or_default().split('&') {
            // A bare token in base64 can end with `=`.
            let pair = pair.trim_end_matches('=');
            parts.push(pair.split_once('=').map_or(pair, |(_, value)| value));
        }
        let text = decode(parts.join(" ").as_bytes()).to_lowercase();
        Self(text.split(is_separator).filter(|word| !word.is_empty()).map(str::to_owned).collect())
    }

    /// The start of a body as one line, with `***` for each secret word.
    pub(super) fn excerpt(&self, body: &[u8]) -> String {
        let text = decode(body).replace(char::is_control, " ");
        let mut redacted = String::new();
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            redacted.push_str(if self.is_secret(word) { "***" } else { word });
            redacted.push_str(&piece[word.len()..]);
        }
        let line = Vec::from_iter(redacted.split_whitespace()).join(" ");
        line.chars().take(MAX_EXCERPT).collect()
    }

    fn is_secret(&self, word: &str) -> bool {
        let word = word.to_lowercase();
        let has = |whole: &str, part: &str| part.len() >= MIN_PARTIAL_MATCH && whole.contains(part);
        self.0.iter().any(|secret| *secret == word || has(secret, &word) || has(&word, secret))
    }
}

fn decode(bytes: &[u8]) -> String {
    percent_decode(bytes).decode_utf8_lossy().into_owned()
}

fn is_separator(character: char) -> bool {
    !character.is_alphanumeric()
}
