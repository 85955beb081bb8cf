//! `export` and `save`: archives from the daemon.
use super::container::copy;
use crate::{
    args::Save,
    client::Client,
    error::{CliError, CliResult},
    output::put,
    text::{escape, platform},
};
use std::{
    fs::{self, File},
    io::{IsTerminal, Write, stdout},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

pub(crate) async fn export(
    client: &Client,
    container: &str,
    output: Option<&Path>,
) -> CliResult<()> {
    download(client, &format!("/containers/{}/export", escape(container)), output).await
}

pub(crate) async fn save(client: &Client, save: &Save) -> CliResult<()> {
    let mut query: Vec<_> = save.images.iter().map(|i| format!("names={}", escape(i))).collect();
    if let Some(text) = &save.platform {
        let platform = platform(text).map_err(CliError::usage)?;
        query.push(format!("platform={platform}"));
    }
    let path = format!("/images/get?{}", query.join("&"));
    download(client, &path, save.output.as_deref()).await
}

/// Writes a response to a file, or to standard output. A file stays as it is until the new content
/// is complete.
pub(super) async fn download(client: &Client, path: &str, output: Option<&Path>) -> CliResult<()> {
    let Some(target) = output else {
        if stdout().is_terminal() {
            let text = "cowardly refusing to save to a terminal. Use the -o flag or redirect";
            return Err(CliError::usage(text));
        }
        return copy(client.stream(path).await?, true, put).await;
    };
    if target.exists() && !target.is_file() {
        let text = format!("invalid output path: {target:?} must be a regular file");
        return Err(CliError::usage(text));
    }
    let failed = |e| CliError::io(format!("cannot write {}", target.display()), e);
    let answer = client.stream(path).await?;
    let mut aside = target.as_os_str().to_owned();
    aside.push(".part");
    // Images and containers may have secrets.
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&aside);
    let mut file = file.map_err(failed)?;
    let written = copy(answer, true, |_, bytes| file.write_all(bytes).map_err(failed)).await;
    let moved = written
        .and_then(|()| file.sync_all().and_then(|()| fs::rename(&aside, target)).map_err(failed));
    if moved.is_err() {
        // What is left of it is only a part.
        let _ = fs::remove_file(&aside);
    }
    moved
}
