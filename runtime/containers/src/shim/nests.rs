//! Makes the mounts that are inside a volume or bind mount, before libcontainer sets up the root.
//!
//! Their targets are resolved with that volume as the root. Whatever links another container puts
//! into the volume meanwhile, they cannot lead a mount out of it.

#![expect(unsafe_code, reason = "unshare has no safe wrapper")]

use std::error::Error;
use std::fs::{self, File};
use std::os::fd::AsFd;
use std::path::Path;

use libcontainer::oci_spec::runtime::{Linux, Spec};
use libcontainer::rootfs::RootFS;
use rustix::process::fchdir;
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use crate::mount_targets::{NESTS, Nest, OciMount};

/// Runs `create` in a temporary mount namespace that has the nests, so the host never sees them.
/// The caller must be single-threaded.
pub(super) fn with_nests<T>(
    bundle: &Path,
    nests: &[Nest],
    create: impl FnOnce() -> Result<T, Box<dyn Error>>,
) -> Result<T, Box<dyn Error>> {
    if nests.is_empty() {
        return create();
    }
    let host = File::open("/proc/self/ns/mnt")?;
    let working_directory = File::open(".")?;
    // SAFETY: this unshares no file descriptors, and the process has no other thread.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS)? };
    let created = assemble(&bundle.join(NESTS), nests).and_then(|()| create());
    move_into_link_name_space(host.as_fd(), Some(LinkNameSpaceType::Mount))?;
    fchdir(&working_directory)?;
    created
}

fn assemble(directory: &Path, nests: &[Nest]) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(directory)?;
    mount_inside(directory, &Vec::from_iter(nests.iter().map(|nest| nest.outer.clone())))?;
    for nest in nests {
        mount_inside(&directory.join(&nest.outer.destination), &nest.inner)?;
    }
    Ok(())
}

/// libcontainer first stops this namespace's mounts from propagating to the host.
fn mount_inside(root: &Path, mounts: &[OciMount]) -> Result<(), Box<dyn Error>> {
    let mut spec = Spec::default();
    spec.set_mounts(Some(serde_json::from_value(serde_json::to_value(mounts)?)?));
    Ok(RootFS::new().mount_to_rootfs(&Linux::default(), &spec, root, false)?)
}
