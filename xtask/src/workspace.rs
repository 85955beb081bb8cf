//! Paths of the clone, its target directory and the cache for tools.

use crate::process;
use anyhow::Context as _;
use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::Command,
};

/// Returns the root of the clone.
pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is one directory below the root")
}

/// Returns cargo's target directory, which `CARGO_TARGET_DIR` may change.
pub(crate) fn target() -> PathBuf {
    match env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => root().join(dir),
        None => root().join("target"),
    }
}

/// Runs git in the clone, and returns its output without the end of the last line.
pub(crate) fn git(arguments: &[&str]) -> anyhow::Result<String> {
    let output = process::output(Command::new("git").current_dir(root()).args(arguments))?;
    Ok(output.trim_end().to_owned())
}

/// Parses a flag's file to an absolute path, as programs run in other directories.
pub(crate) fn existing_file(given: &str) -> io::Result<PathBuf> {
    fs::canonicalize(given)
}

/// Returns the directory for tools that Debian does not package.
pub(crate) fn tools() -> anyhow::Result<PathBuf> {
    let cache = match (env::var_os("XDG_CACHE_HOME"), env::var_os("HOME")) {
        (Some(cache), _) if !cache.is_empty() => PathBuf::from(cache),
        (_, Some(home)) => Path::new(&home).join(".cache"),
        _ => anyhow::bail!("neither HOME nor XDG_CACHE_HOME is set; set one of them"),
    };
    Ok(cache.join("shoal/tools"))
}

/// Returns `PATH` with the tools' directory in front, and root's directories at the end.
pub(crate) fn path_with_tools() -> anyhow::Result<String> {
    let bin = tools()?.join("bin");
    Ok(format!("{}:{}:/usr/sbin:/sbin", bin.display(), env::var("PATH").unwrap_or_default()))
}

/// Adds a file, or all files below a directory.
pub(crate) fn collect(path: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    if !path.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    for entry in fs::read_dir(path)? {
        collect(&entry?.path(), files)?;
    }
    Ok(())
}

/// Returns a setting for cargo's `--config`, which replaces this machine's directories in whatever
/// is compiled. So the result is the same on every machine, wherever the clone is. `roots` are its paths.
pub(crate) fn remap_paths(sysroot: &Path, roots: &[&Path]) -> anyhow::Result<String> {
    let home = match env::var_os("CARGO_HOME") {
        Some(home) => PathBuf::from(home),
        None => PathBuf::from(env::var_os("HOME").context("HOME is not set")?).join(".cargo"),
    };
    let mut prefixes = vec![(sysroot.join("lib/rustlib/src/rust"), "rust")];
    prefixes.extend(roots.iter().map(|root| (root.to_path_buf(), "shoal")));
    // Each registry has a directory, named after its address.
    for registry in fs::read_dir(home.join("registry/src")).into_iter().flatten() {
        prefixes.push((registry?.path(), "registry"));
    }
    let flags = prefixes
        .iter()
        .map(|(from, to)| format!("{:?}", format!("--remap-path-prefix={}={to}", from.display())));
    Ok(format!("build.rustflags=[{}]", flags.collect::<Vec<_>>().join(",")))
}
