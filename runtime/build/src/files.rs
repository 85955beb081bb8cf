//! Reads the files that steps take from a context or an image. All of it blocks.
//!
//! Links are followed only as if that context or image were the root. Nothing writes there meanwhile.

use crate::{
    dockerfile::{Selection, WILDCARDS},
    error::{BuildError, IoContext},
    places::remove,
};
use rustix::fs::{XattrFlags, lgetxattr, llistxattr, lsetxattr};
use sha2::{Digest, Sha256};
use shoal_common::clean_path;
use shoal_images::{Cancel, ImageError, Rootfs};
use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File, Metadata, Permissions},
    io::{self, BufRead, BufReader},
    os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink},
    path::{Path, PathBuf},
};

/// The attribute that `setcap` writes.
const CAPABILITIES: &str = "security.capability";
/// Linux's limit for an attribute's value, and for a file's list of names, bytes.
const MAX_ATTRIBUTE: usize = 64 << 10;

/// Where a path leads, relative to `root` and without links.
pub(crate) fn resolve(root: &Path, path: &Path) -> io::Result<PathBuf> {
    let root = Rootfs::open(root)?;
    let mut found = root.find(&Path::new("/").join(path))?;
    if let Some(target) = &found.target {
        found = root.find(target)?;
    }
    if found.metadata.is_symlink() {
        return Err(rustix::io::Errno::LOOP.into());
    }
    Ok(found.path.components().skip(1).collect())
}

/// Like [`resolve`], for a source that the Dockerfile names.
pub(crate) fn source(root: &Path, path: &Path) -> Result<PathBuf, BuildError> {
    resolve(root, path).map_err(|error| {
        BuildError::Invalid(format!("cannot find the source {}: {error}", path.display()))
    })
}

/// A digest of the names, modes, attributes and contents at and below a path. Times do not count.
pub(crate) fn tree_digest(top: &Path, cancel: &Cancel) -> Result<String, BuildError> {
    let mut hash = Sha256::new();
    let mut buffer = vec![0; MAX_ATTRIBUTE];
    walk(top, cancel, |path, inner, found| {
        let content = if found.is_file() {
            file_digest(path)?.into()
        } else if found.is_symlink() {
            fs::read_link(path)?.into_os_string()
        } else {
            OsString::new()
        };
        hash.update(found.mode().to_le_bytes());
        for text in [inner.as_os_str(), &content] {
            hash.update(text.as_encoded_bytes());
            hash.update([0]);
        }
        for attribute in attributes(path, &mut buffer)? {
            hash.update(attribute.len().to_le_bytes());
            hash.update(attribute);
        }
        Ok(())
    })?;
    Ok(hex::encode(hash.finalize()))
}

/// The extended attributes that `COPY` keeps, each as its name, a zero byte and its value.
fn attributes(path: &Path, buffer: &mut [u8]) -> io::Result<BTreeSet<Vec<u8>>> {
    let names = match llistxattr(path, &mut *buffer) {
        Ok(length) => buffer[..length].to_vec(),
        Err(rustix::io::Errno::NOTSUP) => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    let mut attributes = BTreeSet::new();
    for name in names.split(|byte| *byte == 0) {
        if name == CAPABILITIES.as_bytes() || name.starts_with(b"user.") {
            let length = lgetxattr(path, name, &mut *buffer)?;
            attributes.insert([name, &[0], &buffer[..length]].concat());
        }
    }
    Ok(attributes)
}

pub(crate) fn file_digest(path: &Path) -> io::Result<String> {
    let mut hash = Sha256::new();
    let mut reader = BufReader::with_capacity(64 << 10, File::open(path)?);
    while let part @ [_, ..] = reader.fill_buf()? {
        let length = part.len();
        hash.update(part);
        reader.consume(length);
    }
    Ok(hex::encode(hash.finalize()))
}

/// Copies the selected files of `root` into the directory `out`, as they are to appear at their
/// destination. Returns whether that is a single file, which the destination may rename.
pub(crate) fn gather(
    root: &Path,
    selection: &Selection,
    out: &Path,
    cancel: &Cancel,
) -> Result<bool, BuildError> {
    let mut single_files = 0;
    let mut has_directories = selection.keeps_parents;
    for pattern in &selection.patterns {
        // The parents before `/./` are not kept.
        let pivot = pattern.split_once("/./").map_or(0, |(before, _)| parts(before).len());
        for path in matches(root, pattern, selection.keeps_parents, cancel)? {
            let parent = path.parent().unwrap_or(&path);
            let name = path.file_name().unwrap_or_default();
            let top = if selection.keeps_parents {
                root.join(source(root, parent)?).join(name)
            } else {
                root.join(source(root, &path)?)
            };
            let mut place = PathBuf::new();
            if selection.keeps_parents {
                place.extend(path.iter().skip(pivot));
            } else if top.is_dir() {
                has_directories = true;
            } else {
                place.push(name);
                single_files += usize::from(!is_excluded(selection, &place));
            }
            walk(&top, cancel, |_, inner, _| {
                let place = PathBuf::from_iter(place.iter().chain(inner));
                if is_excluded(selection, &place) || place.as_os_str().is_empty() {
                    return Ok(());
                }
                let original = PathBuf::from_iter(path.iter().chain(inner));
                copy_parents(root, &original, out, &place, selection)?;
                copy(&PathBuf::from_iter(top.iter().chain(inner)), &out.join(place), selection)
            })?;
        }
    }
    Ok(single_files == 1 && !has_directories)
}

/// Makes real directories above `place`, so that no link of an earlier source leads out of `out`.
fn copy_parents(
    root: &Path,
    original: &Path,
    out: &Path,
    place: &Path,
    selection: &Selection,
) -> io::Result<()> {
    let parents = Vec::from_iter(original.ancestors().zip(place.ancestors()).skip(1));
    for (original, place) in parents.into_iter().rev() {
        let new = out.join(place);
        if !is_directory(&new) {
            copy(&root.join(resolve(root, original)?), &new, selection)?;
        }
    }
    Ok(())
}

/// Copies a file, a link, or a directory without its content.
fn copy(from: &Path, to: &Path, selection: &Selection) -> io::Result<()> {
    let found = fs::symlink_metadata(from)?;
    if !(found.is_dir() && is_directory(to)) {
        remove(to).map_err(io::Error::other)?;
    }
    if found.is_symlink() {
        symlink(fs::read_link(from)?, to)?;
        return lchown(to, Some(found.uid()), Some(found.gid()));
    } else if found.is_dir() {
        fs::create_dir_all(to)?;
    } else if found.is_file() {
        fs::copy(from, to)?;
        File::open(to)?.set_modified(found.modified()?)?;
    } else {
        return Err(io::Error::other("it is a device, pipe or socket: add --exclude for it"));
    }
    set_attributes(to, &found, selection.mode.apply(found.mode(), found.is_dir()))?;
    let mut value = [0; 64];
    if let Ok(length) = lgetxattr(from, CAPABILITIES, &mut value[..]) {
        lsetxattr(to, CAPABILITIES, &value[..length], XattrFlags::empty())?;
    }
    Ok(())
}

/// Gives a file the owner of another one, and a mode.
pub(crate) fn set_attributes(path: &Path, like: &Metadata, mode: u32) -> io::Result<()> {
    lchown(path, Some(like.uid()), Some(like.gid()))?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.is_dir())
}

/// `--exclude` has the patterns of `.dockerignore`.
fn is_excluded(selection: &Selection, place: &Path) -> bool {
    crate::context::ignores(&selection.excluded.join("\n"), &place.to_string_lossy())
}

fn parts(pattern: &str) -> Vec<String> {
    let clean = clean_path(&format!("/{pattern}"));
    clean.split('/').filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// The paths that match a pattern. Only one with wildcards may match nothing.
pub(crate) fn matches(
    root: &Path,
    pattern: &str,
    is_recursive: bool,
    cancel: &Cancel,
) -> Result<BTreeSet<PathBuf>, BuildError> {
    let mut paths = BTreeSet::from([PathBuf::new()]);
    for part in parts(pattern) {
        // Docker's patterns have neither alternatives nor negation.
        let glob = part.replace('{', r"\{").replace('!', r"\!");
        for path in std::mem::take(&mut paths) {
            let directory = resolve(root, &path).map(|real| root.join(real));
            let Some(directory) = directory.ok().filter(|it| it.is_dir()) else { continue };
            if is_recursive && part == "**" {
                walk(&directory, cancel, |_, inner, found| {
                    paths.extend(found.is_dir().then(|| path.iter().chain(inner).collect()));
                    Ok(())
                })?;
                continue;
            }
            let names = names(&directory).at("read", &directory)?.into_iter();
            let fits = |name: &OsString| {
                *name == *part
                    || part.contains(WILDCARDS)
                        && fast_glob::glob_match(&glob, name.as_encoded_bytes())
            };
            paths.extend(names.filter(fits).map(|name| path.join(name)));
        }
    }
    if paths.is_empty() && !pattern.contains(WILDCARDS) {
        return Err(BuildError::Invalid(format!("cannot find the source {pattern}")));
    }
    Ok(paths)
}

/// Visits `top` and all below it in a fixed order, each with its path relative to `top`.
fn walk(
    top: &Path,
    cancel: &Cancel,
    mut visit: impl FnMut(&Path, &Path, &Metadata) -> io::Result<()>,
) -> Result<(), BuildError> {
    let mut left = vec![top.to_owned()];
    while let Some(path) = left.pop() {
        if cancel.is_cancelled() {
            return Err(ImageError::Cancelled.into());
        }
        let found = fs::symlink_metadata(&path).at("read", &path)?;
        let inner = path.strip_prefix(top).expect("all paths begin with the first one");
        visit(&path, inner, &found).at("use", &path)?;
        if found.is_dir() {
            left.extend(names(&path).at("read", &path)?.iter().map(|name| path.join(name)));
        }
    }
    Ok(())
}

fn names(directory: &Path) -> io::Result<BTreeSet<OsString>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect()
}
