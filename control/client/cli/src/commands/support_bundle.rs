//! `support-bundle`.
use crate::{
    args::SupportBundle,
    client::Client,
    commands::balancer::supported,
    error::{CliError, CliResult},
};
use chrono::Utc;
use http_body_util::{BodyExt as _, Limited};
use std::{
    fs,
    io::{self, IsTerminal as _, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};
use tempfile::NamedTempFile;
use tokio::time::timeout;

/// A daemon that does not respond to a ping in this time counts as down. SSH may need half of it.
const PING_TIME_LIMIT: Duration = Duration::from_secs(60);
/// A larger response is an error. The daemon stops adding nodes at half of this size.
const MAX_ARCHIVE_BYTES: usize = 256 << 20;

pub(crate) async fn run(client: &Client, args: SupportBundle) -> CliResult<()> {
    let path = args.output.clone().unwrap_or_else(|| {
        PathBuf::from(format!("shoal-support-{}.tar.gz", Utc::now().format("%Y%m%d-%H%M%S")))
    });
    let failed = |error: io::Error| CliError::io(format!("cannot write {}", path.display()), error);
    if path.as_os_str() == "-" {
        let mut stdout = io::stdout();
        if stdout.is_terminal() {
            return Err(CliError::usage("cannot write an archive to a terminal: use -o FILE"));
        }
        let archive = collect(client, &args).await?;
        return stdout.write_all(&archive).and_then(|()| stdout.flush()).map_err(failed);
    }
    // Reports a bad path before the wait, and leaves no file behind if the user interrupts that.
    drop(temporary_beside(&path).map_err(failed)?);
    save(&path, &collect(client, &args).await?).map_err(failed)?;
    println!("{}", path.display());
    eprintln!("The bundle contains names and IP addresses. Review it before you share it.");
    Ok(())
}

async fn collect(client: &Client, args: &SupportBundle) -> CliResult<Vec<u8>> {
    let error = match download(client).await {
        Err(error @ CliError::Connect { .. }) => error,
        other => return other,
    };
    match args.without_daemon {
        Some(without_daemon) if client.host().starts_with("unix://") => {
            eprintln!("WARNING: {error}");
            eprintln!("WARNING: the bundle has only this host, and only what your user can read");
            without_daemon(args).await.map_err(|e| CliError::io("cannot create the bundle", e))
        }
        _ => Err(CliError::usage(format!(
            "{error}\nIf the daemon is down, run `sudo shoal support-bundle` on its host."
        ))),
    }
}

async fn download(client: &Client) -> CliResult<Vec<u8>> {
    let ping = timeout(PING_TIME_LIMIT, client.head("/_ping")).await;
    let silent = |_| CliError::Connect {
        host: client.host().to_owned(),
        reason: format!("no response within {} s", PING_TIME_LIMIT.as_secs()),
    };
    // The next request repeats any other error, with a message.
    if let Err(error @ CliError::Connect { .. }) = ping.map_err(silent)? {
        return Err(error);
    }
    let response = supported(client.stream("/shoal/support-bundle").await)?;
    let body = Limited::new(response.into_body(), MAX_ARCHIVE_BYTES).collect().await;
    Ok(body.map_err(CliError::bad_response)?.to_bytes().into())
}

fn save(path: &Path, archive: &[u8]) -> io::Result<()> {
    let mut file = temporary_beside(path)?;
    file.write_all(archive)?;
    file.persist(path)?;
    Ok(())
}

/// Creates a file with mode 0600 that can replace `path`.
fn temporary_beside(path: &Path) -> io::Result<NamedTempFile> {
    if fs::symlink_metadata(path).is_ok_and(|existing| !existing.is_file()) {
        return Err(io::Error::other("it is not a regular file"));
    }
    NamedTempFile::new_in(path.with_file_name("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    #[test]
    fn a_bundle_is_private_and_replaces_only_a_regular_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("bundle");
        fs::write(&path, "old").unwrap();
        save(&path, b"new").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let link = directory.path().join("link");
        symlink(&path, &link).unwrap();
        save(&link, b"other").unwrap_err();
        assert_eq!(fs::read_to_string(&link).unwrap(), "new");
    }
}
