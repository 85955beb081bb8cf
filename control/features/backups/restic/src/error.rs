//! Why restic has failed, and what helps.
use serde_json::Value;
use std::process::ExitStatus;
use tokio::time::error::Elapsed;
use zeroize::Zeroizing;

/// Shorter values are not hidden, since they are settings rather than secrets.
const SHORTEST_SECRET: usize = 6;
/// Characters from the end of restic's output that an error has.
const SHOWN: usize = 500;

/// Why restic has failed.
#[derive(Debug, thiserror::Error)]
pub enum ResticError {
    /// It is not in the daemon's `PATH`.
    #[error("restic is not installed")]
    Missing,
    /// It has this version.
    #[error("restic {0} is too old")]
    Old(String),
    /// A file that the operator has given is of no use.
    #[error("{0}")]
    Settings(String),
    /// Nothing is at the location.
    #[error("there is no repository at that location")]
    NoRepository,
    /// Another restic has an exclusive lock, or keeps this one from getting it.
    #[error("the repository is locked")]
    Locked,
    /// No key of the repository has this password.
    #[error("the password does not open the repository")]
    Password,
    /// It has made no progress in time.
    #[error("the repository does not respond in time")]
    Timeout(#[from] Elapsed),
    /// It was still retrying after this error when its time was up.
    #[error("the repository cannot be reached: {0}")]
    Retrying(String),
    /// The repository lists a snapshot and cannot deliver it.
    #[error("the snapshot cannot be read: {0}")]
    Unreadable(String),
    /// Any other failure, in its own words.
    #[error("restic has failed: {0}")]
    Failed(String),
    /// Its pipes have failed, or the reader of its output.
    #[error("cannot run restic: {0}")]
    Io(#[from] std::io::Error),
}

impl ResticError {
    /// restic retries even a wrong certificate or a missing bucket, so its last attempt has the cause.
    pub(crate) fn of_timeout(elapsed: Elapsed, output: &str, secrets: &[&str]) -> ResticError {
        let attempt = output.lines().rev().find_map(|line| line.split_once("retrying after "));
        match attempt.and_then(|(_, rest)| rest.split_once(": ")) {
            Some((_, cause)) => ResticError::Retrying(shown(cause, secrets)),
            None => ResticError::Timeout(elapsed),
        }
    }

    pub(crate) fn of(status: ExitStatus, output: &str, secrets: &[&str]) -> ResticError {
        let end = shown(output, secrets);
        match status.code() {
            Some(10) => ResticError::NoRepository,
            Some(11) => ResticError::Locked,
            Some(12) => ResticError::Password,
            _ if end.is_empty() => ResticError::Failed(status.to_string()),
            _ => ResticError::Failed(end),
        }
    }

    /// What an operator can do.
    pub fn remedy(&self) -> &'static str {
        match self {
            ResticError::Missing | ResticError::Old(_) => {
                "install restic 0.17 or later on each manager"
            }
            ResticError::Settings(_) | ResticError::Password => {
                "specify the right --password-file and --env-file"
            }
            ResticError::NoRepository | ResticError::Timeout(_) | ResticError::Retrying(_) => {
                "check that each manager reaches the repository"
            }
            ResticError::Locked => {
                "wait for the other restic, or stop it; the lock of a dead one is removed after \
                 30 minutes"
            }
            ResticError::Unreadable(_) => {
                "check and repair the repository with restic, and make a new backup"
            }
            ResticError::Failed(_) | ResticError::Io(_) => {
                "check the repository's credentials and free space, or the node that the error names"
            }
        }
    }
}

/// The end of restic's output as one line, without the secrets.
fn shown(output: &str, secrets: &[&str]) -> String {
    let lines = output.lines().map(|line| {
        let json: Value = serde_json::from_str(line).unwrap_or_default();
        json["message"]
            .as_str()
            .or(json["error"]["message"].as_str())
            .unwrap_or(line)
            .trim()
            .to_owned()
    });
    let mut text = Zeroizing::new(Vec::from_iter(lines).join("; "));
    for secret in secrets.iter().filter(|secret| secret.len() >= SHORTEST_SECRET) {
        text = Zeroizing::new(text.replace(secret, "***"));
    }
    let end = text.chars().skip(text.chars().count().saturating_sub(SHOWN));
    end.map(|one| if one.is_control() { ' ' } else { one }).collect()
}
