//! Finds package files and delivers them to hosts.
use super::{Host, Options};
use crate::{
    Problem, SetupError,
    plan::{
        package::{Package, Source},
        version::Version,
    },
};
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};
use tokio::sync::Mutex;

const USUAL_PLACES: [&str; 3] = [".", "target/package", "/var/cache/shoal/packages"];
/// Where `cargo xtask package --arch` puts its files.
const SUBDIRECTORIES: [&str; 2] = ["amd64", "arm64"];

pub(super) struct Packages<'a> {
    pub(super) available: Vec<Package>,
    options: &'a Options,
    manager: Option<&'a Host>,
    /// Contents by file name, so that each package is read once.
    loaded: Mutex<BTreeMap<String, Bytes>>,
}

impl<'a> Packages<'a> {
    /// Lists the packages. A worker's copy is never used, because a compromised worker could then
    /// run code on other hosts.
    pub(super) fn find(
        options: &'a Options,
        manager: Option<&'a Host>,
    ) -> Result<Packages<'a>, SetupError> {
        let mut available = Vec::new();
        for path in &options.packages {
            let found =
                list(path).map_err(|reason| SetupError::Read { path: path.clone(), reason })?;
            if found.is_empty() {
                return Err(SetupError::NotAPackage(path.clone()));
            }
            available.extend(found);
        }
        if options.packages.is_empty() {
            for place in USUAL_PLACES {
                available.extend(list(Path::new(place)).unwrap_or_default());
            }
            if let Some(manager) = manager {
                available.extend_from_slice(&manager.facts.kept);
            }
        }
        Ok(Packages { available, options, manager, loaded: Mutex::default() })
    }

    /// Returns the version of the new binary.
    pub(super) async fn install(&self, host: &Host, package: &Package) -> Result<Version, Problem> {
        let message = match &package.source {
            Source::File(path) => format!("installing {path:?}"),
            Source::Manager => format!("installing the manager's copy of {}", package.name),
        };
        self.options.say(host.url(), &message);
        let content = self.load(package).await?;
        let installed = host.remote.install(package, &content).await?;
        let version = installed.version;
        self.options.say(host.url(), &format!("installed Shoal {version}"));
        if !installed.missing.is_empty() {
            let missing = installed.missing.join(", ");
            self.options.say(host.url(), &format!("warning: you still need to install {missing}"));
        }
        Ok(version)
    }

    async fn load(&self, package: &Package) -> Result<Bytes, Problem> {
        let mut loaded = self.loaded.lock().await;
        if let Some(content) = loaded.get(&package.name) {
            return Ok(content.clone());
        }
        let content = match &package.source {
            Source::File(path) => fs::read(path).map_err(|error| format!("{path:?}: {error}")),
            Source::Manager => {
                let manager = self.manager.expect("only a manager lists such a package");
                let content = manager.remote.download(package).await;
                content.map_err(|problem| problem.on(manager.url()).to_string())
            }
        };
        let failed = |output| Problem::Failed { action: "read the package", output };
        let content = Bytes::from(content.map_err(failed)?);
        loaded.insert(package.name.clone(), content.clone());
        Ok(content)
    }
}

fn list(path: &Path) -> io::Result<Vec<Package>> {
    if !fs::metadata(path)?.is_dir() {
        return Ok(describe(path.to_owned()).into_iter().collect());
    }
    let mut directories = vec![fs::read_dir(path)?];
    directories.extend(SUBDIRECTORIES.iter().filter_map(|name| fs::read_dir(path.join(name)).ok()));
    let mut packages = Vec::new();
    for entry in directories.into_iter().flatten() {
        packages.extend(describe(entry?.path()));
    }
    Ok(packages)
}

fn describe(file: PathBuf) -> Option<Package> {
    let name = file.file_name()?.to_str()?.to_owned();
    let bytes = fs::metadata(&file).ok()?.len();
    Package::parse(&name, bytes, Source::File(file))
}
