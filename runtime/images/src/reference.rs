//! Image names: parsing and the normal form (`docker.io/library/` and `:latest` filled in). No I/O.

use std::fmt;

use crate::digest::{hex_of, is_hex64};
use crate::error::ImageError;

/// Longest name accepted, in bytes (the distribution specification's limit for a repository).
const MAX_NAME: usize = 255;
/// Longest tag, in bytes (distribution specification).
const MAX_TAG: usize = 128;

/// An image name in normal form: registry and path, with a tag or a digest or both.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reference {
    /// Registry and path, e.g. `docker.io/library/busybox`.
    pub repository: String,
    /// The tag; `latest` where none was given and there is no digest.
    pub tag: Option<String>,
    /// `sha256:…` if the name pins one.
    pub digest: Option<String>,
}

impl Reference {
    /// Reads a name as a user types it: `busybox`, `a/b:1`, `host:5000/x@sha256:…`.
    pub fn parse(text: &str) -> Result<Self, ImageError> {
        let mut name = Self::parse_untagged(text)?;
        if name.digest.is_none() {
            name.tag.get_or_insert_with(|| "latest".to_owned());
        }
        Ok(name)
    }

    /// Like [`parse`](Self::parse), but without a tag where none was given: such a name means a
    /// whole repository.
    pub fn parse_untagged(text: &str) -> Result<Self, ImageError> {
        let bad = |reason| ImageError::InvalidReference { reference: text.to_owned(), reason };
        let (rest, digest) = match text.split_once('@') {
            Some((rest, d)) => {
                hex_of(d).ok_or_else(|| {
                    bad("the part after '@' must be sha256: and 64 lower-case hex digits")
                })?;
                (rest, Some(d.to_owned()))
            }
            None => (text, None),
        };
        // A colon after the last slash starts the tag; one before it belongs to a port.
        let slash = rest.rfind('/').map_or(0, |i| i + 1);
        let (name, tag) = match rest[slash..].find(':') {
            Some(i) => (&rest[..slash + i], Some(&rest[slash + i + 1..])),
            None => (rest, None),
        };
        if name.is_empty() {
            return Err(bad("the name is empty"));
        }
        if name.len() > MAX_NAME {
            return Err(bad("the name is longer than 255 characters"));
        }
        if let Some(tag) = tag
            && !valid_tag(tag)
        {
            return Err(bad(
                "a tag is 1 to 128 letters, digits, '_', '.' or '-', not starting with '.' or '-'",
            ));
        }
        let (domain, path) = match name.split_once('/') {
            // Repository names have no capital letters, so a first part with one is a host.
            Some((d, p))
                if d.contains(['.', ':'])
                    || d == "localhost"
                    || d.bytes().any(|b| b.is_ascii_uppercase()) =>
            {
                (d, p)
            }
            _ => ("docker.io", name),
        };
        let domain = if domain == "index.docker.io" { "docker.io" } else { domain };
        if !domain.bytes().all(|b| b.is_ascii_alphanumeric() || b".-:[]".contains(&b)) {
            return Err(bad("the registry must be a host name with an optional port"));
        }
        if path.bytes().any(|b| b.is_ascii_uppercase()) {
            return Err(bad("repository name must be lowercase"));
        }
        if !path.split('/').all(valid_component) {
            return Err(bad(
                "each part of the name is lower-case letters and digits, joined by '.', '_' or '-'",
            ));
        }
        if path == name && is_hex64(path) {
            return Err(bad("64 hexadecimal digits are an image's ID, not a name"));
        }
        let library = domain == "docker.io" && !path.contains('/');
        let repository = format!("{domain}/{}{path}", if library { "library/" } else { "" });
        Ok(Self { repository, tag: tag.map(str::to_owned), digest })
    }

    /// Host and port of its registry (`docker.io`).
    pub fn registry(&self) -> &str {
        self.repository.split_once('/').map_or("", |(registry, _)| registry)
    }

    /// The repository's name at its registry (`library/busybox`).
    pub fn path(&self) -> &str {
        self.repository.split_once('/').map_or("", |(_, path)| path)
    }

    /// The repository as Docker prints it: without `docker.io/` and `library/`.
    pub fn familiar_repository(&self) -> &str {
        let short = self.repository.strip_prefix("docker.io/").unwrap_or(&self.repository);
        short
            .strip_prefix("library/")
            .filter(|_| short.len() < self.repository.len())
            .unwrap_or(short)
    }

    /// The name under which nodes store and exchange the image. With a digest the tag is left out.
    pub fn stored(&self) -> String {
        match &self.digest {
            Some(digest) => format!("{}@{digest}", self.repository),
            None => self.to_string(),
        }
    }

    /// The name as Docker prints it, e.g. `busybox:latest`.
    pub fn familiar(&self) -> String {
        suffixed(self.familiar_repository(), self.tag.as_deref(), self.digest.as_deref())
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&suffixed(&self.repository, self.tag.as_deref(), self.digest.as_deref()))
    }
}

fn suffixed(name: &str, tag: Option<&str>, digest: Option<&str>) -> String {
    let tag = tag.map(|t| format!(":{t}")).unwrap_or_default();
    let digest = digest.map(|d| format!("@{d}")).unwrap_or_default();
    format!("{name}{tag}{digest}")
}

fn valid_tag(tag: &str) -> bool {
    (1..=MAX_TAG).contains(&tag.len())
        && !tag.starts_with(['.', '-'])
        && tag.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b))
}

/// Letters and digits in groups, joined by one dot, one or two underscores, or any number of
/// dashes.
fn valid_component(part: &str) -> bool {
    let alnum = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let mut separators =
        part.split(|c: char| c.is_ascii() && alnum(c as u8)).filter(|s| !s.is_empty());
    !part.is_empty()
        && part.bytes().next().is_some_and(alnum)
        && part.bytes().last().is_some_and(alnum)
        && separators.all(|s| matches!(s, "." | "_" | "__") || s.bytes().all(|b| b == b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normal(s: &str) -> String {
        Reference::parse(s).unwrap().to_string()
    }

    #[test]
    fn short_names_gain_registry_library_and_tag() {
        assert_eq!(normal("busybox"), "docker.io/library/busybox:latest");
        assert_eq!(normal("me/web:1"), "docker.io/me/web:1");
        assert_eq!(normal("localhost/x"), "localhost/x:latest");
        assert_eq!(normal("localhost:5000/x"), "localhost:5000/x:latest");
        assert_eq!(normal("Build/x"), "Build/x:latest");
        assert_eq!(normal("a__b/c---d.e_f"), "docker.io/a__b/c---d.e_f:latest");
        assert_eq!(normal("reg.example:5000/a/b"), "reg.example:5000/a/b:latest");
        assert_eq!(
            normal("docker.io/busybox:2"),
            "docker.io/busybox:2".replace("io/", "io/library/")
        );
    }

    #[test]
    fn a_digest_needs_no_tag() {
        let d = format!("sha256:{}", "a".repeat(64));
        assert_eq!(normal(&format!("x@{d}")), format!("docker.io/library/x@{d}"));
        assert_eq!(normal(&format!("x:1@{d}")), format!("docker.io/library/x:1@{d}"));
    }

    #[test]
    fn a_whole_repository_has_no_tag() {
        let name = |s: &str| Reference::parse_untagged(s).unwrap().familiar();
        assert_eq!((name("r:5000/x").as_str(), name("x:1").as_str()), ("r:5000/x", "x:1"));
    }

    #[test]
    fn familiar_names_hide_only_the_default_registry() {
        let familiar = |s: &str| Reference::parse(s).unwrap().familiar();
        assert_eq!(familiar("docker.io/library/busybox:1"), "busybox:1");
        assert_eq!(familiar("docker.io/me/web"), "me/web:latest");
        assert_eq!(familiar("example.org/library/x"), "example.org/library/x:latest");
    }

    #[test]
    fn bad_names_say_what_is_wrong() {
        for (name, words) in [
            ("", "empty"),
            ("Busybox", "lowercase"),
            ("a:b:c", "tag"),
            ("a//b", "each part"),
            ("x@sha256:12", "64 lower-case hex"),
            ("-x", "each part"),
            ("a..b", "each part"),
            ("a___b", "each part"),
            ("a/b/", "each part"),
            (&"a".repeat(64), "an image's ID"),
        ] {
            let e = Reference::parse(name).unwrap_err().to_string();
            assert!(e.starts_with("invalid reference format") && e.contains(words), "{name}: {e}");
        }
    }
}
