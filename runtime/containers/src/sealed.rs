//! The shims' program, in a form that no container can change.
//!
//! A process that enters a container is a fork of a shim or an exec helper, and `/proc/PID/exe` leads
//! to the file that it runs. If that were the installed file on its writable mount, a container
//! could change the host's program (CVE-2019-5736). So shims are started through a read-only mount of
//! that one file, which is in no mount namespace and cannot be made writable again.
//!
//! The mount is no copy: all shims share their memory with the daemon. It lasts as long as a process
//! runs from it, whatever becomes of the daemon and of the installed file. Exec helpers are started
//! as `/proc/self/exe` of their shim, and so run from it, too.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, MemfdFlags, Mode, OFlags, SealFlags, fcntl_add_seals, memfd_create, open};
use rustix::mount::{OpenTreeFlags, open_tree};

use crate::shim::make_read_only;

/// A program that can be executed, but not changed.
pub(crate) struct SealedProgram(OwnedFd);

impl SealedProgram {
    /// Seals the program at this path.
    pub(crate) fn of(program: &Path) -> io::Result<Self> {
        Self::mounted(program).or_else(|error| {
            // Its mount may be unbindable, or belong to another namespace.
            tracing::warn!(%error, "cannot mount the shims' program read-only; copying it to memory");
            Self::copied(program)
        })
    }

    /// The path by which this process and its children execute it.
    pub(crate) fn path(&self) -> PathBuf {
        path_of(&self.0)
    }

    fn mounted(program: &Path) -> io::Result<Self> {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let mount = open_tree(CWD, program, flags)?;
        make_read_only(&mount, false)?;
        // When `mount` is closed, the kernel detaches the mount for good.
        Self::reopened(&mount)
    }

    fn copied(program: &Path) -> io::Result<Self> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        // Since Linux 6.3 a host may demand the flag `EXEC`, which older kernels refuse.
        let memory = memfd_create("shoal", flags | MemfdFlags::EXEC)
            .or_else(|_| memfd_create("shoal", flags))?;
        let mut copy = File::from(memory);
        io::copy(&mut File::open(program)?, &mut copy)?;
        let seals = SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL;
        fcntl_add_seals(&copy, seals)?;
        Self::reopened(&copy)
    }

    fn reopened(file: &impl AsRawFd) -> io::Result<Self> {
        Ok(Self(open(path_of(file), OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?))
    }
}

fn path_of(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    #[test]
    fn a_sealed_program_cannot_be_written_and_runs_after_an_upgrade_has_removed_its_file() {
        for seal in [SealedProgram::mounted, SealedProgram::copied] {
            let home = tempfile::tempdir().unwrap();
            let installed = home.path().join("program");
            // By another process: a fork of this one could hold the file open for writing.
            assert!(
                Command::new("cp").arg("/bin/true").arg(&installed).status().unwrap().success()
            );
            let sealed = seal(&installed).unwrap();
            fs::write(sealed.path(), "other").unwrap_err();
            fs::remove_file(&installed).unwrap();
            assert!(Command::new(sealed.path()).arg0("true").status().unwrap().success());
        }
    }

    #[test]
    fn needrestart_ignores_sealed_programs_but_not_the_daemon() {
        let settings = include_str!("../../../xtask/packaging/needrestart.conf");
        let check = r"$path = $ARGV[0] =~ s/ \(deleted\)$//r;
            print 'ignored' if grep { $path =~ $_ } @{$nrconf{blacklist}};";
        let is_ignored = |path: &Path| {
            let output =
                Command::new("perl").args(["-e", settings, "-e", check]).arg(path).output();
            output.unwrap().stdout == b"ignored"
        };
        for seal in [SealedProgram::mounted, SealedProgram::copied] {
            let sealed = seal(Path::new("/bin/true")).unwrap();
            let path = fs::read_link(sealed.path()).unwrap();
            assert!(is_ignored(&path), "{}", path.display());
        }
        assert!(!is_ignored(Path::new("/usr/bin/shoal (deleted)")));
    }
}
