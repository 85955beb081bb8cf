//! Removes secrets from text. Shoal does not log them, but an error message can quote anything.
use base64::prelude::{BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use regex::Regex;
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    hash::{BuildHasher as _, RandomState},
    sync::LazyLock,
};

/// Shorter values, such as `1` or `true`, occur in every log by chance and are not searched for.
const MIN_VALUE_BYTES: usize = 6;
/// Longer values are searched for in pieces, which limits the work at each position of a text.
const MAX_PIECE_BYTES: usize = 128;
/// A word of this length with both letters and digits may be a credential inside a longer value.
const MIN_WORD_BYTES: usize = 12;

/// What secrets look like. The groups `before` and `after` are kept.
const SHAPES: [&str; 10] = [
    r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY[A-Z ]*-----.*?(?:-----END [A-Z ]*-----|\z)",
    // The rest of a key whose first lines were cut off with the start of the log.
    r"\A[A-Za-z0-9+/=\n]+-----END [A-Z ]*PRIVATE KEY[A-Z ]*-----",
    r#"(?:SWMTKN|SWMKEY|SHOALTKN)-[0-9]-[^\s"\\;,]+"#,
    // A WireGuard key, or a line of a PEM file with its padding.
    r"[A-Za-z0-9+/]{43,}=+",
    // A JSON web token, or a registry login.
    r"eyJ[A-Za-z0-9+/=._-]{16,}",
    r#"(?<before>://)[^\s"]+(?<after>@)"#,
    // `user:password@host` without a scheme, but not `image:tag@sha256:digest`.
    r#"[A-Za-z0-9._%-]+:[^\s"/]+(?<after>@(?:[^s]|s[^h]|sh[^a]|sha[^2]))"#,
    // A webhook's secret is its path or query.
    r#"(?<before>https?://[^\s"/?]+[/?])[^\s"\\]+"#,
    r"(?<before>(?:Bearer|Basic) )[A-Za-z0-9+/=._~-]+",
    // A named value. `is_secret_name` expects it last.
    r#"(?i)(?<before>(?:pass|passphrase|password|passwd|pwd|secret|token|[_-]key|apikey|cookie)(?:=|\\?": ?))(?:"(?:[^"\\\n]|\\.)*"|\\".*?\\"|[^\s"]+)"#,
];

static PATTERNS: LazyLock<[Regex; SHAPES.len()]> =
    LazyLock::new(|| SHAPES.map(|shape| Regex::new(shape).expect("the patterns are valid")));

/// What a failed address or DNS script printed, up to the next log entry. It may have a token that
/// Shoal does not know.
static SCRIPT_OUTPUT: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?<before>address-command.*? errors=|has failed \((?:exit status|signal): .*?\): )(?s:.*?)(?<after>\n[0-9-]{10}T|\z)";
    Regex::new(pattern).expect("the pattern is valid")
});

/// Whether the value of a field with this name is a secret, whatever it looks like.
pub(crate) fn is_secret_name(name: &str) -> bool {
    let [.., named_value] = &*PATTERNS;
    named_value.is_match(&format!("{name}=value"))
}

/// Replaces known values, and anything that looks like a secret.
#[derive(Default)]
pub(crate) struct Redactor {
    /// The lengths of the pieces that start with these bytes.
    lengths: HashMap<Vec<u8>, BTreeSet<usize>>,
    /// Only hashes are kept, so that this is not another copy of all secrets.
    pieces: HashSet<u64>,
    hasher: RandomState,
}

impl Redactor {
    /// Adds a value: in base64, in hex, as a list of bytes, and each line both plain and escaped.
    pub(crate) fn add(&mut self, value: &[u8]) {
        if value.len() < MIN_VALUE_BYTES {
            return;
        }
        self.add_exact(&BASE64_STANDARD_NO_PAD.encode(value));
        self.add_exact(&BASE64_URL_SAFE_NO_PAD.encode(value));
        self.add_exact(&hex::encode(value));
        self.add_exact(&format!("{value:?}"));
        for line in String::from_utf8_lossy(value).lines() {
            self.add_parts(line);
            let mut form = line.trim().to_owned();
            self.add_exact(&form);
            // An error quotes the value, and a log field or JSON quotes the error.
            for _ in 0..2 {
                let quoted = format!("{form:?}");
                form = quoted[1..quoted.len() - 1].to_owned();
                self.add_exact(&form);
            }
        }
    }

    /// Also drops control characters, which could otherwise drive the reader's terminal.
    pub(crate) fn redact(&self, text: &str) -> String {
        // This comes first, because a known value could hide the words that it looks for.
        let text = SCRIPT_OUTPUT.replace_all(text, "${before}[redacted]${after}");
        let mut text = self.without_values(text.as_bytes());
        text.retain(|c| !c.is_control() || c == '\n' || c == '\t');
        for pattern in PATTERNS.iter() {
            text = pattern.replace_all(&text, "${before}[redacted]${after}").into_owned();
        }
        text
    }

    /// An error may quote only the password of a URL, or one field of a JSON or YAML file.
    fn add_parts(&mut self, line: &str) {
        if let Some((_, rest)) = line.split_once("://")
            && let Some((login, _)) = rest.rsplit_once('@')
            && let Some((_, password)) = login.split_once(':')
        {
            self.add_exact(password);
        }
        for word in line.split(|c: char| c.is_whitespace() || "\"'=:,;&@<>".contains(c)) {
            if word.len() >= MIN_WORD_BYTES
                && word.contains(char::is_numeric)
                && word.contains(char::is_alphabetic)
            {
                self.add_exact(word);
            }
        }
    }

    fn add_exact(&mut self, value: &str) {
        let value = value.as_bytes();
        if value.len() < MIN_VALUE_BYTES {
            return;
        }
        let length = value.len().min(MAX_PIECE_BYTES);
        let last = &value[value.len() - length..];
        for piece in value.chunks_exact(length).chain([last]) {
            self.lengths.entry(piece[..MIN_VALUE_BYTES].to_vec()).or_default().insert(length);
            self.pieces.insert(self.hasher.hash_one(piece));
        }
    }

    /// Checks every position, since values can overlap.
    fn without_values(&self, text: &[u8]) -> String {
        let mut kept: Vec<u8> = Vec::with_capacity(text.len());
        let mut hidden_until: usize = 0;
        for (at, byte) in text.iter().enumerate() {
            if let Some(length) = self.longest_piece(&text[at..]) {
                if at >= hidden_until {
                    kept.extend_from_slice(b"[redacted]");
                }
                hidden_until = hidden_until.max(at + length);
            } else if at >= hidden_until {
                kept.push(*byte);
            }
        }
        String::from_utf8_lossy(&kept).into_owned()
    }

    fn longest_piece(&self, text: &[u8]) -> Option<usize> {
        let lengths = self.lengths.get(text.get(..MIN_VALUE_BYTES)?)?;
        let mut fitting = lengths.range(..=text.len()).copied();
        fitting.rfind(|length| self.pieces.contains(&self.hasher.hash_one(&text[..*length])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_values_are_removed_in_each_form() {
        let long = "é-".repeat(50);
        let mut redactor = Redactor::default();
        for value in ["hunter", "terrier", "one \"line\"\nanother\n", "true", long.as_str()] {
            redactor.add(value.as_bytes());
        }
        for form in [
            "hunter",
            "aHVudGVy",
            "68756e746572",
            "[104, 117, 110, 116, 101, 114]",
            "hunterrier",
            r#"one \"line\""#,
            "another",
            long.as_str(),
        ] {
            assert_eq!(redactor.redact(&format!("true {form}.")), "true [redacted].", "{form}");
        }
    }

    #[test]
    fn credentials_inside_a_known_value_are_removed() {
        let mut redactor = Redactor::default();
        redactor.add(b"postgres://me:hunter@database/shop");
        redactor.add(br#"{"authentication": "0123-4567-abcd"}"#);
        let redacted = redactor.redact("database authentication hunter 0123-4567-abcd");
        assert_eq!(redacted, "database authentication [redacted] [redacted]");
    }

    #[test]
    fn unknown_secrets_are_recognized_by_their_shape() {
        for (text, expected) in [
            ("join SWMTKN-1-ab-cd now", "join [redacted] now"),
            ("SHOALTKN-1-a.b@c-0f SWMKEY-1-a+/b", "[redacted] [redacted]"),
            ("via http://me:p@ss@proxy:3128 ok", "via http://[redacted]@proxy:3128 ok"),
            ("via me:pass@proxy", "via [redacted]@proxy"),
            ("to https://chat.example/T0/x?y ok", "to https://chat.example/[redacted] ok"),
            ("Authorization: Bearer abc", "Authorization: Bearer [redacted]"),
            ("DB_PASSWORD=\"a b\" token=c d", "DB_PASSWORD=[redacted] token=[redacted] d"),
            ("a -----BEGIN PRIVATE KEY-----\nb\n-----END PRIVATE KEY----- c", "a [redacted] c"),
            ("a\nb\n-----END EC PRIVATE KEY----- c", "[redacted] c"),
            ("mount user=me,pass=a failed", "mount user=me,pass=[redacted] failed"),
            (
                "the address-command has failed address=::1 errors=\"+ login abc\"\n2027-01-01T",
                "the address-command has failed address=::1 errors=[redacted]\n2027-01-01T",
            ),
            (
                "dns has failed (exit status: 1): a\nb",
                "dns has failed (exit status: 1): [redacted]",
            ),
            ("peer AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=", "peer [redacted]"),
        ] {
            assert_eq!(Redactor::default().redact(text), expected);
        }
    }

    #[test]
    fn names_addresses_and_digests_stay() {
        let text = "shoal_agent::runner: image=web:1@sha256:ab12 [fd00::1]:2377 unix:///run/a\n";
        assert_eq!(Redactor::default().redact(text), text);
    }
}
