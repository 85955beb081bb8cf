//! Recognises the further names that gRPC tries after a negative answer. Pure.
//!
//! When `_grpc_config.api` does not exist, the client appends each of its search domains, and waits
//! for each. The name server does not know a container's search domains. Nor can it answer all names
//! that begin like this, because `api.example.com` may be a real target.
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// How long after a negative answer its client may still be trying search domains.
const DURATION: Duration = Duration::from_secs(1);
/// Most searches of one container. Beyond it the oldest is forgotten, and its names are forwarded.
const MAX_SEARCHES: usize = 64;

/// The recent searches of one container, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Searches(VecDeque<Search>);

#[derive(Debug)]
struct Search {
    name: String,
    began: Instant,
}

impl Searches {
    /// Notes that the container was told that this name does not exist.
    pub(crate) fn begin(&mut self, name: &str, now: Instant) {
        self.0.retain(|search| search.name != name);
        if self.0.len() == MAX_SEARCHES {
            self.0.pop_front();
        }
        self.0.push_back(Search { name: name.to_owned(), began: now });
    }

    /// Whether this is a name that has just been denied, followed by a domain.
    pub(crate) fn is_continued_by(&self, name: &str, now: Instant) -> bool {
        let mut recent = self.0.iter().filter(|search| now < search.began + DURATION);
        recent.any(|search| {
            name.strip_prefix(search.name.as_str()).is_some_and(|rest| rest.starts_with('.'))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_denied_name_with_a_domain_continues_a_search_and_only_briefly() {
        let now = Instant::now();
        let mut searches = Searches::default();
        searches.begin("_grpc_config.api", now);
        assert!(searches.is_continued_by("_grpc_config.api.corp.example", now));
        assert!(!searches.is_continued_by("_grpc_config.api.corp.example", now + DURATION));
        for other in ["_grpc_config.apis.example", "_grpc_config.web.example", "api.example"] {
            assert!(!searches.is_continued_by(other, now), "{other}");
        }
    }

    #[test]
    fn a_container_has_a_bounded_number_of_searches() {
        let now = Instant::now();
        let mut searches = Searches::default();
        (0..1_000).for_each(|number| searches.begin(&format!("_grpc_config.s{number}"), now));
        assert_eq!(searches.0.len(), MAX_SEARCHES);
        assert!(searches.is_continued_by("_grpc_config.s999.lan", now));
    }
}
