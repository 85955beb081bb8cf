//! What earlier lookups of images returned. Pure.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use shoal_images::Reference;

use crate::manifest::Distribution;

/// Maximum number of manifests, and of failures. The oldest is dropped.
const MAX_ENTRIES: usize = 1_024;
/// A manifest whose media type and platforms take more bytes is fetched each time.
const MAX_ENTRY_BYTES: usize = 2_048;
/// How long after a failed lookup a client may send the update that it made the lookup for.
const FAILURE_LIFETIME: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Lookups {
    manifests: VecDeque<KnownManifest>,
    failures: VecDeque<Failure>,
}

#[derive(Debug)]
struct KnownManifest {
    repository: String,
    distribution: Distribution,
}

#[derive(Debug)]
struct Failure {
    image: Reference,
    cause: String,
    expires: Instant,
}

impl Lookups {
    pub(crate) fn handle_success(&mut self, image: &Reference, found: &Distribution) {
        self.failures.retain(|failure| failure.image != *image);
        let platforms = found.platforms.iter().map(|platform| platform.to_string().len());
        let bytes = found.media_type.len() + platforms.sum::<usize>();
        if bytes <= MAX_ENTRY_BYTES && self.manifest(image, &found.digest).is_none() {
            let repository = image.repository.clone();
            self.manifests.push_front(KnownManifest { repository, distribution: found.clone() });
            self.manifests.truncate(MAX_ENTRIES);
        }
    }

    pub(crate) fn handle_failure(&mut self, image: &Reference, cause: String, now: Instant) {
        self.failures.retain(|failure| failure.image != *image && now < failure.expires);
        let expires = now + FAILURE_LIFETIME;
        self.failures.push_front(Failure { image: image.clone(), cause, expires });
        self.failures.truncate(MAX_ENTRIES);
    }

    /// The manifest with this digest in the image's repository.
    pub(crate) fn manifest(&self, image: &Reference, digest: &str) -> Option<Distribution> {
        let known = self.manifests.iter().find(|known| {
            known.distribution.digest == digest && known.repository == image.repository
        })?;
        Some(known.distribution.clone())
    }

    pub(crate) fn failure(&self, image: &Reference, now: Instant) -> Option<String> {
        let failure = self.failures.iter().find(|failure| failure.image == *image)?;
        (now < failure.expires).then(|| failure.cause.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_concerns_one_tag_and_expires() {
        let image = Reference::parse("web:1").unwrap();
        let now = Instant::now();
        let mut lookups = Lookups::default();
        lookups.handle_failure(&image, "down".to_owned(), now);
        assert_eq!(lookups.failure(&image, now).as_deref(), Some("down"));
        assert_eq!(lookups.failure(&Reference::parse("web:2").unwrap(), now), None);
        assert_eq!(lookups.failure(&image, now + FAILURE_LIFETIME), None);
    }
}
