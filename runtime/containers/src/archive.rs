//! Copies files out of containers and into them, as tars. A thread for each copy reads or writes
//! the files. It ends when the receiver of a tar is dropped, or the sender of one.

use shoal_common::{boxed, spawn};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chrono::{DateTime, Utc};
use shoal_images::{Cancel, Extraction, RootfsFile};
use tokio::io::AsyncRead;
use tokio::sync::oneshot;

use crate::error::{IoContext, RuntimeError};
use crate::mount::Mount;
use crate::runtime::{Container, Runtime};
use crate::spec::ContainerSpec;
use crate::transfer::{ByteStream, TarReader, TarWriter};
use crate::user;
use crate::view::{Reach, View, with_files};

/// Information about a file in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathStat {
    /// Last part of the requested path; `/` for the root.
    pub name: String,
    /// Size in bytes.
    pub size: i64,
    /// Kind and permissions as Go's `os.FileMode`.
    pub mode: u32,
    /// When it was last modified.
    pub mtime: DateTime<Utc>,
    /// For a symbolic link, the path in the container to which it leads; else empty.
    pub link_target: String,
}

/// How a tar is extracted into a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExtractOptions {
    /// Return an error instead of replacing a directory by another kind of file, or the reverse.
    pub no_overwrite_dir_non_dir: bool,
    /// Give all files to the container's user, if it has one, and not to the owners in the tar.
    pub copy_uid_gid: bool,
}

impl Runtime {
    /// Information about a file in a container. A symbolic link at the end is not followed.
    ///
    /// # Errors
    /// [`RuntimeError::FileNotFound`] if there is no file.
    #[boxed]
    pub async fn stat_path(&self, reference: &str, path: &str) -> Result<PathStat, RuntimeError> {
        let container = self.shared.find(reference)?;
        let asked = AskedPath::new(reference, path);
        let stat = move |view: &View| Ok(asked.find(view)?.0);
        with_files(Arc::clone(&self.shared), container, Reach::Mounts, stat).await
    }

    /// Copies a file, or a directory with its content, out of a container.
    ///
    /// # Errors
    /// [`RuntimeError::FileNotFound`] if there is no file.
    #[boxed]
    pub async fn archive(
        &self,
        reference: &str,
        path: &str,
    ) -> Result<(PathStat, ByteStream), RuntimeError> {
        let container = self.shared.find(reference)?;
        let asked = AskedPath::new(reference, path);
        let (found, stat) = oneshot::channel();
        let (out, tar) = TarWriter::new(&container);
        let send = move |view: &View| {
            let (stat, source) = asked.find(view)?;
            if found.send(stat).is_ok() {
                send_tar(view, &source, &asked.name, out);
            }
            Ok(())
        };
        let work = with_files(Arc::clone(&self.shared), container, Reach::Mounts, send);
        Ok((begun(work, stat).await?, tar))
    }

    /// All files of a container's root as a tar, without those on volumes and other mounts.
    ///
    /// # Errors
    /// When the root cannot be opened.
    #[boxed]
    pub async fn export(&self, reference: &str) -> Result<ByteStream, RuntimeError> {
        let container = self.shared.find(reference)?;
        let (found, ready) = oneshot::channel();
        let (out, tar) = TarWriter::new(&container);
        let send = move |view: &View| {
            let root = Path::new("/");
            let source = view.rootfs.find(root).at("open", root)?;
            if found.send(()).is_ok() {
                send_tar(view, &source, "", out);
            }
            Ok(())
        };
        let work = with_files(Arc::clone(&self.shared), container, Reach::Root, send);
        begun(work, ready).await?;
        Ok(tar)
    }

    /// Extracts a tar into a directory of a container. The tar may be compressed by gzip, bzip2, xz
    /// or zstd.
    ///
    /// # Errors
    /// [`RuntimeError::FileNotFound`] and [`RuntimeError::NoTarget`] if there is no such directory
    /// or it is read-only, [`RuntimeError::Extract`] for an error in the middle of the tar.
    pub async fn extract(
        &self,
        reference: &str,
        path: &str,
        tar: impl AsyncRead + Send + Unpin + 'static,
        options: ExtractOptions,
    ) -> Result<(), RuntimeError> {
        let container = self.shared.find(reference)?;
        let asked = AskedPath::new(reference, path);
        let tar = TarReader::new(tar, &container);
        let it = Arc::clone(&container);
        let extract = move |view: &View| {
            let directory = match view.rootfs.directory(&asked.path) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(asked.not_found()),
                Err(e) if e.kind() == io::ErrorKind::NotADirectory => {
                    let reason = "extraction point is not a directory";
                    return Err(RuntimeError::NoTarget { reason });
                }
                other => other.at("open", &asked.path)?,
            };
            check_writable(&it.stored().spec, &directory)?;
            let owner = if options.copy_uid_gid { owner(&it, view)? } else { None };
            let options = Extraction { keep_kinds: options.no_overwrite_dir_non_dir, owner };
            Ok(view.rootfs.extract(&directory, tar, options, &Cancel::default())?)
        };
        with_files(Arc::clone(&self.shared), container, Reach::Mounts, extract).await
    }
}

/// Starts work that first sends a result, and then continues in the background.
async fn begun<T>(
    work: impl Future<Output = Result<(), RuntimeError>> + Send + 'static,
    first: oneshot::Receiver<T>,
) -> Result<T, RuntimeError> {
    let work = spawn(work);
    if let Ok(first) = first.await {
        return Ok(first);
    }
    let source = match work.await {
        Ok(Err(error)) => return Err(error),
        Ok(Ok(())) => io::ErrorKind::UnexpectedEof.into(),
        Err(e) => io::Error::other(e),
    };
    Err(RuntimeError::Io { action: "finish", path: "a task".into(), source })
}

/// A file in a container as a client names it.
struct AskedPath {
    /// Absolute path. Docker resolves `.` and `..` in the text, before it follows any link.
    path: PathBuf,
    /// Name of the file in a tar.
    name: String,
    /// The path as given.
    text: String,
    /// The container as given.
    container: String,
}

impl AskedPath {
    fn new(container: &str, text: &str) -> Self {
        let mut parts: Vec<&str> = Vec::new();
        for part in text.split('/') {
            match part {
                "" | "." => {}
                ".." => {
                    parts.pop();
                }
                name => parts.push(name),
            }
        }
        // These endings demand a directory, and follow a link to one.
        let is_content = text.trim_end_matches('/').rsplit('/').next() == Some(".");
        let ending = match text.ends_with('/') {
            _ if is_content => "/.",
            true => "/",
            false => "",
        };
        let name = if is_content { "." } else { parts.last().copied().unwrap_or("/") };
        Self {
            path: format!("/{}{ending}", parts.join("/")).into(),
            name: name.to_owned(),
            text: text.to_owned(),
            container: container.to_owned(),
        }
    }

    fn find(&self, view: &View) -> Result<(PathStat, RootfsFile), RuntimeError> {
        let found = match view.rootfs.find(&self.path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(self.not_found()),
            Err(e) if e.kind() == io::ErrorKind::NotADirectory => {
                return Err(RuntimeError::NoTarget { reason: "not a directory" });
            }
            other => other.at("open", &self.path)?,
        };
        let metadata = &found.metadata;
        let nanoseconds = u32::try_from(metadata.mtime_nsec()).unwrap_or(0);
        let target = found.target.as_ref().map(|target| target.to_string_lossy().into_owned());
        let stat = PathStat {
            name: self.name.clone(),
            size: i64::try_from(metadata.len()).unwrap_or(i64::MAX),
            mode: go_mode(metadata.mode()),
            mtime: DateTime::from_timestamp(metadata.mtime(), nanoseconds).unwrap_or_default(),
            link_target: target.unwrap_or_default(),
        };
        Ok((stat, found))
    }

    fn not_found(&self) -> RuntimeError {
        let (path, container) = (self.text.clone(), self.container.clone());
        RuntimeError::FileNotFound { path, container }
    }
}

/// Converts a file's mode to Go's `os.FileMode`.
fn go_mode(mode: u32) -> u32 {
    let kind: u32 = match mode & libc::S_IFMT {
        libc::S_IFDIR => 1 << 31,
        libc::S_IFLNK => 1 << 27,
        libc::S_IFBLK => 1 << 26,
        libc::S_IFCHR => (1 << 26) | (1 << 21),
        libc::S_IFIFO => 1 << 25,
        libc::S_IFSOCK => 1 << 24,
        _ => 0,
    };
    // Set-user-ID, set-group-ID, sticky.
    let special: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
    let special = special.iter().filter(|(bit, _)| mode & bit != 0).map(|(_, go)| go);
    (mode & 0o777) | kind | special.sum::<u32>()
}

/// Docker's checks of a directory into which files are copied. The longest mount counts.
fn check_writable(spec: &ContainerSpec, directory: &Path) -> Result<(), RuntimeError> {
    let over = spec.mounts.iter().filter(|mount| directory.starts_with(mount.target()));
    let reason = match over.max_by_key(|mount| mount.target().components().count()) {
        Some(Mount::Bind { read_only, .. } | Mount::Tmpfs { read_only, .. }) if *read_only => {
            "mounted volume is marked read-only"
        }
        Some(Mount::Volume(volume)) if volume.read_only => "mounted volume is marked read-only",
        Some(Mount::Image(_)) => "mounted volume is marked read-only",
        None if spec.read_only => "container rootfs is marked read-only",
        _ => return Ok(()),
    };
    Err(RuntimeError::NoTarget { reason })
}

/// User and group of the container's first process, if it is to run as a certain user.
fn owner(container: &Container, view: &View) -> Result<Option<(u32, u32)>, RuntimeError> {
    let stored = container.stored();
    let name = &stored.process.user;
    if name.is_empty() {
        return Ok(None);
    }
    let user = user::resolve_in(&view.rootfs.path(), name, &[]);
    let user = user.map_err(|reason| RuntimeError::Invalid { field: "user", reason })?;
    Ok(Some((user.uid, user.gid)))
}

fn send_tar(view: &View, source: &RootfsFile, name: &str, mut out: TarWriter) {
    let written = view.rootfs.pack(source, name, &mut out, &Cancel::default());
    out.finish(written);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned_as_by_docker_and_their_endings_stay() {
        let asked = |text| {
            let asked = AskedPath::new("web", text);
            (asked.path.to_str().unwrap().to_owned(), asked.name)
        };
        for (text, path, name) in [
            ("/etc/hosts", "/etc/hosts", "hosts"),
            ("etc//x/../hosts", "/etc/hosts", "hosts"),
            ("/../../etc", "/etc", "etc"),
            ("/srv/", "/srv/", "srv"),
            ("/srv/.", "/srv/.", "."),
            ("/srv/./", "/srv/.", "."),
            ("/", "//", "/"),
            ("/srv/..", "/", "/"),
        ] {
            assert_eq!(asked(text), (path.to_owned(), name.to_owned()), "{text}");
        }
    }

    #[test]
    fn modes_are_those_of_go() {
        assert_eq!(go_mode(0o100_644), 0o644);
        assert_eq!(go_mode(0o040_755), 0x8000_01ed);
        assert_eq!(go_mode(0o120_777), 0x0800_01ff);
        assert_eq!(go_mode(0o041_777), 0x8010_01ff);
        assert_eq!(go_mode(0o104_755), 0x0080_01ed);
        assert_eq!(go_mode(0o020_666), 0x0420_01b6);
    }

    #[test]
    fn read_only_mounts_and_roots_are_refused_in_dockers_words() {
        let mounts = vec![Mount::bind("/x", "/data", true), Mount::bind("/x", "/data/in", false)];
        let spec = ContainerSpec { mounts, read_only: true, ..ContainerSpec::default() };
        let check = |path: &str| check_writable(&spec, path.as_ref()).map_err(|e| e.to_string());
        assert_eq!(check("/data").unwrap_err(), "mounted volume is marked read-only");
        assert_eq!(check("/data/in/deep"), Ok(()));
        assert_eq!(check("/database").unwrap_err(), "container rootfs is marked read-only");
    }
}
