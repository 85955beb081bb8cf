//! Fetches a context from a Git repository, with the host's `git` and none of the host's settings for it.

use crate::{
    buildah::{find, passed_variables},
    error::{BuildError, IoContext},
    files,
    places::remove,
    secrets::SecretSource,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use percent_encoding::percent_decode_str;
use shoal_common::programs::Running;
use std::{fmt, fs, path::Path, process::Stdio};
use tokio::process::Command;
use zeroize::Zeroizing;

const ENVIRONMENT: [(&str, &str); 5] = [
    // A submodule must not name the node's own files, or make Git use the node's SSH keys.
    ("GIT_ALLOW_PROTOCOL", "http:https:git"),
    ("GIT_CONFIG_NOSYSTEM", "1"),
    ("GIT_TERMINAL_PROMPT", "0"),
    // Gives up on a server that sends less than a byte a second for two minutes.
    ("GIT_HTTP_LOW_SPEED_LIMIT", "1"),
    ("GIT_HTTP_LOW_SPEED_TIME", "120"),
];

/// A context in a Git repository. It is displayed without its login.
#[derive(Clone)]
pub struct Repository {
    /// `http`, `https` or `git`.
    scheme: String,
    host: String,
    path: String,
    /// `USER:PASSWORD` from the address.
    login: Option<Zeroizing<Vec<u8>>>,
    /// A branch, a tag or a commit.
    reference: String,
    subdirectory: String,
    /// Whether the context includes `.git`.
    pub keeps_git_directory: bool,
}

impl Repository {
    /// Reads `URL[#REFERENCE[:DIRECTORY]]`. As in Docker, an HTTP address has to end in `.git`.
    /// `None` for any other address, including those for SSH.
    pub fn parse(address: &str) -> Option<Repository> {
        let (url, fragment) = address.split_once('#').unwrap_or((address, ""));
        let (reference, subdirectory) = fragment.split_once(':').unwrap_or((fragment, ""));
        let (scheme, rest) = match url.split_once("://") {
            Some(("git", rest)) => ("git", rest),
            Some((scheme @ ("http" | "https"), rest)) if rest.ends_with(".git") => (scheme, rest),
            None if url.starts_with("github.com/") => ("https", url),
            _ => return None,
        };
        let (authority, path) = rest.split_once('/').filter(|_| !rest.contains('?'))?;
        let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let mut login = Zeroizing::new(Vec::from_iter(percent_decode_str(login)));
        if !login.is_empty() && !login.contains(&b':') {
            login.push(b':');
        }
        Some(Repository {
            scheme: scheme.to_owned(),
            host: host.to_owned(),
            path: path.to_owned(),
            login: (!login.is_empty()).then_some(login),
            reference: if reference.is_empty() { "HEAD" } else { reference }.to_owned(),
            subdirectory: subdirectory.to_owned(),
            keeps_git_directory: false,
        })
    }

    /// Checks the reference out in a new directory, with its submodules.
    pub(crate) async fn fetch(
        &self,
        clone: &Path,
        secrets: &dyn SecretSource,
    ) -> Result<(), BuildError> {
        tokio::fs::create_dir_all(clone).await.at("create", clone)?;
        let git =
            Git { repository: self, clone, authorization: self.authorization(secrets).await? };
        git.run(&["init", "--quiet"]).await?;
        git.run(&["remote", "add", "origin", &self.to_string()]).await?;
        let fetch = ["fetch", "--quiet", "--depth=1", "--", "origin", &self.reference];
        match git.run(&fetch).await {
            // A plain web server can only send the whole history.
            Err(BuildError::Failed(text)) if text.contains("does not support shallow") => {
                git.run(&["fetch", "--quiet", "--", "origin", &self.reference]).await?;
            }
            fetched => fetched?,
        }
        git.run(&["checkout", "--quiet", "FETCH_HEAD"]).await?;
        git.run(&["submodule", "--quiet", "update", "--init", "--recursive"]).await
    }

    /// The value of the header `Authorization`, from the address or from BuildKit's predefined secrets.
    async fn authorization(
        &self,
        secrets: &dyn SecretSource,
    ) -> Result<Option<Zeroizing<String>>, BuildError> {
        let basic =
            |login: &[u8]| Some(Zeroizing::new(format!("Basic {}", STANDARD.encode(login))));
        if let Some(login) = &self.login {
            return Ok(basic(login));
        }
        for suffix in [format!(".{}", self.host), String::new()] {
            if let Some(header) = secrets.secret(&format!("GIT_AUTH_HEADER{suffix}")).await? {
                return Ok(Some(Zeroizing::new(
                    String::from_utf8_lossy(&header).trim().to_owned(),
                )));
            }
            if let Some(token) = secrets.secret(&format!("GIT_AUTH_TOKEN{suffix}")).await? {
                return Ok(basic(&Zeroizing::new(
                    [b"x-access-token:", token.trim_ascii()].concat(),
                )));
            }
        }
        Ok(None)
    }

    /// Makes the wanted directory of a clone the context at `to`, and deletes the rest. Blocks.
    pub(crate) fn move_files(&self, clone: &Path, to: &Path) -> Result<(), BuildError> {
        if !self.keeps_git_directory {
            remove(&clone.join(".git"))?;
        }
        let found =
            files::resolve(clone, Path::new(&self.subdirectory)).map(|path| clone.join(path));
        let Some(directory) = found.ok().filter(|path| path.is_dir()) else {
            return Err(BuildError::Invalid(format!(
                "{self} has no directory {}",
                self.subdirectory
            )));
        };
        to.parent().into_iter().try_for_each(fs::create_dir_all).at("create", to)?;
        fs::rename(&directory, to).at("move", &directory)?;
        remove(clone)
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}/{}", self.scheme, self.host, self.path)
    }
}

struct Git<'a> {
    repository: &'a Repository,
    clone: &'a Path,
    authorization: Option<Zeroizing<String>>,
}

impl Git<'_> {
    /// Dropping the future ends Git and its helpers.
    async fn run(&self, arguments: &[&str]) -> Result<(), BuildError> {
        let missing =
            BuildError::Missing { what: "Git, which fetches this context,", package: "git" };
        let program = find("git").ok_or(missing)?;
        let mut command = Command::new(&program);
        command.env_clear().envs(passed_variables()).envs(ENVIRONMENT);
        if let Some(authorization) = &self.authorization {
            // Other users can read a command line. Submodules on other hosts do not get the header.
            let Repository { scheme, host, .. } = self.repository;
            command.env("GIT_CONFIG_COUNT", "1");
            command.env("GIT_CONFIG_KEY_0", format!("http.{scheme}://{host}/.extraHeader"));
            command.env("GIT_CONFIG_VALUE_0", format!("Authorization: {}", **authorization));
        }
        command.current_dir(self.clone).args(arguments).stdin(Stdio::null()).stdout(Stdio::null());
        let running = Running::start(&mut command).at("start", &program)?;
        let (status, errors) = running.wait().await.at("wait for", &program)?;
        if status.success() {
            return Ok(());
        }
        Err(BuildError::Failed(format!("cannot fetch {}: {}", self.repository, errors.trim())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_reference_a_directory_and_a_login_that_is_never_shown() {
        let repository =
            Repository::parse("https://me:p%40ss@git.test:8443/a/b.git#v1:web").unwrap();
        assert_eq!(repository.to_string(), "https://git.test:8443/a/b.git");
        assert_eq!(repository.login.as_deref().unwrap(), b"me:p@ss");
        assert_eq!([repository.reference, repository.subdirectory], ["v1", "web"]);
        let short = Repository::parse("github.com/a/b").unwrap();
        assert_eq!([short.to_string(), short.reference], ["https://github.com/a/b", "HEAD"]);
    }

    #[test]
    fn other_addresses_are_not_repositories() {
        for address in [
            "https://host/context.tar.gz",
            "git@host:a/b.git",
            "ssh://host/a.git",
            "file:///srv/a.git",
            "/srv/a.git",
            "ext::sh -c id",
            "git://host/a?branch=x",
        ] {
            assert!(Repository::parse(address).is_none(), "{address}");
        }
    }
}
