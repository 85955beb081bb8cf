//! Directories of the data plane: pins in a BPF file system, and the programs' control group.
use crate::{LbError, attach, kernel};
use rustix::mount::{MountFlags, mount};
use shoal_maps::LAYOUT_VERSION;
use std::{
    fs::{self, File},
    io,
    os::fd::AsFd,
    path::{Path, PathBuf},
};

/// Magic numbers of file systems (`include/uapi/linux/magic.h`).
const BPF_FS_MAGIC: u64 = 0xcafe_4a11;
const CGROUP2_MAGIC: u64 = 0x6367_7270;

/// Mounts a BPF file system at `root` unless there is one, and creates this layout's directory in
/// it.
pub(crate) fn prepare(root: &Path) -> Result<PathBuf, LbError> {
    make(root)?;
    if kind(root)? != BPF_FS_MAGIC {
        mount("bpf", root, "bpf", MountFlags::NOSUID | MountFlags::NODEV, Some(c"mode=0700"))
            .map_err(failed("mount a BPF file system at", root))?;
    }
    let dir = layout(root);
    make(&dir)?;
    Ok(dir)
}

/// This layout's directory.
pub(crate) fn layout(root: &Path) -> PathBuf {
    root.join(format!("v{LAYOUT_VERSION}"))
}

/// Creates and opens the control group that the programs are attached to.
pub(crate) fn open_cgroup(path: &Path) -> Result<File, LbError> {
    let exists = path.ancestors().find(|p| p.exists()).unwrap_or(path);
    if kind(exists)? != CGROUP2_MAGIC {
        return Err(LbError::NotCgroup { path: path.into() });
    }
    make(path)?;
    File::open(path).map_err(failed("open", path))
}

/// Names of the pins in a directory.
pub(crate) fn pins(dir: &Path) -> Result<Vec<String>, LbError> {
    let entries = match fs::read_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.map_err(failed("read", dir))?,
    };
    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<_>>()
        .map_err(failed("read", dir))
}

/// Detaches and unpins a link. Succeeds if there is none.
pub(crate) fn unpin_link(path: &Path) -> Result<(), LbError> {
    if let Ok(link) = kernel::pinned(path) {
        // Fails only when the link's target is gone.
        let _ = kernel::detach(link.as_fd());
    }
    unpin(path)
}

/// Renames a pin or a directory. An existing pin is replaced atomically.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), LbError> {
    fs::rename(from, to).map_err(failed("rename", from))
}

/// Removes a pin. Succeeds if there is none.
pub(crate) fn unpin(path: &Path) -> Result<(), LbError> {
    match fs::remove_file(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(failed("unpin", path)),
    }
}

/// Removes a layout's directory with all pins: attachments first, so that no program runs without
/// its maps. Filters that the `successor` directory has on record, too, stay.
pub(crate) fn remove(dir: &Path, successor: Option<&Path>) -> Result<(), LbError> {
    let (attached, maps): (Vec<_>, Vec<_>) =
        pins(dir)?.into_iter().partition(|name| attach::is_attachment(name));
    attached.iter().chain(&maps).try_for_each(|name| attach::remove(dir, name, successor))?;
    match fs::remove_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(failed("remove", dir)),
    }
}

/// Directories of all layouts in `root` except one.
pub(crate) fn layouts(root: &Path, except: Option<&Path>) -> Result<Vec<PathBuf>, LbError> {
    let is_layout = |name: &String| {
        name.strip_prefix('v').is_some_and(|version| version.parse::<u32>().is_ok())
    };
    let all = pins(root)?.into_iter().filter(is_layout).map(|name| root.join(name));
    Ok(all.filter(|path| Some(path.as_path()) != except).collect())
}

fn make(dir: &Path) -> Result<(), LbError> {
    fs::create_dir_all(dir).map_err(failed("make", dir))
}

fn kind(path: &Path) -> Result<u64, LbError> {
    let found = rustix::fs::statfs(path).map_err(failed("look at", path))?;
    // Some C libraries have this number signed or narrower.
    Ok(found.f_type as u64 & 0xffff_ffff)
}

/// Adds action and path to an error.
pub(crate) fn failed<E: Into<io::Error>>(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(E) -> LbError {
    move |source| LbError::Path { action, path: path.into(), source: source.into() }
}
