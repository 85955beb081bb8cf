//! The versions of the API that are served, and the version in a request's path.
use crate::{error::ApiError, stream};

/// Newest API version: the one of [`ENGINE_VERSION`].
pub(crate) const API_VERSION: ApiVersion = ApiVersion(1, 53);
/// The version of Docker's engine that this API corresponds to. Clients choose features by it, and
/// some refuse one below 1.0. Shoal's own version is a component of `GET /version`.
pub(crate) const ENGINE_VERSION: &str = "29.2.1";
/// First API version of Docker 29. Shoal adds its fields, but keeps those that it has dropped: a request
/// without a version gets the newest one, and existing programs read them.
pub(crate) const DOCKER_29: ApiVersion = ApiVersion(1, 52);
/// Oldest API version accepted: docker-py and Ansible's modules use it.
pub(crate) const MIN_API_VERSION: ApiVersion = ApiVersion(1, 24);

/// API version of a request; an extension of every request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ApiVersion(pub(crate) u16, pub(crate) u16);

impl ApiVersion {
    /// Content type of a container's output. The type for frames exists since 1.42.
    pub(crate) fn stream_type(self, tty: bool) -> &'static str {
        if tty || self < ApiVersion(1, 42) { stream::RAW } else { stream::MULTIPLEXED }
    }
}

impl std::fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// `/v1.50/x` → (`1.50`, `/x`).
pub(crate) fn split(path: &str) -> Option<(&str, &str)> {
    let rest = path.strip_prefix("/v")?;
    let (version, _) = rest.split_once('/')?;
    let digits = |t: &str| !t.is_empty() && t.bytes().all(|b| b.is_ascii_digit());
    let (major, minor) = version.split_once('.')?;
    (digits(major) && digits(minor)).then(|| (version, &rest[version.len()..]))
}

pub(crate) fn check_version(text: &str) -> Result<ApiVersion, ApiError> {
    let number = |t: &str| t.parse().unwrap_or(u16::MAX);
    let (major, minor) = text.split_once('.').unwrap_or((text, "0"));
    let version = ApiVersion(number(major), number(minor));
    if version < MIN_API_VERSION {
        return Err(ApiError::bad(format!(
            "client version {text} is too old. Minimum supported API version is {MIN_API_VERSION}, please upgrade your client to a newer version"
        )));
    }
    if version > API_VERSION {
        return Err(ApiError::bad(format!(
            "client version {text} is too new. Maximum supported API version is {API_VERSION}"
        )));
    }
    Ok(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_version_is_removed_from_the_path() {
        assert_eq!(split("/v1.50/info"), Some(("1.50", "/info")));
        assert_eq!(split("/v1.24/a/v1.2/b"), Some(("1.24", "/a/v1.2/b")));
        for path in ["/info", "/v1/info", "/v1.50", "/v1.x/info", "/volumes", "/v./x"] {
            assert_eq!(split(path), None, "{path}");
        }
    }

    #[test]
    fn versions_outside_the_range_are_refused_in_docker_s_words() {
        assert_eq!(check_version("1.44"), Ok(ApiVersion(1, 44)));
        assert_eq!(
            check_version("1.10").unwrap_err().message,
            "client version 1.10 is too old. Minimum supported API version is 1.24, please upgrade your client to a newer version"
        );
        assert_eq!(
            check_version("9.99").unwrap_err().message,
            "client version 9.99 is too new. Maximum supported API version is 1.53"
        );
        assert!(check_version("1.99999999").is_err());
    }

    #[test]
    fn the_header_names_the_newest_version() {
        assert_eq!(API_VERSION.to_string(), "1.53");
    }
}
