//! Finds Docker's data and socket on this host.
use serde::{Deserialize, de::DeserializeOwned};
use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
};

const SOCKET: &str = "/var/run/docker.sock";

/// The default paths of one way to install Docker.
struct Layout {
    pidfile: &'static str,
    settings: &'static str,
    data_root: &'static str,
}

const LAYOUTS: [Layout; 2] = [
    Layout {
        pidfile: "var/run/docker.pid",
        settings: "etc/docker/daemon.json",
        data_root: "var/lib/docker",
    },
    Layout {
        pidfile: "run/snap.docker/docker.pid",
        settings: "var/snap/docker/current/config/daemon.json",
        data_root: "var/snap/docker/common/var-lib-docker",
    },
];

/// Docker on this host.
#[derive(Debug)]
pub struct Docker {
    /// `None` while its daemon does not run.
    pub socket: Option<PathBuf>,
    pub(crate) data_root: PathBuf,
    pub(crate) processes: PathBuf,
}

/// One of Docker's files exists, and cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {reason}", path.display())]
pub struct ReadError {
    path: PathBuf,
    reason: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct Settings {
    #[serde(alias = "graph")]
    data_root: Option<String>,
    hosts: Vec<String>,
    pidfile: Option<String>,
}

impl Docker {
    /// `None` if this host has no data of Docker.
    pub fn find() -> Result<Option<Docker>, ReadError> {
        Docker::find_below(Path::new("/"))
    }

    pub(crate) fn find_below(root: &Path) -> Result<Option<Docker>, ReadError> {
        let found = LAYOUTS.iter().filter_map(|layout| layout.find(root).transpose());
        let found = found.collect::<Result<Vec<Docker>, ReadError>>()?;
        Ok(found.into_iter().min_by_key(|docker| docker.socket.is_none()))
    }
}

impl Layout {
    fn find(&self, root: &Path) -> Result<Option<Docker>, ReadError> {
        let below = |path: &str| root.join(path.trim_start_matches('/'));
        let processes = below("proc");
        let mut settings: Settings = read_json(&below(self.settings))?.unwrap_or_default();
        let pidfile = settings.pidfile.as_deref().filter(|path| !path.is_empty());
        let arguments = daemon_arguments(&processes, &below(pidfile.unwrap_or(self.pidfile)));
        let flag = |names: &[&str]| values_of(arguments.as_deref().unwrap_or_default(), names);
        if let Some(file) = flag(&["--config-file"]).pop() {
            settings = read_json(&below(&file))?.unwrap_or_default();
        }
        let chosen = flag(&["--data-root", "--graph", "-g"]).pop().or(settings.data_root);
        let chosen = chosen.filter(|path| !path.is_empty());
        let data_root = below(chosen.as_deref().unwrap_or(self.data_root));
        // Where Docker is not installed, its path leads to Shoal's data, which lacks this file.
        let marker = data_root.join("volumes/metadata.db");
        if !marker.try_exists().map_err(|error| ReadError::new(&marker, error))? {
            return Ok(None);
        }
        let hosts = [flag(&["-H", "--host"]), settings.hosts].concat();
        let mut sockets = hosts.iter().filter_map(|host| host.strip_prefix("unix://"));
        let socket = below(sockets.find(|path| !path.is_empty()).unwrap_or(SOCKET));
        Ok(Some(Docker { socket: arguments.is_some().then_some(socket), data_root, processes }))
    }
}

/// `None` unless the file names a running dockerd. Shoal also writes it, and pids are reused.
fn daemon_arguments(processes: &Path, pidfile: &Path) -> Option<String> {
    let pid: u32 = fs::read_to_string(pidfile).ok()?.trim().parse().ok()?;
    let read = |file: &str| fs::read_to_string(processes.join(format!("{pid}/{file}"))).ok();
    if read("comm")?.trim_end() == "dockerd" { read("cmdline") } else { None }
}

fn values_of(arguments: &str, names: &[&str]) -> Vec<String> {
    let words = Vec::from_iter(arguments.split('\0').flat_map(|word| word.splitn(2, '=')));
    let pairs = words.windows(2).filter(|pair| names.contains(&pair[0]));
    pairs.map(|pair| pair[1].to_owned()).collect()
}

/// `None` if the file is missing or empty.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, ReadError> {
    match fs::read(path) {
        Ok(bytes) if bytes.trim_ascii().is_empty() => Ok(None),
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| ReadError::new(path, error)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(ReadError::new(path, error)),
    }
}

impl ReadError {
    pub(crate) fn new(path: &Path, reason: impl fmt::Display) -> ReadError {
        ReadError { path: path.to_owned(), reason: reason.to_string() }
    }
}
