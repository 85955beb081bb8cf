//! Unpacks downloaded packages. Later runs trust every file that they find, so an interrupted run
//! must not leave a partial one.

use super::empty;
use crate::process;
use anyhow::Context as _;
use std::{fs, path::Path, process::Command};

/// Unpacks the packages in `download`, which is below `directory`, and removes it.
pub(super) fn extract(download: &Path, directory: &Path) -> anyhow::Result<()> {
    let packages = fs::read_dir(download)?.collect::<Result<Vec<_>, _>>()?;
    let staged = empty(&download.join("staged"))?;
    for package in packages {
        process::run(Command::new("dpkg").arg("-x").arg(package.path()).arg(&staged))?;
    }
    merge(&staged, directory)?;
    fs::remove_dir_all(download)?;
    Ok(())
}

/// Moves the content of `from` into `to`, and keeps what else is there.
fn merge(from: &Path, to: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() && target.is_dir() {
            merge(&entry.path(), &target)?;
        } else {
            fs::rename(entry.path(), &target)
                .with_context(|| format!("cannot create {}", target.display()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{env, path::PathBuf};

    const PROGRAM_BYTES: usize = 1 << 20;
    const CONTROL: &str =
        "Package: tool\nVersion: 1\nArchitecture: all\nMaintainer: none\nDescription: a test\n";

    /// Puts a package with the program `usr/bin/tool` into a new download directory.
    fn download(directory: &Path) -> PathBuf {
        let tree = empty(&directory.join("tree")).unwrap();
        fs::write(empty(&tree.join("DEBIAN")).unwrap().join("control"), CONTROL).unwrap();
        let programs = empty(&tree.join("usr/bin")).unwrap();
        fs::write(programs.join("tool"), vec![7; PROGRAM_BYTES]).unwrap();
        let package = empty(&directory.join("download")).unwrap().join("tool.deb");
        let mut pack = Command::new("dpkg-deb");
        pack.args(["--nocheck", "--root-owner-group", "-Znone", "--build"]).arg(tree).arg(&package);
        process::output(&mut pack).unwrap();
        package
    }

    #[test]
    fn a_program_is_unpacked_completely_or_not_at_all() {
        let name = format!("shoal-extraction-{}", std::process::id());
        let directory = empty(&env::temp_dir().join(name)).unwrap();
        let programs = empty(&directory.join("usr/bin")).unwrap();
        fs::write(programs.join("other"), "").unwrap();

        let package = download(&directory);
        let file = fs::File::options().write(true).open(package).unwrap();
        file.set_len(PROGRAM_BYTES as u64 / 2).unwrap();
        extract(&directory.join("download"), &directory).unwrap_err();
        assert!(!programs.join("tool").exists());

        download(&directory);
        extract(&directory.join("download"), &directory).unwrap();
        assert_eq!(fs::read(programs.join("tool")).unwrap().len(), PROGRAM_BYTES);
        assert!(programs.join("other").exists());
        fs::remove_dir_all(directory).unwrap();
    }
}
