//! `cargo xtask vm --cluster`: three virtual machines with emulated network cards become a cluster.
//! This module gathers kernels and packages. `xtask/cluster/check.sh` has the steps.

use super::{
    initrd,
    kernel::{Age, Kernel},
    prepare,
};
use crate::{
    architecture::Architecture,
    earlier::Earlier,
    package,
    packages::{self, Lists, Package},
    process, workspace,
};
use anyhow::{Context as _, ensure};
use std::{fs, os::unix::fs::symlink, path::Path};

const ARCHITECTURE: Architecture = Architecture::Amd64;
/// The release of the machines' programs, and of the old kernel.
const RELEASE: &str = "bookworm";
/// What the machines have besides systemd.
const PACKAGES: [&str; 14] = [
    "apparmor",
    "busybox-static",
    "curl",
    "dbus",
    "ethtool",
    "iproute2",
    "kmod",
    "needrestart",
    "network-manager",
    "openssh-server",
    "procps",
    "sudo",
    "udev",
    "ufw",
];

/// Options that only `--cluster` takes.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Install this release, commit, program or package first, and upgrade from it
    #[arg(long, value_name = "REV|FILE", requires = "cluster", default_value = crate::earlier::LAST_RELEASE)]
    earlier: String,
    /// Slow the machines' clocks by this factor; raise it for a slow host or an unoptimised program
    #[arg(long, value_name = "N", requires = "cluster", default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=50))]
    slowdown: u8,
    /// After a failure, leave the machines running until you press Ctrl-C
    #[arg(long, requires = "cluster")]
    keep: bool,
}

/// Without a `program`, one is built as for a release.
pub(crate) fn run(options: &Options, program: Option<&Path>) -> anyhow::Result<()> {
    ensure!(ARCHITECTURE.is_native(), "the virtual machines need an x86-64 host");
    let earlier = Earlier::find(&options.earlier)?;
    prepare(ARCHITECTURE)?;
    packages::install(&[
        Package::new("busybox-static", "the stack's image is made of it"),
        Package::new("curl", "the client of the stack"),
        Package::new("iproute2", "connects the machines"),
        Package::new("jq", "reads the API's responses"),
        Package::new("libfaketime", "slows the machines' clocks"),
        Package::new("openssh-client", "runs commands on the machines"),
    ])?;

    let directory = workspace::root().join("target/vm/cluster");
    provide_kernel(RELEASE, Age::Newest, &directory.join("old"))?;
    provide_kernel(unpatched_release()?, Age::Oldest, &directory.join("unpatched"))?;
    provide_kernel("sid", Age::Newest, &directory.join("new"))?;
    let root = package::debian_root("cluster", RELEASE, ARCHITECTURE, &PACKAGES)?;
    link(&root, &directory.join("root.tar"))?;
    packages::empty(&directory.join("logs"))?;
    let packed = directory.join("package");
    let new_package = package::make_for_trial(program, ARCHITECTURE, &packed)?;
    let client = packed.join("tree/usr/bin/shoal");
    let old_package = package::make_earlier_for_trial(&earlier, &client, &packed)?;

    // The machines and their links end with the script, which is the namespaces' first process.
    let settings = [("SLOWDOWN", options.slowdown.to_string()), ("KEEP", options.keep.to_string())];
    let mut check = process::as_root(Path::new("/usr/bin/unshare"), &settings)?;
    check.args(["--net", "--pid", "--mount-proc", "--kill-child", "bash"]);
    check.arg(workspace::root().join("xtask/cluster/check.sh"));
    process::run(check.args([&directory, &client, &old_package, &new_package]))
}

/// Returns a release whose oldest kernel has the fast path. Like many hosts, that kernel may lack
/// recent fixes, such as the one for a leak in `bpf_redirect_neigh`.
fn unpatched_release() -> anyhow::Result<&'static str> {
    const BACKPORTS: &str = "bookworm-backports";
    const SUCCESSOR: &str = "trixie";
    // Debian removes backports from its mirrors years before the release itself.
    if Lists::of_release(BACKPORTS, ARCHITECTURE)?.names("linux-image-")?.is_empty() {
        println!("{BACKPORTS} offers no kernel: using the oldest one of {SUCCESSOR}.");
        return Ok(SUCCESSOR);
    }
    Ok(BACKPORTS)
}

/// Puts `vmlinuz`, `initrd` and the modules of a release's kernel into a directory.
fn provide_kernel(release: &str, age: Age, directory: &Path) -> anyhow::Result<()> {
    let lists = Lists::of_release(release, ARCHITECTURE)?;
    let kernel = Kernel::fetch_with_all_drivers(age, ARCHITECTURE, &lists, directory)?;
    kernel.copy_modules(&packages::empty(&directory.join("root"))?)?;
    let busybox = process::find("busybox").context("there is no busybox")?;
    initrd(&kernel, &busybox, directory)?;
    link(&kernel.image(), &directory.join("vmlinuz"))
}

fn link(target: &Path, name: &Path) -> anyhow::Result<()> {
    if name.is_symlink() {
        fs::remove_file(name)?;
    }
    symlink(target, name).with_context(|| format!("cannot create {}", name.display()))
}
