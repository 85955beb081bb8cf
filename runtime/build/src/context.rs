//! The files that a client sends for a build.

use crate::{
    builder::Tidying,
    dockerfile::{Base, Dockerfile, Source},
    error::{BuildError, IoContext},
    options::{NamedContext, Options},
};
use shoal_common::{clean_path, is_disk_full, remove_tree};
use shoal_images::{Cancel, ExtractError, Extraction, Rootfs, host_architecture};
use std::{
    fs::{self, OpenOptions},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::sync::OwnedSemaphorePermit;

/// Maximum size of a Dockerfile and of `.dockerignore`, bytes.
const MAX_FILE: u64 = 1 << 20;
const IGNORE: &str = ".dockerignore";
/// The context's directory in that of its build.
pub(crate) const FILES: &str = "context";
/// The directory with the additional contexts: in the archive, and then in the build's directory.
pub(crate) const ADDITIONAL: &str = ".shoal-contexts";

/// An unpacked context with its Dockerfile. Dropping it deletes the files.
pub struct Context {
    pub(crate) directory: Arc<JobDirectory>,
    pub(crate) dockerfile: Dockerfile,
    pub(crate) options: Options,
}

/// The directory of one build, and its place among those that a node accepts.
pub(crate) struct JobDirectory {
    pub(crate) id: String,
    pub(crate) path: PathBuf,
    pub(crate) _place: OwnedSemaphorePermit,
    pub(crate) _tidying: Tidying,
}

impl Drop for JobDirectory {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.path);
        // It may be large. What remains is deleted at the daemon's next start.
        let _ = std::thread::Builder::new().spawn(move || remove_tree(&path));
    }
}

impl Context {
    /// `complete` gets the directory with the unpacked files, and adds what the client has left out.
    pub(crate) fn unpack(
        directory: JobDirectory,
        tar: impl Read + Send + 'static,
        options: Options,
        cancel: &Cancel,
        complete: impl FnOnce(&Path) -> Result<(), BuildError>,
    ) -> Result<Context, BuildError> {
        let path = directory.path.join(FILES);
        let root = extract(&path, tar, cancel)?;
        complete(&path)?;
        separate_additional(&directory.path, &options)?;
        let (name, text) = find_dockerfile(&root, options.dockerfile.as_deref())?;
        let dockerfile = parse(&text, &options)?;
        // Clients apply .dockerignore, but have to send these two whatever it says.
        let patterns = read(&root, IGNORE)?.unwrap_or_default();
        for name in [name.as_str(), IGNORE].into_iter().filter(|name| ignores(&patterns, name)) {
            // Its path has no links, and so stays in the context.
            if let Ok(found) = root.find(Path::new(name)) {
                let file = path.join(found.path.strip_prefix("/").unwrap_or(&found.path));
                fs::remove_file(&file).at("delete", &file)?;
            }
        }
        Ok(Context { directory: Arc::new(directory), dockerfile, options })
    }

    /// The build's id, 64 hex digits.
    pub fn id(&self) -> &str {
        &self.directory.id
    }

    /// The images that the build needs.
    pub fn bases(&self) -> &[Base] {
        &self.dockerfile.bases
    }
}

/// Unpacks an archive into a new directory, in a sandbox.
pub(crate) fn extract(
    path: &Path,
    tar: impl Read + Send + 'static,
    cancel: &Cancel,
) -> Result<Rootfs, BuildError> {
    fs::create_dir_all(path).at("create", path)?;
    let root = Rootfs::open(path).at("open", path)?;
    let as_root = Extraction { owner: Some((0, 0)), keep_kinds: false };
    root.extract(Path::new("/"), tar, as_root, cancel).map_err(|error| match error {
        ExtractError::Io { source, .. } if is_disk_full(&source) => BuildError::DiskFull,
        other => BuildError::Invalid(format!("invalid build context: {other}")),
    })?;
    Ok(root)
}

pub(crate) fn parse(text: &str, options: &Options) -> Result<Dockerfile, BuildError> {
    let host = format!("linux/{}", host_architecture());
    Dockerfile::read(text, options, &host).map_err(BuildError::Invalid)
}

/// Where a source's files are in a build's directory. `None` for an image.
pub(crate) fn directory_of(build: &Path, source: Source) -> Option<PathBuf> {
    match source {
        Source::Context => Some(build.join(FILES)),
        Source::Directory(number) => Some(build.join(ADDITIONAL).join(number.to_string())),
        Source::Scratch | Source::Base(_) | Source::Stage(_) => None,
    }
}

/// Moves the additional contexts out of the main one.
fn separate_additional(build: &Path, options: &Options) -> Result<(), BuildError> {
    let all = build.join(FILES).join(ADDITIONAL);
    // A link could lead to the host's files.
    let is_directory = |path: &Path| fs::symlink_metadata(path).is_ok_and(|found| found.is_dir());
    let mut has_some = false;
    for (name, context) in &options.contexts {
        let NamedContext::Directory(number) = context else { continue };
        if !is_directory(&all) || !is_directory(&all.join(number.to_string())) {
            let text = format!("invalid build context: it has no directory for {name}");
            return Err(BuildError::Invalid(text));
        }
        has_some = true;
    }
    if has_some {
        fs::rename(&all, build.join(ADDITIONAL)).at("move", &all)?;
    }
    Ok(())
}

/// The Dockerfile's path without a leading slash, and its text.
pub(crate) fn find_dockerfile(
    root: &Rootfs,
    given: Option<&str>,
) -> Result<(String, String), BuildError> {
    let wanted = given.unwrap_or("Dockerfile");
    for name in [wanted].into_iter().chain((wanted == "Dockerfile").then_some("dockerfile")) {
        if let Some(text) = read(root, name)? {
            return Ok((clean_path(&format!("/{name}")).trim_start_matches('/').to_owned(), text));
        }
    }
    Err(BuildError::Invalid(format!("Cannot locate specified Dockerfile: {wanted}")))
}

/// A text of the context. Links are followed as if the context were the root.
pub(crate) fn read(root: &Rootfs, name: &str) -> Result<Option<String>, BuildError> {
    let invalid = |why: String| BuildError::Invalid(format!("cannot read {name}: {why}"));
    let mut bytes = Vec::new();
    let file = root.open_regular(Path::new(name), OpenOptions::new().read(true));
    match file.and_then(|file| file.take(MAX_FILE + 1).read_to_end(&mut bytes)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            Err(invalid("it is not a regular file".to_owned()))
        }
        Err(error) => Err(invalid(error.to_string())),
        Ok(length) if length as u64 > MAX_FILE => {
            Err(invalid(format!("it is longer than {MAX_FILE} bytes")))
        }
        Ok(_) => text_of(name, &bytes).map(Some),
    }
}

pub(crate) fn text_of(name: &str, bytes: &[u8]) -> Result<String, BuildError> {
    if bytes.contains(&0) {
        let text = format!("cannot read {name}: save it as UTF-8, not UTF-16");
        return Err(BuildError::Invalid(text));
    }
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

/// Whether the last pattern that matches a file, or a directory above it, is no exception.
pub(crate) fn ignores(patterns: &str, file: &str) -> bool {
    let lines = patterns.trim_start_matches('\u{feff}').lines().rev();
    let mut lines = lines.filter(|line| !line.starts_with('#')).map(str::trim);
    let last = lines.find(|line| {
        let pattern = clean_path(&format!("/{}", line.trim_start_matches('!').trim_start()));
        let mut paths = file.match_indices('/').map(|(at, _)| &file[..at]).chain([file]);
        paths.any(|path| fast_glob::glob_match(&pattern[1..], path))
    });
    last.is_some_and(|line| !line.starts_with('!'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_matching_pattern_decides() {
        assert!(ignores("\u{feff}Docker*\r\n", "Dockerfile"));
        assert!(ignores("*\n!src\n", ".dockerignore"));
        assert!(ignores("./ci/\n", "ci/Dockerfile"));
        assert!(ignores("**/Dockerfile", "a/b/Dockerfile"));
        assert!(!ignores("*\n! Dockerfile\n\n", "Dockerfile"));
        assert!(!ignores("#Dockerfile\nDockerfile\n", "ci/Dockerfile"));
    }
}
