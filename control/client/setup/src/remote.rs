//! Operations on one host. They share one shell and one API connection, because logins are slow
//! and `ufw limit` allows only five in 30 seconds.
mod daemon;
mod login;
mod shell;

use crate::{
    Problem, SetupError, SshHost,
    plan::{cluster::Membership, facts::Facts, package::Package, text, version::Version},
};
use daemon::Daemon;
use futures_util::future::LocalBoxFuture;
use login::{Account, Login};
use serde_json::Value;
use sha2::{Digest, Sha256};
use shell::Shell;
use shoal_model::ErrorCode;
use std::{cell::Cell, time::Duration};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// `$cache` of `host.sh`, as a shell word.
const CACHE: &str = "\"${SHOAL_SETUP_ROOT-}\"/var/cache/shoal";
const INSTALLER: &str = include_str!("remote/install.sh");
/// A larger package on a manager fails to download.
const MAX_PACKAGE_BYTES: u64 = 2 << 30;

/// Read access to a daemon's API.
pub trait Api {
    /// The daemon's address, as the user gave it.
    fn url(&self) -> &str;

    /// Sends a GET request and returns the response's JSON.
    fn read<'a>(&'a self, path: &'a str) -> LocalBoxFuture<'a, Result<Value, Problem>>;
}

/// An operation takes a connection out of its cell, and returns it only after a complete response.
pub(crate) struct Remote {
    url: String,
    account: Account,
    timeout: Duration,
    shell: Cell<Option<Shell>>,
    daemon: Cell<Option<Daemon>>,
}

pub(crate) struct Installed {
    pub(crate) version: Version,
    /// See [`Facts::missing`].
    pub(crate) missing: Vec<String>,
}

impl Api for Remote {
    fn url(&self) -> &str {
        &self.url
    }

    fn read<'a>(&'a self, path: &'a str) -> LocalBoxFuture<'a, Result<Value, Problem>> {
        Box::pin(self.request(path, None))
    }
}

impl Remote {
    /// Parses the URL, and does not connect yet.
    pub(crate) fn new(url: &str, timeout: Duration) -> Result<Remote, SetupError> {
        let invalid = |reason: String| SetupError::Url { url: url.to_owned(), reason };
        let Some(address) = url.strip_prefix("ssh://") else {
            return Err(invalid("expected ssh://[USER@]HOST[:PORT]".to_owned()));
        };
        let host = SshHost::parse(address).map_err(invalid)?;
        Ok(Remote {
            url: url.to_owned(),
            account: Account { host, sudo_password: None },
            timeout,
            shell: Cell::new(None),
            daemon: Cell::new(None),
        })
    }

    pub(crate) fn with_sudo_password(mut self, password: &str) -> Remote {
        self.account.sudo_password = Some(password.to_owned());
        self
    }

    pub(crate) async fn membership(&self) -> Result<Membership, Problem> {
        Ok(Membership::parse(&self.read("/info").await?))
    }

    pub(crate) async fn post(&self, path: &str, body: &Value) -> Result<Value, Problem> {
        self.request(path, Some(body)).await
    }

    /// Calls a function of `host.sh` and returns its output. `action` describes it in errors.
    pub(crate) async fn call(
        &self,
        action: &'static str,
        words: &[&str],
    ) -> Result<String, Problem> {
        let work = async {
            let mut shell = match self.shell.take() {
                Some(shell) => shell,
                None => Shell::open(&self.account).await?,
            };
            let Ok(reply) = shell.call(words).await else {
                return Err(shell.close().await);
            };
            self.shell.set(Some(shell));
            let output = reply.output;
            if reply.is_success { Ok(output) } else { Err(Problem::Failed { action, output }) }
        };
        self.limit(action, Box::pin(work)).await
    }

    pub(crate) async fn back_up(&self, file: &str) -> Result<(), Problem> {
        let socket = self.account.host.socket_url();
        self.call("back up the cluster's state", &["back_up", &socket, file]).await?;
        Ok(())
    }

    /// Reads the package that an earlier installation kept.
    pub(crate) async fn download(&self, package: &Package) -> Result<Vec<u8>, Problem> {
        let script = format!("cat {CACHE}/packages/{}", package.name);
        self.transfer("download the package", &script, &[]).await
    }

    /// Uploads and installs a package. Returns the version of the new binary.
    pub(crate) async fn install(
        &self,
        package: &Package,
        content: &[u8],
    ) -> Result<Installed, Problem> {
        let script = format!(
            "umask 022; mkdir -p {CACHE} && cd {CACHE} && rm -f upload && \
             {{ cat >upload || {{ rm -f upload; exit 1; }}; }}"
        );
        self.transfer("upload the package", &script, content).await?;
        // The daemon is about to restart.
        self.daemon.set(None);
        let checksum = hex::encode(Sha256::digest(content));
        let seconds = self.timeout.as_secs().to_string();
        let words: [&str; 5] = ["install_upload", &package.name, &checksum, &seconds, INSTALLER];
        let facts = Facts::parse(&self.call("install the package", &words).await?);
        match facts.binary {
            Some(version) if version.release == package.version.release => {
                Ok(Installed { version, missing: facts.missing })
            }
            Some(version) => Err(Problem::WrongVersion(version.to_string())),
            None => Err(Problem::WrongVersion("unknown".to_owned())),
        }
    }

    /// Uses a separate login, so that a file's bytes can never reach the shell as commands.
    async fn transfer(
        &self,
        action: &'static str,
        script: &str,
        input: &[u8],
    ) -> Result<Vec<u8>, Problem> {
        let work = async {
            let (login, mut stream) = Login::start(&self.account, script).await?;
            let written = stream.write_all(input).await;
            let closed = stream.shutdown().await;
            let mut content = Vec::new();
            let read = stream.take(MAX_PACKAGE_BYTES).read_to_end(&mut content).await;
            let exit = login.wait().await;
            if exit.code == Some(0) && written.and(closed).and(read).is_ok() {
                return Ok(content);
            }
            Err(exit.problem(|output| Problem::Failed { action, output }))
        };
        self.limit(action, Box::pin(work)).await
    }

    async fn request(&self, path: &str, body: Option<&Value>) -> Result<Value, Problem> {
        let work = async {
            let mut daemon = match self.daemon.take() {
                Some(daemon) if daemon.is_open() => daemon,
                _ => Daemon::open(&self.account).await?,
            };
            let Ok(response) = daemon.send(path, body).await else {
                return Err(daemon.close().await);
            };
            self.daemon.set(Some(daemon));
            let message = text(&response.body, "/message").to_owned();
            match response.error {
                None => Ok(response.body),
                Some(ErrorCode::NoAdvertiseAddress) => Err(Problem::NoAdvertiseAddress(message)),
                Some(_) => Err(Problem::Api(message)),
            }
        };
        self.limit(&format!("request {path}"), Box::pin(work)).await
    }

    async fn limit<T>(
        &self,
        action: &str,
        work: LocalBoxFuture<'_, Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let result = tokio::time::timeout(self.timeout, work).await;
        result.unwrap_or_else(|_| Err(Problem::Timeout(format!("could not {action} in time"))))
    }
}
