//! What a package for another architecture than this machine's needs. Debian's libraries for it are
//! unpacked below `target/cross`, so dpkg need not know that architecture.

use crate::{
    architecture::Architecture,
    packages::{self, Lists, Package},
    process, workspace,
};
use anyhow::Context as _;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The packages of the libraries that the program loads.
const SHARED: [&str; 3] = ["libc6", "libgcc-s1", "libseccomp2"];

/// Installs the compiler and the emulator, and unpacks the newest libraries.
pub(super) fn prepare(architecture: Architecture) -> anyhow::Result<()> {
    let compiler = format!("gcc-{}", architecture.triplet().replace('_', "-"));
    packages::install(&[
        Package::new(compiler, "C compiler and linker for the other architecture"),
        Package::new(format!("libc6-dev-{}-cross", architecture.name()), "its C library"),
        Package::new("qemu-user-static", "runs its programs"),
    ])?;
    let root = packages::empty(&root(architecture))?;
    let names = [&SHARED[..], &super::program::STATIC_LIBRARIES].concat();
    Lists::of(architecture)?.download(&names, &root.join("packages"))?;
    let mut symbols = String::new();
    for name in names {
        let package = package(architecture, name)?;
        process::run(Command::new("dpkg-deb").arg("--extract").arg(&package).arg(&root))?;
        if SHARED.contains(&name) {
            let mut dpkg = Command::new("dpkg-deb");
            symbols += &process::output(dpkg.arg("--info").arg(package).arg("symbols"))?;
        }
    }
    // There dpkg-shlibdeps finds which version of a library has brought each function.
    super::write(&root.join("DEBIAN/symbols"), &symbols)
}

/// Returns the directory in which the libraries are unpacked.
pub(super) fn root(architecture: Architecture) -> PathBuf {
    workspace::root().join("target/cross").join(architecture.name())
}

/// Returns the file of one of the unpacked packages.
pub(super) fn package(architecture: Architecture, name: &str) -> anyhow::Result<PathBuf> {
    let mut files = fs::read_dir(root(architecture).join("packages"))?.flatten();
    let file =
        files.find(|file| file.file_name().to_string_lossy().split('_').next() == Some(name));
    Ok(file.with_context(|| format!("apt has not downloaded {name}"))?.path())
}

/// Returns a command that runs a program of this or another architecture.
pub(super) fn command(architecture: Architecture, program: &Path) -> Command {
    if architecture.is_native() {
        return Command::new(program);
    }
    let mut qemu = Command::new(format!("qemu-{}-static", architecture.machine()));
    qemu.arg("-L").arg(root(architecture)).arg(program);
    qemu
}

/// Lets a call of cargo build for the architecture, after installing Rust's library for it.
pub(super) fn set_target(
    architecture: Architecture,
    sysroot: &Path,
    cargo: &mut Command,
) -> anyhow::Result<()> {
    let target = architecture.rust_target();
    if !sysroot.join("lib/rustlib").join(&target).is_dir() {
        println!("Installing Rust's standard library for {target} with rustup.");
        let mut rustup = Command::new("rustup");
        process::run(rustup.current_dir(workspace::root()).args(["target", "add", &target]))?;
    }
    let linker = format!("target.{target}.linker='{}-gcc'", architecture.triplet());
    cargo.args(["--target", &target, "--config", &linker]);
    Ok(())
}
