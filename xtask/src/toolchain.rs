//! The eBPF toolchain: a Rust compiler that can build `core` for the kernel, and bpf-linker.

use crate::{
    packages::{self, Package},
    process, workspace,
};
use anyhow::{Context as _, bail};
use std::{
    env,
    ffi::OsStr,
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

const BPF_LINKER: &str = "0.13.0";
/// LLVM releases that this version of bpf-linker can be built with, oldest first.
const LINKER_LLVMS: std::ops::RangeInclusive<u32> = 21..=23;
/// The nightly that xtask installs. It has LLVM 22. The latest one may be too new for bpf-linker.
const NIGHTLY: &str = "nightly-2026-05-20";

/// Prefix of Debian's Rust.
const DEBIAN: &str = "/usr";
const WHY: &str = "Rust for the eBPF programs, with the source of core";

/// A compiler with the source of `core`.
pub(crate) struct Toolchain {
    sysroot: PathBuf,
}

impl Toolchain {
    pub(crate) fn cargo(&self) -> PathBuf {
        self.sysroot.join("bin/cargo")
    }

    pub(crate) fn rustc(&self) -> PathBuf {
        self.sysroot.join("bin/rustc")
    }

    pub(crate) fn sysroot(&self) -> &Path {
        &self.sysroot
    }

    /// Returns the compiler's version line.
    pub(crate) fn version(&self) -> anyhow::Result<String> {
        Ok(process::output(Command::new(self.rustc()).arg("--version"))?.trim().to_owned())
    }

    fn has_core_source(&self) -> bool {
        self.sysroot.join("lib/rustlib/src/rust/library/core/src/lib.rs").is_file()
    }

    /// Returns the major version of the compiler's LLVM.
    fn llvm(&self) -> anyhow::Result<u32> {
        let version = process::output(Command::new(self.rustc()).arg("-vV"))?;
        version
            .lines()
            .find_map(|line| line.strip_prefix("LLVM version: ")?.split('.').next()?.parse().ok())
            .with_context(|| format!("{} does not name its LLVM", self.rustc().display()))
    }

    /// Returns the LLVM library that rustup installs with the compiler.
    fn own_llvm(&self) -> Option<PathBuf> {
        if self.sysroot == Path::new(DEBIAN) {
            return None;
        }
        let files = fs::read_dir(self.sysroot.join("lib")).ok()?;
        files.flatten().map(|file| file.path()).find(|path| {
            let name = path.file_name().and_then(OsStr::to_str);
            name.is_some_and(|name| name.starts_with("libLLVM.so."))
        })
    }
}

/// Returns the toolchain to use, and makes sure that its bpf-linker is installed.
///
/// The toolchain is the one named by `SHOAL_BPF_TOOLCHAIN`. Without the variable it is rustup's
/// nightly, if that has `rust-src` and an LLVM that bpf-linker supports. Otherwise it is
/// [`NIGHTLY`] or Debian's, installed if missing.
pub(crate) fn prepare() -> anyhow::Result<Toolchain> {
    let toolchain = chosen()?.map_or_else(install, Ok)?;
    if toolchain.sysroot == Path::new(DEBIAN) && toolchain.llvm()? < *LINKER_LLVMS.start() {
        packages::upgrade(&debian())?;
    }
    prepare_linker(&toolchain)?;
    Ok(toolchain)
}

fn chosen() -> anyhow::Result<Option<Toolchain>> {
    if let Ok(name) = env::var("SHOAL_BPF_TOOLCHAIN") {
        let sysroot = if name.starts_with('/') { Some(name.clone().into()) } else { rustup(&name) };
        let toolchain = sysroot.map(|sysroot| Toolchain { sysroot });
        return match toolchain.filter(Toolchain::has_core_source) {
            Some(toolchain) => Ok(Some(toolchain)),
            None => bail!(
                "SHOAL_BPF_TOOLCHAIN={name} has no rust-src: rustup component add rust-src \
                 --toolchain {name}, or unset the variable"
            ),
        };
    }
    let nightly =
        ["nightly", NIGHTLY].into_iter().filter_map(rustup).map(|sysroot| Toolchain { sysroot });
    let nightly = nightly.filter(|t| t.llvm().is_ok_and(|llvm| llvm <= *LINKER_LLVMS.end()));
    let debian = Toolchain { sysroot: DEBIAN.into() };
    let debian = (packages::has_apt() && debian.cargo().is_file()).then_some(debian);
    Ok(nightly.chain(debian).find(Toolchain::has_core_source))
}

/// Returns the directory of an installed rustup toolchain.
fn rustup(name: &str) -> Option<PathBuf> {
    process::find("rustup")?;
    // This query must not download the toolchain.
    let mut command = Command::new("rustup");
    command.env("RUSTUP_AUTO_INSTALL", "0").args(["run", name, "rustc", "--print", "sysroot"]);
    Some(process::output(&mut command).ok()?.trim().into())
}

/// The packages of Debian's Rust.
fn debian() -> [Package; 3] {
    ["rustc-web", "cargo-web", "rust-web-src"].map(|name| Package::new(name, WHY))
}

fn install() -> anyhow::Result<Toolchain> {
    if !packages::has_apt() && process::find("rustup").is_none() {
        bail!("building the eBPF programs requires rustup: see https://rustup.rs");
    }
    if debian().iter().all(|package| packages::is_offered(&package.name))
        || process::find("rustup").is_none()
    {
        packages::install(&debian())?;
    } else {
        println!("Installing rustup's {NIGHTLY} with rust-src: {WHY}.");
        process::run(Command::new("rustup").args([
            "toolchain",
            "install",
            NIGHTLY,
            "--profile",
            "minimal",
            "--component",
            "rust-src",
        ]))
        .context("cannot install a toolchain for eBPF: name one in SHOAL_BPF_TOOLCHAIN")?;
    }
    chosen()?.context("the toolchain that was just installed lacks the source of core")
}

/// Installs a bpf-linker whose LLVM can read the compiler's output, unless there is one.
fn prepare_linker(toolchain: &Toolchain) -> anyhow::Result<()> {
    let wanted = toolchain.llvm()?;
    let tools = workspace::tools()?;
    if linker_runs(&tools) && installed_linker_llvm(&tools) >= Some(wanted) {
        return Ok(());
    }
    let (llvm, prefix) = match toolchain.own_llvm() {
        Some(library) if LINKER_LLVMS.contains(&wanted) => {
            (wanted, own_llvm_prefix(&tools, &library)?)
        }
        _ => packaged_llvm(toolchain, wanted)?,
    };
    println!("Building bpf-linker {BPF_LINKER} (links the eBPF programs): about two minutes.");
    let mut cargo = cargo_install(&tools, "bpf-linker", BPF_LINKER);
    cargo.args(["--force", "--no-default-features", "--features", &format!("llvm-{llvm}")]);
    process::run(cargo.env("LLVM_PREFIX", prefix))
}

/// Whether the installed linker starts. It fails if its LLVM library was removed.
fn linker_runs(tools: &Path) -> bool {
    let linker = tools.join("bin/bpf-linker");
    linker.is_file() && process::output(Command::new(linker).arg("--version")).is_ok()
}

/// Creates a directory with links to the compiler's own LLVM library. bpf-linker's build looks for
/// `libLLVM.so`. At run time bpf-linker looks for the library's own name.
fn own_llvm_prefix(tools: &Path, library: &Path) -> anyhow::Result<PathBuf> {
    let prefix = tools.join("llvm");
    if prefix.exists() {
        fs::remove_dir_all(&prefix)?;
    }
    let directory = prefix.join("lib");
    fs::create_dir_all(&directory)?;
    for name in [OsStr::new("libLLVM.so"), library.file_name().context("a library has a name")?] {
        symlink(library, directory.join(name))?;
    }
    Ok(prefix)
}

/// Installs the oldest packaged LLVM that can read the compiler's output.
fn packaged_llvm(toolchain: &Toolchain, wanted: u32) -> anyhow::Result<(u32, PathBuf)> {
    let Some(llvm) = LINKER_LLVMS.filter(|llvm| *llvm >= wanted).find(|llvm| {
        llvm_prefix(*llvm).join("bin/llvm-config").is_file()
            || packages::is_offered(&format!("llvm-{llvm}-dev"))
    }) else {
        bail!(
            "{} writes LLVM {wanted} and {} offers no llvm-N-dev to build bpf-linker {BPF_LINKER} \
             with, N from {} to {}.\nName a rustup toolchain with an LLVM from {} to {} in \
             SHOAL_BPF_TOOLCHAIN (they bring their own), or add the packages of https://apt.llvm.org.",
            toolchain.rustc().display(),
            packages::distribution(),
            wanted.max(*LINKER_LLVMS.start()),
            LINKER_LLVMS.end(),
            LINKER_LLVMS.start(),
            LINKER_LLVMS.end(),
        );
    };
    packages::install(&[
        Package::new(format!("llvm-{llvm}-dev"), "bpf-linker is built on LLVM"),
        Package::new(format!("libpolly-{llvm}-dev"), "LLVM's libraries refer to it"),
    ])?;
    Ok((llvm, llvm_prefix(llvm)))
}

fn llvm_prefix(llvm: u32) -> PathBuf {
    PathBuf::from(format!("/usr/lib/llvm-{llvm}"))
}

/// Returns a `cargo install` command for one tool. The tool is compiled with the calling cargo and
/// installed in the tools' directory.
pub(crate) fn cargo_install(tools: &Path, name: &str, version: &str) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["install", "--quiet", "--locked", name, "--version", version, "--root"]).arg(tools);
    // Keeps the tools' intermediate files out of the clone's target directory.
    cargo.env_remove("CARGO_TARGET_DIR");
    cargo
}

/// Returns the LLVM version of the installed bpf-linker, as recorded by cargo.
fn installed_linker_llvm(tools: &Path) -> Option<u32> {
    let record = fs::read_to_string(tools.join(".crates2.json")).ok()?;
    let record: serde_json::Value = serde_json::from_str(&record).ok()?;
    let installs = record.get("installs")?.as_object()?;
    let name = format!("bpf-linker {BPF_LINKER} ");
    let (_, linker) = installs.iter().find(|(package, _)| package.starts_with(&name))?;
    let features = linker.get("features")?.as_array()?;
    features.iter().find_map(|f| f.as_str()?.strip_prefix("llvm-")?.parse().ok())
}
