//! Searches a registry as Docker's daemon does: with the first version of the API, which Docker Hub
//! and a few others still have.

use reqwest::StatusCode;
use serde_json::Value;
use shoal_common::boxed;

use crate::credentials::Credentials;
use crate::error::RegistryError;
use crate::manifest;
use crate::registries::{DOCKER_HUB, Registries, invalid_host, try_next};
use crate::session::{Endpoint, Session};

/// A repository that a search has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchResult {
    /// Its name.
    pub name: String,
    /// What its owner says about it.
    pub description: String,
    /// How many users like it.
    pub stars: i64,
    /// Whether it belongs to Docker's official images.
    pub official: bool,
}

impl Registries {
    /// Searches for repositories: at Docker Hub, or at the registry that `term` begins with
    /// (`reg.example/web`). Returns at most `limit`.
    ///
    /// # Errors
    /// If the registry does not answer, or has no search.
    #[boxed]
    pub async fn search(
        &self,
        term: &str,
        limit: usize,
        credentials: &Credentials,
    ) -> Result<Vec<SearchResult>, RegistryError> {
        let (registry, term) = split(term);
        let mut last = None;
        for endpoint in self.search_endpoints(registry).await? {
            let session = Session::new(endpoint, "", "", credentials);
            match search(&session, term, limit, credentials).await {
                Err(e) if try_next(&session, &e) => last = Some(e),
                result => return result,
            }
        }
        Err(last.unwrap_or_else(|| invalid_host(registry)))
    }
}

/// The registry to search, and the term without it.
fn split(term: &str) -> (&str, &str) {
    match term.split_once('/') {
        Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => match host {
            "docker.io" | "index.docker.io" => (DOCKER_HUB, bare(rest)),
            _ => (host, rest),
        },
        _ => (DOCKER_HUB, bare(term)),
    }
}

/// Docker Hub lists official images without `library/`.
fn bare(term: &str) -> &str {
    term.strip_prefix("library/").unwrap_or(term)
}

async fn search(
    session: &Session,
    term: &str,
    limit: usize,
    credentials: &Credentials,
) -> Result<Vec<SearchResult>, RegistryError> {
    let Endpoint { registry, base, http, .. } = &session.endpoint;
    let none = || RegistryError::NoSearch { registry: registry.clone() };
    let url = base.join("v1/search").map_err(|_| invalid_host(registry))?;
    let limit = limit.to_string();
    let mut request = http.get(url).query(&[("q", term), ("n", limit.as_str())]);
    // The first version demands no authentication: it shows more to a user who has logged in.
    if let Some((user, password)) = credentials.basic().filter(|_| base.scheme() == "https") {
        request = request.header("X-Docker-Token", "true").basic_auth(user, Some(password));
    }
    let answer = session.follow(request).await?;
    if answer.status() == StatusCode::NOT_FOUND {
        return Err(none());
    }
    let answer = session.checked(answer).await?;
    let bytes = manifest::body(session, answer, "search results").await?;
    // A registry without a search may answer with its web page.
    let answer: Value = serde_json::from_slice(&bytes).map_err(|_| none())?;
    Ok(answer["results"].as_array().ok_or_else(none)?.iter().map(result).collect())
}

fn result(value: &Value) -> SearchResult {
    let text = |key: &str| value[key].as_str().unwrap_or_default().to_owned();
    SearchResult {
        name: text("name"),
        description: text("description"),
        stars: value["star_count"].as_i64().unwrap_or(0),
        official: value["is_official"].as_bool().unwrap_or(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_may_begin_with_its_registry() {
        assert_eq!(split("web"), ("docker.io", "web"));
        assert_eq!(split("team/web"), ("docker.io", "team/web"));
        assert_eq!(split("library/web"), ("docker.io", "web"));
        assert_eq!(split("docker.io/library/web"), ("docker.io", "web"));
        assert_eq!(split("reg.example:5000/library/web"), ("reg.example:5000", "library/web"));
    }
}
