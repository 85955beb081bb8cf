//! The processors for which there are packages.

use anyhow::Context as _;
use clap::ValueEnum;
use std::{env, process::Command};

/// By Debian's names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    /// Returns the one that a flag names, or else this machine's.
    pub(crate) fn or_native(given: Option<Self>) -> anyhow::Result<Self> {
        let native = Self::value_variants().iter().copied().find(|one| one.is_native());
        given.or(native).with_context(|| format!("{} is not supported", env::consts::ARCH))
    }

    pub(crate) fn is_native(self) -> bool {
        self.machine() == env::consts::ARCH
    }

    /// Debian's name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// The name by which uname, Rust, gcc and qemu know it.
    pub(crate) fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    pub(crate) fn rust_target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine())
    }

    /// The name of its directories of libraries, and the prefix of its compiler.
    pub(crate) fn triplet(self) -> String {
        format!("{}-linux-gnu", self.machine())
    }

    /// Returns gcc or one of the binutils for its programs.
    pub(crate) fn tool(self, name: &str) -> Command {
        match self.is_native() {
            true => Command::new(name),
            false => Command::new(format!("{}-{name}", self.triplet())),
        }
    }
}
