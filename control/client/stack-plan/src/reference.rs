//! Names of images. Pure.
use std::fmt;

/// An image's name with its registry: `docker.io/library/web:1`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImageName {
    /// With its registry.
    pub repository: String,
    /// The part after `:`.
    pub tag: Option<String>,
    /// The part after `@`.
    pub digest: Option<String>,
}

impl ImageName {
    /// Completes what the user typed. An invalid name is refused by the daemon.
    pub fn parse(text: &str) -> ImageName {
        let (name, digest) = text.split_once('@').map_or((text, None), |(n, d)| (n, Some(d)));
        // A colon before the last slash is followed by the registry's port.
        let base = name.rfind('/').map_or(0, |slash| slash + 1);
        let (repository, tag) = match name[base..].find(':') {
            Some(colon) => (&name[..base + colon], Some(&name[base + colon + 1..])),
            None => (name, None),
        };
        let repository = match repository.split_once('/') {
            Some((host, path)) if is_registry(host) => match host {
                "docker.io" | "index.docker.io" if path.contains('/') => {
                    format!("docker.io/{path}")
                }
                "docker.io" | "index.docker.io" => format!("docker.io/library/{path}"),
                _ => repository.to_owned(),
            },
            Some(_) => format!("docker.io/{repository}"),
            None => format!("docker.io/library/{repository}"),
        };
        ImageName { repository, tag: tag.map(str::to_owned), digest: digest.map(str::to_owned) }
    }

    /// The repository and the tag of an image that gets a new name.
    pub fn to_create(text: &str) -> Result<(String, String), String> {
        let name = ImageName::parse(text).or_latest();
        match (name.digest, name.tag) {
            (None, Some(tag)) => Ok((name.repository, tag)),
            _ => Err("refusing to create a tag with a digest reference".to_owned()),
        }
    }

    /// Whether it names a repository, and no image in it.
    pub fn is_repository(&self) -> bool {
        self.tag.is_none() && self.digest.is_none()
    }

    /// With the tag `latest`, if it has neither a tag nor a digest.
    pub fn or_latest(mut self) -> ImageName {
        if self.is_repository() {
            self.tag = Some("latest".to_owned());
        }
        self
    }

    /// As users write it: without `docker.io/library/`.
    pub fn familiar(&self) -> String {
        let text = self.to_string();
        let short =
            text.strip_prefix("docker.io/").map(|t| t.strip_prefix("library/").unwrap_or(t));
        short.unwrap_or(&text).to_owned()
    }

    /// The tag as requests have it, or the digest.
    pub fn version(&self) -> Option<&str> {
        self.digest.as_deref().or(self.tag.as_deref())
    }
}

impl fmt::Display for ImageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.repository)?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        match &self.digest {
            Some(digest) => write!(f, "@{digest}"),
            None => Ok(()),
        }
    }
}

/// Whether the first part of a name is a registry's host.
pub fn is_registry(host: &str) -> bool {
    host.contains(['.', ':']) || host == "localhost"
}

/// The repository for the images that are built or sent for a service. A service's name may have
/// capitals and rows of separators, which an image's may not.
pub fn made_repository(stack: &str, service: &str) -> String {
    let words = service.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    format!("{stack}_{}", Vec::from_iter(words).join("-")).to_lowercase()
}

/// `STACK_SERVICE:ID`, a name that never refers to another image.
pub fn made_name(stack: &str, service: &str, id: &str) -> String {
    format!("{}:{}", made_repository(stack, service), shoal_common::short_id(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_completed_as_docker_does_it() {
        for (text, full, familiar) in [
            ("web", "docker.io/library/web", "web"),
            ("web:1", "docker.io/library/web:1", "web:1"),
            ("me/web@sha256:ab", "docker.io/me/web@sha256:ab", "me/web@sha256:ab"),
            ("docker.io/web:1", "docker.io/library/web:1", "web:1"),
            ("localhost:5000/web", "localhost:5000/web", "localhost:5000/web"),
            ("r.example/a/b:2", "r.example/a/b:2", "r.example/a/b:2"),
        ] {
            let name = ImageName::parse(text);
            assert_eq!((name.to_string().as_str(), name.familiar().as_str()), (full, familiar));
        }
        assert_eq!(ImageName::parse("web").or_latest().version(), Some("latest"));
        assert_eq!(ImageName::parse("web:1@sha256:ab").version(), Some("sha256:ab"));
        assert!(ImageName::parse("localhost:5000/web").is_repository());
        let created = ImageName::to_create("r.example/web");
        assert_eq!(created, Ok(("r.example/web".to_owned(), "latest".to_owned())));
        assert!(ImageName::to_create("web@sha256:ab").is_err());
    }
}
