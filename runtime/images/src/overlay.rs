//! Mounts an overlay: layer by layer where the kernel supports it (Linux 6.7), else with all layers
//! in one list.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::fs::{CWD, Mode, OFlags, open};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, fsconfig_create,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, move_mount,
};

use crate::error::{ImageError, IoContext};

/// Maximum number of layers in one list. mount(2) takes 4,095 bytes of options. A layer takes at
/// most 22 of them: `/proc/self/fd/` with a descriptor of seven digits (the kernel's `nr_open` is
/// 1,048,576) and a colon. The other options take 89. Docker's images have at most 127 layers.
pub(crate) const MAX_LISTED: usize = 180;
/// Without this, some hosts refuse to mount a container's files again while the kernel still frees
/// their last mount. Docker sets it, too.
const INDEX: (&str, &str) = ("index", "off");
/// With this the overlay syncs nothing. Without it the kernel writes the whole disk's pending data
/// before each unmount.
const VOLATILE: &str = "volatile";

/// Mounts `lowers` (bottom first) below `upper` at a directory. `syncs`: whether what is written
/// there may have to survive a power cut.
pub(crate) fn mount(
    lowers: &[PathBuf],
    upper: &Path,
    work: &Path,
    at: &Path,
    syncs: bool,
) -> Result<(), ImageError> {
    static LAYER_BY_LAYER: OnceLock<bool> = OnceLock::new();
    let one_by_one = *LAYER_BY_LAYER.get_or_init(|| takes_layers_one_by_one(upper));
    mount_by(one_by_one, lowers, upper, work, at, syncs)
}

fn mount_by(
    one_by_one: bool,
    lowers: &[PathBuf],
    upper: &Path,
    work: &Path,
    at: &Path,
    syncs: bool,
) -> Result<(), ImageError> {
    let mounted = match one_by_one {
        true => layer_by_layer(lowers, upper, work, at, syncs),
        false if lowers.len() > MAX_LISTED => {
            let found = lowers.len();
            return Err(ImageError::TooManyLayers { path: at.into(), found, max: MAX_LISTED });
        }
        false => listed(lowers, upper, work, at, syncs),
    };
    mounted.at("mount an overlay at", at)
}

/// Whether the kernel supports `lowerdir+`. Linux 6.5 does not know the key, and older kernels
/// accept any key until the mount. `directory` must exist, or the kernel logs an error.
fn takes_layers_one_by_one(directory: &Path) -> bool {
    let accepts = |key: &str| {
        fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)
            .and_then(|fs| fsconfig_set_string(fs.as_fd(), key, directory))
            .is_ok()
    };
    accepts("lowerdir+") && !accepts("no-such-key")
}

fn layer_by_layer(
    lowers: &[PathBuf],
    upper: &Path,
    work: &Path,
    at: &Path,
    syncs: bool,
) -> io::Result<()> {
    let fs = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    for lower in lowers.iter().rev() {
        fsconfig_set_string(fs.as_fd(), "lowerdir+", lower)?;
    }
    fsconfig_set_string(fs.as_fd(), "upperdir", upper)?;
    fsconfig_set_string(fs.as_fd(), "workdir", work)?;
    fsconfig_set_string(fs.as_fd(), INDEX.0, INDEX.1)?;
    if !syncs {
        fsconfig_set_flag(fs.as_fd(), VOLATILE)?;
    }
    fsconfig_create(fs.as_fd())?;
    let mount =
        fsmount(fs.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::MOUNT_ATTR_NODEV)?;
    move_mount(mount.as_fd(), "", CWD, at, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    Ok(())
}

/// Mounts with one list of layers by mount(2), because fsconfig(2) takes values of at most 255
/// bytes. Each directory is named by an open descriptor. So the list's length does not depend on
/// the store's path, and a colon or comma in a path does not end an entry.
fn listed(lowers: &[PathBuf], upper: &Path, work: &Path, at: &Path, syncs: bool) -> io::Result<()> {
    let open_directory = |path: &Path| -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(open(path, flags, Mode::empty())?)
    };
    let named = |fd: &OwnedFd| format!("/proc/self/fd/{}", fd.as_raw_fd());
    let layers = lowers.iter().rev().map(|l| open_directory(l)).collect::<io::Result<Vec<_>>>()?;
    let (upper, work) = (open_directory(upper)?, open_directory(work)?);
    let list = layers.iter().map(named).collect::<Vec<_>>().join(":");
    let (upper, work, (key, value)) = (named(&upper), named(&work), INDEX);
    let mut options = format!("lowerdir={list},upperdir={upper},workdir={work},{key}={value}");
    if !syncs {
        options = format!("{options},{VOLATILE}");
    }
    let options = CString::new(options)?;
    rustix::mount::mount("overlay", at, "overlay", MountFlags::NODEV, Some(options.as_c_str()))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use tempfile::TempDir;

    /// Directories for `layers` layers. Each layer has a file of its own and writes its number to a
    /// common file. The store's path is long and contains the list's separators.
    struct Bench {
        directory: TempDir,
        lowers: Vec<PathBuf>,
    }

    impl Bench {
        fn new(layers: usize) -> Bench {
            let directory = TempDir::new().unwrap();
            let store = directory.path().join("a:b,c".repeat(30));
            let lowers: Vec<_> = (0..layers).map(|n| store.join(format!("{n:064}"))).collect();
            for (n, lower) in lowers.iter().enumerate() {
                fs::create_dir_all(lower).unwrap();
                fs::write(lower.join(format!("own-{n}")), "").unwrap();
                fs::write(lower.join("common"), n.to_string()).unwrap();
            }
            for name in ["upper", "work", "merged"] {
                fs::create_dir(directory.path().join(name)).unwrap();
            }
            Bench { directory, lowers }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.directory.path().join(name)
        }

        fn mount(&self, one_by_one: bool) -> Result<(), String> {
            let [upper, work, merged] = ["upper", "work", "merged"].map(|name| self.path(name));
            mount_by(one_by_one, &self.lowers, &upper, &work, &merged, false)
                .map_err(|e| e.to_string())
        }
    }

    impl Drop for Bench {
        fn drop(&mut self) {
            let flags = rustix::mount::UnmountFlags::DETACH;
            let _ = rustix::mount::unmount(self.path("merged"), flags);
        }
    }

    #[test]
    fn as_many_layers_as_a_list_may_have_are_mounted_topmost_first_wherever_they_are() {
        let bench = Bench::new(MAX_LISTED);
        // Descriptors of three digits, as a busy daemon's are.
        let _many: Vec<_> = (0..700).map(|_| fs::File::open("/").unwrap()).collect();
        bench.mount(false).unwrap();
        let merged = bench.path("merged");
        assert_eq!(fs::read_to_string(merged.join("common")).unwrap(), "179");
        for n in 0..MAX_LISTED {
            assert!(merged.join(format!("own-{n}")).exists(), "layer {n}");
        }
        fs::write(merged.join("new"), "").unwrap();
        assert!(bench.path("upper/new").exists(), "writes go above the layers");
    }

    #[test]
    fn the_list_of_the_most_layers_fits_whatever_their_descriptors_are() {
        let layer = "/proc/self/fd/1048575:".len();
        let rest = "lowerdir=,upperdir=/proc/self/fd/1048575,workdir=/proc/self/fd/1048575,\
                    index=off,volatile";
        assert!(MAX_LISTED * layer + rest.len() <= 4_095);
    }

    #[test]
    fn a_missing_layer_is_reported_in_both_modes() {
        let mut bench = Bench::new(2);
        bench.lowers.push(bench.path("none"));
        let modes = if takes_layers_one_by_one(&std::env::temp_dir()) {
            vec![false, true]
        } else {
            vec![false]
        };
        for one_by_one in modes {
            let error = bench.mount(one_by_one).unwrap_err();
            assert!(error.starts_with("cannot mount an overlay at "), "{error}");
            assert!(error.contains("No such file or directory"), "{error}");
        }
    }

    #[test]
    fn more_layers_than_a_list_takes_are_refused_with_the_bound_and_the_remedy() {
        let bench = Bench::new(MAX_LISTED + 1);
        assert_eq!(
            bench.mount(false).unwrap_err(),
            format!(
                "cannot mount an overlay at {}: the image has 181 layers, and this kernel supports 180 \
                 (Linux 6.7 and newer: 500): build the image with fewer layers, or boot a newer kernel",
                bench.path("merged").display()
            )
        );
        if takes_layers_one_by_one(&std::env::temp_dir()) {
            bench.mount(true).unwrap();
        }
    }
}
