//! Checks for missing Debian packages and installs them.

mod extraction;
mod without_apt;

use crate::{architecture::Architecture, process, workspace};
use anyhow::{Context as _, bail, ensure};
use extraction::extract;
use std::{
    collections::HashSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
};

/// A package and the reason for installing it.
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) why: &'static str,
}

impl Package {
    pub(crate) fn new(name: impl Into<String>, why: &'static str) -> Self {
        Self { name: name.into(), why }
    }
}

/// Whether this system uses Debian's package tools.
pub(crate) fn has_apt() -> bool {
    process::find("dpkg-query").is_some() && process::find("apt-get").is_some()
}

/// Whether xtask can install packages here.
pub(crate) fn can_install() -> bool {
    has_apt() && process::can_be_root()
}

/// Fails if Debian's packages cannot be downloaded here.
pub(crate) fn require_apt() -> anyhow::Result<()> {
    ensure!(has_apt(), "downloading Debian packages requires apt");
    Ok(())
}

/// Installs the missing packages of `wanted`, after printing their names and reasons. Without apt,
/// fails with installation instructions if any is missing.
pub(crate) fn install(wanted: &[Package]) -> anyhow::Result<()> {
    if !has_apt() {
        return without_apt::require(wanted);
    }
    let present = installed(wanted)?;
    let missing: Vec<&Package> = wanted.iter().filter(|p| !present.contains(&p.name)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    if !process::can_be_root() {
        // A C compiler has linked this program, even if it came by another package.
        let names = missing.iter().map(|p| p.name.as_str()).filter(|n| *n != "build-essential");
        let names = Vec::from_iter(names).join(" ");
        ensure!(names.is_empty(), "packages are missing: as root, run `apt-get install {names}`");
        return Ok(());
    }
    println!("Debian packages that are missing:");
    for package in &missing {
        println!("  {:<20} {}", package.name, package.why);
    }
    refresh()?;
    let unknown = not_offered(&missing);
    if !unknown.is_empty() {
        bail!(
            "{} offers no package {}.\nShoal is built and tested with Debian 12's packages; install \
             what serves the same purpose under the name it has there, or add a source that has it.",
            distribution(),
            unknown.join(", ")
        );
    }
    println!("Installing them with apt-get.");
    apt_install(missing.iter().map(|p| &p.name))
}

/// Upgrades installed packages to the newest version on offer, after printing their names and
/// reasons.
pub(crate) fn upgrade(wanted: &[Package]) -> anyhow::Result<()> {
    println!("Debian packages that are too old:");
    for package in wanted {
        println!("  {:<20} {}", package.name, package.why);
    }
    refresh()?;
    println!("Upgrading them with apt-get.");
    apt_install(wanted.iter().map(|p| &p.name))
}

fn apt_install<'a>(names: impl Iterator<Item = &'a String>) -> anyhow::Result<()> {
    process::run(apt_get()?.args(["install", "-q", "-y", "--no-install-recommends"]).args(names))
}

/// Refreshes apt's package lists, once. The lists of a new machine are as old as its image, and may
/// name versions that are too old or no longer available.
pub(crate) fn refresh() -> anyhow::Result<()> {
    static DONE: AtomicBool = AtomicBool::new(false);
    if DONE.swap(true, Ordering::Relaxed) {
        return Ok(());
    }
    println!("Refreshing the package lists (apt-get update).");
    if let Err(error) = process::run(apt_get()?.args(["update", "-q"])) {
        println!("{error:#}; continuing with the existing lists.");
    }
    Ok(())
}

/// Downloads a package and unpacks it into a directory, without installing it.
pub(crate) fn unpack(package: &str, directory: &Path) -> anyhow::Result<()> {
    require_apt()?;
    let download = empty(&directory.join("download"))?;
    // Outdated lists name a version that is no longer available.
    if fetch(&[package], &download, &[]).is_err() {
        refresh()?;
        fetch(&[package], &download, &[])?;
    }
    extract(&download, directory)
}

/// Like [`unpack`], but with packages of another Debian release, such as `sid`. They come from this
/// machine's package source. apt's own lists stay unchanged.
pub(crate) fn unpack_from(
    release: &str,
    packages: &[&str],
    directory: &Path,
) -> anyhow::Result<()> {
    let apt = empty(&directory.join("apt"))?;
    let mut options = own_lists(&apt)?;
    options.extend(only_source(release, &apt).with_context(|| packages.join(", "))?);
    process::run(Command::new("apt-get").args(&options).args(["update", "-q"]))?;
    let download = empty(&directory.join("download"))?;
    fetch(packages, &download, &options)?;
    fs::remove_dir_all(&apt)?;
    extract(&download, directory)
}

/// Returns the options that make a Debian release apt's only source.
fn only_source(release: &str, apt: &Path) -> anyhow::Result<[String; 2]> {
    require_apt()?;
    let format = ["indextargets", "--format", "$(LABEL) $(REPO_URI)"];
    let sources = process::output(Command::new("apt-get").args(format))?;
    let archive = sources.lines().find_map(|line| line.strip_prefix("Debian "));
    let archive = archive
        .with_context(|| format!("{} has no source of Debian's packages", distribution()))?;
    let list = apt.join("sources.list");
    fs::write(&list, format!("deb {archive} {release} main\n"))?;
    Ok([
        format!("-oDir::Etc::sourcelist={}", list.display()),
        "-oDir::Etc::sourceparts=/dev/null".to_owned(),
    ])
}

/// What this machine's sources offer for an architecture. The lists are below `target/apt`, and
/// apt's own stay unchanged.
pub(crate) struct Lists {
    options: Vec<String>,
}

impl Lists {
    /// Refreshes the lists.
    pub(crate) fn of(architecture: Architecture) -> anyhow::Result<Self> {
        let options = own_lists(&workspace::root().join("target/apt").join(architecture.name()))?;
        Ok(Self::refresh(architecture, options))
    }

    /// The same for one Debian release, whichever this machine has.
    pub(crate) fn of_release(release: &str, architecture: Architecture) -> anyhow::Result<Self> {
        let apt = workspace::root().join(format!("target/apt/{release}-{}", architecture.name()));
        let mut options = own_lists(&apt)?;
        options.extend(only_source(release, &apt)?);
        Ok(Self::refresh(architecture, options))
    }

    fn refresh(architecture: Architecture, mut options: Vec<String>) -> Self {
        let name = architecture.name();
        options.extend([
            format!("-oAPT::Architecture={name}"),
            format!("-oAPT::Architectures={name}"),
            "-oDir::State::status=/dev/null".to_owned(),
        ]);
        if let Err(error) =
            process::run(Command::new("apt-get").args(&options).args(["update", "-qq"]))
        {
            println!("{error:#}; continuing with the existing lists.");
        }
        Self { options }
    }

    /// Returns the names of the packages that begin with a prefix.
    pub(crate) fn names(&self, prefix: &str) -> anyhow::Result<Vec<String>> {
        let mut apt = Command::new("apt-cache");
        let found =
            process::output(apt.args(&self.options).args(["search", "--names-only", prefix]))?;
        let names = found.lines().filter_map(|line| line.split(' ').next());
        Ok(names.filter(|name| name.starts_with(prefix)).map(str::to_owned).collect())
    }

    /// Downloads packages into a new directory.
    pub(crate) fn download(&self, packages: &[&str], directory: &Path) -> anyhow::Result<()> {
        fetch(packages, &empty(directory)?, &self.options)
    }

    /// Like [`unpack`].
    pub(crate) fn unpack(&self, package: &str, directory: &Path) -> anyhow::Result<()> {
        let download = directory.join("download");
        self.download(&[package], &download)?;
        extract(&download, directory)
    }
}

/// Returns the options by which apt keeps its lists in this directory.
fn own_lists(apt: &Path) -> anyhow::Result<Vec<String>> {
    fs::create_dir_all(apt.join("lists/partial"))?;
    fs::create_dir_all(apt.join("cache/archives/partial"))?;
    Ok(vec![
        format!("-oDir::State::lists={}", apt.join("lists").display()),
        format!("-oDir::Cache={}", apt.join("cache").display()),
    ])
}

/// Creates an empty directory, replacing an existing one.
pub(crate) fn empty(directory: &Path) -> anyhow::Result<PathBuf> {
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    fs::create_dir_all(directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    Ok(directory.to_owned())
}

/// Downloads packages into a directory of their own, with additional apt options.
fn fetch(packages: &[&str], download: &Path, options: &[String]) -> anyhow::Result<()> {
    let mut apt = Command::new("apt-get");
    apt.current_dir(download).args(options).args(["download", "-q"]);
    process::run(apt.args(packages))
}

/// Whether apt offers an installable version of this package.
pub(crate) fn is_offered(name: &str) -> bool {
    // `apt-cache policy` answers for every known name. A purely virtual package has no candidate.
    let policy = process::output(Command::new("apt-cache").args(["policy", name]));
    policy.is_ok_and(|text| text.contains("Candidate:") && !text.contains("Candidate: (none)"))
}

fn not_offered(packages: &[&Package]) -> Vec<String> {
    packages.iter().filter(|p| !is_offered(&p.name)).map(|p| p.name.clone()).collect()
}

/// Returns the names of the installed packages among `wanted`.
fn installed(wanted: &[Package]) -> anyhow::Result<HashSet<String>> {
    // dpkg-query fails if one package is unknown, but still lists the others.
    let listing = Command::new("dpkg-query")
        .args(["-W", "-f", "${db:Status-Status} ${Package}\n"])
        .args(wanted.iter().map(|p| &p.name))
        .output()?;
    let text = String::from_utf8_lossy(&listing.stdout);
    Ok(text.lines().filter_map(|l| l.strip_prefix("installed ")).map(str::to_owned).collect())
}

fn apt_get() -> anyhow::Result<Command> {
    process::as_root(
        Path::new("/usr/bin/apt-get"),
        &[("DEBIAN_FRONTEND", "noninteractive".to_owned())],
    )
}

/// Returns the name of this system, for messages.
pub(crate) fn distribution() -> String {
    fs::read_to_string("/etc/os-release")
        .ok()
        .and_then(|text| {
            let name = text.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="))?;
            Some(name.trim_matches('"').to_owned())
        })
        .unwrap_or_else(|| "This system".to_owned())
}
