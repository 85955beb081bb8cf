//! Files as Traefik sees them: configs of its service, and the files of one of its tasks.
use crate::{
    client::Client,
    commands::query,
    error::{CliError, CliResult},
    text::{at, escape, list},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http_body_util::{BodyExt, Limited};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
    mem,
    path::Path,
};
use zeroize::Zeroizing;

/// Bytes of a file or directory of a task. An `acme.json` has some 10 kB for each certificate.
const MAX_BYTES: usize = 64 << 20;
/// Symbolic links that are followed from one path.
const MAX_LINKS: usize = 8;

/// The files that were read so far, by their paths.
///
/// The plan is pure: it asks here, and what is not known yet is noted. [`Files::fetch`] reads those,
/// and the plan is made again, until it asks for nothing new.
#[derive(Default)]
pub(super) struct Files {
    pub(super) known: BTreeMap<String, Found>,
    wanted: BTreeSet<String>,
}

/// The file at a path or all files below it, none if it does not exist, or why it cannot be read.
pub(super) type Found = Result<Vec<File>, String>;

#[derive(Clone)]
pub(super) struct File {
    pub(super) path: String,
    pub(super) content: Zeroizing<Vec<u8>>,
    /// Name of the config that it is.
    pub(super) config: Option<String>,
}

impl Files {
    pub(super) fn get(&mut self, path: &str) -> Found {
        self.known.get(path).cloned().unwrap_or_else(|| {
            self.wanted.insert(path.to_owned());
            Ok(Vec::new())
        })
    }

    /// Reads what was asked for, and returns whether there was any.
    pub(super) async fn fetch(&mut self, from: &Source<'_>) -> CliResult<bool> {
        let wanted = mem::take(&mut self.wanted);
        for path in &wanted {
            self.known.insert(path.clone(), from.read(path).await?);
        }
        Ok(!wanted.is_empty())
    }
}

/// Where the files of a service are read.
pub(super) struct Source<'a> {
    client: &'a Client,
    service: &'a Value,
    /// A container of the service that the daemon has, or why there is none.
    container: Result<String, String>,
}

impl<'a> Source<'a> {
    pub(super) async fn find(client: &'a Client, service: &'a Value) -> CliResult<Source<'a>> {
        let filter = query(&json!({ "service": [service["ID"]], "desired-state": ["running"] }));
        let tasks: Vec<Value> = client.get(&format!("/tasks?{filter}")).await?;
        let mut container = Err("no task of the service runs".to_owned());
        for task in tasks.iter().filter(|task| at(task, "/Status/State") == "running") {
            let id = at(task, "/Status/ContainerStatus/ContainerID");
            if client.get::<Value>(&format!("/containers/{id}/json")).await.is_ok() {
                container = Ok(id.to_owned());
                break;
            }
            let advice = "no task of the service runs on this node: run the command on a manager \
                          that has one, or at an endpoint for all nodes (--cluster-host)";
            container = Err(advice.to_owned());
        }
        Ok(Source { client, service, container })
    }

    async fn read(&self, path: &str) -> CliResult<Found> {
        let mut files = self.configs(path).await?;
        if files.iter().any(|file| file.path == path) {
            return Ok(Ok(files));
        }
        let of_task = match &self.container {
            Ok(container) => self.download(container, path).await.map_err(|e| e.to_string()),
            Err(_) if !files.is_empty() && !is_mounted(self.service, path) => Ok(Vec::new()),
            Err(why) => Err(why.clone()),
        };
        Ok(of_task.map(|mut others| {
            others.retain(|other| files.iter().all(|file| file.path != other.path));
            files.append(&mut others);
            files.sort_by(|a, b| a.path.cmp(&b.path));
            files
        }))
    }

    /// The service's configs at or below a path. A template is left to the task, which has it filled.
    async fn configs(&self, path: &str) -> CliResult<Vec<File>> {
        let mut files = Vec::new();
        for given in list(self.service, "/Spec/TaskTemplate/ContainerSpec/Configs") {
            let target = Path::new("/").join(at(given, "/File/Name"));
            if given["File"].is_null() || !target.starts_with(path) {
                continue;
            }
            let config: Value =
                self.client.get(&format!("/configs/{}", at(given, "/ConfigID"))).await?;
            if at(&config, "/Spec/Templating/Name").is_empty() {
                let content = BASE64_STANDARD.decode(at(&config, "/Spec/Data"));
                files.push(File {
                    path: target.display().to_string(),
                    content: content.map_err(CliError::bad_response)?.into(),
                    config: Some(at(&config, "/Spec/Name").to_owned()),
                });
            }
        }
        Ok(files)
    }

    async fn download(&self, container: &str, path: &str) -> CliResult<Vec<File>> {
        let mut files = Vec::new();
        // The path as Traefik knows it, where it leads, and the links that were followed.
        let mut left = vec![(path.to_owned(), path.to_owned(), 0)];
        while let Some((name, place, links)) = left.pop() {
            let url = format!("/containers/{container}/archive?path={}", escape(&place));
            let answer = match self.client.stream(&url).await {
                Err(error) if error.is_not_found() => continue,
                answer => answer?,
            };
            let tar = Limited::new(answer.into_body(), MAX_BYTES).collect().await;
            let tar = tar.map_err(|error| CliError::io("read it", error))?.to_bytes();
            for (below, entry) in entries(&tar).map_err(CliError::bad_response)? {
                match entry {
                    Entry::File(content) => {
                        files.push(File { path: format!("{name}{below}"), content, config: None });
                    }
                    Entry::Link(_) if links == MAX_LINKS => {
                        return Err(CliError::usage("too many levels of symbolic links"));
                    }
                    Entry::Link(target) => {
                        let target = Path::new(&format!("{place}{below}")).with_file_name(target);
                        let target = target.display().to_string();
                        left.push((format!("{name}{below}"), target, links + 1));
                    }
                }
            }
        }
        Ok(files)
    }
}

/// Whether a mount or a secret of the service has a path, or something below it.
pub(super) fn is_mounted(service: &Value, path: &str) -> bool {
    let of = |key: &str| list(service, &format!("/Spec/TaskTemplate/ContainerSpec/{key}"));
    let mounts = of("Mounts").iter().map(|mount| Path::new("/").join(at(mount, "/Target")));
    let secrets = of("Secrets").iter().map(secret_path);
    mounts.chain(secrets).any(|at| at.starts_with(path) || Path::new(path).starts_with(at))
}

/// Where a task has a secret of its service.
pub(super) fn secret_path(reference: &Value) -> std::path::PathBuf {
    Path::new("/run/secrets").join(at(reference, "/File/Name"))
}

enum Entry {
    File(Zeroizing<Vec<u8>>),
    Link(String),
}

/// The files and links of an archive, by their paths below its first entry: empty, or with a `/`.
fn entries(tar: &[u8]) -> io::Result<Vec<(String, Entry)>> {
    let mut found = Vec::new();
    for entry in tar::Archive::new(tar).entries()? {
        let mut entry = entry?;
        let path = entry.path()?;
        let below = path.iter().skip(1).map(|part| format!("/{}", part.display())).collect();
        let kind = entry.header().entry_type();
        if kind.is_file() {
            let mut content = Zeroizing::new(Vec::new());
            entry.read_to_end(&mut content)?;
            found.push((below, Entry::File(content)));
        } else if let Some(target) = entry.link_name()?.filter(|_| kind.is_symlink()) {
            found.push((below, Entry::Link(target.display().to_string())));
        }
    }
    Ok(found)
}
