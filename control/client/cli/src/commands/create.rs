//! `create`, which is also the beginning of `run`.
use super::{container_spec, messages::Shown, registry::pull_image};
use crate::{
    args::Create,
    client::Client,
    error::{CliError, CliResult},
    reference::ImageName,
    terminal,
    text::{at, escape, list},
};
use serde_json::Value;
use shoal_model::docker;
use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
};

pub(crate) async fn run(client: &Client, create: &Create) -> CliResult<()> {
    let request = request(client, create, "create")?;
    println!("{}", container(client, create, &request).await?);
    Ok(())
}

/// The request that the flags describe. `command` is the one that the user has typed.
pub(crate) fn request(
    client: &Client,
    create: &Create,
    command: &str,
) -> CliResult<docker::ContainerCreateBody> {
    let proxies = client.settings().proxies(client.host());
    let mut request = container_spec::from_flags(&create.options, &proxies)
        .map_err(|text| with_help(&text, command, 125))?;
    let host = request.host_config.get_or_insert_default();
    host.container_id_file = create.cidfile.as_ref().map(|path| path.display().to_string());
    let size = terminal::output_size().unwrap_or_default();
    host.console_size = Some(size.map(usize::from).to_vec());
    Ok(request)
}

/// An error in Docker's form, with the way to the help.
pub(crate) fn with_help(text: &str, command: &str, code: u8) -> CliError {
    let hint = format!("Run 'shoal {command} --help' for more information");
    CliError::Exec { message: format!("shoal: {text}\n\n{hint}"), code }
}

/// Creates a container and returns its id. An image that is missing is pulled, unless `--pull`
/// forbids it.
pub(crate) async fn container(
    client: &Client,
    create: &Create,
    request: &docker::ContainerCreateBody,
) -> CliResult<String> {
    let id_file = IdFile::new(create.cidfile.as_deref())?;
    let platform = create.platform.as_deref().filter(|platform| !platform.is_empty());
    let query = [("name", create.name.as_deref()), ("platform", platform)];
    let query =
        query.iter().filter_map(|(key, value)| Some(format!("{key}={}", escape((*value)?))));
    let path = format!("/containers/create?{}", query.collect::<Vec<_>>().join("&"));
    let image = ImageName::parse(create.options.image.image()).or_latest();
    // Standard output has the container's id only.
    let shown = if create.quiet { Shown::Nowhere } else { Shown::Errors };
    if create.pull == "always" {
        pull_image(client, &image, platform, shown).await?;
    }
    let created: Value = match client.post_json(&path, request).await {
        Err(e) if e.is_not_found() && create.pull == "missing" => {
            if !create.quiet {
                eprintln!("Unable to find image '{}' locally", image.familiar());
            }
            pull_image(client, &image, platform, shown).await?;
            client.post_json(&path, request).await?
        }
        created => created?,
    };
    for warning in list(&created, "/Warnings") {
        eprintln!("WARNING: {}", warning.as_str().unwrap_or_default());
    }
    for server in &create.options.lists.dns {
        if server.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) {
            eprintln!("WARNING: Localhost DNS ({server}) may fail in containers.");
        }
    }
    let id = at(&created, "/Id").to_owned();
    id_file.write(&id)?;
    Ok(id)
}

/// The file for a container's id. It exists from the beginning, so that no other command uses it,
/// and is removed if there is no container.
struct IdFile(Option<PathBuf>);

impl IdFile {
    fn new(path: Option<&Path>) -> CliResult<IdFile> {
        let Some(path) = path else { return Ok(IdFile(None)) };
        if path.exists() {
            return Err(CliError::usage(format!(
                "container ID file found, make sure the other container isn't running or delete {}",
                path.display()
            )));
        }
        let created = fs::write(path, "");
        created.map_err(|e| CliError::io("failed to create the container ID file", e))?;
        Ok(IdFile(Some(path.to_owned())))
    }

    fn write(mut self, id: &str) -> CliResult<()> {
        let Some(path) = self.0.take() else { return Ok(()) };
        let written = fs::write(path, id);
        written.map_err(|e| CliError::io("failed to write the container ID to the file", e))
    }
}

impl Drop for IdFile {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            // It is empty, so it does no harm if it stays.
            let _ = fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_for_the_id_is_removed_if_there_is_no_container() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cid");
        drop(IdFile::new(Some(&path)).unwrap());
        assert!(!path.exists());
        IdFile::new(Some(&path)).unwrap().write("abc").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "abc");
        assert!(IdFile::new(Some(&path)).is_err());
    }
}
