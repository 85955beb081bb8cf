//! `cargo xtask vm --host`: installs the package in a whole Debian, serves a stack, reboots, and
//! serves it again. `xtask/packaging/host.sh` has the steps. With `--small` it runs the steps of
//! `small.sh` instead.

use super::{DISK, Kernel, MEMORY, boot, initrd, prepare};
use crate::{
    architecture::Architecture,
    package,
    packages::{self, Lists},
    process, workspace,
};
use anyhow::Context as _;
use std::{fs, path::Path, time::Instant};

const RELEASE: &str = "bookworm";
/// What the host has besides systemd. ufw calls procps, and the stack's image is made of busybox.
const PACKAGES: [&str; 11] = [
    "apparmor",
    "buildah",
    "busybox-static",
    "curl",
    "dbus",
    "iproute2",
    "kmod",
    "procps",
    "runc",
    "udev",
    "ufw",
];

/// One processor, whose clock counts a nanosecond for each instruction. So the host is as fast as a
/// small board by its own clock, however slow the emulation is, and no heartbeat is late.
const PROCESSOR: [&str; 4] = ["-accel", "tcg", "-icount", "shift=0"];

/// What is checked on the host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    /// The package works with ufw and AppArmor, and survives a reboot.
    Installation,
    /// A manager with the proxy and ten services fits into a small host.
    Small,
}

impl Check {
    fn memory(self) -> &'static str {
        match self {
            Check::Installation => MEMORY,
            Check::Small => "512M",
        }
    }

    /// What happens in each boot.
    fn boots(self) -> &'static [&'static str] {
        match self {
            Check::Installation => {
                &["first boot, installation, stack, shutdown", "second boot, stack, shutdown"]
            }
            Check::Small => &["boot, installation, proxy, ten services, shutdown"],
        }
    }
}

/// `version` is that of the kernel. Without a `program` one is built as for a release.
pub(crate) fn run(
    check: Check,
    version: &str,
    architecture: Architecture,
    program: Option<&Path>,
) -> anyhow::Result<()> {
    let began = Instant::now();
    prepare(architecture)?;
    let directory = workspace::root().join(format!("target/vm/host-{}", architecture.name()));
    let lists = Lists::of(architecture)?;
    let kernel = Kernel::fetch(version, architecture, &lists, &directory)?;
    let debian = package::debian_root("host", RELEASE, architecture, &PACKAGES)?;
    let package = package::make_for_trial(program, architecture, &directory.join("package"))?;

    let added = packages::empty(&directory.join("root"))?;
    kernel.copy_modules(&added)?;
    fs::rename(package, added.join("new.deb"))?;
    if check == Check::Small {
        // host.sh looks for this file.
        fs::write(added.join("small"), "")?;
    }
    let disk = directory.join("disk");
    // The file is this user's, though root fills it.
    fs::write(&disk, "")?;
    let mut make = process::as_root(Path::new("/bin/bash"), &[])?;
    make.arg(package::packaging().join("host.sh")).arg("disk");
    process::run(make.args([&debian, &added, &disk]).arg(DISK))?;

    let unpacked = packages::empty(&directory.join("busybox"))?;
    lists.unpack("busybox-static", &unpacked)?;
    let places = ["bin/busybox", "usr/bin/busybox"].map(|place| unpacked.join(place));
    let busybox = places.iter().find(|place| place.is_file()).context("there is no busybox")?;
    let initrd = initrd(&kernel, busybox, &directory)?;

    let mut times = vec![("preparation", began.elapsed())];
    // qemu ends when the host reboots.
    for &what in check.boots() {
        let began = Instant::now();
        boot(&kernel, &PROCESSOR, check.memory(), &initrd, &disk)?;
        times.push((what, began.elapsed()));
    }
    println!("\n{}, Linux {}: passed", architecture.name(), kernel.release);
    for (what, took) in times {
        println!("{:>6} s  {what}", took.as_secs());
    }
    Ok(())
}
