//! Limits files by Landlock, for code that needs some in several places of the host.

use landlock::{
    ABI, Access as _, AccessFs, BitFlags, CompatLevel, Compatible as _, PathBeneath, Ruleset,
    RulesetAttr as _, RulesetCreatedAttr as _, RulesetError, RulesetStatus,
};
use rustix::fs::{Mode, OFlags};
use std::{io, os::fd::OwnedFd, path::Path};

/// What may be done with a file, or with all below a directory.
#[derive(Clone, Copy, Debug)]
pub enum Access {
    /// Read files.
    Read,
    /// Read and execute them.
    Execute,
    /// Read and write those that exist.
    Write,
    /// Also create, rename and remove regular files.
    Own,
    /// Create sockets, and remove files.
    Listen,
}

/// Forbids all other use of files. Paths that do not exist are left out.
///
/// Returns `None` if the kernel has no Landlock, and else the opened paths. A rule for a path in `/proc`
/// lasts only while that is open: the kernel may otherwise replace its inode.
///
/// # Errors
/// If the kernel has Landlock, and refuses.
pub fn keep_files(paths: &[(&Path, Access)]) -> io::Result<Option<Vec<OwnedFd>>> {
    let open = |path| rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok();
    let files: Vec<_> =
        paths.iter().filter_map(|&(path, access)| Some((open(path)?, access))).collect();
    Ok(match restrict(&files).map_err(io::Error::other)? {
        RulesetStatus::NotEnforced => None,
        _ => Some(files.into_iter().map(|(file, _)| file).collect()),
    })
}

/// Whether [`keep_files`] has any effect on this kernel.
pub fn has_landlock() -> bool {
    let rules = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    rules.handle_access(AccessFs::ReadFile).and_then(Ruleset::create).is_ok()
}

fn restrict(files: &[(OwnedFd, Access)]) -> Result<RulesetStatus, RulesetError> {
    // The library leaves out the rights that an older kernel does not know.
    let mut rules = Ruleset::default().handle_access(AccessFs::from_all(ABI::V3))?.create()?;
    for (file, access) in files {
        rules = rules.add_rule(PathBeneath::new(file, access.rights()))?;
    }
    Ok(rules.restrict_self()?.ruleset)
}

impl Access {
    fn rights(self) -> BitFlags<AccessFs> {
        let write = AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::Truncate;
        match self {
            Access::Read => AccessFs::ReadFile.into(),
            Access::Execute => AccessFs::ReadFile | AccessFs::Execute,
            Access::Write => write,
            Access::Own => write | AccessFs::ReadDir | AccessFs::MakeReg | AccessFs::RemoveFile,
            Access::Listen => AccessFs::MakeSock | AccessFs::RemoveFile,
        }
    }
}
